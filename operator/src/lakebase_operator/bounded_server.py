"""An HTTP server with a bounded number of connections, served by threads so that it never blocks the operator's rounds.

Each idle connection costs a thread and a file descriptor, and the rounds need descriptors too. At the limit, the oldest
connection is closed. Refusing the newest instead would let a flood lock out the kubelet's probes, and the kubelet would kill the
operator. Knows nothing about what is served.
"""

import contextlib
import logging
import sys
import threading
from socket import SHUT_RDWR, socket
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import cast

from lakebase_operator.listening import bound_socket

_log = logging.getLogger("lakebase.operator")

_Request = socket | tuple[bytes, socket]
"""The request type of `socketserver`; the tuple is for datagram servers."""

# Browsers open a few connections in advance; a probe holds its connection for milliseconds.
_CONNECTIONS_MAX = 16
IDLE_SECONDS = 10
"""The `timeout` for request handlers: a connection that neither sends nor receives for this long is closed."""


class BoundedServer(ThreadingTCPServer):
    """Listens from construction on; serves requests in `serve_forever` or after `start`."""

    daemon_threads = True
    # The listen backlog. When it is full, the client's kernel retries a second later.
    request_queue_size = 128

    def __init__(self, address: tuple[str, int], handler: type[BaseRequestHandler]) -> None:
        """address: port 0 picks a free port. Raises: OSError if the port is in use."""
        self._slots = threading.BoundedSemaphore(_CONNECTIONS_MAX)
        # Open connections, oldest first, except those already shut down to make room.
        self._open: list[_Request] = []
        self._lock = threading.Lock()
        super().__init__(address, handler)

    def server_bind(self) -> None:
        """Replaces the socket that `socketserver` has made, which is always one of IPv4."""
        self.socket.close()
        self.socket = bound_socket(*cast("tuple[str, int]", self.server_address))
        self.server_address = self.socket.getsockname()[:2]

    @property
    def port(self) -> int:
        """The port that the server is bound to."""
        return cast("tuple[str, int]", self.server_address)[1]

    def start(self, name: str) -> None:
        """Serves in a background thread called `name` until the process exits."""
        threading.Thread(target=self.serve_forever, name=name, daemon=True).start()

    def process_request(self, request: _Request, client_address: object) -> None:
        """Hands a connection to a new thread, closing the oldest connection if the limit is reached."""
        if not self._slots.acquire(blocking=False):
            self._close_oldest()
            # The closed connection's thread frees its slot at the next read or write.
            self._slots.acquire()
        with self._lock:
            self._open.append(request)
        super().process_request(request, client_address)

    def shutdown_request(self, request: _Request) -> None:
        """Closes a connection and frees its slot. Called once per connection, also if its thread could not be started."""
        with self._lock:
            if request in self._open:
                self._open.remove(request)
        super().shutdown_request(request)
        self._slots.release()

    def handle_error(self, request: _Request, client_address: object) -> None:
        """Logs a failed request, except for socket errors: a client that hangs up early is not the operator's fault."""
        if not isinstance(sys.exception(), OSError):
            _log.exception("port %d: a request failed", self.port)

    def _close_oldest(self) -> None:
        # Hold the lock, or the connection's thread could close the socket and its descriptor be reused before the shutdown.
        with self._lock, contextlib.suppress(OSError):
            if self._open:
                cast("socket", self._open.pop(0)).shutdown(SHUT_RDWR)
