"""P12: from an empty disk to the first row."""

import os
import shutil
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager

import psycopg

from bench.databases import Database, pgbench_database
from bench.report import Row, compare, fact
from bench.servers import ending
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import scratch
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import StockServer, base_backup
from lakebase_testing.waiting import hold

ROUNDS = 5
# Scales of pgbench: 0.2, 1 and 5 GB.
SIZES = {"P12-200MB": 12, "P12-1GB": 66}
LARGE_SCALE = 330
FIRST_ROW = "select abalance from pgbench_accounts where aid = 4711"
TABLES = 10_000
# The pause between two connection attempts to a server that starts.
INTERVAL_SECONDS = 0.002
LIMIT_SECONDS = 60
LEASE_SECONDS = 2
MAKE_TABLES = f"""
do $$ begin
  for i in 1..{TABLES} loop
    execute format('create table t%s (i int)', i);
    if i % 500 = 0 then commit; end if;
  end loop;
end $$
"""


def first_row(dsn: str, statement: str, alive: Callable[[], bool]) -> None:
    """Repeats the statement until the server answers."""
    limit = time.monotonic() + LIMIT_SECONDS
    while True:
        try:
            with psycopg.connect(dsn, autocommit=True) as connection:
                assert connection.execute(statement.encode()).fetchone() is not None
                return
        except psycopg.OperationalError:
            assert alive(), "the server ended"
            assert time.monotonic() < limit, f"no first row within {LIMIT_SECONDS} s"
            time.sleep(INTERVAL_SECONDS)


def _start_stock(server: StockServer) -> float:
    """Seconds from the start of PostgreSQL to the first row."""
    begun = time.perf_counter()
    server.process.start()
    first_row(server.dsn(), "select 1", lambda: server.process.is_running)
    seconds = time.perf_counter() - begun
    server.stop()
    return seconds


def _start_ours(cluster: LocalCluster, statement: str, parameters: dict[str, str]) -> tuple[Writer, float, float]:
    """Starts a compute on an empty disk; returns it with the seconds to the first row since its start, and since its grant."""
    writer = cluster.new_writer(parameters)
    begun = time.perf_counter()
    writer.process.start()
    while writer.state() is None:
        assert writer.process.is_running, writer.process.log_text()
        time.sleep(INTERVAL_SECONDS)
    granted = time.perf_counter()
    cluster.grant(writer)
    first_row(writer.dsn(), statement, lambda: writer.process.is_running)
    end = time.perf_counter()
    return writer, end - begun, end - granted


def _cluster(database: Database) -> LocalCluster:
    # With the hot blocks of the last round, a new compute would not be cold.
    service = PageServiceSettings(shards=4, freeze_bytes="64MiB", freeze_interval="60s", hot_blocks=False)
    cluster = LocalCluster(backup=database.data, page_service=service)
    cluster.expect_log("WARN", "ERROR")
    return cluster


def _lose_disks(cluster: LocalCluster) -> None:
    """Restarts all page servers on empty disks, each as the next generation of its shard, from object storage and safekeepers."""
    for page_server in cluster.page_servers:
        page_server.kill()
    for page_server in cluster.page_servers:
        page_server.lose_disk()
        page_server.start()
    for page_server in cluster.page_servers:
        page_server.wait_ready()


def _starts(
    name: str,
    what: str,
    cluster: LocalCluster,
    stock: StockServer,
    statement: str,
    *,
    lose_disks: bool = False,
) -> list[Row]:
    """Starts a compute and stock PostgreSQL in turn. With `lose_disks`, all page servers lose their disks before each start of a
    compute.
    """
    pairs: list[tuple[float, float]] = []
    since_grant: list[tuple[float, float]] = []
    for number in range(ROUNDS):
        # The databases were made without a flush. Stock PostgreSQL waits for the disk, and would pay for those writes.
        os.sync()
        reference = _start_stock(stock)
        # After a kill, a new writer answers no client until the read lease of the old one has ended, whatever it starts from.
        hold(LEASE_SECONDS)
        if lose_disks:
            _lose_disks(cluster)
        writer, ours, granted = _start_ours(cluster, statement, {"autovacuum": "off"})
        writer.process.kill()
        pairs.append((ours, reference))
        since_grant.append((granted, reference))
        print(
            f"  round {number + 1}: {what}: {ours * 1e3:.0f} ms ({granted * 1e3:.0f} from the grant on) / "
            f"{reference * 1e3:.0f} ms",
            flush=True,
        )
    return [
        compare(name, f"cold start to first row, {what} ÷ PostgreSQL with an empty cluster", "s", pairs, 5.0, "lower"),
        compare(f"{name}-grant", "of that from the grant on", "s", since_grant, None, "lower"),
    ]


@contextmanager
def _empty_stock() -> Generator[StockServer]:
    """Stock PostgreSQL with an empty PGDATA, not started yet; removed at the end of the block."""
    directory = scratch("stock")
    try:
        server = StockServer.create(directory, base_backup(), settings={"autovacuum": "off", "fsync": "on"})
        with ending(server):
            yield server
    finally:
        shutil.rmtree(directory)


def measure() -> Generator[Row]:
    """Measures starts with databases of several sizes, and with one of many relations; returns each row as soon as it is
    measured.
    """
    starts: dict[str, float] = {}
    with _empty_stock() as stock:
        for name, scale in SIZES.items():
            with pgbench_database(scale) as database, _cluster(database) as cluster:
                rows = _starts(name, f"{database.bytes / 1e9:.1f} GB", cluster, stock, FIRST_ROW)
                yield from rows
                starts[name] = rows[0].ours
                if name == "P12-1GB":
                    what = f"{database.bytes / 1e9:.1f} GB, right after all page servers lost their disks"
                    yield from _starts("P12-disks", what, cluster, stock, FIRST_ROW, lose_disks=True)
        with pgbench_database(1, (MAKE_TABLES,)) as database, _cluster(database) as cluster:
            rows = _starts("P12-tables", f"{TABLES:,} tables", cluster, stock, "select count(*) from t17")
            yield from rows
    seconds = (rows[0].ours - starts["P12-200MB"]) / TABLES
    yield fact("P12-relation", "cold start: each further relation", "us", seconds * 1e6)


def measure_large() -> list[Row]:
    """Measures the same start with 5 GB, which take longer to make than all other measurements of this part."""
    with _empty_stock() as stock, pgbench_database(LARGE_SCALE) as database, _cluster(database) as cluster:
        return _starts("P12-5GB", f"{database.bytes / 1e9:.1f} GB", cluster, stock, FIRST_ROW)
