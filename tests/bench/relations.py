"""relations: a lakebase with 100,000 tables and their keys sleeps, wakes, gets a replica and fails over.

After each step, rows and free space are compared with those of the source, a stock PostgreSQL. After a wake, statistics are, too.
"""

import random
import shutil
import statistics
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg

from bench.report import Row, fact
from bench.servers import ending
from bench.usage import resident_kib
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn, time_of_first_write
from lakebase_testing.postgres import Connection, StockServer, base_backup, number, value
from lakebase_testing.waiting import hold, wait_for

TABLES = 100_000
SAMPLES = 300
ROUNDS = 3
LIMIT_SECONDS = 1800
# With autovacuum, lost free space would be found again, and each stop would wait for it.
_PARAMETERS = {"autovacuum": "off"}
_MAKE_USER = "create user reader password 'reader' in role pg_read_all_data"
_MAKE_TABLES = f"""
do $$ begin
  for i in 1..{TABLES} loop
    execute format('create table t%s (id int primary key, v int); insert into t%1$s values (1, %1$s)', i);
    if i % 100 = 0 then commit; end if;
  end loop;
end $$
"""
# A commit waits for the safekeepers only if its transaction has written WAL.
_COMMIT = "select pg_logical_emit_message(true, 'bench', '')"
_COUNTED = "select count(*) from pg_class where relname ~ '^t[0-9]+$' and pg_stat_get_tuples_inserted(oid) = 1"


@dataclass(frozen=True)
class Source:
    """A stopped PGDATA with the tables in the database `postgres`, and the bytes that the map of each reports as free."""

    data: Path
    free_bytes: int


def measure() -> list[Row]:
    """Makes the database, which takes 6 GB of disk, and measures a lakebase of it."""
    with _source() as source:
        lakebase = LocalLakebase(shards=1, parameters=_PARAMETERS, up=False)
        lakebase.change(bootstrap={"import": {"from": {"path": str(source.data)}}})
        with lakebase:
            lakebase.up(f"--timeout={LIMIT_SECONDS}", timeout_seconds=LIMIT_SECONDS)
            return _steps(lakebase, source)


@contextmanager
def _source() -> Generator[Source]:
    directory = scratch("relations")
    settings = {"full_page_writes": "off", "max_wal_size": "256MB", **_PARAMETERS}
    server = StockServer.create(directory, base_backup(), settings=settings)
    try:
        with ending(server):
            server.start()
            with server.connect() as connection:
                for statement in (_MAKE_USER, "create extension pg_freespacemap", _MAKE_TABLES, "vacuum"):
                    connection.execute(statement.encode())
                free_bytes = number(connection, "select pg_freespace('t1', 0)")
            server.stop()
        assert free_bytes > 8000
        yield Source(server.data, free_bytes)
    finally:
        shutil.rmtree(directory)


def _steps(lakebase: LocalLakebase, source: Source) -> list[Row]:
    wakes = [_wake(lakebase, source) for _ in range(ROUNDS)]
    lakebase.change_compute(sleepAfter=None)
    replicas, failovers = list[float](), list[float]()
    for _ in range(ROUNDS):
        replicas.append(_add_replica(lakebase, source))
        failovers.append(_fail_over(lakebase, source))
    agent_mib = resident_kib(lakebase.process(lakebase.status().primary).pid, peak=True) / 1024
    of = f"{2 * TABLES:,} relations, p50 of {ROUNDS}"
    return [
        fact("relations-wake", f"a wake until the first row, {of}", "s", statistics.median(wakes), 5),
        fact("relations-replica", f"`up` with a new replica, {of}", "s", statistics.median(replicas), 15),
        fact("relations-failover", f"kill of the primary until the next write, {of}", "s", statistics.median(failovers), 3),
        fact("relations-agent", "peak memory of the last primary's agent", "MiB", agent_mib),
    ]  # fmt: skip


def _wake(lakebase: LocalLakebase, source: Source) -> float:
    dsn = _dsn(lakebase)
    lakebase.change_compute(sleepAfter="5s")
    lakebase.up()
    lakebase.wait_status("sleep", lambda it: it.is_asleep and not lakebase.computes(), LIMIT_SECONDS)
    began_at = time.perf_counter()
    wait_for("the first row", lambda: _has_row(dsn), LIMIT_SECONDS)
    seconds = time.perf_counter() - began_at
    with psycopg.connect(dsn, autocommit=True) as connection:
        assert number(connection, _COUNTED) == TABLES, "statistics were lost"
        _check(lakebase, lakebase.wait_ready(LIMIT_SECONDS).primary, source)
    print(f"  wake: {seconds:.2f} s", flush=True)
    return seconds


def _has_row(dsn: str) -> bool:
    try:
        with psycopg.connect(dsn, autocommit=True) as connection:
            return value(connection, "select v from t17") == 17
    except psycopg.OperationalError:
        # The endpoint refuses a client after 10 s, and a slower wake is still a figure.
        return False


def _add_replica(lakebase: LocalLakebase, source: Source) -> float:
    for replicas in (0, 1):
        lakebase.change_compute(replicas=replicas)
        began_at = time.perf_counter()
        lakebase.up()
        status = lakebase.wait_status(
            "the replicas", lambda it, n=replicas: it.members.replicas == f"{n}/{n}", LIMIT_SECONDS
        )
    seconds = time.perf_counter() - began_at
    # Not by the directories: the files of the previous replica may still be being removed.
    (replica,) = {it.name for it in status.computes} - {status.primary}
    _check(lakebase, replica, source)
    print(f"  new replica: {seconds:.2f} s", flush=True)
    return seconds


def _fail_over(lakebase: LocalLakebase, source: Source) -> float:
    dsn = _dsn(lakebase)
    # A compute that ends within 5 s of its start counts as crashing.
    hold(5.5)
    before = lakebase.wait_ready(LIMIT_SECONDS).primary
    lakebase.kill(before)
    seconds = time_of_first_write(dsn, _COMMIT, LIMIT_SECONDS)
    status = lakebase.wait_status("another primary", lambda it: it.primary not in ("", before), LIMIT_SECONDS)
    _check(lakebase, status.primary, source)
    print(f"  failover: {seconds:.2f} s", flush=True)
    return seconds


def _check(lakebase: LocalLakebase, compute: str, source: Source) -> None:
    """Reads the row and the free space of other tables each time."""
    with _superuser(lakebase, compute) as connection:
        for table in random.sample(range(1, TABLES + 1), SAMPLES):
            found = connection.execute(f"select v, pg_freespace('t{table}', 0) from t{table} where id = 1".encode())
            assert found.fetchall() == [(table, source.free_bytes)], f"t{table} on {compute}"


def _dsn(lakebase: LocalLakebase) -> str:
    """The connection string of an imported lakebase names neither user nor database."""
    return f"{lakebase.dsn().replace('//', '//reader:reader@')}postgres"


def _superuser(lakebase: LocalLakebase, compute: str) -> Connection:
    return psycopg.connect(superuser_dsn(lakebase.directory, compute, "postgres"), autocommit=True)
