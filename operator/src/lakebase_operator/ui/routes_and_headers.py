"""The web page's routes: a path in, headers and a body out. Pure, except that static files are read once.

The documents name databases and show statements, so they need the token in the page's address. Other sites open in a browser
get nothing: the `Host` check stops DNS rebinding, and the absence of CORS headers stops cross-origin requests.
"""

import hmac
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cache
from http import HTTPStatus
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

PATH = "/ui"

Documents = Mapping[str, Callable[[str], str]]
"""The JSON documents by their path below `PATH`; each is a function of a lakebase's name."""

_FILES = {
    PATH: ("page.html", "text/html; charset=utf-8"),
    f"{PATH}/page.css": ("page.css", "text/css; charset=utf-8"),
    f"{PATH}/page.js": ("page.js", "text/javascript; charset=utf-8"),
    f"{PATH}/icon.svg": ("icon.svg", "image/svg+xml"),
}
_HOSTS = frozenset({"localhost", "127.0.0.1", "::1"})
_SECURITY = {
    # No external resources, no HTML injected by scripts, no framing.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


@dataclass(frozen=True)
class Answer:
    """An HTTP response; the server adds the Content-Length."""

    status: HTTPStatus
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict[str, str])


def answer(target: str, host: str, documents: Documents, token: str) -> Answer:
    """Returns the answer to a GET. target: path and query; host: the `Host` header."""
    if not _is_loopback(host):
        return _text(HTTPStatus.MISDIRECTED_REQUEST, "This page is for http://localhost and http://127.0.0.1 only.\n")
    asked = urlsplit(target)
    path = asked.path.rstrip("/")
    if path in _FILES:
        name, kind = _FILES[path]
        return _found(kind, _file(name))
    by_path = {f"{PATH}/{name}": document for name, document in documents.items()}
    if path in by_path:
        query = parse_qs(asked.query)
        if not token or not hmac.compare_digest(query.get("token", [""])[0].encode(), token.encode()):
            return _text(HTTPStatus.FORBIDDEN, "The address lacks the right token.\n")
        chosen = query.get("lakebase", [""])[0]
        return _found("application/json", by_path[path](chosen).encode())
    if not path:
        return Answer(HTTPStatus.FOUND, b"", {**_SECURITY, "Location": PATH})
    return _text(HTTPStatus.NOT_FOUND, f"There is {', '.join([PATH, *by_path])}.\n")


def _is_loopback(host: str) -> bool:
    try:
        return urlsplit(f"//{host}").hostname in _HOSTS
    except ValueError:
        return False


def _found(kind: str, body: bytes) -> Answer:
    return Answer(HTTPStatus.OK, body, {**_SECURITY, "Content-Type": kind})


def _text(status: HTTPStatus, text: str) -> Answer:
    return Answer(status, text.encode(), {**_SECURITY, "Content-Type": "text/plain; charset=utf-8"})


@cache
def _file(name: str) -> bytes:
    return Path(__file__).with_name(name).read_bytes()
