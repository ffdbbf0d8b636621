"""I: how far the lakehouse lags and what it costs; I-large: how its rounds and its readers fare with a large table."""

import json
import random
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from timeit import timeit
from urllib.request import urlopen

import psycopg

from bench.branches import pgbench_dsn, pgbench_lakebase
from bench.report import Row, compare, fact
from bench.servers import pgbench
from bench.usage import of_processes
from lakebase_lakehouse.catalogs import VersionFiles
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.mirror import Mirror
from lakebase_lakehouse.mirrored_table import Lake
from lakebase_lakehouse.row_index import IndexFile
from lakebase_lakehouse.store import Store
from lakebase_operator.api.lakehouse import Selection, TableState
from lakebase_operator.platform.local import procfs
from lakebase_testing.environment import environment
from lakebase_testing.lake import reader
from lakebase_testing.local import LocalLakebase
from lakebase_testing.metrics import total
from lakebase_testing.mirror_scene import BRANCH, LAKEBASE, Scene, scene, servers
from lakebase_testing.postgres import number, parse_lsn, run_as_postgres, value
from lakebase_testing.waiting import hold, wait_for

# Scales of pgbench: 5 and 50 million rows. The larger table has 6.4 GiB.
SCALE, LARGE_SCALE = 50, 500
RATE = 1000
COPY_ROUNDS = 2
CPU_ROUNDS, CPU_SECONDS, LAG_SECONDS = 3, 20, 120
ROUNDS, ROUND_ROWS = 1000, 1000
_READINGS = 10
_AGGREGATE = "select bid % 10, count(*), sum(abalance), max(aid) from {} group by 1 order by 1"
_SHORT_ROUNDS = 100


def measure_copy() -> Iterator[Row]:
    """The mirror's replica is new and has no page of the table, like the primary after its import."""
    pairs: list[tuple[float, float]] = []
    for _ in range(COPY_ROUNDS):
        with pgbench_lakebase(SCALE) as lakebase:
            # The replica's start is no part of the rate.
            _declare(lakebase, ["public.pgbench_tellers"])
            reference = _copy_seconds(pgbench_dsn(lakebase))
            # Not `sync`, whose processes would take a part of the two cores.
            _declare(lakebase, ["public.*"], syncs=False)
            wait_for(
                "the first copy", (lakebase.root / "lake/public/pgbench_accounts/metadata/version-hint.text").exists
            )
            hold(2)
            with urlopen(f"http://127.0.0.1:{lakebase.metrics_port('demo-lakehouse')}/metrics") as answer:
                ours = total(answer.read().decode(), "lakebase_lakehouse_busy_seconds_total")
        pairs.append((SCALE * 100_000 / ours, SCALE * 100_000 / reference))
    yield compare("I-copy", "the first copy ÷ `COPY … TO STDOUT`", "rows/s", pairs, 0.5, "higher")


def _declare(lakebase: LocalLakebase, tables: list[str], *, syncs: bool = True) -> None:
    """Returns when these tables are current. Without any, when the mirror and its replica are gone."""
    to = {"url": (lakebase.root / "lake").as_uri()}
    lakebase.change(lakehouse={"to": to, "database": "postgres", "tables": tables} if tables else None)
    lakebase.up()
    if tables and syncs:
        lakebase.command("lakehouse", "sync")
    elif not tables:
        wait_for("the mirror to go", lambda: not list(lakebase.directory.members.glob("*lake*")))


def measure() -> Iterator[Row]:
    """A lakebase without other replicas, with the lakehouse's defaults."""
    with pgbench_lakebase(SCALE) as lakebase:
        lake, dsn = lakebase.root / "lake", pgbench_dsn(lakebase)
        _declare(lakebase, ["public.*"])
        lags = sorted(_lags(dsn, lake))
        yield fact(
            "I-lag", f"lag at {RATE:,} transactions of TPC-B a second, p99", "s", lags[len(lags) * 99 // 100], 30
        )
        peak = _peak_mib(lakebase.process("demo-lakehouse").pid)
        yield fact("I-memory", "the mirror's peak of memory, 5 million rows", "MiB", peak, 1024)
        lakebase.command("lakehouse", "verify")
        pairs: list[tuple[float, float]] = []
        for _ in range(CPU_ROUNDS):
            _declare(lakebase, ["public.*"])
            with_mirror = _primary_microseconds(lakebase)
            _declare(lakebase, [])
            pairs.append((with_mirror, _primary_microseconds(lakebase)))
        print(f"  the primary's µs for a transaction, with and without: {pairs}")
        yield compare(
            "I-cpu", "the primary's CPU for each transaction ÷ without a lakehouse", "µs", pairs, 1.03, "lower"
        )


def _copy_seconds(dsn: str) -> float:
    began_at = time.monotonic()
    command = [environment().postgres_bin / "psql", dsn, "-Xc", "copy pgbench_accounts to stdout"]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - began_at


def _load(dsn: str, seconds: int) -> int:
    done = pgbench(dsn, "--no-vacuum", "--protocol=prepared", "--client=8", f"--rate={RATE}", f"--time={seconds}")
    assert done.tps > 0.95 * RATE, f"this machine manages only {done.tps:.0f} transactions a second"
    return done.transactions


def _primary_microseconds(lakebase: LocalLakebase) -> float:
    def used() -> float:
        agent = lakebase.process(lakebase.status().primary).pid
        return of_processes([agent, *(it.pid for it in procfs.descendants(agent))]).cpu_seconds

    with psycopg.connect(dsn := pgbench_dsn(lakebase), autocommit=True) as connection:
        # Each round then writes the same number of page images.
        connection.execute("checkpoint")
    before, transactions = used(), _load(dsn, CPU_SECONDS)
    hold(0.5)  # The backends' times count once the postmaster has waited for them.
    return round((used() - before) / transactions * 1e6)


def _lags(dsn: str, lake: Path) -> list[float]:
    """For positions that are committed ten times a second: the time until a reader finds them in all tables."""

    def reached(table: Path) -> int:
        version = (table / "metadata/version-hint.text").read_text()
        snapshots = json.loads((table / f"metadata/v{version}.metadata.json").read_text())["snapshots"]
        return parse_lsn(snapshots[-1]["summary"]["lakebase.lsn"])

    waiting, lags = list[tuple[float, int]](), list[float]()
    with ThreadPoolExecutor(1) as thread, psycopg.connect(dsn, autocommit=True) as connection:
        load, end_at = thread.submit(_load, dsn, LAG_SECONDS + 30), time.monotonic() + LAG_SECONDS
        while time.monotonic() < end_at or (waiting and not load.done()):
            if time.monotonic() < end_at:
                waiting.append(
                    (time.monotonic(), parse_lsn(str(value(connection, "select pg_current_wal_flush_lsn()"))))
                )
            least = min(map(reached, lake.glob("public/pgbench_*")))
            lags += [time.monotonic() - at for at, position in waiting if position <= least]
            waiting = [it for it in waiting if it[1] > least]
            hold(0.1)
        load.result()
    return lags + [time.monotonic() - at for at, _ in waiting]


def _peak_mib(pid: int | str) -> float:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


# --- The large table, on a stock primary and standby: a thousand rounds of cold pages would take a lakebase hours here ----------

_mirror: list[Mirror] = []


def _round(root: Path, where: str, database: str) -> tuple[float, float]:
    """Runs in a process of its own. Returns the seconds of the round, and the peak of memory so far."""
    if not _mirror:
        store, index = Store((root / "lake").as_uri()), IndexFile(root / "index")
        lake = Lake(LAKEBASE, store, VersionFiles(store), index, root, 60_000, Limits())
        _mirror.append(Mirror(lake, where, BRANCH, database, Selection(("*.pgbench_accounts",))))
    began_at = time.monotonic()
    while _mirror[0].run_round():
        pass
    assert [it.state for it in _mirror[0].reports()] == [TableState.CURRENT], _mirror[0].reports()
    return time.monotonic() - began_at, _peak_mib("self")


def measure_large() -> Iterator[Row]:
    """The same changes in a table of 5 and of 50 million rows, and an aggregate over the larger one."""
    with servers() as pair, scene(pair) as small, scene(pair) as large:
        pair.standby.stop()
        for world, scale in ((small, SCALE), (large, LARGE_SCALE)):
            run_as_postgres(
                "pgbench", "-iq", "-Idtg", f"--scale={scale}", pair.primary.dsn(world.database), timeout_seconds=900
            )
        pair.replace_standby()
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            few = _rounds(small, process, _SHORT_ROUNDS)
        # A second lake stays fresh. The machine's speed drifts twofold, so all three queries are timed in turn.
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            process.submit(_round, large.root / "fresh", pair.standby.dsn(), large.database).result()
        queries = [
            lambda: large.connection.execute(_AGGREGATE.format("pgbench_accounts").encode()).fetchall(),
            partial(_aggregate_in_lake, large.root / "fresh"),
            partial(_aggregate_in_lake, large.root),
        ]
        many, readings = list[tuple[float, float]](), list[list[float]]()
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            # DuckDB slows as position deletes gather and speeds up at each rewrite of the data files, so it is timed repeatedly.
            for _ in range(_READINGS):
                many += _rounds(large, process, ROUNDS // _READINGS)[1:]
                readings.append(_seconds(queries))
                print(f"  after {len(many)} rounds, seconds in PostgreSQL, fresh and aged: {readings[-1]}", flush=True)
        assert queries[0]() == queries[-1]()
    rates = [(1 / fresh, 1 / postgres) for postgres, fresh, _ in readings]
    yield compare("I-large-query", "an aggregate over 6.4 GiB in DuckDB ÷ in PostgreSQL", "1/s", rates, 10, "higher")
    slowest = max(((aged, fresh) for _, fresh, aged in readings), key=lambda it: it[0] / it[1])
    yield compare("I-large-aged", f"DuckDB's slowest within {ROUNDS:,} rounds ÷ fresh", "s", [slowest], 2, "lower")
    means = [statistics.mean(seconds for seconds, _ in rounds) for rounds in (many, few[1:])]
    what = f"a round of {ROUND_ROWS:,} updates with its upkeep, 50 ÷ 5 million rows"
    yield compare("I-large-round", what, "s", [(means[0], means[1])], 2, "lower")
    yield fact("I-large-memory", "the mirror's peak of memory, 50 million rows", "MiB", many[-1][1], 1024)


def _rounds(world: Scene, process: ProcessPoolExecutor, count: int) -> list[tuple[float, float]]:
    """Returns seconds and memory of one round without changes, and of `count` rounds of updates at random places."""
    blocks, chance = number(world.connection, "select pg_relation_size('pgbench_accounts') / 8192"), random.Random()
    found: list[tuple[float, float]] = []
    for done in range(count + 1):
        places = [f"({chance.randrange(blocks)},{chance.randint(1, 61)})" for _ in range(ROUND_ROWS if done else 0)]
        world.connection.execute(
            "update pgbench_accounts set abalance = abalance + 1 where ctid = any(%s::tid[])", [places]
        )
        world.await_standby()
        found.append(process.submit(_round, world.root, world.servers.standby.dsn(), world.database).result())
    return found


def _aggregate_in_lake(root: Path) -> object:
    return reader().execute(_AGGREGATE.format(f"iceberg_scan('{root}/lake/public/pgbench_accounts')")).fetchall()


def _seconds(queries: Sequence[Callable[[], object]]) -> list[float]:
    """Runs the queries in turn, five times, and returns the median of each."""
    turns = [[timeit(query, number=1) for query in queries] for _ in range(5)]
    return [round(statistics.median(times), 3) for times in zip(*turns, strict=True)]
