"""P7: GetPage of one page server against `toy_pages`, each measured by its own client program."""

import json
import os
import shutil
import subprocess
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.databases import Database, Relation, pgbench_database
from bench.reads import Reads
from bench.report import Row, compare, fact
from bench.toy import CLIENT_CORE, SERVER_CORE, compiled, pin, wait_listening
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import environment
from lakebase_testing.page_service import PageServer, PageServiceSettings
from lakebase_testing.ports import free_port
from lakebase_testing.waiting import wait_for

SECONDS = 2
# The table is so large that most reads miss the page server's block cache. The kernel caches the layers within a second or two,
# since they are compressed: so the runs on disk are shorter than that, and there are more of them.
SCALE_ON_DISK = 40
SECONDS_ON_DISK = 0.25
ROUNDS_ON_DISK = 8
# The statement changes up to 4 rows of each page, each with one or two records: the page server makes the page from an image
# layer and a delta layer.
CHANGE = "update pgbench_accounts set abalance = abalance + 1 where aid % 61 < (aid / 61) % 5"


@dataclass(frozen=True)
class Load:
    """What the client program measured."""

    pages_per_second: float
    p50_us: float
    server_cpu_us: float


@dataclass
class Toy:
    """`toy_pages` and its client."""

    directory: Path

    @contextmanager
    def serve(self, pages: int, *, on_disk: bool) -> Generator[tuple[int, int]]:
        """Runs the server for the block; returns its port and process id."""
        port = free_port()
        where = str(self.directory / "pages") if on_disk else "mem"
        server = subprocess.Popen([*pin(SERVER_CORE), str(self.directory / "toy_pages"), str(port), where, str(pages)])
        try:
            wait_listening(port, server)
            yield port, server.pid
        finally:
            server.kill()
            server.wait()

    def run(self, server: tuple[int, int], pages: int, depth: int, seconds: float = SECONDS) -> Load:
        """Measures the running toy server."""
        line = subprocess.run(
            [*pin(CLIENT_CORE), str(self.directory / "load"), "pages", str(server[0]), "-d", str(depth), "-N", str(pages),
             "-t", str(seconds), "-p", str(server[1]), "-n", "toy"],
            check=True, capture_output=True, text=True,
        ).stdout.split("\t")  # fmt: skip
        return Load(float(line[4]), float(line[5]), float(line[8]))


def pageserver_cluster(database: Database, *, tls: bool, settings: PageServiceSettings | None = None) -> LocalCluster:
    """Describes a lakebase with one safekeeper and one page server, which has a core of its own."""
    # Layers are frozen by size, as in production.
    chosen = settings or PageServiceSettings(shards=1, freeze_bytes="64MiB", freeze_interval="60s")
    cluster = LocalCluster(members=1, tls=tls, backup=database.data, page_service=chosen)
    # All processes share two cores, so warnings about pauses are expected.
    cluster.expect_log("WARN")
    cluster.page_servers[0].process.wrapper = pin(SERVER_CORE)
    return cluster


def page_load(
    cluster: LocalCluster,
    page_server: PageServer,
    relation: Relation,
    *arguments: str,
    blocks: int | None = None,
    depth: int = 1,
    seconds: float = SECONDS,
) -> Load:
    """Measures a running page server."""
    command = [
        *pin(CLIENT_CORE), str(environment().bin / "page-load"),
        "--address", f"127.0.0.1:{page_server.ports['pages']}", "--log", f"{cluster.id}/{cluster.branch}",
        "--shard", str(page_server.shard), "--relation", str(relation), "--blocks", str(blocks or relation.blocks),
        "--depth", str(depth), "--seconds", str(seconds), "--pid", str(page_server.process.pid), *arguments,
    ]  # fmt: skip
    if cluster.authority is not None:
        cluster.authority.issue("compute", "load")
        command += ["--tls-dir", str(cluster.authority.directory), "--tls-name", "load"]
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    assert result.returncode == 0, f"page-load: {result.stdout}{result.stderr}\n{cluster.report()}"
    figures: dict[str, float] = json.loads(result.stdout)
    return Load(figures["pages_per_second"], figures["p50_us"], figures["server_cpu_us"])


def forget_cached_files(directory: Path) -> None:
    """Drops all files below a directory from the kernel's page cache."""
    for path in directory.rglob("*"):
        if path.is_file():
            descriptor = os.open(path, os.O_RDONLY)
            try:
                os.fsync(descriptor)
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(descriptor)


def _is_local(page_server: PageServer) -> bool:
    status = page_server.status()
    layers = sum(int(str(status[f"{kind}_layers"])) for kind in ("image", "level0", "level1"))
    return int(str(status["local_layers"])) == layers


def from_disk(toy: Toy) -> list[Row]:
    """P7: pages that the server reads from disk, with up to 8 changes each."""
    pairs: list[tuple[Load, Load]] = []
    with ExitStack() as stack:
        database = stack.enter_context(pgbench_database(SCALE_ON_DISK))
        cluster = stack.enter_context(pageserver_cluster(database, tls=False))
        page_server = cluster.page_servers[0]
        writer = cluster.start_writer({"shared_buffers": "1GB", "autovacuum": "off"})
        with writer.connect() as connection:
            connection.execute(CHANGE)
        writer.stop_cleanly()
        page_server.flush_layers()
        blocks = database.accounts.blocks
        server = stack.enter_context(toy.serve(blocks, on_disk=True))
        # Imported layers are in object storage only, until the page server reads from them.
        page_load(cluster, page_server, database.accounts, depth=8)
        wait_for("all layers to be on the disk", lambda: _is_local(page_server), 120)
        # Unflushed files are written first: the yardstick waits for the disk at each read.
        os.sync()
        before = Reads.of(page_server)
        for number in range(ROUNDS_ON_DISK):
            reference = toy.run(server, blocks, 1)
            forget_cached_files(page_server.data)
            ours = page_load(cluster, page_server, database.accounts, f"--seed={number + 1}", seconds=SECONDS_ON_DISK)
            pairs.append((ours, reference))
            _show(number, "disk, depth 1", ours, reference)
        reads = Reads.of(page_server).since(before)
        made_of = f"{reads.layers:.2f} layers, {reads.blocks:.2f} blocks, {reads.values:.2f} values"
        print(f"  {made_of}, {reads.disk:.2f} disk reads per page", flush=True)
    p50 = [(ours.p50_us, reference.p50_us) for ours, reference in pairs]
    what = "GetPage p50 after the kernel has forgotten the files, up to 8 changes ÷ `toy_pages` with O_DIRECT"
    return [
        compare("P7", what, "us", p50, 1.25, "lower"),
        fact("P7-values", "values that such a page is made of", "", reads.values),
    ]


def _show(number: int, what: str, ours: Load, reference: Load) -> None:
    print(
        f"  round {number + 1}: {what}: p50 {ours.p50_us:.1f} / {reference.p50_us:.1f} us, "
        f"{ours.pages_per_second:.0f} / {reference.pages_per_second:.0f} pages/s, "
        f"server CPU {ours.server_cpu_us:.1f} / {reference.server_cpu_us:.1f} us",
        flush=True,
    )


def measure() -> list[Row]:
    """P7."""
    toy = Toy(compiled())
    try:
        return from_disk(toy)
    finally:
        shutil.rmtree(toy.directory)
