"""P10-shards: the processor time that four page servers need for a MiB of WAL, against one; and on which threads one needs it."""

import os
import time
from contextlib import ExitStack
from dataclasses import dataclass

from bench.databases import Database, pgbench_database
from bench.report import Row, compare, fact
from bench.servers import pgbench, warm_up
from lakebase_testing import procfs
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServer, PageServiceSettings
from lakebase_testing.waiting import wait_for

ROUNDS = 3
SHARDS = 4
SCALE = 10
# These write 18 MB of WAL.
TRANSACTIONS = 40_000


@dataclass(frozen=True)
class Spent:
    """Processor seconds of a page server: of all its threads, ended ones included, and of its core thread alone."""

    total: float
    core: float

    @staticmethod
    def of(page_server: PageServer) -> Spent:
        """The time since the start of the process."""
        pid = page_server.process.pid
        # The clock that clock_getcpuclockid(3) returns. /proc counts in steps of 10 ms, and a round of a small shard has few.
        total = time.clock_gettime(~pid << 3 | 2)
        # The core runs on the first thread of the process.
        fields = procfs.read(pid, f"task/{pid}/stat").rpartition(")")[2].split()
        return Spent(total, (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"))

    def since(self, earlier: Spent) -> Spent:
        """The time between an earlier reading and this one."""
        return Spent(self.total - earlier.total, self.core - earlier.core)


@dataclass(frozen=True)
class Intake:
    """One round: the WAL, and the time that each page server needed for it."""

    mebibytes: float
    spent: list[Spent]

    @property
    def total_ms(self) -> float:
        """Milliseconds for each MiB, of all page servers together."""
        return 1000 * sum(each.total for each in self.spent) / self.mebibytes

    @property
    def busiest_ms(self) -> float:
        """Milliseconds for each MiB, of the page server that needed the most."""
        return 1000 * max(each.total for each in self.spent) / self.mebibytes


def measure() -> list[Row]:
    """Two lakebases, of four shards and of one, take in the same load in turn."""
    rounds: list[tuple[Intake, Intake]] = []
    with ExitStack() as stack:
        database = stack.enter_context(pgbench_database(SCALE))
        sharded, single = _start(stack, database, SHARDS), _start(stack, database, 1)
        page_server = single[0].page_servers[0]
        before = Spent.of(page_server)
        for number in range(ROUNDS):
            many, one = _take_in(*sharded), _take_in(*single)
            rounds.append((many, one))
            print(f"  round {number + 1}: {many.total_ms:.1f} / {one.total_ms:.1f} ms for each MiB", flush=True)
        # The page server may have compacted by itself already, so the time of all rounds counts, with their pauses.
        reply = page_server.admin.call("POST", "/v1/compact")
        assert reply.status == 200, reply.text
        assert page_server.figure("compactions_total"), "nothing was compacted"
        with_compaction = Spent.of(page_server).since(before)
    ingest = [one.spent[0] for _, one in rounds]
    total = [(many.total_ms, one.total_ms) for many, one in rounds]
    busiest = [(many.busiest_ms, one.total_ms) for many, one in rounds]
    return [
        compare("P10-shards", "CPU per MiB of WAL, four page servers together ÷ one", "ms", total, 1.15, "lower"),
        compare(
            "P10-shards-busiest", "CPU per MiB of WAL, the busiest of the four ÷ one", "ms", busiest, None, "lower"
        ),
        _core_share("P10-shards-core", "under ingest", ingest),
        _core_share("P10-shards-core-compacted", "under ingest and the compaction of its layers", [with_compaction]),
    ]


def _core_share(row_id: str, when: str, spent: list[Spent]) -> Row:
    share = 100 * sum(each.core for each in spent) / sum(each.total for each in spent)
    return fact(row_id, f"share of one page server's CPU on its core thread, not beside it, {when}", "%", share)


def _start(stack: ExitStack, database: Database, shards: int) -> tuple[LocalCluster, Writer]:
    """Starts a lakebase with one safekeeper, and a writer that needs no page from its page servers any more."""
    settings = PageServiceSettings(shards=shards, freeze_bytes="64MiB", freeze_interval="60s")
    cluster = LocalCluster(members=1, tls=False, backup=database.data, page_service=settings)
    # Frozen page servers cause warnings.
    cluster.expect_log("WARN")
    for page_server in cluster.page_servers:
        page_server.process.wrapper = ["taskset", "-c", "0"]
    stack.enter_context(cluster)
    writer = cluster.start_writer({"shared_buffers": "1GB", "autovacuum": "off", "jit": "off"})
    warm_up(writer.port)
    pgbench(writer.port, "--no-vacuum", "--protocol=prepared", "--transactions=1000")
    return cluster, writer


def _take_in(cluster: LocalCluster, writer: Writer) -> Intake:
    """Runs the load while all page servers are frozen. Then each in turn catches up, with a core for itself."""
    begin = cluster.wait_caught_up()
    cluster.wait_ingested(begin)
    for page_server in cluster.page_servers:
        page_server.flush_layers()
        page_server.process.freeze()
    load = ["--no-vacuum", "--protocol=prepared", "--client=4", "--jobs=2", f"--transactions={TRANSACTIONS // 4}"]
    pgbench(writer.port, *load, commits_wait=False)
    end = cluster.wait_caught_up()
    spent: list[Spent] = []
    for page_server in cluster.page_servers:
        before = Spent.of(page_server)
        page_server.process.thaw()
        wait_for(
            f"{page_server.name} to catch up",
            lambda page_server=page_server: lsn_of(page_server.status()["ingested_lsn"]) >= end,
        )
        page_server.flush_layers()
        spent.append(Spent.of(page_server).since(before))
    return Intake((end - begin) / (1 << 20), spent)
