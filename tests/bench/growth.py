"""P14: what ten times the data, and ten times the history, cost; also storage amplification and memory."""

import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean, median

from bench.cold_start import FIRST_ROW, LEASE_SECONDS, start_ours
from bench.databases import Database, pgbench_database
from bench.flames import recorded
from bench.idle import resident_kib
from bench.pages import page_load, pageserver_cluster
from bench.reads import Reads
from bench.report import Row, compare, fact
from bench.servers import pgbench, warm_up
from bench.usage import cpu_seconds
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServer, PageServiceSettings
from lakebase_testing.waiting import hold, wait_for

SCALE = 1
# These transactions change each page of the table some 18 times, and by then it has got a new image. From there on the cost of a
# read depends on the age of that image. So the history is longer than one such cycle, and the results are means over a cycle.
TRANSACTIONS = 30_000
MEASURED = 20_000
SLICES = 8
TIMES = 10
# Every size reads the same number of pages: only the data around them grows.
PAGES_READ = 1600
STARTS = 5
SECONDS = 1
SECONDS_SETTLED = 4
# Layers are so small that even the short history goes through each kind of compaction: otherwise the number of layers that wait
# for the first compaction would grow, too. The cache has next to no memory for pages, since a page that is sent from memory says
# nothing about layers.
SERVICE = PageServiceSettings(shards=1, freeze_bytes="512KiB", freeze_interval="60s", block_cache_bytes="1MiB")
# Commits do not wait: the benchmark wants a long history quickly.
SETTINGS = {"shared_buffers": "1GB", "autovacuum": "off", "jit": "off", "synchronous_commit": "off"}


@dataclass(frozen=True)
class Grown:
    """The figures of one lakebase; for reads during ingest, means over the end of the history."""

    layers: float
    # Blocks of layer files per page: each one is a read of the disk, where none is in memory.
    blocks: float
    values: float
    # Blocks and CPU time per page when compaction has nothing left to do.
    settled_blocks: float
    read_cpu_us: float
    # CPU time per KiB of WAL, compaction included.
    ingest_cpu_us: float
    start_seconds: float
    object_bytes: int
    # The part of them that no read of the newest position needs.
    history_bytes: float
    logical_bytes: int
    memory_bytes: float
    # Bytes of indexes in memory per byte of layers on the disk.
    index_share: float


def _settled(page_server: PageServer) -> None:
    """Waits until everything is in object storage and compaction has nothing left to do."""
    page_server.flush_layers()
    seen: tuple[object, ...] = ()
    since = time.monotonic()

    def is_quiet() -> bool:
        nonlocal seen, since
        status = page_server.status()
        layers = (status[key] for key in ("image_layers", "level0_layers", "level1_layers", "waiting_layers"))
        # A compaction may run for seconds before it changes the number of layers, but it uses the processor meanwhile.
        now = (int(cpu_seconds(page_server.process.pid)), *layers)
        if now != seen:
            seen, since = now, time.monotonic()
        # Compaction looks for work every 5 s.
        return time.monotonic() - since > 6

    wait_for("compaction to end", is_quiet, 300)


def _load(cluster: LocalCluster, writer: Writer, transactions: int) -> None:
    """Runs pgbench; returns when the page server has the WAL."""
    pgbench(
        writer.port,
        "--no-vacuum",
        "--protocol=prepared",
        "--client=4",
        "--jobs=2",
        f"--transactions={transactions // 4}",
    )
    cluster.wait_ingested(cluster.wait_caught_up(), 120)


def _ingest_cpu_us_per_kib(cluster: LocalCluster, page_server: PageServer, row_id: str | None) -> float:
    """The page server's CPU time per KiB of WAL until compaction has nothing left to do; no client reads pages meanwhile.

    row_id: the row whose flame graph gets the recording.
    """

    def spent() -> tuple[int, float]:
        return lsn_of(page_server.status()["ingested_lsn"]), cpu_seconds(page_server.process.pid)

    writer = cluster.start_writer(SETTINGS)
    # With an empty cache the writer would ask the page server for each page that it changes.
    warm_up(writer.port)
    begin, cpu_before = spent()
    with recorded(row_id):
        _load(cluster, writer, MEASURED)
        _settled(page_server)
    end, cpu = spent()
    return (cpu - cpu_before) * 1e6 / ((end - begin) / 1024)


def _start_seconds(cluster: LocalCluster) -> float:
    """The median of several cold starts to the first row, measured as in P12."""
    times: list[float] = []
    for _ in range(STARTS):
        # The old writer's read lease would dominate the result, and does not depend on the history.
        hold(LEASE_SECONDS)
        writer, seconds, _ = start_ours(cluster, FIRST_ROW, SETTINGS)
        writer.process.kill()
        times.append(seconds)
    return median(times)


def _size(paths: Sequence[Path]) -> int:
    return sum(path.stat().st_size for path in paths if path.is_file())


def measure_one(database: Database, transactions: int, ingest_row: str | None = None) -> Grown:
    """Measures one lakebase after so many transactions. `ingest_row` is the row whose flame graph gets the recording of the
    ingest.
    """
    with pageserver_cluster(database, tls=False, settings=SERVICE) as cluster:
        page_server = cluster.page_servers[0]
        writer = cluster.start_writer(SETTINGS)
        _load(cluster, writer, transactions - MEASURED)
        reads: list[Reads] = []
        read = partial(page_load, cluster, page_server, database.accounts, blocks=PAGES_READ, depth=32)
        for _ in range(SLICES):
            _load(cluster, writer, MEASURED // SLICES)
            # During the first reads, compaction handles most of the WAL that was just written.
            read("--warm-up", seconds=SECONDS)
            before = Reads.of(page_server)
            read(seconds=SECONDS)
            reads.append(Reads.of(page_server).since(before))
        with writer.connect() as connection:
            row = connection.execute("select sum(pg_database_size(oid))::bigint from pg_database").fetchone()
        assert row is not None
        writer.stop_cleanly()
        _settled(page_server)
        before = Reads.of(page_server)
        load = read(seconds=SECONDS_SETTLED)
        settled = Reads.of(page_server).since(before)
        memory = resident_kib(page_server.process.pid) * 1024
        index_share = page_server.figure("index_bytes") / page_server.figure("local_bytes")
        start = _start_seconds(cluster)
        objects = _size(list(cluster.objects.rglob("*")))
        history = page_server.figure("history_bytes")
        ingest = _ingest_cpu_us_per_kib(cluster, page_server, ingest_row)
        grown = Grown(
            layers=fmean(one.layers for one in reads),
            blocks=fmean(one.blocks for one in reads),
            values=fmean(one.values for one in reads),
            settled_blocks=settled.blocks,
            read_cpu_us=load.server_cpu_us,
            ingest_cpu_us=ingest,
            start_seconds=start,
            object_bytes=objects,
            history_bytes=history,
            logical_bytes=int(row[0]),
            memory_bytes=memory,
            index_share=index_share,
        )
        print(f"  {database.bytes / 1e6:.0f} MB, {transactions} transactions: {grown}", flush=True)
        return grown


def _compared(name: str, grown: Grown, once: Grown) -> list[Row]:
    """The rows that compare ten times as much data or history with the original amount."""
    return [
        compare(f"P14-{name}-{suffix}", f"{what}, {TIMES}x {name} ÷ once", unit, [(ours, reference)], goal, "lower")
        for suffix, what, unit, ours, reference, goal in (
            ("layers", "layers visited per GetPage", "", grown.layers, once.layers, 1.05),
            ("blocks", "disk reads per GetPage with nothing cached", "", grown.blocks, once.blocks, 1.05),
            ("cpu", "CPU per GetPage after compaction", "us", grown.read_cpu_us, once.read_cpu_us, 1.15),
            ("ingest", "CPU of ingest and compaction per KiB of WAL", "us", grown.ingest_cpu_us, once.ingest_cpu_us, 1.15),
            ("start", "cold start", "s", grown.start_seconds, once.start_seconds, 1.15),
        )
    ]  # fmt: skip


def measure() -> Generator[Row]:
    """Measures the original amounts, ten times the history, and ten times the data; returns each row once it is measured."""
    with pgbench_database(SCALE) as small:
        once = measure_one(small, TRANSACTIONS)
        history = measure_one(small, TRANSACTIONS * TIMES, "P14-history-ingest")
    yield from _compared("history", history, once)
    sizes = [(float(history.object_bytes), float(history.logical_bytes))]
    what = f"bytes in object storage ÷ logical size, after {TRANSACTIONS * TIMES:,} transactions"
    yield compare("S-amplification", what, "B", sizes, 3.0, "lower")
    sizes = [(history.object_bytes - history.history_bytes, float(history.logical_bytes))]
    yield compare("S-amplification-newest", "S-amplification without the layers of history", "B", sizes, None, "lower")
    what = "indexes in memory for each GiB of layers, with the longer history"
    yield fact("S-index", what, "MiB", history.index_share * 1024)
    with pgbench_database(SCALE * TIMES) as large:
        data = measure_one(large, TRANSACTIONS, "P14-data-ingest")
    yield from _compared("data", data, once)
    settled = max(once.settled_blocks, data.settled_blocks, history.settled_blocks)
    what = "disk reads per GetPage with nothing cached, after compaction, the most of the three"
    yield fact("P14-settled", what, "", settled, 2.0)
    what = f"resident memory of a page server with 1 MiB of cache, of databases of {data.logical_bytes / 1e6:.0f} MB"
    yield fact("S-memory", what, "MB", data.memory_bytes / 1e6)
