"""Chooses the proxy for a kubeconfig's server from HTTPS_PROXY and NO_PROXY, by the rules of kubectl (Go's `httpproxy`).

aiohttp's `trust_env` is not used: it also reads `.netrc`, and knows no address ranges in NO_PROXY.
"""

import os
import re
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

_HTTPS_PORT = 443
_LOOPBACK = ("127.0.0.0/8", "::1")


def proxy_for(server: str) -> str | None:
    """Returns the proxy's URL; None for a direct connection. Raises: ValueError if a URL is malformed."""
    proxy, address = _variable("HTTPS_PROXY"), urlsplit(server)
    host = address.hostname or ""
    # A proxy could read the credentials of a request without TLS.
    if not proxy or address.scheme != "https" or host == "localhost":
        return None
    exceptions = [*_LOOPBACK, *_variable("NO_PROXY").lower().split(",")]
    if any(_covers(entry.strip(), host, address.port or _HTTPS_PORT) for entry in exceptions):
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    # aiohttp does not speak SOCKS. The server may be reachable directly.
    return proxy if urlsplit(proxy).scheme in ("http", "https") else None


def _variable(name: str) -> str:
    return os.environ.get(name) or os.environ.get(name.lower(), "")


def _covers(entry: str, host: str, port: int) -> bool:
    """Whether an entry of NO_PROXY covers a server. A domain with a leading dot covers only its subdomains."""
    if entry == "*":
        return True
    if with_port := re.fullmatch(r"(\[.*\]|[^:]*):(\d+)", entry):
        if int(with_port[2]) != port:
            return False
        entry = with_port[1].strip("[]")
    try:
        address = ip_address(host)
    except ValueError:
        domain = entry.removeprefix("*")
        return bool(domain) and (host == domain or host.endswith(f".{domain.removeprefix('.')}"))
    try:
        return address in ip_network(entry, strict=False)
    except ValueError:
        return False
