"""Gives the PgBouncer of a pod the proxy's connection to PostgreSQL (`docs/formats/handover.md`).

PgBouncer's side is `operator/pgbouncer_preload.c`.
"""

import socket
import struct

from lakebase_operator.proxy import tcp

LIBRARY_VARIABLE = "LAKEBASE_PGBOUNCER_PRELOAD"
"""Names the compiled library. The operator's image sets it."""
_NAME = "\0lakebase/door/"


class PgBouncerHandover:
    """For each port of the proxy, the only socket that PgBouncer's mailboxes accept messages from."""

    def __init__(self, *proxy_ports: int) -> None:
        """proxy_ports: the read-write port, and perhaps the read-only one. Raises: OSError if another proxy has one."""
        self._sockets: dict[int, socket.socket] = {}
        for port, purpose in zip(proxy_ports, ("read-write", "read-only"), strict=False):
            self._sockets[port] = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            with tcp.naming(port, purpose):
                self._sockets[port].bind(f"{_NAME}{port}")

    def offer(self, client: socket.socket, server: socket.socket) -> bool:
        """Puts the server's socket into the client's mailbox. Returns False if the client has none, or has gone."""
        descriptor = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", server.fileno())
        try:
            port = client.getsockname()[1]
            self._sockets[port].sendmsg([b"S"], [descriptor], 0, f"{_NAME}{port}/{client.getpeername()[1]}")
        except OSError:
            return False
        return True
