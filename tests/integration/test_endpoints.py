"""The address from `lakebase-operator local dsn`: clients talk to PostgreSQL itself there, and wait during a change of the
primary.
"""

import os
import shutil
import signal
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

from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.environment import Unavailable, environment, give_to_postgres, scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import hold, wait_for

# For clients behind a PgBouncer with default settings, which does not try again for 15 s after one refused login.
WITHOUT_WRITES_SECONDS_MAX = 5.0
# Longer than the operator takes to replace a frozen primary.
FROZEN_SECONDS = 6
CLIENTS = 20


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase with two replicas for all tests of this file."""
    with LocalLakebase(replicas=2, shards=2, detection="1500ms") as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, once both replicas run."""
    shared.wait_status("two replicas", lambda s: s.phase == "Ready" and s.members.replicas == "2/2")
    return shared


def compute_of(lakebase: LocalLakebase, connection: Connection) -> str:
    """The name of the compute that a session is connected to."""
    ports = {port: what for what, port in lakebase.directory.ports.all().items()}
    return ports[number(connection, "select current_setting('port')")].removesuffix(" postgres")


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


def test_who_connects_while_the_primary_is_killed_gets_the_next_one(lakebase: LocalLakebase) -> None:
    """Clients connect at different moments of the failover, and none of them has to try again."""
    before = lakebase.status()

    def connect(number: int) -> str:
        time.sleep(number * 0.02)
        with lakebase.connect() as connection:
            return compute_of(lakebase, connection)

    postgres = procfs.descendants(lakebase.process(before.primary).pid)
    lakebase.command("kill", "primary")
    # PostgreSQL outlives its agent for a moment. A login that it has begun to answer ends with it, like any session.
    wait_for("the end of the old primary's PostgreSQL", lambda: not any(map(procfs.is_alive, postgres)))
    with ThreadPoolExecutor(CLIENTS) as clients:
        found = set(clients.map(connect, range(CLIENTS)))
    lakebase.wait_failover(before.term)

    assert found == {lakebase.status().primary}


def test_nobody_is_refused_by_a_switchover(lakebase: LocalLakebase) -> None:
    """PostgreSQL answers 57P03 to clients that connect during its shutdown; they must not see that. Open sessions end, and a
    session that is just being opened may end, too.
    """
    before = lakebase.status()
    target = next(grant.name for grant in before.computes if grant.name != before.primary)
    ended = threading.Event()
    states: list[str | None] = []

    def connect() -> int:
        count = 0
        while not ended.is_set():
            try:
                lakebase.connect().close()
                count += 1
            except psycopg.OperationalError as error:
                states.append(error.sqlstate or str(error))
        return count

    with ThreadPoolExecutor(4) as clients:
        counts = [clients.submit(connect) for _ in range(4)]
        lakebase.command("switchover", "--to", target)
        hold(0.5)
        ended.set()

    assert sum(count.result() for count in counts) > 10
    assert [state for state in states if "57P03" in str(state) or "shutting down" in str(state)] == []


def test_waiting_clients_leave_a_frozen_primary(lakebase: LocalLakebase) -> None:
    """The kernel still accepts connections for a frozen primary. Its clients get a reset as soon as there is another primary."""
    before = lakebase.status()
    old = lakebase.connect()
    process = lakebase.process(before.primary)
    frozen = [process, *procfs.descendants(process.pid)]
    for each in frozen:
        procfs.send(each, signal.SIGSTOP)
    with ThreadPoolExecutor(CLIENTS) as clients:
        begun = [clients.submit(psycopg.connect, lakebase.dsn(), autocommit=True) for _ in range(CLIENTS)]
        connections = [connection.result() for connection in begun]
    with pytest.raises(psycopg.OperationalError):
        old.execute("select 1")
    hold(1)
    for each in reversed(frozen):
        procfs.send(each, signal.SIGCONT)
    lakebase.wait_status("the old one as a replica", lambda s: s.members.replicas == "2/2")

    assert {compute_of(lakebase, connection) for connection in connections} == {lakebase.status().primary}
    for connection in connections:
        connection.close()


def test_an_unconfigured_pgbouncer_writes_again_within_seconds(lakebase: LocalLakebase) -> None:
    """PgBouncer does not try again for 15 s after one refused login (`server_login_retry`)."""
    try:
        pooled = PgBouncer(lakebase.dsn())
    except Unavailable as why:
        pytest.skip(str(why))
    before = lakebase.status()
    with pooled, Inserters(lambda: pooled.dsn) as inserters:
        wait_for("50 ids", lambda: inserters.count() >= 50)
        lakebase.command("kill", "primary")
        lakebase.wait_failover(before.term)
        wanted = inserters.count() + 50
        wait_for("50 more ids", lambda: inserters.count() >= wanted)
        times = [each.received_at for each in inserters.acknowledged()]

    assert max(later - earlier for earlier, later in pairwise(times)) < WITHOUT_WRITES_SECONDS_MAX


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


def test_encryption_is_between_client_and_postgresql() -> None:
    """The client requests TLS from PostgreSQL, or starts with TLS at once (`sslnegotiation=direct`)."""
    directory = scratch("tls")
    certificate, key = directory / "certificate", directory / "key"
    make = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=local"]
    subprocess.run([*make, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    give_to_postgres(key)
    parameters = {"ssl": "on", "ssl_cert_file": str(certificate), "ssl_key_file": str(key)}
    encrypted = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"
    with LocalLakebase(parameters=parameters) as lakebase:
        for negotiation in ("postgres", "direct"):
            dsn = make_conninfo(lakebase.dsn(), sslmode="require", sslnegotiation=negotiation)
            psql = [environment().postgres_bin / "psql", "-At", dsn, "-c", encrypted]
            assert subprocess.run(psql, check=True, capture_output=True, text=True).stdout == "t\n"
    shutil.rmtree(directory)
