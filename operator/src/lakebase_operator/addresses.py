"""IPv4 and IPv6 addresses as text (`docs/guides/ipv6.md`). Opens no socket: `listening.py` does."""

from enum import StrEnum

ANY_IPV4 = "0.0.0.0"
"""To listen on all IPv4 addresses."""
ANY_ADDRESS = "::"
"""To listen on all addresses of both families."""


class IpFamily(StrEnum):
    """Spelt as in Kubernetes."""

    IPV4 = "IPv4"
    IPV6 = "IPv6"


DEMAND_TLS = "?sslmode=require"
"""Ends the URI of a server that offers TLS."""


def family_of(host: str) -> IpFamily:
    """Returns the family of an address without a port. A host name counts as IPv4."""
    return IpFamily.IPV6 if ":" in host else IpFamily.IPV4


def join_address(host: str, port: int) -> str:
    """Returns `host:port`, or `[host]:port` for IPv6."""
    return f"[{host}]:{port}" if family_of(host) is IpFamily.IPV6 else f"{host}:{port}"


def split_address(address: str) -> tuple[str, str]:
    """Returns the host, without brackets, and the port, unchecked. The host is empty if there is no colon."""
    host, _, port = address.rpartition(":")
    return host.removeprefix("[").removesuffix("]"), port
