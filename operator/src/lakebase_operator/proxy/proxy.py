"""A read-write and a read-only port that stay the same while the members behind them change.

Like a Kubernetes Service, with two more promises: connections to a member that is no longer a target are reset at once, and a
connection without a target waits for the next primary. On one machine a connection is handed over to PostgreSQL
(`handover.py`); in a pod its bytes are copied (`byte_copy.py`), unless the client is the pod's PgBouncer
(`pgbouncer_handover.py`).
"""

import asyncio
import contextlib
import errno
import logging
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from lakebase_operator.addresses import join_address
from lakebase_operator.api.proxy import Route, Target
from lakebase_operator.listening import bound_socket
from lakebase_operator.proxy import tcp
from lakebase_operator.proxy.handover import EARLIER_BYTES_MAX
from lakebase_operator.proxy.refuse_client import begins_login, cancel_request, refuse, unanswered
from lakebase_operator.proxy.startup_packet import PROBE

_log = logging.getLogger("lakebase.proxy")

# A new client's first bytes are looked for this soon, and then with each check.
_FIRST_BYTES_SECONDS = 0.002
_FIRST_BYTES = 64
# When this many clients wait, further ones are refused at once. When as many are being refused, further ones are reset.
_WAITING_MAX = 4096
# How often waiting clients are checked, and a PostgreSQL that refused a connection is retried.
_PAUSE_SECONDS = 0.05
# A server that accepts none of its offers for this long is skipped, if there is another server.
_SILENT_SECONDS = 2.0
_BACKLOG = 1024
# Connections accepted in a row from one port before yielding to the event loop.
_ACCEPTS_MAX = 64
# Timeout for passing a cancel request on to another member.
_CANCEL_SECONDS = 5.0
# The pause before accepting again after running out of descriptors.
_NO_DESCRIPTOR_SECONDS = 0.5


class Port(StrEnum):
    """The two endpoints. The values appear in files, so they must not change."""

    READ_WRITE = "read_write"
    READ_ONLY = "read_only"


class Passage(Protocol):
    """A client's way to one PostgreSQL, from the offer to the end of the session."""

    is_taken: bool
    """The server has the connection."""
    read: bytes
    """The client's start-up packets, as far as they were read."""
    has_ended: bool
    """The server has refused the connection, or the session is over."""

    def withdraw(self) -> bool:
        """Takes the offer back; returns False where the server has taken the connection before."""
        ...

    def close(self) -> None:
        """Frees everything but the client's socket."""
        ...


OpenPassage = Callable[[socket.socket, str, bytes, Target, Callable[[], None]], Passage]
"""Takes a client, its address, the bytes that earlier servers read, the target, and what to call after the passage has changed.
Raises OSError if the target does not listen.
"""


@dataclass(eq=False)
class _Server:
    """A PostgreSQL behind one of the ports."""

    target: Target
    # Clients that were offered to this server, or accepted by it.
    clients: set[_Client] = field(default_factory=lambda: set[_Client]())
    taken_at: float = 0.0
    # After a refusal: when a single client may try again. Reset to 0, which admits all clients, once one is accepted.
    try_at: float = 0.0


@dataclass(eq=False)
class _Client:
    """A connection to one of the ports."""

    socket: socket.socket
    address: str
    port: Port
    arrived_at: float
    # Bytes that earlier servers read from the client but did not answer before they exited.
    earlier: bytes = b""
    # How many bytes the client had been sent before the current offer.
    bytes_sent: int = 0
    server: _Server | None = None
    offer: Passage | None = None
    offered_at: float = 0.0
    # The task that passes the client's cancel request on to the other members.
    cancelling: asyncio.Task[None] | None = None


class Proxy:
    """Serves both ports."""

    def __init__(
        self, title: str, open_passage: OpenPassage, wait_seconds: float, on_waiting: Callable[[], None]
    ) -> None:
        """title: what messages call the database, as in `branch pr-1`. on_waiting: called after `waiting` has changed.

        A client that no server has taken after `wait_seconds` is refused.
        """
        # Clients that have begun to log in at a port without a target.
        self.waiting = 0
        # Clients that were refused since the start, without probes.
        self.refused = 0
        # When the last client other than a probe has left (monotonic).
        self.left_at = time.monotonic()
        # Used only to tell a client why it is refused.
        self.tls: ssl.SSLContext | None = None
        self._title = title
        self._open_passage = open_passage
        self._wait_seconds = wait_seconds
        self._on_waiting = on_waiting
        self._route = Route()
        self._servers: dict[Port, list[_Server]] = {port: [] for port in Port}
        # Former targets whose sessions go on: see `route`.
        self._retired: dict[Port, list[_Server]] = {port: [] for port in Port}
        self._listeners: list[socket.socket] = []
        # Dictionaries used as ordered sets, in order of arrival.
        self._waiting: dict[_Client, None] = {}
        self._offered: dict[_Client, None] = {}
        self._refusals: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._counting: asyncio.TimerHandle | None = None

    @property
    def connections(self) -> int:
        """The number of clients that have a server, or wait for a target to take them."""
        served = sum(len(server.clients) for server in self._all_servers())
        return served + sum(bool(self._servers[client.port]) for client in self._waiting)

    def listen(self, port: Port, host: str, number: int) -> None:
        """Opens a port. Raises: OSError if it cannot be bound."""
        with tcp.naming(number, port.value.replace("_", "-")):
            listener = bound_socket(host, number)
            self._listeners.append(listener)
            listener.setblocking(False)
            listener.listen(_BACKLOG)
        asyncio.get_running_loop().add_reader(listener, self._accept, port, listener)

    def close(self) -> None:
        """Closes the ports and all connections, except sessions that were handed over to PostgreSQL."""
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            loop.remove_reader(listener)
            listener.close()
        for timer in filter(None, (self._timer, self._counting)):
            timer.cancel()
        for task in self._refusals:
            task.cancel()
        for client in list(self._offered):
            self._withdraw(client)
            self._reset(client)
        for client in list(self._waiting):
            self._reset(client)
        for server in self._all_servers():
            for client in list(server.clients):
                self._detach(client)
                client.socket.close()

    def _all_servers(self) -> list[_Server]:
        return [server for port in Port for server in (*self._servers[port], *self._retired[port])]

    # --- Targets ---------------------------------------------------------------------------------------------------------

    def route(self, route: Route) -> None:
        """Sets where clients go, and resets the connections to other members, unless they drain or fall asleep."""
        # After a wake the primary serves read-only clients until there are replicas. It keeps them while it is the primary.
        staying = route.read_write if self._route.is_asleep or route.read_write == self._route.read_write else None
        self._route = route
        wanted = {
            Port.READ_WRITE: [route.read_write] if route.read_write else [],
            Port.READ_ONLY: list(route.read_only),
        }
        for port, servers in self._servers.items():
            targets = wanted[port]
            if targets == [server.target for server in servers] and not self._retired[port]:
                continue
            known = {server.target: server for server in (*servers, *self._retired[port])}
            self._servers[port] = [known.pop(target, None) or _Server(target) for target in targets]
            # A replica that drains may be the former primary, whose writers must go.
            draining = route.draining if port is Port.READ_ONLY else ()
            kept = [
                server
                for server in known.values()
                if route.is_asleep or server.target == staying or server.target.member in draining
            ]
            self._retired[port] = [server for server in kept if server.clients]
            clients = [client for server in known.values() if server not in kept for client in server.clients]
            resets = 0
            for client in clients:
                # A client that the old server has not accepted yet waits for the next server.
                if client not in self._offered or not self._withdraw(client):
                    self._reset(client)
                    resets += 1
            members = ", ".join(target.member for target in targets) or "nobody"
            _log.info("%s: %s: %s; %d connections reset", self._title, port.value, members, resets)
        self._serve_waiting()
        self._count_waiting()

    def reason(self, port: Port) -> str:
        """Returns the error message for a client that cannot be served at a port."""
        route = self._route
        why = f": {route.why}" if route.why else ""
        if route.is_fenced and port is Port.READ_WRITE:
            return f"{self._title} is fenced{why}"
        if servers := self._servers[port]:
            return f"{', '.join(server.target.member for server in servers)} of {self._title} does not answer"
        if route.is_asleep:
            return (
                f"{self._title} is asleep{why or ', and its operator has not answered: check that the operator runs'}"
            )
        return f"{self._title} has no {'primary' if port is Port.READ_WRITE else 'read replica'} at present{why}"

    # --- From accept to a server -----------------------------------------------------------------------------------------

    def _accept(self, port: Port, listener: socket.socket) -> None:
        for _ in range(_ACCEPTS_MAX):
            try:
                connection, (host, number, *_) = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                _log.error("%s: connections have to wait: %s", port.value, error)
                loop = asyncio.get_running_loop()
                loop.remove_reader(listener)
                loop.call_later(_NO_DESCRIPTOR_SECONDS, self._accept_again, port, listener)
                return
            connection.setblocking(False)
            client = _Client(connection, join_address(host, number), port, time.monotonic())
            if len(self._offered) < _WAITING_MAX and self._offer(client):
                continue
            if len(self._refusals) >= _WAITING_MAX:
                self._reset(client)
            elif len(self._waiting) + len(self._offered) >= _WAITING_MAX:
                self._refuse(client, f"{_WAITING_MAX} connections already wait for {self._title}: try again later")
            else:
                self._wait(client)

    def _accept_again(self, port: Port, listener: socket.socket) -> None:
        if listener.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listener, self._accept, port, listener)

    def _offer(self, client: _Client) -> bool:
        """Offers a client to the PostgreSQL with the fewest clients; returns False if none is listening."""
        now = time.monotonic()
        servers = [server for server in self._servers[client.port] if server.try_at <= now]
        for server in sorted(servers, key=lambda server: len(server.clients)):
            if server.try_at:
                # The server has refused before, so this client tests it alone; the other clients wait for the result.
                server.try_at = now + _SILENT_SECONDS
            try:
                client.offer = self._open_passage(
                    client.socket, client.address, client.earlier, server.target, lambda: self._on_change(client)
                )
            except OSError:
                # The server is not listening. Clients that time out are told so by `reason`.
                server.try_at = now + _PAUSE_SECONDS
                continue
            client.server, client.offered_at = server, now
            server.clients.add(client)
            self._offered[client] = None
            self._start_timer()
            return True
        return False

    def _on_change(self, client: _Client) -> None:
        """Handles a change of a client's passage."""
        offer, server = client.offer, client.server
        assert offer is not None, "a closed passage reports nothing"
        assert server is not None, "each offer is made to a server"
        if offer.is_taken and client in self._offered:
            del self._offered[client]
            server.taken_at = time.monotonic()
            if server.try_at:
                server.try_at = 0.0
                self._serve_waiting()
        if offer.read and client.cancelling is None and (request := cancel_request(offer.read)) is not None:
            servers = (*self._servers[client.port], *self._retired[client.port])
            others = [other.target for other in servers if other is not server]
            client.cancelling = asyncio.ensure_future(_cancel(request, others))
        if offer.has_ended:
            self._end(client, server, offer)

    def _end(self, client: _Client, server: _Server, offer: Passage) -> None:
        """Handles a server's refusal or the end of a session: the client waits for another server if possible."""
        self._detach(client)
        state = tcp.connection_state(client.socket)
        left: bytes | None = client.earlier
        if offer.is_taken:
            left = unanswered(client.earlier + offer.read, state.bytes_sent - client.bytes_sent)
        may_wait = not offer.is_taken or time.monotonic() < client.arrived_at + self._wait_seconds
        if state.is_open and may_wait and left is not None and len(left) <= EARLIER_BYTES_MAX:
            client.earlier, client.bytes_sent = left, state.bytes_sent
            server.try_at = time.monotonic() + _PAUSE_SECONDS
            self._wait(client)
        elif client.cancelling is not None:
            # Close only afterwards: the client takes the close to mean that the cancel request was handled.
            client.cancelling.add_done_callback(lambda _: _finish(client.socket))
        else:
            _finish(client.socket)

    def _detach(self, client: _Client) -> None:
        """Detaches a client from its server."""
        if client.offer is not None:
            if client.offer.read != PROBE:
                self.left_at = time.monotonic()
            client.offer.close()
        if client.server is not None:
            client.server.clients.discard(client)
        self._offered.pop(client, None)
        client.offer = client.server = None

    def _withdraw(self, client: _Client) -> bool:
        """Withdraws an offer and queues the client again; returns False if the server had already accepted it."""
        offer = client.offer
        assert offer is not None, "it was offered"
        is_back = offer.withdraw()
        self._detach(client)
        if is_back:
            self._waiting[client] = None
        return is_back

    # --- Waiting -----------------------------------------------------------------------------------------------------------

    def _wait(self, client: _Client) -> None:
        if self._is_fenced_out(client):
            self._refuse(client)
            return
        self._waiting[client] = None
        self._start_timer()
        if self._counting is None and not self.waiting:
            self._counting = asyncio.get_running_loop().call_later(_FIRST_BYTES_SECONDS, self._count_waiting)

    def _count_waiting(self) -> None:
        if self._counting is not None:
            self._counting.cancel()
            self._counting = None
        count = sum(not self._servers[client.port] and begins_login(_first_bytes(client)) for client in self._waiting)
        if count != self.waiting:
            self.waiting = count
            self._on_waiting()

    def _is_fenced_out(self, client: _Client) -> bool:
        return self._route.is_fenced and client.port is Port.READ_WRITE

    def _start_timer(self) -> None:
        if self._timer is None and (self._waiting or self._offered):
            self._timer = asyncio.get_running_loop().call_later(_PAUSE_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        """Runs on a timer: withdraws stale offers, refuses clients that cannot be served, and retries the rest."""
        self._timer = None
        now = time.monotonic()
        for client in list(self._offered):
            server = client.server
            assert server is not None, "it was offered to a server"
            is_silent = now > max(client.offered_at, server.taken_at) + _SILENT_SECONDS
            is_only = self._servers[client.port] == [server] and now < client.arrived_at + self._wait_seconds
            if is_silent and not is_only:
                server.try_at = now + _SILENT_SECONDS
                if not self._withdraw(client):
                    self._reset(client)
        for client in list(self._waiting):
            if not tcp.connection_state(client.socket).is_open:
                del self._waiting[client]
                client.socket.close()
            elif self._is_fenced_out(client) or now > client.arrived_at + self._wait_seconds or _is_probe(client):
                del self._waiting[client]
                self._refuse(client)
        self._serve_waiting()
        self._count_waiting()
        self._start_timer()

    def _serve_waiting(self) -> None:
        for client in list(self._waiting):
            if self._offer(client):
                del self._waiting[client]

    # --- Ends --------------------------------------------------------------------------------------------------------------

    def _refuse(self, client: _Client, reason: str = "") -> None:
        self.refused += begins_login(_first_bytes(client))
        task = asyncio.ensure_future(
            refuse(client.socket, reason or self.reason(client.port), client.earlier, self.tls)
        )
        self._refusals.add(task)
        task.add_done_callback(self._refusals.discard)

    def _reset(self, client: _Client) -> None:
        self._detach(client)
        self._waiting.pop(client, None)
        try:
            tcp.reset(client.socket)
        except OSError as error:
            _log.error("%s is not reset: %s", client.address, error)


def _finish(connection: socket.socket) -> None:
    """Ends the client's connection with a shutdown: an offer queued at a stopped server may still hold the socket open."""
    with connection, contextlib.suppress(OSError):
        # The client may have gone before.
        connection.shutdown(socket.SHUT_WR)


def _is_probe(client: _Client) -> bool:
    """Whether a waiting client is the operator's probe, which needs an immediate answer."""
    return _first_bytes(client) == PROBE


def _first_bytes(client: _Client) -> bytes:
    """Returns what a waiting client has sent, and leaves it for the server."""
    try:
        return client.earlier or client.socket.recv(_FIRST_BYTES, socket.MSG_PEEK)
    except OSError:
        # The client has sent nothing yet, or has gone.
        return b""


async def _cancel(request: bytes, targets: list[Target]) -> None:
    """Sends a cancel request to these members too, because any of them may hold the client's session."""
    await asyncio.gather(*(_cancel_at(request, target) for target in targets))


async def _cancel_at(request: bytes, target: Target) -> None:
    try:
        async with asyncio.timeout(_CANCEL_SECONDS):
            reader, writer = await asyncio.open_connection(target.host, target.port)
            with contextlib.closing(writer):
                writer.write(request)
                await reader.read(1)
    except (OSError, TimeoutError) as error:
        _log.warning("a request to cancel a statement does not reach %s: %s", target.member, error or "no answer")
