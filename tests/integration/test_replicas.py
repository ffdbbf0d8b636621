"""Read replicas: they start from page servers at the last checkpoint, and replay WAL from safekeepers. No page may be ahead of
the replay, or torn.
"""

import os
import signal
import subprocess
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from functools import partial

import psycopg
import pytest

from lakebase_testing.admin import Json, figure
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, amcheck, number, run_as_postgres, value
from lakebase_testing.process import thaw_all
from lakebase_testing.replicas import followed, write_segments
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import wait_for

_MIB = 1 << 20


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Only the tests make checkpoints."""
    with closing(
        SharedCluster(PageServiceSettings(shards=2), {"checkpoint_timeout": "1h", "max_wal_size": "8GB"})
    ) as cluster:
        yield cluster


@contextmanager
def pgbench(primary: Writer) -> Generator[None]:
    """Runs a steady load of pgbench on the primary during the block."""
    rate = "200" if IS_SOAK else "40"
    line = ["-h", "127.0.0.1", "-p", str(primary.port), "-U", "postgres", "-n", "-c", "4", "-T", "3600", "-R", rate]
    with subprocess.Popen([str(environment().postgres_bin / "pgbench"), *line, "postgres"]) as load:
        try:
            yield
            assert load.poll() is None, f"pgbench ended: {load.returncode}"
        finally:
            load.terminate()


def initialise_pgbench(primary: Writer, scale: int) -> None:
    """Makes pgbench's tables."""
    line = ["-h", "127.0.0.1", "-p", str(primary.port), "-U", "postgres", "-i", "-q", "-s", str(scale), "postgres"]
    run_as_postgres("pgbench", *line)


def balances(connection: Connection) -> tuple[int, int, int, int]:
    """The sums that TPC-B keeps equal."""
    connection.execute("begin isolation level repeatable read")
    sums = (
        number(connection, "select sum(abalance) from pgbench_accounts"),
        number(connection, "select sum(bbalance) from pgbench_branches"),
        number(connection, "select sum(tbalance) from pgbench_tellers"),
        number(connection, "select coalesce(sum(delta), 0) from pgbench_history"),
    )
    connection.execute("commit")
    return sums


def balances_under_load(replica: Writer) -> tuple[int, int, int, int]:
    """The same as `balances`; repeats the queries after a conflict with the replay, as every client of a replica must."""
    found: list[tuple[int, int, int, int]] = []

    def are_read() -> bool:
        try:
            with replica.connect() as connection:
                found.append(balances(connection))
        except psycopg.OperationalError as error:  # A conflict with the replay ends a query, or a connection attempt.
            if (error.sqlstate or "").startswith("58"):  # Class 58 is an error of a file, not a conflict.
                raise
            return False
        return True

    wait_for(f"an answer of {replica.name}", are_read, 120)
    return found[0]


@pytest.mark.promise("A replica starts without a copy, has all committed rows, and takes no writes")
def test_a_replica_serves_what_the_primary_has_written(shared: SharedCluster) -> None:
    """The replica starts on an empty disk, without a copy: it has the earlier rows and gets the later ones."""
    with shared.turn():
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 100) note from generate_series(1, 2000) i")
            connection.execute("create index on t (i)")

        replica = shared.start_replica()
        followed(primary, replica)

        with replica.connect() as reader, primary.connect() as connection:
            assert value(reader, "select pg_is_in_recovery()") is True
            assert value(reader, "select count(*) from t") == 2000
            connection.execute("insert into t select i, 'later' from generate_series(2001, 2100) i")
            followed(primary, replica)
            assert value(reader, "select count(*) from t where note = 'later'") == 100
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                reader.execute("insert into t values (0, 'x')")
        status = replica.status()
        assert (status["role"], status["state"], status["term"]) == ("replica", "running", None)
        assert primary.status()["role"] == "primary"


@pytest.mark.promise("Replicas follow DDL, VACUUM and new databases under load, and never show a torn state")
@pytest.mark.parametrize("evict", ["always", pytest.param("as_needed", marks=pytest.mark.soak)])
def test_replicas_follow_whatever_the_primary_does(evict: str) -> None:
    """VACUUM with truncation, DROP, TRUNCATE, rewrites, index builds, and new databases with either strategy, under load.

    If the replica's sizes or maps are not exactly those of the checkpoint, it ends with a PANIC (`log_invalid_page`). If its
    pages are ahead of its replay, or behind it, amcheck fails or the sums differ.
    """
    settings = PageServiceSettings(shards=2, stripe_blocks=64, evict="always" if evict == "always" else "as_needed")
    with LocalCluster(members=1, page_service=settings) as cluster:
        primary = cluster.start_writer({"autovacuum_naptime": "1s"})
        initialise_pgbench(primary, 1)
        with primary.connect() as connection:
            connection.execute("create extension amcheck")
            connection.execute("checkpoint")
        with pgbench(primary):
            first = cluster.start_replica()
            with primary.connect() as connection:
                for turn in range(3 if IS_SOAK else 2):
                    churn(connection, turn)
                    if turn != 1:
                        connection.execute(f"create database wal_{turn} strategy wal_log".encode())
                        connection.execute(f"create database copy_{turn} strategy file_copy".encode())
                        with primary.connect(f"copy_{turn}") as other:
                            other.execute("create table t as select generate_series(1, 1000) i")
                    else:
                        connection.execute("checkpoint")
                        connection.execute("drop database wal_0")
            second = cluster.start_replica()
            accounts, branches, tellers, history = balances_under_load(first)
            assert accounts == branches == tellers == history
        followed(primary, first, second)
        with primary.connect() as connection:
            expected = balances(connection)
            digest = value(connection, "select md5(string_agg(c::text, ',' order by i)) from churned c")
        for replica in (first, second):
            with replica.connect() as reader:
                assert balances(reader) == expected
                assert value(reader, "select md5(string_agg(c::text, ',' order by i)) from churned c") == digest
                assert value(reader, "select count(*) from pg_database where datname = 'wal_0'") == 0
            with replica.connect("copy_0") as reader:
                assert value(reader, "select sum(i) from t") == 500500
            amcheck(replica.port, ["postgres"])


def churn(connection: Connection, turn: int) -> None:
    """Runs statements whose WAL changes more than one page, or files."""
    rows = 20_000 if IS_SOAK else 2000
    for statement in (
        f"create table if not exists churned (i int, note text, turn int default {turn})",
        f"insert into churned select i, repeat(i::text, 20) from generate_series({turn * rows}, {(turn + 1) * rows - 1}) i",
        f"create index churned_{turn} on churned (note, i)",
        "create table dropped as select * from churned",
        "drop table dropped",
        f"delete from churned where i > {turn * rows + rows // 10}",
        "vacuum (freeze, truncate) churned",
        f"create table truncated_{turn} as select * from churned",
        f"truncate truncated_{turn}",
        f"insert into truncated_{turn} select * from churned limit 100",
        "alter table churned alter column turn type bigint",
        "reindex table concurrently churned",
        "create unlogged table if not exists unlogged (i int primary key)",
        "insert into unlogged values (1) on conflict do nothing",
        "vacuum full pg_class",
        "update churned set note = note || 'u' where i % 7 = 0",
        "vacuum churned",
    ):
        connection.execute(statement.encode())


@pytest.mark.promise("A killed replica starts again on an empty disk, and catches up")
def test_a_replica_starts_anew_on_an_empty_disk(shared: SharedCluster) -> None:
    """The agent is killed under load: its replica needs nothing from the old disk, and the second replica is not affected."""
    with shared.turn():
        primary = shared.primary()
        with primary.connect() as connection:
            create_table(connection)
        first, second = shared.start_replica(), shared.start_replica()
        with Inserters(primary.dsn) as load:
            wait_for("commits", lambda: load.count() > 20)
            first.process.kill()
            with primary.connect() as connection:
                connection.execute("checkpoint")
            behind = load.count()
            wait_for("more commits", lambda: load.count() > behind + 20)
            first.start()
            first.wait_role("replica")
            load.end()
        followed(primary, first, second)
        for replica in (first, second):
            with replica.connect() as reader:
                found = {row[0] for row in reader.execute("select id from acknowledged").fetchall()}
            assert load.ids() <= found


@pytest.mark.promise("A replica that starts again never shows older rows than it has shown")
def test_a_replica_that_starts_again_shows_nothing_older(shared: SharedCluster) -> None:
    """The replica restarts at the last checkpoint, minutes before the rows that its clients have seen: clients wait until it has
    caught up.
    """
    with shared.turn() as cluster:
        cluster.expect_log("made anew")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("checkpoint")
            replica = shared.start_replica()
            connection.execute("create table many as select i, repeat('x', 100) from generate_series(1, 150000) i")
            connection.execute("create table newest (i int)")
        followed(primary, replica)
        with replica.connect() as reader:
            began = value(reader, "select pg_postmaster_start_time()")
        os.kill(amount(replica.status(), "postgres_pid"), signal.SIGKILL)

        def shows_newest() -> tuple[object] | None:
            try:
                with replica.connect() as reader:
                    if value(reader, "select pg_postmaster_start_time()") == began:
                        return None
                    return (value(reader, "select to_regclass('newest')"),)
            except psycopg.OperationalError:
                return None

        assert wait_for("a session on the next one", shows_newest) == ("newest",)


def amount(status: Json, key: str) -> int:
    """A number in a status."""
    found = status[key]
    assert isinstance(found, int), f"{key}: {found}"
    return found


def test_the_status_has_the_lag_of_a_replica_and_the_silence_of_the_writer() -> None:
    """The operator decides by these figures: positions and lag of the replica, silence of the writer, remaining time of the
    lease.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        assert cluster.safekeepers[0].log_status()["writer_silent_ms"] is None
        replica = cluster.new_writer(standby=True)
        replica.start()
        # A lakebase has no checkpoint until its first writer starts, so the replica has no position to start from.
        wait_for("the replica to wait", lambda: replica.state() == "waiting_for_checkpoint")
        primary = cluster.start_writer()
        replica.wait_role("replica")
        followed(primary, replica)
        status = replica.status()
        assert lsn_of(status["replay_lsn"]) <= lsn_of(status["received_lsn"])
        assert primary.status()["replay_lsn"] is None

        with replica.connect() as reader, primary.connect() as connection:
            connection.execute("create table t (i int)")
            followed(primary, replica)
            # The replay waits for this lock, as for any conflicting query.
            reader.execute("begin")
            reader.execute("lock table t in access share mode")
            connection.execute("alter table t add j int")

            def lags() -> bool:
                status = replica.status()
                return amount(status, "replay_lag_ms") > 300 and lsn_of(status["replay_lsn"]) < lsn_of(
                    status["received_lsn"]
                )

            wait_for("the lag to be seen", lags)
            assert replica.figure("replay_lag_bytes") > 0
            assert primary.figure("safekeeper_wait_seconds_count") > 0
            handed_over = figure(primary.metrics_port, "handover_seconds_sum")
            assert 0 < handed_over < 60, "both sides read the same clock"
            reader.execute("rollback")
        followed(primary, replica)
        wait_for("no lag", lambda: replica.status()["replay_lag_ms"] == 0)

        def is_heard(safekeeper: Safekeeper) -> bool:
            said = safekeeper.log_status()
            return amount(said, "writer_silent_ms") < 1500 and 0 < amount(said, "promise_remaining_ms") <= 1500

        for safekeeper in cluster.safekeepers:
            wait_for("a writer that is heard", partial(is_heard, safekeeper))
        primary.process.kill()

        def silent() -> bool:
            said = [safekeeper.log_status() for safekeeper in cluster.safekeepers]
            return all(amount(one, "writer_silent_ms") > 1500 and one["promise_remaining_ms"] == 0 for one in said)

        wait_for("the writer's silence", silent)
        cluster.fence(2, replica.id)
        assert cluster.safekeepers[0].log_status()["writer_silent_ms"] is None


def wait_removed(cluster: LocalCluster, lsn: int) -> None:
    """Moves pages to object storage until the safekeepers have removed the WAL before `lsn`."""

    def removed() -> bool:
        for page_server in cluster.page_servers:
            page_server.flush_layers()
        return min(cluster.positions("oldest_lsn")) > lsn

    wait_for(f"WAL up to {lsn:#x} to be removed", removed, 90)


def redo_of(connection: Connection) -> int:
    """The redo position of the last checkpoint."""
    return lsn_of(value(connection, "select redo_lsn::text from pg_control_checkpoint()"))


def test_wal_from_the_last_checkpoint_on_is_kept_for_replicas_that_start(shared: SharedCluster) -> None:
    """Page servers no longer need this WAL, but a future replica does."""
    with shared.turn() as cluster:
        primary = shared.primary()
        with primary.connect() as connection:
            write_segments(connection, 2)
            before = lsn_of(value(connection, "select pg_current_wal_insert_lsn()::text")) - 16 * _MIB
            connection.execute("checkpoint")
            write_segments(connection, 3)
            redo = redo_of(connection)
        wait_removed(cluster, before - 16 * _MIB)
        assert max(cluster.positions("oldest_lsn")) <= redo

        replica = shared.start_replica()

        followed(primary, replica)
        with replica.connect() as reader:
            assert value(reader, "select count(*) from segments") == 5


@pytest.mark.promise("A replica that is too far behind for the safekeepers' WAL begins anew by itself")
def test_a_replica_whose_wal_is_gone_begins_anew(shared: SharedCluster) -> None:
    """The replica was frozen for too long: PostgreSQL would ask for its next segment for ever, so the agent starts it again at
    the last checkpoint.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        replica = shared.start_replica()
        followed(primary, replica)
        stopped_at = lsn_of(replica.status()["received_lsn"])
        frozen = replica.process.freeze_tree()
        with primary.connect() as connection:
            for _ in range(2):
                write_segments(connection, 2)
                connection.execute("checkpoint")
            connection.execute("insert into segments values (0)")
        wait_removed(cluster, stopped_at + 16 * _MIB)

        thaw_all(frozen)

        def begun_anew() -> bool:
            return "is made anew" in replica.process.log_text()

        wait_for("the replica to begin anew", begun_anew)
        replica.wait_role("replica")
        followed(primary, replica)
        with replica.connect() as reader:
            assert value(reader, "select count(*) from segments") == 5
