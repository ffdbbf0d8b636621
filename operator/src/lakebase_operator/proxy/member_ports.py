"""The admin port and the metrics port of a member that is written in Python. Knows nothing about what they serve."""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler

from aiohttp import web

from lakebase_operator.bounded_server import IDLE_SECONDS, BoundedServer
from lakebase_operator.listening import bound_socket
from lakebase_operator.proxy import tcp
from lakebase_operator.proxy.config import Tls

_log = logging.getLogger("lakebase.proxy")

# Requests that are open at the end are only waits.
_SHUTDOWN_SECONDS = 0.05
_CERTIFICATE_SECONDS = 1.0


@contextlib.asynccontextmanager
async def serving_tls(
    address: tuple[str, int],
    context: Callable[[], ssl.SSLContext],
    handle: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]],
) -> AsyncGenerator[None]:
    """Serves HTTP until the block ends, each connection with the present context. Raises: OSError if the port cannot be bound."""

    def renew(session: ssl.SSLObject | ssl.SSLSocket, *_: object) -> None:
        session.context = context()

    # OpenSSL calls this in each handshake, also without a server name.
    context().sni_callback = renew
    runner = web.ServerRunner(web.Server(handle, access_log=None), shutdown_timeout=_SHUTDOWN_SECONDS)
    await runner.setup()
    try:
        with tcp.naming(address[1], "admin"):
            listener = bound_socket(*address)
        await web.SockSite(runner, listener, ssl_context=context()).start()
        yield
    finally:
        await runner.cleanup()


def is_from(request: web.BaseRequest, cluster: str, role: str, name: str = "") -> bool:
    """Whether the caller's certificate is of this lakebase and this role, and has this name if one is given."""
    certificate: Mapping[str, Sequence[Sequence[tuple[str, str]]]] = request.get_extra_info("peercert") or {}
    subject = [pair for part in certificate.get("subject", ()) for pair in part]
    wanted = {"organizationName": cluster, "organizationalUnitName": role, **({"commonName": name} if name else {})}
    return sorted(pair for pair in subject if pair[0] in wanted) == sorted(wanted.items())


def refusal(status: int, message: str) -> web.Response:
    """Returns an error as the engine's admin ports write it."""
    return web.json_response({"error": HTTPStatus(status).name.lower(), "message": message}, status=status)


async def follow_certificates(tls: Tls, known: tuple[bytes, ...], use: Callable[[], None]) -> None:
    """Calls `use` whenever the files have changed, and runs for ever. known: their contents so far."""
    problem = ""
    while True:
        await asyncio.sleep(_CERTIFICATE_SECONDS)
        try:
            if (fresh := tls.contents()) != known:
                use()
                known, problem = fresh, ""
        except OSError as error:
            if str(error) != problem:
                _log.warning("the earlier certificate stays in use: %s", error)
            problem = str(error)


def serve_pages(address: tuple[str, int], page: Callable[[str], tuple[int, str]]) -> None:
    """Serves the metrics port from threads until the process ends."""

    class Handler(BaseHTTPRequestHandler):
        timeout = IDLE_SECONDS

        def do_GET(self) -> None:
            status, text = page(self.path.partition("?")[0])
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, format: str, *args: object) -> None:
            """Probes and scrapes leave no line."""

    with tcp.naming(address[1], "metrics"):
        BoundedServer(address, Handler).start("metrics")
