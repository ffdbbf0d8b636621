"""Garbage on every port, and wrong configuration files: the process answers with an error, does not crash, and uses no more
memory or disk.
"""

import os
import random
import re
import socket
import ssl
import subprocess
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.admin import AdminClient, Json
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for
from lakebase_testing.wal import assert_safekeepers_equal

# Ten attempts of each kind must not cost more than this; the limit of a frame is 1 MiB (docs/formats/append-protocol.md).
_MEMORY_GROWTH_BYTES = 64 << 20

GARBAGE: dict[str, Callable[[random.Random], bytes]] = {
    "noise": lambda source: source.randbytes(4096),
    "zeros": lambda _: bytes(4096),
    "ones": lambda _: b"\xff" * 4096,
    "huge length": lambda _: b"\xff\xff\xff\x7f" + bytes(64),
    "http": lambda _: b"GET / HTTP/1.1\r\nhost: x\r\n\r\n",
    "endless header": lambda _: b"GET /" + b"a" * 200_000,
    "half a tls record": lambda _: b"\x16\x03\x01\x02\x00\x01\x00",
    "postgresql ssl request, then noise": lambda source: (
        bytes.fromhex("00000008 04d2162f".replace(" ", "")) + source.randbytes(512)
    ),
    "one byte": lambda _: b"\x00",
}


def resident_bytes(pid: int) -> int:
    """The resident memory of a process."""
    match = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match is not None
    return int(match[1]) * 1024


def files_of(directory: Path) -> dict[str, int]:
    """Paths and sizes of all files below a directory."""
    return {str(path.relative_to(directory)): path.stat().st_size for path in directory.rglob("*")}


def decisions_of(safekeeper: Safekeeper) -> list[Json]:
    """The persistent state of a safekeeper's logs, without positions and times: PostgreSQL writes WAL by itself."""
    moving = ("flush_lsn", "commit_lsn", "max_full_xid", "writer_silent_ms", "promise_remaining_ms")
    logs = cast("list[Json]", safekeeper.status()["logs"])
    return [
        {key: value for key, value in log.items() if key not in moving} | {"shards": owners_in(log)} for log in logs
    ]


def owners_in(log: Json) -> dict[object, object]:
    """The generation of each shard in the status of a log."""
    return {shard["shard"]: shard["generation"] for shard in cast("list[Json]", log["shards"])}


def wait_registered(cluster: LocalCluster) -> None:
    """Waits until all safekeepers know the present page servers, which changes their persistent state."""
    owners = {server.shard: server.generation for server in cluster.page_servers}
    wait_for(
        "the page servers to register",
        lambda: all(owners_in(each.log_status()) == owners for each in cluster.safekeepers),
    )


def throw(port: int, data: bytes, context: ssl.SSLContext | None = None) -> None:
    """Sends bytes and waits until the other side closes the connection, or 2 s. A refused connection is fine."""
    try:
        raw = socket.create_connection(("127.0.0.1", port), timeout=2)
        with context.wrap_socket(raw, server_hostname="127.0.0.1") if context else raw as wire:
            wire.sendall(data)
            wire.shutdown(socket.SHUT_WR)
            while wire.recv(65_536):
                pass
    except OSError, ssl.SSLError:
        return


@contextmanager
def unharmed(safekeeper: Safekeeper) -> Generator[None]:
    """Asserts that the block leaves the process alive, with the same memory and files, and few new log lines."""
    pid = safekeeper.process.pid
    # The safekeeper writes its spare segments for a moment after the start; an unfinished one has another name.
    wait_for("spare segments", lambda: len(list((safekeeper.data / "spares").glob("spare-*"))) >= 2)
    before, memory, decided = files_of(safekeeper.data), resident_bytes(pid), decisions_of(safekeeper)
    lines = len(safekeeper.process.log_text().splitlines())
    yield
    assert safekeeper.process.is_running
    assert safekeeper.process.pid == pid
    assert decisions_of(safekeeper) == decided
    assert resident_bytes(pid) - memory < _MEMORY_GROWTH_BYTES
    assert files_of(safekeeper.data) == before, "garbage was written"
    grown = len(safekeeper.process.log_text().splitlines()) - lines
    assert grown < 200, f"{grown} log lines for garbage"


def test_the_same_log_created_again_is_no_error_and_no_change(cluster: LocalCluster) -> None:
    """The operator repeats its last steps after a crash."""
    wait_registered(cluster)
    before = [decisions_of(safekeeper) for safekeeper in cluster.safekeepers], cluster.positions()
    cluster.create_log()
    assert ([decisions_of(safekeeper) for safekeeper in cluster.safekeepers], cluster.positions()) == before


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "inside-tls"])
@pytest.mark.promise("Garbage on a port of a member does no harm")
def test_garbage_on_every_port_does_no_harm(cluster: LocalCluster, writer: Writer, encrypted: bool) -> None:
    """Sends each kind of garbage repeatedly to each port: without TLS, and in a TLS session with a valid certificate."""
    cluster.expect_log("WARN")
    assert cluster.authority is not None
    source = random.Random(1)
    victim = cluster.safekeepers[0]
    ports = dict(victim.ports)
    contexts: dict[str, ssl.SSLContext] = {}
    if encrypted:
        contexts = {
            "append": cluster.authority.issue("compute", "mallory").client_context(),
            "admin": cluster.authority.issue("operator", "trudy").client_context(),
        }
        ports = {key: ports[key] for key in contexts}
    with writer.connect() as connection:
        connection.execute("checkpoint")
    cluster.wait_caught_up()
    wait_registered(cluster)
    with unharmed(victim):
        for port in ports:
            for make in GARBAGE.values():
                for _ in range(10 if IS_SOAK else 2):
                    throw(ports[port], make(source), contexts.get(port))
    for make in GARBAGE.values():
        for port in (writer.admin_port, writer.metrics_port, *cluster.page_servers[0].ports.values()):
            throw(port, make(source))
    with writer.connect() as connection:
        connection.execute("insert into acknowledged values (1, 'still commits')")
    end = cluster.wait_caught_up()
    assert_safekeepers_equal(cluster, lsn_of(victim.log_status()["start_lsn"]), end)
    cluster.wait_ingested(end)


def test_calls_with_wrong_contents_get_an_error_that_says_so(cluster: LocalCluster) -> None:
    """Unknown logs, bodies that are not JSON, unknown keys, a wrong system identifier: the answer is 4xx with a text, and nothing
    is created.
    """
    cluster.expect_log("WARN")
    safekeeper = cluster.safekeepers[0]
    nowhere = f"/v1/logs/{uuid.uuid4()}/{uuid.uuid4()}"
    fence: Json = {"term": 1, "writer": str(uuid.uuid4())}
    good = safekeeper.admin.get(cluster.log_path)
    create: Json = {
        key: good[key]
        for key in ("system_id", "segment_bytes", "start_lsn", "timeline", "max_full_xid", "configuration")
    }
    cases: dict[str, tuple[str, str, Json | str | None]] = {
        "unknown log": ("GET", nowhere, None),
        "fence of an unknown log": ("POST", f"{nowhere}/fence", fence),
        "no UUID": ("GET", "/v1/logs/one/two", None),
        "no JSON": ("POST", f"{cluster.log_path}/fence", "}{"),
        "empty body": ("POST", f"{cluster.log_path}/fence", ""),
        "unknown key": ("POST", f"{cluster.log_path}/fence", {**fence, "force": True}),
        "term 0": ("POST", f"{cluster.log_path}/fence", {**fence, "term": 0}),
        "negative term": ("POST", f"{cluster.log_path}/fence", {**fence, "term": -1}),
        "term that is a text": ("POST", f"{cluster.log_path}/fence", {**fence, "term": "one"}),
        "huge body": ("POST", f"{cluster.log_path}/fence", "x" * (8 << 20)),
        "another system identifier": ("PUT", cluster.log_path, {**create, "system_id": "1"}),
        "another segment size": ("PUT", cluster.log_path, {**create, "segment_bytes": 123}),
        "unknown path": ("GET", "/v2/status", None),
        "unknown method": ("PATCH", "/v1/status", None),
    }
    wait_registered(cluster)
    with unharmed(safekeeper):
        for name, (method, path, body) in cases.items():
            try:
                reply = safekeeper.admin.call(method, path, body)
            except BrokenPipeError, ConnectionResetError, ssl.SSLError:
                # The server may refuse a body above the limit before the client has sent all of it.
                assert name == "huge body"
                continue
            assert 400 <= reply.status < 500, f"{name}: {reply.status} {reply.text}"
            assert reply.text.strip(), f"{name}: no text"


@pytest.mark.promise("Idle and slow connections keep neither the writer nor the operator out")
def test_a_flood_of_half_open_connections_does_not_keep_the_writer_out(cluster: LocalCluster) -> None:
    """Connections before the greeting cost memory and descriptors: the safekeeper keeps only a few, and closes the oldest for a
    new one.

    The bound is 256 per core (engine/crates/safekeeper/src/greetings.rs); the test keeps 500 open on its side.
    """
    cluster.expect_log("WARN")
    writer = cluster.new_writer()
    writer.start()
    flooded = cluster.safekeepers[:2]
    flood: list[socket.socket] = []
    for safekeeper in flooded:
        for _ in range(500):
            # While the safekeeper's queue of connections is full, the kernel tries again only after 1, 3 and 7 s.
            connection = socket.create_connection(("127.0.0.1", safekeeper.ports["append"]), timeout=PATIENCE_SECONDS)
            # The header of a TLS record, without the rest.
            connection.sendall(b"\x16\x03\x01\x02\x00")
            connection.setblocking(False)
            flood.append(connection)

    def closed() -> int:
        return sum(is_closed(connection) for connection in flood)

    # The timeout of a greeting would close the connections only after 10 s.
    wait_for("those above the bound to be closed", lambda: closed() >= len(flooded) * (500 - 256), 5)
    assert closed() < len(flood)
    cluster.grant(writer)
    writer.wait_running()
    with writer.connect() as session:
        session.execute("create table commits ()")
    for connection in flood:
        connection.close()


def is_closed(connection: socket.socket) -> bool:
    """Whether the other side has closed a non-blocking connection."""
    try:
        return connection.recv(1, socket.MSG_PEEK) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def test_a_caller_that_fails_again_and_again_is_logged_once() -> None:
    """A broken client retries for ever. One line per attempt would fill the disk and hide important lines."""
    with LocalCluster(members=1) as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer()
        assert cluster.authority is not None
        entitled = cluster.authority.issue("operator", "trudy").client_context()
        for port, process in (
            (cluster.safekeepers[0].ports["admin"], cluster.safekeepers[0].process),
            (writer.admin_port, writer.process),
        ):
            for _ in range(20):
                throw(port, GARBAGE["http"](random.Random(1)))
                throw(port, GARBAGE["endless header"](random.Random(1)), entitled)
            lines = [line for line in process.log_text().splitlines() if "HTTP connection ended" in line]
            assert len(lines) == 2, f"one for the handshake, one for the header expected: {lines}"


def run_config(subcommand: str, text: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Starts a process with a configuration; the process must exit by itself."""
    file = directory / f"{subcommand}.toml"
    file.write_text(text)
    command = [str(environment().lakebase), subcommand, "--config", str(file)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120, env={**os.environ})


@pytest.fixture(scope="module")
def described() -> Iterator[LocalCluster]:
    """A cluster that is never started, for its configuration files."""
    cluster = LocalCluster()
    yield cluster
    cluster.remove()


SAFEKEEPER_MISTAKES = {
    "unknown key": ("member = 1", "member = 1\nmembr = 2", "membr"),
    "unknown section": ("[disk]", "[disc]", "disc"),
    "member 0": ("member = 1", "member = 0", "member"),
    "bad size": ('headroom = "16MiB"', 'headroom = "much"', "headroom"),
    "bad port": ('admin = "127.0.0.1:', 'admin = "127.0.0.1:9', "admin"),
    "no tls mode": ('mode = "required"', "", "mode"),
    "off without saying so": ('mode = "required"', 'mode = "off"', "insecure"),
    "missing file": ("ca.pem", "nowhere.pem", "nowhere.pem"),
    "no toml": ("[listen]", "[listen", "listen"),
}


@pytest.mark.parametrize("mistake", SAFEKEEPER_MISTAKES)
@pytest.mark.promise("A mistake in a configuration file of the engine is refused by name")
def test_a_wrong_safekeeper_configuration_is_refused_by_name(
    described: LocalCluster, mistake: str, tmp_path: Path
) -> None:
    """The message names the wrong setting, and the process creates no data."""
    find, replace, expected = SAFEKEEPER_MISTAKES[mistake]
    good = described.safekeepers[0].configuration()
    assert find in good

    result = run_config("safekeeper", good.replace(find, replace, 1), tmp_path)

    assert result.returncode != 0
    assert expected in result.stdout + result.stderr
    assert "panicked" not in result.stderr
    assert not described.safekeepers[0].data.exists(), "data was created under a wrong configuration"


COMPUTE_MISTAKES = {
    "unknown key": ("[listen]", "[listen]\nweb = 1", "web"),
    "no uuid": ('writer = "', 'writer = "x', "writer"),
    "no such bin_dir": ("bin_dir = ", 'bin_dir = "/nonexistent" # ', "/nonexistent"),
    "fixed setting": ("[postgres.parameters]", '[postgres.parameters]\nfsync = "off"', "fsync"),
    "member twice": ("member = 2", "member = 1", "twice"),
    "no such library": ("vfs_library = ", 'vfs_library = "/nonexistent.so" # ', "/nonexistent.so"),
}


@pytest.mark.parametrize("mistake", COMPUTE_MISTAKES)
@pytest.mark.promise("A mistake in a configuration file of the engine is refused by name")
def test_a_wrong_compute_configuration_is_refused_by_name(
    described: LocalCluster, mistake: str, tmp_path: Path
) -> None:
    """The message names the wrong setting, and PostgreSQL does not start."""
    find, replace, expected = COMPUTE_MISTAKES[mistake]
    good = described.new_writer().configuration()
    assert find in good

    result = run_config("compute", good.replace(find, replace, 1), tmp_path)

    assert result.returncode != 0
    assert expected in result.stdout + result.stderr
    assert "panicked" not in result.stderr


@pytest.mark.promise("PostgreSQL never runs with its commits on the local disk only")
def test_postgresql_does_not_run_without_the_library(cluster: LocalCluster) -> None:
    """The dynamic loader ignores a preloaded library that it cannot load. PostgreSQL then kept commits on its local disk only,
    and a restart lost them.
    """
    cluster.expect_log("PostgreSQL ended with status 1")
    writer = cluster.new_writer()
    library = cluster.directory / "damaged.so"
    library.write_text("no library")
    library.chmod(0o755)
    writer.config.write_text(writer.configuration().replace(str(environment().vfs), str(library)))
    writer.start()
    cluster.grant(writer)

    def said() -> str:
        assert writer.state() != "running"
        return writer.postgres_log.read_text() if writer.postgres_log.exists() else ""

    wait_for("PostgreSQL to refuse", lambda: "lakebase.library:not_preloaded requires a value" in said())


@pytest.mark.promise("Idle and slow connections keep neither the writer nor the operator out")
def test_the_admin_port_answers_others_while_one_is_slow(cluster: LocalCluster) -> None:
    """A caller that sends its request byte by byte blocks only its own connection."""
    cluster.expect_log("WARN")
    assert cluster.operator is not None
    port = cluster.safekeepers[0].ports["admin"]
    slow = [socket.create_connection(("127.0.0.1", port), timeout=5) for _ in range(50)]
    for connection in slow:
        connection.sendall(b"\x16")
    # The server closes the slow connections after 10 s.
    assert AdminClient(port, cluster.operator, timeout_seconds=8).get("/v1/status")
    for connection in slow:
        connection.close()


def test_a_mistyped_directory_of_objects_is_named_and_not_made(tmp_path: Path) -> None:
    """`lakebase remove` once created the mistyped directory, and reported that it was empty."""
    command = [environment().lakebase, "remove", "--object-storage", f"file://{tmp_path}/typo", "--cluster"]
    result = subprocess.run([*command, str(uuid.uuid4())], capture_output=True, text=True, check=True)

    assert result.stdout == f"there is no directory {tmp_path}/typo: nothing is removed\n"
    assert not (tmp_path / "typo").exists()
