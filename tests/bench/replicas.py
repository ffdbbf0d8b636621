"""Replicas against a stock streaming standby: the delay until a commit is visible, the speed of replay, and of reads."""

import os
import shutil
import statistics
import time
from collections.abc import Generator
from contextlib import ExitStack

import psycopg

from bench.databases import QUIET, Database, pgbench_database
from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import give_to_postgres, scratch
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, StockServer, run_as_postgres, value
from lakebase_testing.replicas import followed
from lakebase_testing.waiting import wait_for

ROUNDS = 3
STARTS = 5
# The number of commits per round, and the pause between two: the row measures the delay of one commit, not of a queue.
COMMITS = 300
PAUSE_SECONDS = 0.005
INTERVAL_SECONDS = 0.002
LIMIT_SECONDS = 60
# 200 MB: TPC-B changes most of its pages in a round.
SCALE = 12
# The WAL that a replica holds back before it replays: enough for seconds of work.
CLIENTS = 4
TRANSACTIONS = 15_000
# For both kinds of replicas. The query for the replay position may conflict with the replay, and for WAL that was held back the
# usual delay has already passed: so the replay never cancels queries.
REPLICA = {**QUIET, "max_standby_streaming_delay": "-1"}


def _lags(primary: Connection, replica: Connection) -> list[float]:
    """Seconds from the answer to a commit until the replica shows the row."""
    lags: list[float] = []
    row = primary.execute("select coalesce(max(i), 0) from seen").fetchone()
    assert row is not None
    for number in range(int(row[0]) + 1, int(row[0]) + 1 + COMMITS):
        primary.execute("insert into seen values (%s)", (number,), prepare=True)
        committed = time.perf_counter()
        while replica.execute("select 1 from seen where i = %s", (number,), prepare=True).fetchone() is None:
            assert time.perf_counter() - committed < LIMIT_SECONDS, "the replica does not follow"
        lags.append(time.perf_counter() - committed)
        time.sleep(PAUSE_SECONDS)
    return lags


def _percentile(lags: list[float], percent: int) -> float:
    return statistics.quantiles(lags, n=100)[percent - 1]


def _replay(primary: int, replica: int) -> float:
    """Transactions of TPC-B that a replica replays per second, from WAL that it has already received.

    primary, replica: their ports.
    """
    with (
        psycopg.connect(_dsn(primary), autocommit=True) as writer,
        psycopg.connect(_dsn(replica), autocommit=True) as reader,
    ):
        reader.execute("select pg_wal_replay_pause()")
        wait_for(
            "the replay to pause",
            lambda: reader.execute("select pg_get_wal_replay_pause_state() = 'paused'").fetchone() == (True,),
        )
        load = ["--no-vacuum", f"--client={CLIENTS}", "--jobs=2", f"--transactions={TRANSACTIONS}"]
        pgbench(primary, *load, commits_wait=False)
        end = writer.execute("select pg_current_wal_lsn()::text").fetchone()
        wait_for(
            "all WAL to be received",
            lambda: reader.execute("select pg_last_wal_receive_lsn() >= %s::pg_lsn", end).fetchone() == (True,),
            LIMIT_SECONDS,
        )
        begun = time.perf_counter()
        reader.execute("select pg_wal_replay_resume()")
        while reader.execute("select pg_last_wal_replay_lsn() >= %s::pg_lsn", end).fetchone() != (True,):
            assert time.perf_counter() - begun < LIMIT_SECONDS, "the replica does not catch up"
            time.sleep(INTERVAL_SECONDS)
        seconds = time.perf_counter() - begun
        return CLIENTS * TRANSACTIONS / seconds


def _dsn(port: int) -> str:
    return f"host=127.0.0.1 port={port} user=postgres dbname=postgres"


def _stock(stack: ExitStack, database: Database) -> tuple[StockServer, StockServer]:
    """A stock primary and its streaming standby."""
    directory = give_to_postgres(scratch("bench-replicas"))
    stack.callback(shutil.rmtree, directory)
    for name in ("primary", "standby"):
        (directory / name).mkdir()
    settings = {**QUIET, "fsync": "on", "max_wal_senders": "4", "wal_level": "replica"}
    primary = StockServer.create(directory / "primary", database.data, settings=settings)
    stack.callback(primary.process.kill)
    primary.start()
    copy = directory / "copy"
    run_as_postgres("pg_basebackup", "-D", str(copy), "-d", primary.dsn(), "--checkpoint=fast")
    conninfo = {"host": "127.0.0.1", "port": str(primary.port), "user": "postgres"}
    # The standby replays what is on its disk, so it flushes the WAL.
    settings = {**REPLICA, "fsync": "on", "hot_standby": "on"}
    standby = StockServer.create(directory / "standby", copy, primary_conninfo=conninfo, settings=settings)
    stack.callback(standby.process.kill)
    standby.start()
    return primary, standby


def _start(cluster: LocalCluster) -> float:
    """Seconds from the start of a new replica's process to its first row."""
    replica = cluster.new_writer(QUIET, standby=True)
    begun = time.perf_counter()
    replica.process.start()
    while True:
        assert time.perf_counter() - begun < LIMIT_SECONDS, "no first row"
        try:
            with replica.connect() as connection:
                if connection.execute("select count(*) from pgbench_branches").fetchone() is not None:
                    break
        except psycopg.Error:
            time.sleep(INTERVAL_SECONDS)
    seconds = time.perf_counter() - begun
    replica.process.kill()
    return seconds


def _new_replica(cluster: LocalCluster, writer: Writer) -> Writer:
    """A replica with an empty cache, and without a backlog of WAL.

    The checkpoint right before its start is where it begins: from an older one it would also replay the WAL of earlier rounds,
    within the measured time.
    """
    with writer.connect() as connection:
        connection.execute("checkpoint")
        end = lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))
    cluster.wait_ingested(end)
    replica = cluster.start_replica(REPLICA)
    followed(writer, replica)
    return replica


def _compared(cluster: LocalCluster, writer: Writer, primary: StockServer, standby: StockServer) -> list[Row]:
    """Measures the replay of several new replicas, then lag and reads on the last of them."""
    replays: list[tuple[float, float]] = []
    replica = _new_replica(cluster, writer)
    for number in range(ROUNDS):
        if number > 0:
            replica.process.kill()
            replica = _new_replica(cluster, writer)
        replays.append((_replay(writer.port, replica.port), _replay(primary.port, standby.port)))
        print(f"  round {number + 1}: replay of {replays[-1][0]:.0f} / {replays[-1][1]:.0f} transactions/s", flush=True)
    with ExitStack() as stack:
        ours, reader, theirs, stock_reader = (
            stack.enter_context(psycopg.connect(_dsn(each.port), autocommit=True))
            for each in (writer, replica, primary, standby)
        )
        for connection in (ours, theirs):
            connection.execute("create table seen (i int primary key)")
        for connection in (reader, stock_reader):
            wait_for(
                "the table",
                lambda c=connection: c.execute("select to_regclass('seen') is not null").fetchone() == (True,),
            )
        # Unflushed files are written first: the stock servers wait for the disk.
        os.sync()
        lags = [(_lags(ours, reader), _lags(theirs, stock_reader)) for _ in range(ROUNDS)]
    rows: list[Row] = []
    for percent in (50, 99):
        milliseconds = [(1e3 * _percentile(a, percent), 1e3 * _percentile(b, percent)) for a, b in lags]
        what = f"answer to a commit until a replica shows it, p{percent} ÷ that of a stock streaming standby"
        rows.append(compare(f"R-lag-p{percent}", what, "ms", milliseconds, 1.5, "lower"))
    what = "TPC-B transactions replayed per second, no table cached ÷ stock standby with everything cached"
    rows.append(compare("R-replay", what, "tps", replays, 0.5, "higher"))
    return rows


def measure() -> Generator[Row]:
    """The rows of replicas; returns each as soon as it is measured."""
    with ExitStack() as stack:
        database = stack.enter_context(pgbench_database(SCALE))
        service = PageServiceSettings(shards=2, freeze_bytes="64MiB", freeze_interval="60s")
        cluster = stack.enter_context(LocalCluster(backup=database.data, page_service=service))
        cluster.expect_log("WARN")
        writer = cluster.start_writer(QUIET)
        starts = [_start(cluster) for _ in range(STARTS)]
        what = "a new replica: from the start of its process to the first row"
        yield fact("R-start", what, "s", statistics.median(starts), 2)
        primary, standby = _stock(stack, database)
        yield from _compared(cluster, writer, primary, standby)
