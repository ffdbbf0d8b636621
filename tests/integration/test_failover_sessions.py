"""What clients see at the endpoints: PostgreSQL itself, replicas, and a wait while the primary changes.

`docs/operations/failover.md` has the rules.
"""

import os
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.status import FailoverCause
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.state_files import read_request
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.environment import environment, give_to_postgres
from lakebase_testing.local import LocalLakebase, compute_spec, load
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import hold, wait_for

PARAMETERS = {"max_prepared_transactions": "10"}
PGBOUNCER_RETRY_SECONDS = 15
CLIENTS = 10


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase with two replicas and `max_prepared_transactions` for all tests of this file."""
    with LocalLakebase(replicas=2, parameters=PARAMETERS) as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, once the effects of the last test are over."""
    shared.settled()
    return shared


def compute_of(lakebase: LocalLakebase, connection: Connection) -> str:
    """The name of the compute that a session is connected to."""
    ports = {port: what for what, port in lakebase.directory.ports.all().items()}
    return ports[number(connection, "select current_setting('port')")].removesuffix(" postgres")


@pytest.mark.promise("PostgreSQL sees a client's own address through the endpoint")
def test_postgresql_sees_the_client_itself(lakebase: LocalLakebase) -> None:
    """PostgreSQL must see the client's own address and port: `pg_hba.conf` and `pg_stat_activity` use them, and people find the
    client's program by them.
    """
    with lakebase.connect() as connection:
        row = connection.execute(
            "select client_addr::text, client_port from pg_stat_activity where pid = pg_backend_pid()"
        ).fetchone()
        with socket.socket(fileno=os.dup(connection.fileno())) as wire:
            host, port = wire.getsockname()

    assert row == (f"{host}/32", port)


@pytest.mark.promise("A failover keeps prepared transactions and sequences, and empties unlogged tables")
@pytest.mark.promise("LISTEN and advisory locks end with their session at a failover")
def test_a_failover_keeps_what_was_logged_and_ends_what_belongs_to_sessions(lakebase: LocalLakebase) -> None:
    """Prepared transactions are there, and sequences never go back. Unlogged tables are empty, and a session with LISTEN and an
    advisory lock ends with an error.
    """
    term = lakebase.status().term
    with lakebase.connect() as connection:
        connection.execute("create table kept (i int)")
        connection.execute("create sequence numbers")
        connection.execute("create unlogged table fleeting as select 1 i")
        connection.execute("begin")
        connection.execute("insert into kept values (1)")
        connection.execute("prepare transaction 'both'")
        last = number(connection, "select nextval('numbers')")
        connection.execute("listen news")
        connection.execute("select pg_advisory_lock(7)")

        with load(lakebase):
            lakebase.command("kill", "primary")
            lakebase.wait_failover(term)

        with pytest.raises(psycopg.OperationalError):
            connection.execute("select 1")
    with lakebase.connect() as connection:
        assert connection.execute("select gid from pg_prepared_xacts").fetchall() == [("both",)]
        connection.execute("commit prepared 'both'")
        assert connection.execute("select i from kept").fetchall() == [(1,)]
        assert number(connection, "select nextval('numbers')") > last
        assert number(connection, "select count(*) from fleeting") == 0
        assert value(connection, "select pg_try_advisory_lock(7)") is True


@pytest.mark.promise("Clients that connect during a failover wait, and get the next primary")
def test_clients_that_connect_during_a_failover_get_the_next_primary(lakebase: LocalLakebase) -> None:
    """They connect at different moments, and none has to try again. That matters most behind a PgBouncer with default settings,
    which waits for 15 s after one refused login (`server_login_retry`).
    """
    before, dsn = lakebase.status(), lakebase.dsn()
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")

    def connect(index: int) -> str:
        hold(index * 0.04)
        with psycopg.connect(dsn) as connection:
            return compute_of(lakebase, connection)

    with PgBouncer(dsn) as pooled, Inserters(lambda: pooled.dsn) as inserters:
        wait_for("50 ids", lambda: inserters.count() >= 50)
        postgres = procfs.descendants(lakebase.process(before.primary).pid)
        lakebase.kill(before.primary)
        # PostgreSQL outlives its agent for a moment. A login that it has begun to answer ends with it, like any session.
        wait_for("the end of the old primary's PostgreSQL", lambda: not any(map(procfs.is_alive, postgres)))
        with ThreadPoolExecutor(CLIENTS) as clients:
            found = set(clients.map(connect, range(CLIENTS)))
        record = lakebase.wait_failover(before.term)
        wanted = inserters.count() + 50
        wait_for("50 more ids", lambda: inserters.count() >= wanted)
        times = [each.received_at for each in inserters.acknowledged()]

    assert found == {record.to.primary}
    assert max(later - earlier for earlier, later in pairwise(times)) < PGBOUNCER_RETRY_SECONDS


@pytest.mark.promise("A switchover goes to the chosen replica, refuses no client and loses no commit")
def test_a_switchover_goes_where_it_is_told_and_refuses_nobody(lakebase: LocalLakebase) -> None:
    """PostgreSQL answers 57P03 to clients that connect during its shutdown; they must not see that. Open sessions end, and a
    session that is just being opened may end, too.
    """
    before, dsn = lakebase.status(), lakebase.dsn()
    # The operator would rather choose the first one.
    target = [grant.name for grant in before.computes if grant.name != before.primary][-1]
    ended = threading.Event()
    sessions: list[float] = []
    errors: list[str] = []

    def connect() -> None:
        while not ended.wait(0.02):
            try:
                psycopg.connect(dsn).close()
                sessions.append(time.monotonic())
            except psycopg.OperationalError as error:
                errors.append(error.sqlstate or str(error))

    with load(lakebase), ThreadPoolExecutor(4) as threads:
        clients = [threads.submit(connect) for _ in range(4)]
        try:
            wait_for("sessions before it", lambda: len(sessions) >= 4)
            output = lakebase.command("switchover", "--to", target, timeout_seconds=130).stdout
            wanted = len(sessions) + 4
            wait_for("sessions after it", lambda: len(sessions) >= wanted)
        finally:
            ended.set()
        for client in clients:
            client.result()
    after, request = lakebase.settled(), read_request(lakebase.directory)

    assert [error for error in errors if "57P03" in error or "shutting down" in error] == []
    assert (after.primary, after.term) == (target, before.term + 1)
    assert (after.failovers[0].cause, after.failovers[0].acknowledged_commits_lost) == (FailoverCause.SWITCHOVER, 0)
    assert target in output
    assert request is not None
    assert request.id == after.last_request


@pytest.mark.promise("After `lakebase.wait_lsn`, a replica shows the commit")
def test_writes_are_read_on_a_replica(lakebase: LocalLakebase) -> None:
    """After `lakebase.wait_lsn`, the next statement on the replica sees the commit."""
    with lakebase.connect() as writer, lakebase.connect(read_only=True) as reader:
        assert reader.execute("select pg_is_in_recovery()").fetchone() == (True,)
        writer.execute("create table mine (i int)")
        for count in range(1, 101):
            writer.execute("insert into mine values (%s)", (count,))
            lsn = writer.execute("select pg_current_wal_lsn()::text").fetchone()
            reader.execute("select lakebase.wait_lsn(%s::pg_lsn)", lsn)
            assert (count,) == reader.execute("select count(*) from mine").fetchone()
        writer.execute("drop table mine")


def test_waiting_for_a_position_that_does_not_come_ends(lakebase: LocalLakebase) -> None:
    """The statement fails with SQLSTATE 55000 after the given timeout."""
    with lakebase.connect(read_only=True) as reader, pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
        reader.execute("select lakebase.wait_lsn('FFFF/0', '200ms')")


def test_a_replica_takes_no_writes(lakebase: LocalLakebase) -> None:
    """A client that mixes up the endpoints gets an error."""
    with lakebase.connect(read_only=True) as reader, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        reader.execute("create table nowhere ()")


@pytest.mark.promise("A statement on any replica can be cancelled through the endpoint")
def test_a_statement_on_any_replica_is_cancelled(lakebase: LocalLakebase) -> None:
    """A cancel request comes on a connection of its own, which may lead to another replica."""
    connections = [lakebase.connect(read_only=True) for _ in range(6)]
    computes = [compute_of(lakebase, connection) for connection in connections]

    def sleep(connection: Connection) -> None:
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("select pg_sleep(60)")

    with ThreadPoolExecutor(len(connections)) as clients:
        results = [clients.submit(sleep, connection) for connection in connections]
        for index, (connection, compute) in enumerate(zip(connections, computes, strict=True)):
            asleep = f"select count(*) from pg_stat_activity where pid = {connection.info.backend_pid} and wait_event = 'PgSleep'"
            with psycopg.connect(lakebase.direct(compute), autocommit=True) as beside:
                wait_for("the statement to run", lambda beside=beside, asleep=asleep: value(beside, asleep) == 1)
            # libpq has two functions for this; the newer one requests encryption first.
            (connection.cancel if index % 2 else connection.cancel_safe)()
        for result in results:
            result.result()
    for connection in connections:
        connection.close()

    assert len(set(computes)) == 2


@pytest.mark.promise("A long query on a replica does not hold up its promotion")
@pytest.mark.soak
def test_a_long_query_on_the_replicas_does_not_hold_up_the_promotion(lakebase: LocalLakebase) -> None:
    """The promotion once took 30 s. The query may be cancelled, because of a recovery conflict or the change of the primary."""
    with lakebase.connect() as connection:
        connection.execute("create table big as select generate_series(1, 1000) i")
        lsn = value(connection, "select pg_current_wal_lsn()::text")
    before = lakebase.status()
    replicas = [grant.name for grant in before.computes if grant.name != before.primary]
    readers: list[Connection] = [psycopg.connect(lakebase.direct(name)) for name in replicas]
    for reader in readers:
        reader.execute("select lakebase.wait_lsn(%s::pg_lsn, '90s')", (lsn,))
    ended: list[str] = []

    def read(connection: Connection) -> None:
        try:
            connection.execute("select count(*), pg_sleep(60) from big")
        except psycopg.Error as error:
            ended.append(str(error))

    threads = [threading.Thread(target=read, args=(reader,), daemon=True) for reader in readers]
    for thread in threads:
        thread.start()
    with load(lakebase):
        for name in replicas:
            with psycopg.connect(lakebase.direct(name), autocommit=True) as beside:
                asleep = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"
                wait_for(f"the query on {name}", lambda beside=beside, asleep=asleep: value(beside, asleep) == 1)
        with lakebase.connect() as connection:
            # The replay of this statement conflicts with the readers' queries, and delays all later commits on the replicas.
            connection.execute("drop table big")
        lakebase.command("kill", "primary")
        record = lakebase.wait_failover(before.term)

    assert record.milliseconds["promote"] < 15_000
    assert record.acknowledged_commits_lost == 0
    for reader in readers:
        reader.cancel_safe(timeout=60)
    for thread in threads:
        thread.join(70)
    for reader in readers:
        reader.close()


@pytest.mark.promise("Replicas are added and removed without disturbing other sessions")
def test_replicas_come_and_go_with_the_manifest(lakebase: LocalLakebase) -> None:
    """A new replica needs no copy of the data; a removed one is stopped, and its disk deleted. Clients of the other computes
    notice nothing.
    """
    with lakebase.connect() as connection:
        connection.execute("create table if not exists stays as select 1 i")
        assert lakebase.declare(compute=compute_spec(3)).members.replicas == "3/3"
        lakebase.declare(compute=compute_spec(2))
        lakebase.wait_status("two replicas", lambda s: s.members.replicas == "2/2" and len(s.computes) == 3)
        wait_for(
            "the fourth compute's disk to go", lambda: len(list(lakebase.directory.root.glob("volumes/demo-?"))) == 3
        )
        assert connection.execute("select i from stays").fetchone() == (1,)


@pytest.mark.promise("TLS runs between the client and PostgreSQL itself")
def test_encryption_is_between_client_and_postgresql(lakebase: LocalLakebase) -> None:
    """The client requests TLS from PostgreSQL, or starts with TLS at once (`sslnegotiation=direct`)."""
    certificate, key = lakebase.root / "certificate", lakebase.root / "key"
    make = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=local"]
    subprocess.run([*make, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    give_to_postgres(key)
    tls = {"ssl": "on", "ssl_cert_file": str(certificate), "ssl_key_file": str(key)}
    lakebase.declare(postgres={"parameters": PARAMETERS | tls})
    with lakebase.connect() as connection:
        wait_for("the reload", lambda: value(connection, "show ssl") == "on")

    encrypted = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"
    for negotiation in ("postgres", "direct"):
        dsn = make_conninfo(lakebase.dsn(), sslmode="require", sslnegotiation=negotiation)
        psql = [environment().postgres_bin / "psql", "-At", dsn, "-c", encrypted]
        assert subprocess.run(psql, check=True, capture_output=True, text=True).stdout == "t\n"
