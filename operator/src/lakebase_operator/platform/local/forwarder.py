"""The local endpoints: a read-write and a read-only port that stay the same while the members behind them change.

Like a Kubernetes Service, with two more promises: connections to a member that is no longer a target are reset at once, and a
connection without a target waits for the next primary. The forwarder decides nothing: the operator writes the targets to
`targets.json`, and the forwarder confirms them in `forwarded.json`.

It copies no bytes: each connection is handed over to a PostgreSQL (`handover.py`). The forwarder keeps only a descriptor, to
reset the connection, and a control connection that closes when the session ends.
"""

import asyncio
import contextlib
import errno
import logging
import socket
import time
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path

from lakebase_operator.door import tcp
from lakebase_operator.door.greeting import Refusal, cancel_request, unanswered
from lakebase_operator.door.handover import EARLIER_BYTES_MAX, Offer
from lakebase_operator.platform.local.files import adapter_of, publish, read_as, write_durably
from lakebase_operator.platform.local.wake import wait_for, wake, waking
from lakebase_operator.platform.probe import PROBE_USER

_log = logging.getLogger("lakebase.forwarder")

# How often the targets file is reread without a wake-up.
_POLL_SECONDS = 1.0
# How long a client waits for a target. Below 15 s, after which PgBouncer gives up a login and backs off for as long again.
_WAIT_SECONDS = 10.0
# When this many clients wait, further clients are refused at once.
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


@dataclass(frozen=True)
class Target:
    """A PostgreSQL that connections are forwarded to."""

    member: str
    host: str
    port: int
    # The Unix socket for handovers; empty if an operator of an earlier release wrote the target.
    socket: str = ""


@dataclass(frozen=True)
class Targets:
    """The targets of each port."""

    # Incremented at each change, so that the operator can see when the forwarder has applied it.
    version: int = 0
    read_write: list[Target] = field(default_factory=list[Target])
    read_only: list[Target] = field(default_factory=list[Target])
    # The lakebase is fenced, so read-write clients are refused instead of waiting for a primary.
    is_fenced: bool = False

    def of(self, port: Port) -> list[Target]:
        """Returns the targets of `port`."""
        return self.read_write if port is Port.READ_WRITE else self.read_only


class TargetFiles:
    """The files through which the operator sets the targets and the forwarder confirms them."""

    def __init__(self, root: Path, listener: Path) -> None:
        """root: an existing directory; listener: the named pipe that the forwarder wakes after a change."""
        self._targets = root / "targets.json"
        self._forwarded = root / "forwarded.json"
        self.wake = root / "forwarder.wake"
        self._listener = listener

    def set(self, read_write: list[Target], read_only: list[Target], *, is_fenced: bool = False) -> None:
        """Sets the targets of both ports; durable on return."""
        known = self.wanted()
        fresh = Targets(known.version + 1, read_write, read_only, is_fenced)
        if fresh == replace(known, version=fresh.version):
            return
        write_durably(self._targets, adapter_of(Targets).dump_json(fresh, indent=1).decode())
        wake(self.wake)

    def wanted(self) -> Targets:
        """Returns the targets that were set last; initially there are none.

        Raises: ValueError where the file is damaged.
        """
        return read_as(self._targets, Targets) or Targets()

    def forwarded(self) -> Targets | None:
        """Returns the targets that the forwarder has applied; None if it has never run.

        Raises: ValueError where the file is damaged.
        """
        return read_as(self._forwarded, Targets)

    def report(self, targets: Targets) -> None:
        """Publishes the targets that the forwarder has applied."""
        publish(self._forwarded, adapter_of(Targets).dump_python(targets))
        wake(self._listener)


@dataclass(eq=False)
class _Server:
    """A PostgreSQL behind one of the ports."""

    target: Target
    # Clients that were offered to this server, or accepted by it.
    clients: "set[_Client]" = field(default_factory=lambda: set[_Client]())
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
    offer: Offer | None = None
    offered_at: float = 0.0
    # The task that passes the client's cancel request on to the other members.
    cancelling: asyncio.Task[None] | None = None


class Forwarder:
    """Serves both ports."""

    def __init__(
        self, files: TargetFiles, cluster: str, host: str, ports: dict[Port, int], kind: str = "lakebase"
    ) -> None:
        """cluster and kind: what messages call the database, as in `branch pr-1`."""
        self._files = files
        self._title = f"{kind} {cluster}"
        self._host = host
        self._ports = ports
        self._targets = Targets()
        self._servers: dict[Port, list[_Server]] = {port: [] for port in Port}
        self._listeners: list[socket.socket] = []
        # Dictionaries used as ordered sets, in order of arrival.
        self._waiting: dict[_Client, None] = {}
        self._offered: dict[_Client, None] = {}
        self._refusals: set[asyncio.Task[object]] = set()
        self._timer: asyncio.TimerHandle | None = None

    async def run(self) -> None:
        """Forwards until it is cancelled. Established sessions outlive the forwarder.

        Raises: OSError if a port cannot be bound.
        """
        reload = asyncio.Event()
        try:
            with waking(self._files.wake, reload.set):
                self._reload_targets()
                for port, number in self._ports.items():
                    self._listen(port, number)
                self._files.report(self._targets)
                while True:
                    await wait_for(reload, _POLL_SECONDS)
                    self._reload_targets()
        finally:
            self._close()

    def _listen(self, port: Port, number: int) -> None:
        listener = socket.socket()
        self._listeners.append(listener)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setblocking(False)
        with tcp.naming(number, port.value.replace("_", "-")):
            listener.bind((self._host, number))
            listener.listen(_BACKLOG)
        asyncio.get_running_loop().add_reader(listener, self._accept, port, listener)

    def _close(self) -> None:
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            loop.remove_reader(listener)
            listener.close()
        if self._timer is not None:
            self._timer.cancel()
        for task in self._refusals:
            task.cancel()
        for client in list(self._offered):
            self._withdraw(client)
            self._reset(client)
        for client in list(self._waiting):
            self._reset(client)
        for server in (server for servers in self._servers.values() for server in servers):
            for client in list(server.clients):
                self._detach(client)
                client.socket.close()

    # --- Targets ---------------------------------------------------------------------------------------------------------

    def _reload_targets(self) -> None:
        try:
            wanted = self._files.wanted()
        except ValueError as error:
            _log.error("%s", error)
            return
        if wanted == self._targets:
            return
        self._targets = wanted
        for port, servers in self._servers.items():
            targets = wanted.of(port)
            known = {server.target: server for server in servers}
            self._servers[port] = [known.pop(target, None) or _Server(target) for target in targets]
            clients = [client for server in known.values() for client in server.clients]
            resets = 0
            for client in clients:
                # A client that the old server has not accepted yet waits for the next server.
                if client not in self._offered or not self._withdraw(client):
                    self._reset(client)
                    resets += 1
            members = ", ".join(target.member for target in targets) or "nobody"
            _log.info("%s: %s: %s; %d connections reset", self._title, port.value, members, resets)
        if self._listeners:
            self._files.report(wanted)
        self._serve_waiting()

    def _reason(self, port: Port) -> str:
        """Returns the error message for a client that cannot be served at a port."""
        servers = self._servers[port]
        if self._targets.is_fenced and port is Port.READ_WRITE:
            return f"{self._title} is fenced: `lakebase-operator local fence --release` ends that"
        if not servers:
            kind = "primary" if port is Port.READ_WRITE else "read replica"
            return f"{self._title} has no {kind} at present"
        names = ", ".join(server.target.member for server in servers)
        if not any(server.target.socket and Path(server.target.socket).parent.exists() for server in servers):
            return f"{names} of {self._title} is of an earlier release: `lakebase-operator local down`, then `up`"
        return f"{names} of {self._title} does not answer"

    # --- From accept to a server -----------------------------------------------------------------------------------------

    def _accept(self, port: Port, listener: socket.socket) -> None:
        for _ in range(_ACCEPTS_MAX):
            try:
                connection, (host, number, *_) = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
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
            address = f"[{host}]:{number}" if ":" in host else f"{host}:{number}"
            client = _Client(connection, address, port, time.monotonic())
            if not self._offer(client):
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
                client.offer = Offer(client.socket, client.address, client.earlier, Path(server.target.socket))
            except OSError:
                # The server is not listening. Clients that time out are told so by `_reason`.
                server.try_at = now + _PAUSE_SECONDS
                continue
            client.server, client.offered_at = server, now
            server.clients.add(client)
            self._offered[client] = None
            asyncio.get_running_loop().add_reader(client.offer, self._on_message, client)
            self._start_timer()
            return True
        return False

    def _on_message(self, client: _Client) -> None:
        """Handles a message from the server on a client's control connection."""
        offer, server = client.offer, client.server
        assert offer is not None, "the reader is registered only while there is an offer"
        assert server is not None, "each offer is made to a server"
        offer.receive()
        if offer.is_taken and client in self._offered:
            del self._offered[client]
            server.taken_at = time.monotonic()
            if server.try_at:
                server.try_at = 0.0
                self._serve_waiting()
        if offer.read and client.cancelling is None and (request := cancel_request(offer.read)) is not None:
            others = [other.target for other in self._servers[client.port] if other is not server]
            client.cancelling = asyncio.ensure_future(_cancel(request, others))
        if offer.has_ended:
            self._end(client, server, offer)

    def _end(self, client: _Client, server: _Server, offer: Offer) -> None:
        """Handles a server's refusal or the end of a session: the client waits for another server if possible."""
        self._detach(client)
        state = tcp.connection_state(client.socket)
        left: bytes | None = client.earlier
        if offer.is_taken:
            left = unanswered(client.earlier + offer.read, state.bytes_sent - client.bytes_sent)
        is_young = time.monotonic() < client.arrived_at + _WAIT_SECONDS
        if state.is_open and is_young and left is not None and len(left) <= EARLIER_BYTES_MAX:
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
            asyncio.get_running_loop().remove_reader(client.offer)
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
        if self._is_fenced_out(client) or len(self._waiting) >= _WAITING_MAX:
            self._refuse(client)
            return
        self._waiting[client] = None
        self._start_timer()

    def _is_fenced_out(self, client: _Client) -> bool:
        return self._targets.is_fenced and client.port is Port.READ_WRITE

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
            is_only = len(self._servers[client.port]) < 2 and now < client.arrived_at + _WAIT_SECONDS
            if is_silent and not is_only:
                server.try_at = now + _SILENT_SECONDS
                if not self._withdraw(client):
                    self._reset(client)
        for client in list(self._waiting):
            if not tcp.connection_state(client.socket).is_open:
                del self._waiting[client]
                client.socket.close()
            elif self._is_fenced_out(client) or now > client.arrived_at + _WAIT_SECONDS or _is_probe(client.socket):
                del self._waiting[client]
                self._refuse(client)
        self._serve_waiting()
        self._start_timer()

    def _serve_waiting(self) -> None:
        for client in list(self._waiting):
            if self._offer(client):
                del self._waiting[client]

    # --- Ends --------------------------------------------------------------------------------------------------------------

    def _refuse(self, client: _Client) -> None:
        refusal = Refusal(self._reason(client.port), client.earlier)
        loop = asyncio.get_running_loop()
        task: asyncio.Task[object] = asyncio.ensure_future(loop.connect_accepted_socket(lambda: refusal, client.socket))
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


def _is_probe(connection: socket.socket) -> bool:
    """Whether a waiting client is the operator's probe, which needs an immediate answer."""
    try:
        return PROBE_USER.encode() in connection.recv(64, socket.MSG_PEEK)
    except BlockingIOError:
        return False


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
