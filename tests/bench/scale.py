"""scale: the same work on a database and on one of ten times its size. `LAKEBASE_BENCH_GB` sets the larger size."""

import os
import shutil
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from bench.peaks import disk_mib
from bench.report import Row, compare, fact
from bench.servers import pgbench
from bench.settling import wait_idle_page_server
from bench.usage import resident_kib
from bench.variables import setting
from lakebase_operator import naming
from lakebase_testing import metrics
from lakebase_testing.environment import Unavailable
from lakebase_testing.local import NAME, LocalLakebase, time_of_first_write
from lakebase_testing.postgres import number, run_as_postgres
from lakebase_testing.waiting import hold

GB = 20
TIMES = 10
SCALE_PER_GB = 64
ROWS_PER_SCALE = 100_000
# Caches in MiB for each GB. A compute's holds a tenth of the database, the page server's about a quarter of the layers.
COMPUTE_CACHE_PER_GB, PAGE_SERVER_CACHE_PER_GB = 100, 50
# The default of `compute.walSize`.
WAL_BUDGET_MIB = 2048
# Object storage with its history and its archive of WAL, the caches, and the sort of a key.
ROOM_PER_GB = 2
# WAL on three safekeepers, and layers on their way.
ROOM_BESIDES_GB = 16
ROUNDS = 3
LIMIT_SECONDS = 4 * 3600
_WRITE = "update pgbench_branches set bbalance = bbalance where bid = 1"


@dataclass(frozen=True)
class Figures:
    """The figures of one size. Times are in seconds, one for each round, and memory is the peak in MiB."""

    load_per_gb: float
    keys_per_gb: list[float]
    thousand_transactions: list[float]
    failover: list[float]
    cold_start: list[float]
    scan_per_gb: list[float]
    page_server_memory: float
    safekeeper_memory: float
    disks: Counter[str]
    """The peak in MiB of the fullest volume of each role; of computes, their relations and their WAL."""
    fetched_share: float
    """The bytes that the page server fetched from object storage ÷ those that it served, during TPC-B."""
    cached_share: float
    """The page server's cache ÷ the layers in object storage."""


def measure() -> list[Row]:
    """Measures the smaller size, then the larger one. Raises: Unavailable."""
    gb = larger_size(setting("GB", GB), shutil.disk_usage(tempfile.gettempdir()).free)
    small, large = _figures(gb / TIMES), _figures(gb)
    rows = (
        ("load", "load, for each GB", "s", [large.load_per_gb], [small.load_per_gb], 1.15),
        ("keys", "primary keys, for each GB", "s", large.keys_per_gb, small.keys_per_gb, 1.15),
        ("tpcb", "time for 1,000 transactions of TPC-B", "s", large.thousand_transactions, small.thousand_transactions, 1.15),
        ("failover", "kill of the primary until the next write", "s", large.failover, small.failover, 1.15),
        ("start", "a kill without a replica: a cold start", "s", large.cold_start, small.cold_start, 1.15),
        ("scan", "cold scan, for each GB", "s", large.scan_per_gb, small.scan_per_gb, 1.15),
        ("page-server", "peak memory of the page server", "MiB", [large.page_server_memory], [small.page_server_memory], None),
        ("safekeeper", "peak memory of a safekeeper", "MiB", [large.safekeeper_memory], [small.safekeeper_memory], None),
    )  # fmt: skip
    caches = (
        ("compute", "a compute's relations", _cache_mib(gb, COMPUTE_CACHE_PER_GB)),
        ("wal", "a compute's WAL", WAL_BUDGET_MIB),
        ("page-server", "the page server's volume", _cache_mib(gb, PAGE_SERVER_CACHE_PER_GB)),
    )
    fetched = f"bytes from object storage for each byte served, TPC-B, {large.cached_share:.0%} of the layers cached"
    return [
        *(
            compare(f"scale-{name}", f"{what}, {gb} GB ÷ {gb / TIMES:g} GB", unit, list(zip(*rounds, strict=True)), goal, "lower")
            for name, what, unit, *rounds, goal in rows
        ),
        *(
            compare(f"scale-disk-{role}", f"peak of {what}, {gb} GB ÷ its limit", "MiB", [(large.disks[role], limit)], 1, "lower")
            for role, what, limit in caches
        ),
        fact("scale-disk-safekeeper", f"peak of a safekeeper's volume, {gb} GB", "MiB", large.disks["safekeeper"]),
        fact("scale-fetched", fetched, "B", large.fetched_share, 4),
    ]  # fmt: skip


def larger_size(gb: int, free_bytes: int) -> int:
    """Returns the wanted size in GB. Raises: Unavailable if the disk is too small."""
    free_gb = free_bytes // 10**9
    needed_gb, fitting = ROOM_PER_GB * gb + ROOM_BESIDES_GB, (free_gb - ROOM_BESIDES_GB) // ROOM_PER_GB
    if gb > fitting:
        advice = "point TMPDIR at a larger disk" + (f", or set LAKEBASE_BENCH_GB={fitting}" if fitting > 0 else "")
        raise Unavailable(f"{gb} GB need {needed_gb} GB of disk, and {free_gb} GB are free: {advice}")
    return gb


def _cache_mib(gb: float, per_gb: int) -> int:
    return max(64, round(gb * per_gb))


def _figures(gb: float) -> Figures:
    scale = round(gb * SCALE_PER_GB)
    page_server, cache_mib = naming.page_server(NAME, 0), _cache_mib(gb, PAGE_SERVER_CACHE_PER_GB)
    with LocalLakebase(replicas=1, shards=1, up=False) as lakebase, ExitStack() as stack:
        # The same share of both databases fits into the caches.
        lakebase.change_compute(cache={"size": f"{_cache_mib(gb, COMPUTE_CACHE_PER_GB)}Mi"})
        lakebase.change(pageServers={"shards": 1, "cache": {"size": f"{cache_mib}Mi"}})
        lakebase.up()
        disks = stack.enter_context(_peak_disks(lakebase))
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

        def add_keys() -> float:
            with lakebase.connect() as connection:
                for table in ("pgbench_accounts", "pgbench_tellers", "pgbench_branches"):
                    connection.execute(f"alter table {table} drop constraint if exists {table}_pkey".encode())
            return initialise("p")

        load, keys = initialise("dtgv"), [add_keys() / gb for _ in range(ROUNDS)]
        layers_mib = sum(disk_mib(path) for path in (lakebase.directory.root / "objects").glob("*/*/shards"))
        before = _fetched_and_served(lakebase)
        tpcb = ("--no-vacuum", "--protocol=prepared", "--client=16", "--jobs=2", "--time=20")
        transactions = [1000 / pgbench(dsn, *tpcb).tps for _ in range(ROUNDS)]
        fetched, served = (now - then for now, then in zip(_fetched_and_served(lakebase), before, strict=True))
        failover = [_kill(lakebase, replicas=1) for _ in range(ROUNDS)]
        lakebase.change_compute(replicas=0)
        lakebase.up()
        cold_start, scans = list[float](), list[float]()
        for _ in range(ROUNDS):
            cold_start.append(_kill(lakebase, replicas=0))
            scans.append(_seconds(scan) / gb)
        members = [page_server, *(grant.name for grant in lakebase.status().safekeepers)]
        peaks = [resident_kib(lakebase.process(name).pid, peak=True) / 1024 for name in members]
    figures = Figures(
        load / gb, keys, transactions, failover, cold_start, scans, peaks[0], max(peaks[1:]),
        disks, fetched / served, cache_mib / layers_mib,
    )  # fmt: skip
    print(f"  {gb:g} GB: {figures}", flush=True)
    return figures


def _fetched_and_served(lakebase: LocalLakebase) -> tuple[float, float]:
    """Returns the bytes that the page server has read from object storage, and those of the pages that it has sent."""
    port = lakebase.metrics_port(naming.page_server(NAME, 0))
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
        text = response.read().decode()
    calls = metrics.samples(text, "lakebase_pageserver_storage_bytes_total")
    fetched = sum(sample.value for sample in calls if sample.labels["operation"] in ("get", "download"))
    return fetched, 8192 * metrics.total(text, "lakebase_pageserver_pages_total")


@contextmanager
def _peak_disks(lakebase: LocalLakebase) -> Generator[Counter[str]]:
    """Measures the volumes every five seconds during the block; see `Figures.disks`."""
    volume = lakebase.directory.volume
    places = [
        ("page-server", volume(naming.page_server(NAME, 0))),
        *(("safekeeper", volume(grant.name)) for grant in lakebase.status().safekeepers),
        *(("compute", volume(name) / "data" / "pgdata" / "base") for name in lakebase.computes()),
        *(("wal", volume(name) / "data" / "pgdata" / "pg_wal") for name in lakebase.computes()),
    ]
    peaks, ended = Counter[str](), threading.Event()

    def watch() -> None:
        while not ended.wait(5):
            for role, path in places:
                peaks[role] = max(peaks[role], disk_mib(path))

    with ThreadPoolExecutor(1) as pool:
        watching = pool.submit(watch)
        try:
            yield peaks
        finally:
            ended.set()
        watching.result()
    assert all(peaks[role] for role, _ in places), f"a volume was not found: {peaks}"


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
