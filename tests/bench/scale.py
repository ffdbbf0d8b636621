"""scale: the same work on a database and on one of ten times its size. `LAKEBASE_BENCH_GB` sets the larger size."""

import os
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass

from bench.idle import resident_kib
from bench.report import Row, compare
from bench.servers import pgbench
from bench.settling import wait_idle_page_server
from lakebase_operator import naming
from lakebase_testing.environment import Unavailable
from lakebase_testing.local import NAME, LocalLakebase, time_of_first_write
from lakebase_testing.postgres import number, run_as_postgres
from lakebase_testing.waiting import hold

GB = 50
TIMES = 10
SCALE_PER_GB = 64
ROWS_PER_SCALE = 100_000
# Object storage with its history and its archive of WAL, the page server's copies, both computes' caches, and the sort of a key.
ROOM_PER_GB = 3
# WAL on three safekeepers, and layers on their way.
ROOM_BESIDES_GB = 16
KILLS = 3
LIMIT_SECONDS = 4 * 3600
_WRITE = "update pgbench_branches set bbalance = bbalance where bid = 1"


@dataclass(frozen=True)
class Figures:
    """The figures of one size. Times are in seconds, and memory is the peak in MiB."""

    load_per_gb: float
    keys_per_gb: float
    transaction: float
    failover: float
    cold_start: float
    scan_per_gb: float
    page_server_memory: float
    safekeeper_memory: float


def measure() -> list[Row]:
    """Measures the smaller size, then the larger one. Raises: Unavailable."""
    gb = larger_size(os.environ.get("LAKEBASE_BENCH_GB", str(GB)), shutil.disk_usage(tempfile.gettempdir()).free)
    small, large = _figures(gb / TIMES), _figures(gb)
    rows = (
        ("load", "load, for each GB", "s", large.load_per_gb, small.load_per_gb, 1.15),
        ("keys", "primary keys, for each GB", "s", large.keys_per_gb, small.keys_per_gb, 1.15),
        ("tpcb", "time for 1,000 transactions of TPC-B", "s", 1e3 * large.transaction, 1e3 * small.transaction, 1.15),
        ("failover", "kill of the primary until the next write", "s", large.failover, small.failover, 1.15),
        ("start", "a kill without a replica: a cold start", "s", large.cold_start, small.cold_start, 1.15),
        ("scan", "cold scan, for each GB", "s", large.scan_per_gb, small.scan_per_gb, 1.15),
        ("page-server", "peak memory of the page server", "MiB", large.page_server_memory, small.page_server_memory, None),
        ("safekeeper", "peak memory of a safekeeper", "MiB", large.safekeeper_memory, small.safekeeper_memory, None),
    )  # fmt: skip
    return [
        compare(f"scale-{name}", f"{what}, {gb} GB ÷ {gb / TIMES:g} GB", unit, [(ours, reference)], goal, "lower")
        for name, what, unit, ours, reference, goal in rows
    ]


def larger_size(wanted: str, free_bytes: int) -> int:
    """Returns the wanted size in GB. Raises: Unavailable if it is no number, or the disk is too small."""
    if not wanted.strip().isdecimal() or int(wanted) < 1:
        raise Unavailable(f"LAKEBASE_BENCH_GB is {wanted!r}: write a whole number, such as 10")
    gb, free_gb = int(wanted), free_bytes // 10**9
    needed_gb, fitting = ROOM_PER_GB * gb + ROOM_BESIDES_GB, (free_gb - ROOM_BESIDES_GB) // ROOM_PER_GB
    if gb > fitting:
        advice = "point TMPDIR at a larger disk" + (f", or set LAKEBASE_BENCH_GB={fitting}" if fitting > 0 else "")
        raise Unavailable(f"{gb} GB need {needed_gb} GB of disk, and {free_gb} GB are free: {advice}")
    return gb


def _figures(gb: float) -> Figures:
    scale = round(gb * SCALE_PER_GB)
    with LocalLakebase(replicas=1, shards=1, up=False) as lakebase:
        # The same share of both databases fits into a compute's cache.
        lakebase.change_compute(cache={"size": f"{max(64, round(gb * 250))}Mi"})
        lakebase.up()
        dsn = lakebase.dsn()

        def initialise(steps: str) -> float:
            options = ["--initialize", "--quiet", f"--init-steps={steps}", f"--scale={scale}"]
            seconds = _seconds(lambda: run_as_postgres("pgbench", *options, dsn, timeout_seconds=LIMIT_SECONDS))
            wait_idle_page_server(lakebase, idle_seconds=3, limit_seconds=LIMIT_SECONDS)
            os.sync()
            return seconds

        def scan() -> None:
            with lakebase.connect() as connection:
                assert number(connection, "select count(abalance) from pgbench_accounts") == scale * ROWS_PER_SCALE

        load, keys = initialise("dtgv"), initialise("p")
        rate = pgbench(dsn, "--no-vacuum", "--protocol=prepared", "--client=16", "--jobs=2", "--time=20").tps
        failover = statistics.median(_kill(lakebase, replicas=1) for _ in range(KILLS))
        lakebase.change_compute(replicas=0)
        lakebase.up()
        cold_start = statistics.median(_kill(lakebase, replicas=0) for _ in range(KILLS))
        scanned = _seconds(scan)
        members = [naming.page_server(NAME, 0), *(grant.name for grant in lakebase.status().safekeepers)]
        peaks = [resident_kib(lakebase.process(name).pid, peak=True) / 1024 for name in members]
    figures = Figures(load / gb, keys / gb, 1 / rate, failover, cold_start, scanned / gb, peaks[0], max(peaks[1:]))
    print(f"  {gb:g} GB: {figures}", flush=True)
    return figures


def _kill(lakebase: LocalLakebase, replicas: int) -> float:
    """Kills the primary once the lakebase is well; returns the seconds until the next acknowledged write."""
    lakebase.wait_status("its replicas", lambda status: status.members.replicas == f"{replicas}/{replicas}", 600)
    # A compute that ends within 5 s of its start counts as crashing, and waits for its next start.
    hold(5.5)
    lakebase.kill(lakebase.wait_ready(600).primary)
    return time_of_first_write(lakebase.dsn(), _WRITE, 600)


def _seconds(work: Callable[[], object]) -> float:
    began_at = time.monotonic()
    work()
    return time.monotonic() - began_at
