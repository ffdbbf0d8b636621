"""Hands a client's connection over to a PostgreSQL, which talks to the client itself (`docs/formats/handover.md`)."""

import asyncio
import secrets
import socket
import struct
from collections.abc import Callable
from pathlib import Path

from lakebase_operator.api.proxy import Target
from lakebase_operator.proxy.sockets import pinned

_NAME = "\0lakebase/"
_FIRST, _AGAIN = b"F", b"A"
_TAKEN, _READ = b"T", b"R"
_READ_HEADER = struct.Struct("!cH")
_MESSAGES_BYTES = 16 << 10
# The size of PostgreSQL's receive buffer: the bytes that an earlier server read must be replayed in a single read.
EARLIER_BYTES_MAX = 8192


class Offer:
    """A connection that is offered to a PostgreSQL, and the resulting session."""

    def __init__(
        self, client: socket.socket, address: str, earlier: bytes, target: Target, changed: Callable[[], None]
    ) -> None:
        """address: the client's; earlier: the bytes that previous servers read from it, at most `EARLIER_BYTES_MAX`.

        Raises: OSError where no PostgreSQL takes connections at the target's socket.
        """
        # The server has confirmed that it took the connection.
        self.is_taken = False
        # The client's start-up packets, as far as the server has read them.
        self.read = b""
        # The server has refused the connection, or its process has ended.
        self.has_ended = False
        self._rest = b""
        self._control = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._control.setblocking(False)
            self._control.bind(f"{_NAME}{address}/{secrets.token_hex(8)}")
            with pinned(Path(target.socket)) as socket_path:
                self._control.connect(socket_path)
            socket.send_fds(self._control, [_AGAIN + earlier if earlier else _FIRST], [client.fileno()])
        except OSError:
            self._control.close()
            raise
        asyncio.get_running_loop().add_reader(self._control, self._on_readable, changed)

    def _on_readable(self, changed: Callable[[], None]) -> None:
        self._receive()
        changed()

    def _receive(self) -> None:
        """Reads the server's messages from the control connection."""
        try:
            received = self._control.recv(_MESSAGES_BYTES)
        except BlockingIOError:
            return
        except ConnectionError:
            # The server exited without reading the offer.
            received = b""
        self.has_ended = not received
        self._rest += received
        if not self.is_taken:
            # Anything else is a refusal: the server starts or stops, or the postmaster cannot fork.
            self.is_taken = self._rest.startswith(_TAKEN)
            self.has_ended = not self.is_taken
            self._rest = self._rest.removeprefix(_TAKEN)
        while self.is_taken and len(self._rest) >= _READ_HEADER.size:
            kind, count = _READ_HEADER.unpack_from(self._rest)
            end = _READ_HEADER.size + count
            assert kind == _READ, "the library says nothing else"
            if len(self._rest) < end:
                return
            self.read, self._rest = self.read + self._rest[_READ_HEADER.size : end], self._rest[end:]

    def withdraw(self) -> bool:
        """Takes the offer back; returns False where the server has taken the connection before.

        There is no race: a server confirms before it uses the connection, and the confirmation fails after this shutdown.
        """
        self._control.shutdown(socket.SHUT_RD)
        self._receive()
        return not self.is_taken

    def close(self) -> None:
        """Closes the control connection; the session continues."""
        asyncio.get_running_loop().remove_reader(self._control)
        self._control.close()
