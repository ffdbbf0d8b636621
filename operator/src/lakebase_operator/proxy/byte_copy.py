"""Copies the bytes between a client and a PostgreSQL on another machine. TLS and passwords pass unread.

The PgBouncer of a pod gets the server's socket as soon as the server has agreed to TLS, and nothing more is copied.
"""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable

from lakebase_operator.api.proxy import Target
from lakebase_operator.proxy.handover import EARLIER_BYTES_MAX
from lakebase_operator.proxy.pgbouncer_handover import PgBouncerHandover
from lakebase_operator.proxy.startup_packet import PROBE

# The most that is held for each direction: nothing more is read until the receiver has taken it.
_CHUNK_BYTES = 64 << 10
# The proxy then tries again, which is sooner than the kernel's growing pauses.
_CONNECT_SECONDS = 1.0
# A probe without an answer is repeated after this time.
_ANSWER_SECONDS = 10.0
# Clients that come within this time share a probe, which costs PostgreSQL a process.
_PROBE_SECONDS = 0.05
# The field of an error by which PostgreSQL says that it starts or stops.
_CANNOT_CONNECT_NOW = b"\0C57P03\0"
# A server answers each of the two requests for encryption with one byte. With more, the login has begun.
_NEGOTIATION_BYTES = 2
_TLS_AGREED = b"S"
# A peer that has vanished is given up after a minute. PgBouncer's settings reach only its connection to the proxy.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}


class Relays:
    """Opens relays, each after a probe: a PostgreSQL that starts or stops refuses a client within TLS, too late for a retry."""

    def __init__(self, handover: PgBouncerHandover | None) -> None:
        """handover: None if the clients are not a PgBouncer of this pod."""
        self.handover = handover
        # In both directions, since the start.
        self.copied_bytes = 0
        self._probes: dict[Target, tuple[float, asyncio.Task[bool]]] = {}

    def open(self, client: socket.socket, _: str, earlier: bytes, target: Target, changed: Callable[[], None]) -> Relay:
        """An `OpenPassage`."""
        now = time.monotonic()
        self._probes = {known: probe for known, probe in self._probes.items() if now < probe[0] + _PROBE_SECONDS}
        if target not in self._probes:
            self._probes[target] = now, asyncio.ensure_future(_takes_connections(target))
        return Relay(self, client, earlier, target, self._probes[target][1], changed)


class Relay:
    """A `Passage` that ends with this process."""

    def __init__(
        self,
        relays: Relays,
        client: socket.socket,
        earlier: bytes,
        target: Target,
        probe: asyncio.Task[bool],
        changed: Callable[[], None],
    ) -> None:
        self.is_taken = False
        self.read = b""
        self.has_ended = False
        self._relays = relays
        self._client = client
        self._changed = changed
        self._is_handed_over = False
        self._answered_bytes = 0
        self._server: socket.socket | None = None
        self._requests: _Pump | None = None
        self._answers: _Pump | None = None
        self._starting = asyncio.ensure_future(self._start(client, earlier, target, probe))

    def withdraw(self) -> bool:
        """Takes the offer back; returns False where the server has taken the connection before."""
        self._starting.cancel()
        return not self.is_taken

    def close(self) -> None:
        """Stops copying, and ends the connection to the server, also for a PgBouncer that has it."""
        self._starting.cancel()
        for pump in filter(None, (self._requests, self._answers)):
            pump.stop()
        if self._server is None:
            return
        if self._is_handed_over:
            # PgBouncer reads the end at once, whether or not the server answers. The server may have ended the connection before.
            with contextlib.suppress(OSError):
                self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()

    async def _start(self, client: socket.socket, earlier: bytes, target: Target, probe: asyncio.Task[bool]) -> None:
        # The proxy tries again after a failure, and tells the client when its time is up.
        with contextlib.suppress(OSError):
            _tune(client)
            if await asyncio.shield(probe):
                self._server = await _connect(target)
        if self._server is None:
            self._end()
            return
        self._requests = _Pump(client, self._server, earlier, self._note_request, self._end_requests)
        self._answers = _Pump(self._server, client, b"", self._note_answer, self._end)
        self.is_taken = True
        self._changed()

    def _note_request(self, data: bytes) -> None:
        assert self._answers is not None, "both pumps start together"
        self._relays.copied_bytes += len(data)
        if self._is_handed_over:
            # PgBouncer has not taken the socket, as when it has no free descriptor. The server has been silent meanwhile.
            self._is_handed_over = False
            self._answers.watch()
        if self._answered_bytes <= _NEGOTIATION_BYTES and len(self.read) <= EARLIER_BYTES_MAX:
            self.read += data
            self._changed()

    def _note_answer(self, data: bytes) -> None:
        assert self._server is not None, "pumps run only with a server"
        assert self._answers is not None, "this is its callback"
        handover, is_first = self._relays.handover, not self._answered_bytes
        self._relays.copied_bytes += len(data)
        self._answered_bytes += len(data)
        # The socket is in the mailbox before this answer makes PgBouncer look there.
        if handover is not None and is_first and data == _TLS_AGREED and handover.offer(self._client, self._server):
            self._is_handed_over = True
            self._answers.stop()

    def _end_requests(self) -> None:
        """Passes the client's end on. The server's last words still reach the client."""
        assert self._server is not None, "pumps run only with a server"
        if self._is_handed_over:
            self._end()
            return
        with contextlib.suppress(OSError):
            # The server may have gone before, which the other pump notices.
            self._server.shutdown(socket.SHUT_WR)

    def _end(self) -> None:
        self.has_ended = True
        self._changed()


class _Pump:
    """Copies in one direction, until either socket ends or fails."""

    def __init__(
        self,
        source: socket.socket,
        sink: socket.socket,
        first: bytes,
        saw: Callable[[bytes], None],
        ended: Callable[[], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._source, self._sink, self._saw, self._ended = source, sink, saw, ended
        self._unsent = first
        self.watch()

    def stop(self) -> None:
        self._loop.remove_reader(self._source.fileno())
        self._loop.remove_writer(self._sink.fileno())

    def watch(self) -> None:
        self.stop()
        if self._unsent:
            self._loop.add_writer(self._sink.fileno(), self._copy)
        else:
            self._loop.add_reader(self._source.fileno(), self._copy)

    def _copy(self) -> None:
        was_blocked = bool(self._unsent)
        try:
            if not was_blocked:
                self._unsent = self._source.recv(_CHUNK_BYTES)
                if not self._unsent:
                    raise EOFError
                self._saw(self._unsent)
            self._unsent = self._unsent[self._sink.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError, EOFError:
            self.stop()
            self._ended()
            return
        if bool(self._unsent) != was_blocked:
            self.watch()


async def _takes_connections(target: Target) -> bool:
    loop = asyncio.get_running_loop()
    try:
        with await _connect(target) as server:
            async with asyncio.timeout(_ANSWER_SECONDS):
                await loop.sock_sendall(server, PROBE)
                answer = await loop.sock_recv(server, _CHUNK_BYTES)
    except OSError:
        return False
    return bool(answer) and _CANNOT_CONNECT_NOW not in answer


async def _connect(target: Target) -> socket.socket:
    server = socket.socket(socket.AF_INET6 if ":" in target.host else socket.AF_INET)
    try:
        _tune(server)
        async with asyncio.timeout(_CONNECT_SECONDS):
            await asyncio.get_running_loop().sock_connect(server, (target.host, target.port))
    except BaseException:
        server.close()
        raise
    return server


def _tune(connection: socket.socket) -> None:
    connection.setblocking(False)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in {socket.TCP_NODELAY: 1, **_KEEPALIVE}.items():
        connection.setsockopt(socket.IPPROTO_TCP, option, value)
