"""A local lakebase with `sleepAfter`: what lets it sleep, what wakes it, and what its clients and commands see."""

import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import LOOPBACK, OPERATOR, READ_WRITE
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.documents import TOP
from lakebase_testing.local import ODD_PATH, LocalLakebase, load
from lakebase_testing.postgres import number
from lakebase_testing.waiting import hold, wait_for

SLEEP_SECONDS = 5
CLIENTS = 100
WAL_SEGMENT = "select (pg_current_wal_insert_lsn() - '0/0')::int8 >> 24"
DATABASE = str(TOP / "examples" / "database.yaml")


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase for all tests, with a replica, a pooler, and a row that has to outlive every sleep."""
    made = LocalLakebase(replicas=1, parameters={"max_connections": str(CLIENTS + 20)}, path=ODD_PATH)
    made.change_compute(sleepAfter=f"{SLEEP_SECONDS}s")
    made.change(pooler={})
    with made:
        made.command("up", "-f", DATABASE)
        with psycopg.connect(made.dsn(), autocommit=True) as connection:
            connection.execute("create table kept as select 'before sleep' as note")
        yield made


def has_the_row(dsn: str) -> bool:
    """Reads the table in a session of its own."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        return connection.execute("select note from kept").fetchall() == [("before sleep",)]


@pytest.mark.promise("Health checks, status, down and up leave a lakebase asleep")
def test_commands_and_health_checks_do_not_wake(lakebase: LocalLakebase) -> None:
    """Asleep is healthy, also after `down` and `up`. Regression: an unchanged Database woke the lakebase."""
    before = lakebase.wait_asleep()

    lakebase.command("down")
    up = lakebase.up().stdout
    lakebase.command("up", "-f", DATABASE)
    with socket.create_connection((LOOPBACK, lakebase.directory.endpoint(READ_WRITE))):
        lakebase.dsn(pooler=True)
        shown = lakebase.command("status").stdout
        killed = lakebase.command("kill", "primary", check=False)

    assert "asleep until a client connects" in up
    assert shown.startswith("demo is asleep")
    assert "no compute during sleep" in killed.stderr
    # `Ready` needs only a majority of the safekeepers, and the last one may still be starting.
    after = lakebase.wait_status("health", lambda status: status.holds("Ready") and not status.holds("Degraded"))
    assert (after.term, after.phase, lakebase.computes()) == (before.term, "Asleep", [])


@pytest.mark.soak
@pytest.mark.promise("A client that cannot wake its lakebase is told why")
def test_frozen_operator_gives_the_client_a_sentence(lakebase: LocalLakebase) -> None:
    """Only the operator starts a compute, so the client must not wait for ever. `test_proxy.py` has a shorter wait."""
    lakebase.wait_asleep()
    operator = lakebase.process(OPERATOR)

    assert procfs.send(operator, signal.SIGSTOP)
    try:
        with pytest.raises(psycopg.OperationalError, match="asleep, and its operator has not answered"):
            psycopg.connect(lakebase.dsn(), connect_timeout=60)
    finally:
        procfs.send(operator, signal.SIGCONT)


@pytest.mark.soak
@pytest.mark.promise("A branch sleeps and wakes on its own, and leaves its lakebase asleep")
def test_branch_of_a_sleeping_lakebase_sleeps_and_wakes(lakebase: LocalLakebase) -> None:
    """Regression: the branch could not inherit `sleepAfter`, and never started."""
    before = lakebase.wait_asleep()

    branch = lakebase.branch("preview")
    wait_for("the branch to sleep", lambda: branch.status().holds("Asleep"))

    assert has_the_row(branch.dsn())
    assert lakebase.status().term == before.term
    branch.delete()


@pytest.mark.promise("Many connections at once wake one compute")
def test_hundred_connections_wake_one_compute(lakebase: LocalLakebase) -> None:
    """All get their row from the same PostgreSQL, after one election. The replica follows."""
    dsn, before = lakebase.dsn(), lakebase.wait_asleep()

    def visit(_: int) -> tuple[object, int]:
        with psycopg.connect(dsn, autocommit=True) as connection:
            [(started_at,)] = connection.execute("select pg_postmaster_start_time() from kept").fetchall()
            return started_at, lakebase.status().term

    with ThreadPoolExecutor(CLIENTS) as clients:
        seen = set(clients.map(visit, range(CLIENTS)))

    assert [term for _, term in seen] == [before.term + 1]
    with psycopg.connect(dsn):
        lakebase.wait_status("the replica", lambda status: status.members.replicas == "1/1")


@pytest.mark.promise("A lakebase that is in use does not fall asleep")
def test_short_sessions_keep_it_awake(lakebase: LocalLakebase) -> None:
    """They begin and end between two polls, as those of a web application without a pool do."""
    dsn = lakebase.dsn()
    assert has_the_row(dsn)
    term = lakebase.status().term

    def is_in_use() -> bool:
        assert has_the_row(dsn)
        return lakebase.status().sleep is None and lakebase.condition("Asleep") == "False/InUse"

    # The first client is served before the wake is recorded, and the operator polls the activity only after that.
    wait_for("the operator to see the sessions", is_in_use)
    until = time.monotonic() + SLEEP_SECONDS + 2
    while time.monotonic() < until:
        assert has_the_row(dsn)
        hold(0.5)

    status = lakebase.status()
    assert (status.term, status.sleep) == (term, None)
    assert "app" in next(each.message for each in status.conditions if each.type == "Asleep")


@pytest.mark.promise("Idle clients of the pooler keep their connections through sleep")
def test_client_of_the_pooler_keeps_its_connection_through_sleep(lakebase: LocalLakebase) -> None:
    """An application's idle pool neither prevents sleep nor notices it."""
    with psycopg.connect(lakebase.dsn(pooler=True), autocommit=True) as connection:
        connection.execute("select 1")
        lakebase.wait_asleep()

        assert connection.execute("select note from kept").fetchall() == [("before sleep",)]


@pytest.mark.promise("Sessions of monitoring roles do not keep a lakebase awake")
def test_monitoring_role_does_not_keep_it_awake(lakebase: LocalLakebase) -> None:
    """Its session ends with the compute, and a reader wakes the lakebase again."""
    with psycopg.connect(lakebase.dsn(), autocommit=True) as connection:
        lakebase.change_compute(monitoringRoles=["app"])
        lakebase.up()

        with pytest.raises(psycopg.OperationalError):
            wait_for("the end of the session", lambda: connection.execute("select 1").fetchone() is None)

    lakebase.wait_asleep()
    lakebase.change_compute(monitoringRoles=[])
    lakebase.up()
    assert lakebase.command("psql", "--read-only", "-Atc", "table kept").stdout == "before sleep\n"


@pytest.mark.promise("An idle lakebase sleeps without computes, and a client wakes it with all its rows")
@pytest.mark.promise("A branch sleeps and wakes on its own, and leaves its lakebase asleep")
@pytest.mark.promise("A clean stop or a sleep skips no values of sequences")
@pytest.mark.promise("Page servers sleep, too, and every row comes back from object storage")
def test_page_servers_sleep_and_wake_for_commands_branches_and_clients(lakebase: LocalLakebase) -> None:
    """They go with their disks, so every row then comes from object storage. Only a client starts a compute."""
    with lakebase.connect() as connection:
        create_table(connection)
    with load(lakebase) as clients:
        lakebase.change_compute(storageSleepAfter=f"{SLEEP_SECONDS}s")
        lakebase.up()
    with psycopg.connect(lakebase.dsn(), autocommit=True) as connection:
        connection.execute("create table dropped as select 1")
        connection.execute("drop table dropped")
        connection.execute("create sequence ids; select nextval('ids')")
        last_segment = number(connection, WAL_SEGMENT)
    asleep = lakebase.wait_asleep()
    branch = lakebase.branch("deep")
    with psycopg.connect(branch.dsn(), autocommit=True) as connection:
        connection.execute("create table own as select 'of the branch' as note")
        connection.execute("create sequence own_ids; select nextval('own_ids')")

    def wait_stopped() -> None:
        lakebase.wait_status("no page server", lambda it: it.is_storage_asleep and it.members.page_servers == "0/0")
        wait_for("the end of all page servers", lambda: not list(lakebase.directory.root.glob("volumes/*-ps-*")))

    wait_stopped()
    before = lakebase.status()
    assert (before.phase, branch.status().phase, branch.status().is_storage_asleep) == ("Asleep", "Asleep", True)
    assert before.term == asleep.term
    assert "dropped" in lakebase.command("history").stdout
    with psycopg.connect(branch.dsn()) as connection:
        assert connection.execute("table own").fetchall() == [("of the branch",)]
        assert number(connection, "select nextval('own_ids')") == 2
    branch.delete()
    # The page servers may be asleep again by now, and start for the removal only after the command has returned.
    lakebase.wait_status("the removal of the branch", lambda it: not it.branches and not it.removing)
    wait_stopped()
    assert (lakebase.status().term, lakebase.status().removing, lakebase.status().branches) == (before.term, (), ())
    assert lakebase.command("psql", "-Atc", "select nextval('ids')").stdout == "2\n"
    assert has_the_row(lakebase.dsn(pooler=True))
    with lakebase.connect() as connection:
        assert clients.ids() <= stored_ids(connection)
        assert number(connection, WAL_SEGMENT) > last_segment, "the history could never pass an open segment"
