"""Gives the PgBouncer of a pod the proxy's connection to PostgreSQL (`docs/formats/handover.md`).

PgBouncer's side is `operator/pgbouncer_preload.c`.
"""

import socket
import struct

from lakebase_operator.proxy import tcp

LIBRARY_VARIABLE = "LAKEBASE_PGBOUNCER_PRELOAD"
"""Names the compiled library. The operator's image sets it."""


class PgBouncerHandover:
    """The only socket that PgBouncer's mailboxes accept messages from."""

    def __init__(self, proxy_port: int) -> None:
        """Raises: OSError if another proxy has this port."""
        self._name = f"\0lakebase/door/{proxy_port}"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        with tcp.naming(proxy_port, "read-write"):
            self._socket.bind(self._name)

    def offer(self, client: socket.socket, server: socket.socket) -> bool:
        """Puts the server's socket into the client's mailbox. Returns False if the client has none, or has gone."""
        descriptor = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", server.fileno())
        try:
            self._socket.sendmsg([b"S"], [descriptor], 0, f"{self._name}/{client.getpeername()[1]}")
        except OSError:
            return False
        return True
