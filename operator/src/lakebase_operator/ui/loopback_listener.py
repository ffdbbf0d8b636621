"""Serves the page on loopback."""

import logging
from http.server import BaseHTTPRequestHandler
from typing import cast

from lakebase_operator.bounded_server import IDLE_SECONDS, BoundedServer
from lakebase_operator.ui.routes_and_headers import Documents, answer

_log = logging.getLogger("lakebase.operator")

_LOOPBACK = "127.0.0.1"


class Server(BoundedServer):
    """The web page's HTTP server."""

    def __init__(self, port: int, documents: Documents, token: str, loopback: str = _LOOPBACK) -> None:
        """port: 0 picks a free port; documents: called from any thread; token: what their readers must send.

        Raises: OSError if the port is in use.
        """
        self.documents, self.token = documents, token
        super().__init__((loopback, port), _Handler)


class _Handler(BaseHTTPRequestHandler):
    server_version = "lakebase-operator"
    sys_version = ""
    timeout = IDLE_SECONDS

    def do_GET(self) -> None:
        server = cast("Server", self.server)
        found = answer(self.path, self.headers.get("Host", ""), server.documents, server.token)
        self.send_response(found.status)
        for name, value in found.headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(found.body)))
        self.end_headers()
        self.wfile.write(found.body)

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing, because an open page polls every second."""


def serve(port: int, documents: Documents, token: str, loopback: str = _LOOPBACK) -> None:
    """Serves the page in the background. If the port is in use, only warns: the operator works without the page."""
    try:
        server = Server(port, documents, token, loopback)
    except OSError as error:
        _log.warning("there is no page for browsers: port %d: %s", port, error)
        return
    server.start("ui")
