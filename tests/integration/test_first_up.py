"""The first `up` of a lakebase: interrupted, by an ordinary user, from an existing database, and refused."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.members import Phase
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.programs import DENIED, NO_LAKEBASE
from lakebase_testing.environment import postgres_owner, scratch
from lakebase_testing.local import LocalLakebase, time_of_first_write
from lakebase_testing.page_service import storage_url
from lakebase_testing.postgres import StockServer, base_backup
from lakebase_testing.s3 import s3_url
from lakebase_testing.sort_order import AS_ENGLISH, SWEDISH, WORDS, missed_words
from lakebase_testing.waiting import wait_for


def begin_first_up(lakebase: LocalLakebase) -> subprocess.Popen[str]:
    """Starts a first `up` that cannot finish, however quick the machine is, until the page server `demo-ps-0` is released."""
    process = lakebase.spawn("up", "-f", str(lakebase.manifest_file))
    wait_for("the directory", lambda: lakebase.directory.exists)
    lakebase.directory.supervisor.hold("demo-ps-0")
    return process


@pytest.mark.promise("An interrupted first `up` leaves nothing behind")
@pytest.mark.parametrize(
    "member",
    [None, pytest.param("demo-sk-0", marks=pytest.mark.soak), "demo-0"],
    ids=["at once", "with a safekeeper", "with a compute"],
)
def test_an_interrupted_first_up_leaves_nothing(member: str | None) -> None:
    """Ctrl-C during the first `up` leaves no process and no directory."""
    with LocalLakebase(up=False) as lakebase:
        process = begin_first_up(lakebase)
        if member is not None:
            wait_for(member, lambda: member in running(lakebase))
        process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=200)

        assert process.returncode == 130, output + errors
        assert f"all its processes have stopped, and {lakebase.directory.root} is gone" in errors
        assert not left_behind(lakebase.directory.supervisor)
        assert not lakebase.directory.root.exists()


@pytest.mark.promise("`down` ends a first `up` that is still running, and keeps the data")
def test_down_ends_a_running_first_up_and_keeps_the_data() -> None:
    """The first `up` once waited until its timeout, and then deleted the data although `down` had promised to keep it."""
    with LocalLakebase(up=False) as lakebase:
        process = begin_first_up(lakebase)
        wait_for("a safekeeper", lambda: "demo-sk-0" in running(lakebase), 120)
        lakebase.command("down")
        output, errors = process.communicate(timeout=60)

        assert process.returncode == 1, output + errors
        assert "the lakebase was stopped by another command" in errors
        assert lakebase.directory.exists


def running(lakebase: LocalLakebase) -> dict[str, str]:
    """The running members, with the id of each process's instance."""
    states = lakebase.directory.supervisor.member_states()
    return {name: state.instance for name, state in states.items() if state.phase is Phase.RUNNING}


@dataclass(frozen=True)
class CarriedOn:
    """A lakebase whose first `up` was killed, with the members that ran before and after the second one."""

    lakebase: LocalLakebase
    before: dict[str, str]
    after: dict[str, str]


@pytest.fixture(scope="module")
def carried_on() -> Iterator[CarriedOn]:
    """It is an ordinary user's. At the end, `down` must remove everything."""
    with LocalLakebase(ordinary_user=True, up=False) as lakebase:
        with begin_first_up(lakebase) as process:
            wait_for("a safekeeper", lambda: "demo-sk-0" in running(lakebase), 120)
            process.kill()
        before = running(lakebase)
        assert not lakebase.status().bootstrap.declared, "it was available before it was killed"
        lakebase.directory.supervisor.release("demo-ps-0")
        lakebase.up()
        yield CarriedOn(lakebase, before, running(lakebase))


@pytest.fixture
def unprivileged(carried_on: CarriedOn) -> LocalLakebase:
    """The lakebase of an ordinary user."""
    return carried_on.lakebase


@pytest.mark.promise("A killed first `up` is carried on by the next one")
def test_a_killed_first_up_is_carried_on_by_the_next_one(carried_on: CarriedOn) -> None:
    """kill -9 of the first `up`: its members keep running, and the second `up` waits for them."""
    assert "demo-sk-0" in carried_on.before
    assert carried_on.before.items() <= carried_on.after.items()


@pytest.mark.promise("A lakebase runs without root")
def test_an_ordinary_user_has_a_lakebase_as_well(unprivileged: LocalLakebase) -> None:
    """No process runs as root or needs root: a killed primary comes back."""
    with unprivileged.connect() as connection:
        connection.execute("create table t as select 1 i")
    unprivileged.command("kill", "primary")
    time_of_first_write(unprivileged.dsn(), "insert into t values (2)")

    pids = [unprivileged.process(name).pid for name in running(unprivileged)]
    pids += [process.pid for process in unprivileged.postgres(unprivileged.status().primary)]
    owners: list[str] = []
    for pid in pids:
        # A backend may have ended since it was listed.
        with suppress(FileNotFoundError, ProcessLookupError):
            owners.append(Path(f"/proc/{pid}").owner())
    assert len(owners) > 10
    assert set(owners) == {postgres_owner().pw_name}


@pytest.mark.promise("A frozen PostgreSQL is ended even if its agent and the supervisor were killed")
def test_a_frozen_postgres_whose_agent_died_unsupervised_is_ended(unprivileged: LocalLakebase) -> None:
    """Without a PID namespace, a frozen PostgreSQL does not notice the end of its agent. If the operator took it for dead, it
    could still answer a client after its thaw.
    """
    primary = unprivileged.settled().primary
    agent, postgres = unprivileged.process(primary), unprivileged.postgres(primary)
    frozen = [agent, *procfs.descendants(agent.pid)]
    for process in frozen:
        procfs.send(process, signal.SIGSTOP)
    unprivileged.kill_supervisor()
    procfs.send(agent, signal.SIGKILL)
    unprivileged.up()
    unprivileged.settled()

    assert len(postgres) > 4
    assert not any(procfs.is_alive(process) for process in frozen)


@pytest.mark.promise("Ctrl-C stops a lakebase that runs in the foreground, and keeps its data")
def test_up_in_the_foreground_ends_with_everything(unprivileged: LocalLakebase) -> None:
    """Ctrl-C stops all processes; the data stays. No later test uses this lakebase."""
    unprivileged.command("down")
    process = unprivileged.spawn("up", "-f", str(unprivileged.manifest_file), "--foreground")
    assert process.stdout is not None
    assert any("Ctrl-C stops everything" in line for line in process.stdout), process.communicate()
    unprivileged.connect().close()
    process.send_signal(signal.SIGINT)
    output, errors = process.communicate(timeout=200)

    assert process.returncode == 0, output + errors
    assert not left_behind(unprivileged.directory.supervisor)
    assert unprivileged.directory.exists


@dataclass(frozen=True)
class Imported:
    """A lakebase from an existing database, with its pages in a bucket, and the output of its first `up`."""

    lakebase: LocalLakebase
    said: str

    def dsn(self, password: str = "sesame") -> str:
        """The connection string of the database's own user."""
        place = self.lakebase.dsn().removeprefix("postgresql://").rstrip("/")
        return f"postgresql://shop:{password}@{place}/shop"


@pytest.fixture(scope="module")
def imported() -> Iterator[Imported]:
    """The last of its tests deletes it."""
    server = StockServer.create(scratch("brought"), base_backup())
    server.start()
    with server.connect() as connection:
        connection.execute("create role shop login password 'sesame'")
        connection.execute(f"create database shop owner shop {SWEDISH}".encode())
    with server.connect("shop") as connection:
        connection.execute(WORDS)
        connection.execute(AS_ENGLISH)
        connection.execute("create table goods as select generate_series(1, 1000) i")
        connection.execute("alter table goods owner to shop")
        connection.execute("create unlogged table carts as select 1")
        connection.execute("set password_encryption = md5; create role veteran login password 'old'")
    server.stop()
    # Regression: with either line the import succeeded, and no server started.
    with (server.data / "postgresql.conf").open("a") as settings:
        settings.write("include 'custom.conf'\nssl = on\n")
    # `s3_url` adds the credentials to the test's environment, which the lakebase inherits.
    s3_url()
    with LocalLakebase(up=False) as lakebase:
        lakebase.change(bootstrap={"import": {"from": {"path": str(server.data)}}})
        yield Imported(lakebase, lakebase.up("--object-storage", storage_url("s3", lakebase.root)).stdout)
    shutil.rmtree(server.directory)


@pytest.mark.promise("An existing database is imported with its rows, users and passwords")
def test_an_existing_database_is_brought_along(imported: Imported) -> None:
    """`bootstrap.import` takes over rows, users and passwords, and only reads the source directory."""
    for part in ("(include = 'custom.conf', ssl = 'on')", "unlogged tables", "MD5 passwords cannot log in (veteran)"):
        assert part in imported.said, imported.said
    with psycopg.connect(imported.dsn(), autocommit=True) as connection:
        connection.execute("insert into goods values (1001)")
        assert connection.execute("select count(*) from goods").fetchone() == (1001,)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(imported.dsn("wrong"))


@pytest.mark.promise("Indexes of another sort order are rebuilt")
def test_an_import_rebuilds_the_indexes_of_another_sort_order(imported: Imported) -> None:
    """Regression: `up` succeeded, and lookups by the primary key missed half of the rows."""
    with psycopg.connect(imported.dsn(), autocommit=True) as connection:
        assert missed_words(connection) == 0


@pytest.mark.promise("Pages are kept in the given bucket, and `down --delete-data` removes them")
def test_pages_are_kept_in_the_given_object_storage(imported: Imported) -> None:
    """`--object-storage` names a bucket; credentials come from the environment. A compute that lost its disk starts from there,
    and `down --delete-data` removes the objects: with wrong keys it fails, and keeps the directory.
    """
    lakebase, dsn = imported.lakebase, imported.dsn()
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("create table t as select generate_series(1, 1000) i")
    lakebase.command("kill", "demo-ps-0", "--lose-disk")
    lakebase.command("kill", "primary", "--lose-disk")
    time_of_first_write(dsn, "insert into t values (1001)")

    with psycopg.connect(dsn, autocommit=True) as connection:
        assert connection.execute("select count(distinct i) from t").fetchone() == (1001,)
    assert "data is stored in s3://" in imported.said
    assert not (lakebase.directory.root / "objects").exists()

    settings, identity = lakebase.directory.settings(), lakebase.status().identity
    assert identity is not None
    url, engine = settings.object_storage_url, settings.engine.lakebase
    inspect = [engine, "inspect", "lakebase", "--object-storage", url, "--cluster"]
    wrong = {**os.environ, "AWS_SECRET_ACCESS_KEY": "wrong"}
    assert subprocess.run([*inspect, str(uuid.uuid4())], check=False).returncode == NO_LAKEBASE
    assert subprocess.run([*inspect, identity.cluster], env=wrong, check=False).returncode == DENIED
    line = [sys.executable, "-m", "lakebase_operator", "local", "down", "--delete-data"]
    denied = subprocess.run(
        [*line, "--dir", str(lakebase.directory.root)],
        env=wrong,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (denied.returncode, lakebase.directory.exists) == (1, True), denied.stdout
    assert f"its objects stay in {url}" in denied.stderr
    assert "check credentials and rights" in denied.stderr

    said = lakebase.command("down", "--delete-data", timeout_seconds=200).stdout
    again = [engine, "remove", "--object-storage", url, "--cluster", identity.cluster]
    left = subprocess.run(again, capture_output=True, text=True, check=True).stdout

    assert re.search(r"^[1-9]\d* objects of .* are removed", said)
    assert left.startswith("0 objects of 0.0 MiB are removed")


def _fails(lakebase: LocalLakebase, *options: str) -> str:
    result = lakebase.up(*options, check=False)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    return result.stderr.strip()


def test_a_directory_that_is_no_database_is_refused_at_once(tmp_path: Path) -> None:
    """The error is that of the import; the next `up` starts from nothing."""
    with LocalLakebase(up=False) as lakebase:
        lakebase.change(bootstrap={"import": {"from": {"path": str(tmp_path)}}})

        line = _fails(lakebase)

        assert f"{tmp_path}: no PostgreSQL data directory" in line
        assert not lakebase.directory.root.exists()


@pytest.mark.promise("`up` names a missing program or a wrong PostgreSQL in one line")
def test_up_names_a_missing_program_or_file_in_one_line(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Missing programs, or a PostgreSQL of another major version: `up` reports them before it creates anything."""
    fakes = tmp_path_factory.mktemp("bin")
    fakes.chmod(0o755)
    for name, version in (("postgres", "postgres (PostgreSQL) 16.4"), ("initdb", "initdb (PostgreSQL) 16.4")):
        fake = fakes / name
        fake.write_text(f"#!/bin/sh\necho '{version}'\n")
        fake.chmod(0o755)
    cases = {
        "the program postgres is not in /nowhere": {"LAKEBASE_TEST_PG": "/nowhere"},
        "is (PostgreSQL) 16.4, but PostgreSQL 17 is needed": {"LAKEBASE_TEST_PG": str(fakes)},
        "the program lakebase is not in /nowhere: run `make build`": {"LAKEBASE_BIN": "/nowhere"},
        "/nowhere.so does not exist: run `make build`": {"LAKEBASE_VFS": "/nowhere.so"},
    }
    for text, variables in cases.items():
        with LocalLakebase(up=False, environment=variables) as lakebase:
            line = _fails(lakebase)
            assert text in line
            assert len(line.splitlines()) == 1
            assert not lakebase.directory.root.exists()


@pytest.mark.promise("`up` names a port that is in use")
def test_a_port_in_use_is_named() -> None:
    """The port of the endpoint, which the user has chosen."""
    with LocalLakebase(up=False) as lakebase, socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]

        line = _fails(lakebase, "--port", str(port))

        assert f"port {port} is in use by another program: choose another --port" in line
        assert not lakebase.directory.root.exists()
