"""The local proxy's two ports stay the same while the members behind them change. An echo server stands in for PostgreSQL."""

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from lakebase_operator.api.proxy import WAKING
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE, Handover, HandoverPhase, StreamStatus
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.local import local_proxy
from lakebase_operator.platform.local.local_proxy import LocalProxy, Port, Target, TargetFiles
from lakebase_operator.platform.local.standby_refusals import standby_refusal
from lakebase_operator.platform.local.status_file import Store
from lakebase_operator.platform.probe import probe
from lakebase_operator.proxy import proxy
from lakebase_testing.ports import free_port
from lakebase_testing.waiting import wait_for

START = struct.pack("!II", 9, 196608) + b"\0"
SSL_REQUEST = struct.pack("!II", 8, 80877103)
CANCEL = struct.pack("!IIII", 16, 80877102, 7, 1234)


class Echo:
    """A server that accepts connections like the lakebase's PostgreSQL: it sends its name, then echoes what it receives."""

    def __init__(self, name: str, root: Path) -> None:
        self.target = Target(name, "127.0.0.1", free_port(), str(root / f"{name}.socket"))
        # Whether the server refuses connections, as during a shutdown.
        self.refuses = False
        self.refused = 0
        # Whether the server closes a connection after the first packet.
        self.dies = False
        # The bytes that an earlier server had read already, and the first packets of all connections.
        self.earlier = b""
        self.read: list[bytes] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._sessions: set[asyncio.Task[None]] = set()

    def listen(self) -> None:
        """Opens the socket: the kernel accepts connections, which wait for `start`."""
        self._listener.setblocking(False)
        self._listener.bind(self.target.socket)
        self._listener.listen()

    def start(self) -> None:
        """Starts to accept connections."""
        asyncio.get_running_loop().add_reader(self._listener, self._accept)

    async def stop(self) -> None:
        """Ends the server and all its sessions."""
        asyncio.get_running_loop().remove_reader(self._listener)
        self._listener.close()
        for session in self._sessions:
            session.cancel()
        await asyncio.gather(*self._sessions, return_exceptions=True)

    def _accept(self) -> None:
        control, name = self._listener.accept()
        assert name.startswith(b"\0lakebase/127.0.0.1:")
        session = asyncio.ensure_future(self._serve(control))
        self._sessions.add(session)
        session.add_done_callback(self._sessions.discard)

    async def _serve(self, control: socket.socket) -> None:
        with control:
            if self.refuses:
                self.refused += 1
                control.send(b"W")
                return
            kind, (descriptor,), _, _ = socket.recv_fds(control, 1, 1)
            client = socket.socket(fileno=descriptor)
            self.earlier = control.recv(8192) if kind == b"A" else b""
            try:
                control.send(b"T")
            except BrokenPipeError:
                client.close()
                return
            reader, writer = await asyncio.open_connection(sock=client)
            with contextlib.closing(writer):
                if self.dies:
                    first = self.earlier or await reader.read(8192)
                    if first == SSL_REQUEST:
                        control.send(b"R" + struct.pack("!H", len(first)) + first)
                        writer.write(b"N")
                        first = await reader.read(8192)
                    if not self.earlier:
                        control.send(b"R" + struct.pack("!H", len(first)) + first)
                    self.refuses = True
                    return
                writer.write(f"{self.target.member}\n".encode())
                while data := await reader.read(1 << 16):
                    self.read.append(data)
                    writer.write(data)
                    await writer.drain()


class Scene:
    """A local proxy and three echo servers."""

    def __init__(self, root: Path) -> None:
        self.files = TargetFiles(root, root / "listener.wake")
        self.ports = {port: free_port() for port in Port}
        self.a, self.b, self.c = (Echo(name, root) for name in "abc")
        self.writers: list[asyncio.StreamWriter] = []
        self.status = Store(root / "status.json")
        made = LocalProxy(
            self.files,
            "demo",
            "127.0.0.1",
            self.ports,
            command=Commands(),
            refusal=lambda: standby_refusal(self.status),
        )
        self._local_proxy = asyncio.ensure_future(made.run())

    async def end_local_proxy(self) -> None:
        """Ends the local proxy."""
        self._local_proxy.cancel()
        await asyncio.wait({self._local_proxy})

    async def connect(self, port: Port) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Opens a connection to one of the ports."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.ports[port])
        self.writers.append(writer)
        return reader, writer

    async def set(self, read_write: list[Target], read_only: list[Target], *, is_fenced: bool = False) -> None:
        """Changes the members behind the ports, and waits until the change has taken effect."""
        self.files.set(read_write, read_only, is_fenced=is_fenced)
        await asyncio.to_thread(
            wait_for, "the ports to lead there", lambda: self.files.forwarded() == self.files.wanted()
        )

    async def name(self, port: Port) -> str:
        """Returns the name of the server that answers at a port."""
        reader, _ = await self.connect(port)
        line = await reader.readline()
        return line.decode().strip()


@asynccontextmanager
async def scene(root: Path) -> AsyncGenerator[Scene]:
    """All servers run; `a` is the primary, `b` and `c` are the replicas."""
    made = Scene(root)
    echoes = (made.a, made.b, made.c)
    for echo in echoes:
        echo.listen()
        echo.start()
    await made.set([made.a.target], [made.b.target, made.c.target])
    try:
        yield made
    finally:
        for writer in made.writers:
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()
        await made.end_local_proxy()
        for echo in echoes:
            await echo.stop()


def run(root: Path, story: Callable[[Scene], Awaitable[None]]) -> None:
    """Runs a test in a new scene."""

    async def whole() -> None:
        async with asyncio.timeout(60), scene(root) as made:
            await story(made)

    asyncio.run(whole())


def test_bytes_go_both_ways_and_so_does_the_end(tmp_path: Path) -> None:
    """The test sends more data than any buffer holds, and a half-closed connection still gets its answer."""

    async def story(it: Scene) -> None:
        reader, writer = await it.connect(Port.READ_WRITE)
        sent = bytes(range(256)) * (4 << 12)
        assert await reader.readline() == b"a\n"
        writer.write(sent)
        writer.write_eof()
        assert await reader.read(-1) == sent

    run(tmp_path, story)


@pytest.mark.parametrize("is_directory", [False, True], ids=["the socket", "its directory"])
def test_no_connection_is_handed_over_through_a_link(tmp_path: Path, is_directory: bool) -> None:
    """A branch's superuser could lead the branch's port to the lakebase."""
    (tmp_path / "link").symlink_to(tmp_path if is_directory else tmp_path / "c.socket")
    path = tmp_path / "link" / "c.socket" if is_directory else tmp_path / "link"

    async def story(it: Scene) -> None:
        await it.set([], [Target("linked", "127.0.0.1", 1, str(path)), it.b.target])
        assert [await it.name(Port.READ_ONLY) for _ in range(3)] == ["b", "b", "b"]

    run(tmp_path, story)


def test_a_connection_to_a_member_that_left_is_reset(tmp_path: Path) -> None:
    """The client must not continue to talk to an old primary; its next connection reaches the new one."""

    async def story(it: Scene) -> None:
        reader, _ = await it.connect(Port.READ_WRITE)
        assert await reader.readline() == b"a\n"

        await it.set([it.b.target], [it.c.target])

        with pytest.raises(ConnectionResetError):
            await reader.read(1)
        assert await it.name(Port.READ_WRITE) == "b"

    run(tmp_path, story)


def test_a_connection_to_a_member_that_stays_is_kept(tmp_path: Path) -> None:
    """A failover of the primary must not interrupt a report on a replica."""

    async def story(it: Scene) -> None:
        connections = [await it.connect(Port.READ_ONLY) for _ in range(2)]
        lines = [await reader.readline() for reader, _ in connections]
        reader, writer = connections[lines.index(b"c\n")]

        await it.set([it.b.target], [it.c.target])

        writer.write(b"still here\n")
        assert await reader.readline() == b"still here\n"

    run(tmp_path, story)


def test_read_only_connections_are_spread(tmp_path: Path) -> None:
    """Each connection goes to the replica with the fewest ones."""

    async def story(it: Scene) -> None:
        connections = [await it.connect(Port.READ_ONLY) for _ in range(10)]
        names = [await reader.readline() for reader, _ in connections]
        assert sorted(names) == [b"b\n"] * 5 + [b"c\n"] * 5

    run(tmp_path, story)


def test_a_replica_where_nobody_listens_is_passed_over(tmp_path: Path) -> None:
    """The dead replica stays in the list until the operator removes it."""

    async def story(it: Scene) -> None:
        dead = Target("dead", "127.0.0.1", free_port(), str(tmp_path / "dead.socket"))
        await it.set([it.a.target], [dead, it.c.target])
        assert [await it.name(Port.READ_ONLY) for _ in range(3)] == ["c", "c", "c"]

    run(tmp_path, story)


@pytest.mark.long
def test_waiting_connections_move_from_a_frozen_replica_to_another_one(tmp_path: Path) -> None:
    """The kernel still accepts connections for the frozen replica. After its thaw, it must not read anything from them, since
    another replica has them. The limit of silence is the real one: on a busy machine, a healthy replica misses a shorter one.
    """

    async def story(it: Scene) -> None:
        stopped = Echo("stopped", tmp_path)
        stopped.listen()
        await it.set([it.a.target], [stopped.target, it.c.target])
        connections = [await it.connect(Port.READ_ONLY) for _ in range(2)]
        assert [await reader.readline() for reader, _ in connections] == [b"c\n", b"c\n"]

        stopped.start()
        _, writer = connections[0]
        writer.write(b"for c alone\n")
        assert [await connections[0][0].readline()] == [b"for c alone\n"]
        while await it.name(Port.READ_ONLY) != "stopped":
            pass
        assert stopped.read == []
        await stopped.stop()

    run(tmp_path, story)


def test_who_connects_while_nobody_is_there_waits_for_the_next_primary(tmp_path: Path) -> None:
    """PgBouncer does not try again for 15 s after one refused login, but a change of the primary takes only one or two."""

    async def story(it: Scene) -> None:
        await it.set([], [])
        connections = [await it.connect(Port.READ_WRITE) for _ in range(20)]
        for _, writer in connections:
            writer.write(START)
        it.a.refuses = True
        await it.set([it.a.target], [])
        await it.set([it.b.target], [])
        assert [await reader.readline() for reader, _ in connections] == [b"b\n"] * 20

    run(tmp_path, story)


def test_a_server_that_stops_is_tried_again(tmp_path: Path) -> None:
    """PostgreSQL refuses connections during its start and its shutdown, but may still be the target then."""

    async def story(it: Scene) -> None:
        it.a.refuses = True
        connections = [await it.connect(Port.READ_WRITE) for _ in range(20)]
        await asyncio.to_thread(wait_for, "a to refuse one", lambda: it.a.refused > 0)
        it.a.refuses = False
        assert [await reader.readline() for reader, _ in connections] == [b"a\n"] * 20

    run(tmp_path, story)


def test_the_next_server_takes_over_a_connection_without_an_answer(tmp_path: Path) -> None:
    """The next server also gets the bytes that the first one had read: the client does not send them again."""

    async def story(it: Scene) -> None:
        it.a.dies = it.b.dies = True
        reader, writer = await it.connect(Port.READ_WRITE)
        writer.write(SSL_REQUEST)
        assert await reader.read(1) == b"N"
        writer.write(START)
        await asyncio.to_thread(wait_for, "a to refuse it when it has read it", lambda: it.a.refused > 0)
        await it.set([it.b.target], [])
        await asyncio.to_thread(wait_for, "b to do the same", lambda: it.b.refused > 0)
        await it.set([it.c.target], [])
        assert await reader.readline() == b"c\n"
        assert it.c.earlier == START

    run(tmp_path, story)


def test_clients_wait_longer_for_a_wake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a wake took 12 s on a busy machine, and the application had exited after 10 s."""
    monkeypatch.setattr(local_proxy, "_WAIT_SECONDS", 0.05)

    async def story() -> None:
        async with scene(tmp_path) as it:
            it.files.set([], [], why=WAKING)
            await asyncio.to_thread(wait_for, "the route", lambda: it.files.forwarded() == it.files.wanted())
            named = asyncio.ensure_future(it.name(Port.READ_WRITE))
            _, writer = await it.connect(Port.READ_WRITE)
            writer.write(START)
            await asyncio.sleep(0.3)
            assert (it.files.forwarded() or it.files.wanted()).waiting == 1
            # The wake has ended, but the primary does not take the first offer.
            await it.set([replace(it.a.target, socket=f"{it.a.target.socket}.absent")], [])
            await asyncio.sleep(0.3)
            await it.set([it.a.target], [])
            assert await named == "a"

    asyncio.run(story())


def test_the_operator_is_told_whether_clients_are_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It looks less often without them. An idle session counts as a client."""
    monkeypatch.setattr(local_proxy, "_UNUSED_SECONDS", 0.05)
    monkeypatch.setattr(local_proxy, "_POLL_SECONDS", 0.02)

    async def story() -> None:
        async with scene(tmp_path) as it:

            def is_unused() -> bool:
                return (it.files.forwarded() or it.files.wanted()).is_unused

            await asyncio.to_thread(wait_for, "no use", is_unused)
            assert await it.name(Port.READ_ONLY) in ("b", "c")
            await asyncio.to_thread(wait_for, "use", lambda: not is_unused())
            it.writers[0].close()
            await asyncio.to_thread(wait_for, "no use again", is_unused)

    asyncio.run(story())


@pytest.mark.parametrize("greeting", [START, SSL_REQUEST + START])
def test_waiting_without_a_primary_times_out(tmp_path: Path, greeting: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gets a PostgreSQL error (57P03), which drivers show and retry, not only a closed connection."""
    monkeypatch.setattr(local_proxy, "_WAIT_SECONDS", 0.2)

    async def story(it: Scene) -> None:
        await it.set([], [])
        reader, writer = await it.connect(Port.READ_WRITE)
        writer.write(greeting)
        answer = await reader.read(-1)
        assert answer.removeprefix(b"N")[:1] == b"E"
        assert b"C57P03\0Mlakebase demo has no primary at present\0" in answer

        (tmp_path / "old").mkdir()
        for place, text in [("old/socket", b"does not answer"), ("nowhere/socket", b"is of an earlier release")]:
            await it.set([Target("dead", "127.0.0.1", free_port(), str(tmp_path / place))], [])
            reader, writer = await it.connect(Port.READ_WRITE)
            writer.write(greeting)
            assert b"dead of lakebase demo " + text in await reader.read(-1)

    run(tmp_path, story)


def test_nobody_waits_for_a_fenced_lakebase(tmp_path: Path) -> None:
    """A person has fenced the lakebase on purpose, perhaps for days."""

    async def story(it: Scene) -> None:
        await it.set([], [it.b.target], is_fenced=True)
        reader, writer = await it.connect(Port.READ_WRITE)
        writer.write(START)
        async with asyncio.timeout(local_proxy._WAIT_SECONDS / 2):  # pyright: ignore[reportPrivateUsage]  # The test is about this private limit.
            assert b"lakebase demo is fenced" in await reader.read(-1)
        assert await it.name(Port.READ_ONLY) == "b"

    run(tmp_path, story)


def test_clients_hear_of_a_standby(tmp_path: Path) -> None:
    """Regression: they were told of `fence --release`, which is refused then. The status changes without the targets."""
    stream, handover = StreamStatus(url="file:///west"), Handover(phase=HandoverPhase.ENDED, number=1)

    async def story(it: Scene) -> None:
        async def refusal() -> bytes:
            reader, writer = await it.connect(Port.READ_WRITE)
            writer.write(START)
            return await reader.read(-1)

        await it.set([], [], is_fenced=True)
        for status, words in (
            (ClusterStatus(stream=stream), b"is fenced: `lakebase fence --release`"),
            (ClusterStatus(stream=stream.but(handover=handover)), b"is fenced for a handover"),
            (
                ClusterStatus(stream=stream.but(sealed_by="west")),
                b"is fenced, because a standby has taken over",
            ),
            (ClusterStatus(phase=STANDBY_PHASE), b"is a standby"),
        ):
            it.status.replace(it.status.read().version, status.model_dump(mode="json", by_alias=True))
            assert b"lakebase demo " + words in await refusal()
        it.status.path.write_text("damaged")
        assert b"lakebase demo is fenced" in await refusal()

    run(tmp_path, story)


def test_the_number_of_waiting_connections_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each waiting connection needs a file descriptor."""
    monkeypatch.setattr(proxy, "_WAITING_MAX", 3)

    async def story(it: Scene) -> None:
        await it.set([], [])
        connections = [await it.connect(Port.READ_WRITE) for _ in range(4)]
        connections[3][1].write(START)
        assert b"3 connections already wait" in await connections[3][0].read(-1)
        await it.set([it.a.target], [])
        assert [await reader.readline() for reader, _ in connections[:3]] == [b"a\n"] * 3

    run(tmp_path, story)


def test_the_operators_probe_does_not_wait(tmp_path: Path) -> None:
    """The operator asks for the current state of the port, and cannot plan before it gets the answer."""

    async def story(it: Scene) -> None:
        await it.set([], [])
        with pytest.raises(CallFailed, match="has no primary at present") as failure:
            await probe("127.0.0.1", it.ports[Port.READ_WRITE])
        assert failure.value.problem is CallProblem.OTHER

    run(tmp_path, story)


def test_a_request_to_cancel_reaches_every_replica(tmp_path: Path) -> None:
    """The client does not know which replica it is connected to, and process ids may be the same on all of them."""

    async def story(it: Scene) -> None:
        heard: asyncio.Queue[bytes] = asyncio.Queue()

        async def cancelled(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heard.put_nowait(await reader.read(100))
            writer.close()

        servers = [
            await asyncio.start_server(cancelled, echo.target.host, echo.target.port) for echo in (it.a, it.b, it.c)
        ]
        it.b.dies = it.c.dies = True
        reader, writer = await it.connect(Port.READ_ONLY)
        writer.write(SSL_REQUEST)
        writer.write(CANCEL)
        assert await reader.read(-1) == b""
        assert await heard.get() == CANCEL
        assert heard.empty()
        for server in servers:
            server.close()
            await server.wait_closed()

    run(tmp_path, story)


def test_a_request_to_cancel_reaches_the_primary_that_keeps_its_readers(tmp_path: Path) -> None:
    """Regression: a client that had woken the lakebase at the read-only port could not cancel once there was a replica."""

    async def story(it: Scene) -> None:
        heard: asyncio.Queue[bytes] = asyncio.Queue()

        async def cancelled(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heard.put_nowait(await reader.read(100))
            writer.close()

        await it.set([it.a.target], [it.a.target])
        assert await it.name(Port.READ_ONLY) == "a"
        await it.set([it.a.target], [it.b.target])
        it.b.dies = True
        async with await asyncio.start_server(cancelled, it.a.target.host, it.a.target.port):
            reader, writer = await it.connect(Port.READ_ONLY)
            writer.write(CANCEL)
            assert await reader.read(-1) == b""
            assert heard.get_nowait() == CANCEL

    run(tmp_path, story)


def test_sessions_outlive_the_local_proxy(tmp_path: Path) -> None:
    """The supervisor starts another local proxy a moment later, without an effect on open sessions."""

    async def story(it: Scene) -> None:
        reader, writer = await it.connect(Port.READ_WRITE)
        assert await reader.readline() == b"a\n"
        await it.end_local_proxy()
        writer.write(b"still here\n")
        assert await reader.readline() == b"still here\n"

    run(tmp_path, story)


def test_a_port_that_somebody_else_has_is_named(tmp_path: Path) -> None:
    """The kernel's own message is only `Address already in use`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        taken = listener.getsockname()[1]
        ports = {Port.READ_WRITE: free_port(), Port.READ_ONLY: taken}
        files = TargetFiles(tmp_path, tmp_path / "listener.wake")

        with pytest.raises(OSError, match="Address already in use") as caught:
            asyncio.run(LocalProxy(files, "demo", "127.0.0.1", ports, command=Commands()).run())

    assert caught.value.filename == f"port {taken} (read-only)"


def test_sleep_keeps_sessions_and_reports_new_clients(tmp_path: Path) -> None:
    """The operator calls the sleep off for a late session. Only another primary resets that session."""

    async def run() -> None:
        async with scene(tmp_path) as it:
            late, late_writer = await it.connect(Port.READ_WRITE)
            assert await late.readline() == b"a\n"
            it.files.set([], [], is_asleep=True)
            await asyncio.to_thread(wait_for, "the sleep", lambda: it.files.forwarded() == it.files.wanted())
            reader, writer = await it.connect(Port.READ_WRITE)
            writer.write(START)
            await asyncio.to_thread(wait_for, "the count", lambda: (seen := it.files.forwarded()) and seen.waiting == 1)
            late_writer.write(b"still here\n")
            assert await late.readline() == b"still here\n"

            await it.set([it.b.target], [])

            assert await reader.readline() == b"b\n"
            with pytest.raises(ConnectionResetError):
                await late.readline()

    asyncio.run(run())


def test_primary_keeps_its_readers_when_replicas_come(tmp_path: Path) -> None:
    """A client that wakes the lakebase through the read-only port is served by the only compute."""

    async def run() -> None:
        async with scene(tmp_path) as it:
            await it.set([it.a.target], [it.a.target])
            reader, writer = await it.connect(Port.READ_ONLY)
            assert await reader.readline() == b"a\n"
            await it.set([it.a.target], [it.b.target])
            writer.write(b"still here\n")
            assert await reader.readline() == b"still here\n"
            await it.set([it.c.target], [it.b.target])
            with pytest.raises(ConnectionResetError):
                await reader.readline()

    asyncio.run(run())
