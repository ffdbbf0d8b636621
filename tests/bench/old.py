"""old: starts of a database with 10 GiB of multixact members and 2 GiB of commit timestamps."""

import shutil
import time
from collections.abc import Iterator

from bench.cold_start import LEASE_SECONDS, first_row
from bench.report import Row, fact
from bench.usage import cpu_seconds, resident_kib
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import scratch
from lakebase_testing.old_database import PARAMETERS, OldDatabase, status_disk_bytes
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number
from lakebase_testing.waiting import hold

MIB = 1 << 20
CACHE_BYTES = 128 * MIB
ROUNDS = 3
EVERY_FILE = """
select count(pg_read_binary_file(directory || '/' || file, 0, 1))
from unnest(array['pg_multixact/members', 'pg_commit_ts']) directory, pg_ls_dir(directory) file
"""


def _start(cluster: LocalCluster, old: OldDatabase, *, is_replica: bool) -> tuple[Writer, list[float]]:
    """Starts a new compute. Returns it with the seconds to its first row, and its agent's CPU seconds and peak MiB."""
    compute = cluster.new_writer(PARAMETERS, standby=is_replica)
    begun = time.perf_counter()
    compute.start()
    if not is_replica:
        cluster.grant(compute)
    first_row(compute.dsn(), "select i from aged", lambda: compute.process.is_running)
    seconds, agent = time.perf_counter() - begun, compute.process.pid
    figures = [seconds, cpu_seconds(agent), resident_kib(agent, peak=True) / 1024]
    with compute.connect() as connection:
        old.check(connection)
    return compute, figures


def _rows(name: str, rounds: list[list[float]]) -> Iterator[Row]:
    seconds, cpu, memory = (sorted(figures)[len(figures) // 2] for figures in zip(*rounds, strict=True))
    yield fact(f"old-{name}", f"first row of an old database's {name}", "s", seconds, 5)
    yield fact(f"old-{name}-cpu", "its agent's CPU time until then", "s", cpu)
    yield fact(f"old-{name}-memory", "its agent's peak memory", "MiB", memory, 200)


def measure() -> Iterator[Row]:
    """The rows of starts are medians. Most pages are zeros; `OldDatabase.check` reads the others after each start."""
    directory = scratch("old")
    try:
        old = OldDatabase.make(directory, member_bytes=10240 * MIB, timestamp_bytes=2048 * MIB)
        settings = PageServiceSettings(shards=1, cache_bytes=CACHE_BYTES, freeze_bytes="64MiB", freeze_interval="60s")
        with LocalCluster(backup=old.data, page_service=settings) as cluster:
            cluster.expect_log("WARN", "ERROR")
            yield from _measure(cluster, old)
    finally:
        shutil.rmtree(directory)


def _measure(cluster: LocalCluster, old: OldDatabase) -> Iterator[Row]:
    (server,) = cluster.page_servers
    server.kill()
    begun = time.perf_counter()
    cluster.restart_page_server(server, disk=False)
    yield fact("old-page-server", "start of its page server on an empty disk", "s", time.perf_counter() - begun)
    memory = resident_kib(server.process.pid, peak=True) / 1024
    yield fact("old-page-server-memory", "that page server's peak memory", "MiB", memory)

    primaries: list[list[float]] = []
    replicas: list[list[float]] = []
    for _ in range(ROUNDS):
        cluster.end_computes()
        hold(LEASE_SECONDS)
        primaries.append(_start(cluster, old, is_replica=False)[1])
        replicas.append(_start(cluster, old, is_replica=True)[1])
    yield from _rows("primary", primaries)
    yield from _rows("replica", replicas)

    compute = cluster.writers[-1]
    with compute.connect() as connection:
        assert number(connection, EVERY_FILE) >= (old.member_pages + old.timestamp_pages) // 32
    disk, memory = status_disk_bytes(compute.pgdata) / MIB, resident_kib(compute.process.pid, peak=True) / 1024
    yield fact("old-read-disk", "disk of those files after a read of each", "MiB", disk, CACHE_BYTES / MIB + 1)
    yield fact("old-read-memory", "the agent's peak memory after that", "MiB", memory, 200)
