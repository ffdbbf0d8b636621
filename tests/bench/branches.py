"""R-branch and R-restore: how long a branch takes, how long a restore stops writes, and what idle branches cost their parent."""

import os
import re
import statistics
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg

from bench.databases import pgbench_database
from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_testing.clients import Inserters, create_table, longest_gap
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import number, value
from lakebase_testing.waiting import hold, wait_for

ROUNDS = 5
# Scales of pgbench: 0.5 and 5 GB.
SCALE = 33
LARGE_SCALE = 330
IDLE_BRANCHES = 50
COMMIT_ROUNDS = 3
COMMIT_SECONDS = 10
# After this time new processes have finished their start, and the operator has its pace for healthy databases.
SETTLE_SECONDS = 15


def measure() -> list[Row]:
    """The rows of the smaller database."""
    with pgbench_lakebase(SCALE) as lakebase:
        return [_duration("R-branch-500MB", "0.5", [_branch_seconds(lakebase, n) for n in range(ROUNDS)])]


def measure_large() -> list[Row]:
    """The duration of a branch of 5 GB, and its ratio to that of the smaller database."""
    with pgbench_lakebase(SCALE) as small, pgbench_lakebase(LARGE_SCALE) as large:
        pairs = [(_branch_seconds(large, n), _branch_seconds(small, n)) for n in range(ROUNDS)]
    ratio = compare("R-branch-5GB-ratio", "a branch of 5 GB ÷ of 0.5 GB", "s", pairs, 1.2, "lower")
    return [_duration("R-branch-5GB", "5", [pair[0] for pair in pairs]), ratio]


def measure_restore() -> list[Row]:
    """The longest time without an acknowledged commit, for clients that reconnect at once."""
    gaps: dict[str, list[float]] = {"restore": [], "undo": []}
    with pgbench_lakebase(SCALE) as lakebase, Inserters(lakebase.dsn) as inserters:
        for _ in range(ROUNDS):
            with lakebase.connect() as connection:
                position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            for kind, found in gaps.items():
                await_rows(inserters)
                began_at = time.monotonic()
                record = lakebase.restore(position) if kind == "restore" else lakebase.undo()
                seconds = time.monotonic() - began_at
                await_rows(inserters)
                found.append(longest_gap(inserters.acknowledged(), began_at, time.monotonic()))
                print(
                    f"  {kind}: {seconds:.1f} s; no write for {found[-1]:.2f} s, {record.standstill_ms} ms by the record"
                )
    return [
        fact(
            "R-restore",
            f"a restore in place: writes stand still, the longest of {ROUNDS}",
            "s",
            max(gaps["restore"]),
            1.0,
        ),
        fact("R-restore-undo", "the same for its undo", "s", max(gaps["undo"]), 1.0),
    ]


def measure_idle() -> list[Row]:
    """Memory of idle branches, and their parent's commits: before they are made, with them, and after they are deleted."""
    with pgbench_lakebase(SCALE) as lakebase:
        commit_rates(lakebase)  # Fills the compute's cache.
        before = commit_rates(lakebase)
        hold(SETTLE_SECONDS)
        alone = memory_mib(lakebase)
        branches = [lakebase.branch(f"idle-{n}") for n in range(IDLE_BRANCHES)]
        hold(SETTLE_SECONDS)
        each = (memory_mib(lakebase) - alone) / IDLE_BRANCHES
        during = commit_rates(lakebase)
        for branch in branches:
            branch.delete()
        lakebase.wait_status("the branches to be removed", lambda status: not status.branches and not status.removing)
        hold(SETTLE_SECONDS)
        after = commit_rates(lakebase)
    print(f"  commits each second: before {before}, with the branches {during}, after {after}")
    pairs = [(ours, (first + last) / 2) for ours, first, last in zip(during, before, after, strict=True)]
    what = f"the parent's TPC-B with {IDLE_BRANCHES} idle branches together ÷ with none"
    lost = 1 - statistics.median(during) / statistics.median(without for _, without in pairs)
    return [
        fact("R-idle-memory", f"memory of each of {IDLE_BRANCHES} idle branches", "MiB", each, 40.0),
        compare("R-idle-commits", what, "1/s", pairs, 0.95, "higher"),
        fact(
            "R-idle-each", "share of the parent's commits that one of them costs", "%", 100 * lost / IDLE_BRANCHES, 5.0
        ),
    ]


def _duration(row_id: str, gigabytes: str, seconds: list[float]) -> Row:
    what = f"a branch of {gigabytes} GB, from the command to the first row"
    return fact(row_id, what, "s", statistics.median(seconds), 3.0)


@contextmanager
def pgbench_lakebase(scale: int) -> Generator[LocalLakebase]:
    """A lakebase of one shard, with pgbench's tables in the database `postgres`."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        with pgbench_database(scale, ("grant select on pgbench_accounts to public",)) as database:
            source = {"from": {"path": str(database.data)}, "database": "app", "owner": "app"}
            lakebase.change(bootstrap={"import": source})
            lakebase.up(timeout_seconds=900)
        with lakebase.connect() as connection:
            create_table(connection)
        # Commits would wait for the disk while the kernel writes the imported layers.
        os.sync()
        yield lakebase


def _branch_seconds(lakebase: LocalLakebase, n: int) -> float:
    """Times a branch of now up to a row of the large table. The parent has just written, so it has to flush."""
    pgbench(pgbench_dsn(lakebase), "--no-vacuum", "--transactions=200")
    began_at = time.monotonic()
    branch = lakebase.branch(f"b{n}")
    with psycopg.connect(branch.dsn(), dbname="postgres") as connection:
        assert number(connection, "select aid from pgbench_accounts where aid = 1234567") == 1234567
        seconds = time.monotonic() - began_at
    branch.delete()
    lakebase.wait_status("the branch to be removed", lambda status: not status.branches and not status.removing)
    print(f"  branch: {seconds:.2f} s", flush=True)
    return seconds


def pgbench_dsn(lakebase: LocalLakebase) -> str:
    """The superuser's connection string for the database with pgbench's tables."""
    return superuser_dsn(lakebase.directory, lakebase.status().primary, "postgres")


def await_rows(inserters: Inserters) -> None:
    """Waits until the clients have made 100 more commits."""
    wanted = inserters.count() + 100
    wait_for("100 more rows", lambda: inserters.count() >= wanted)


def commit_rates(lakebase: LocalLakebase, rounds: int = COMMIT_ROUNDS, seconds: int = COMMIT_SECONDS) -> list[float]:
    """The parent's transactions of TPC-B each second, in each round."""
    options = ("--no-vacuum", "--protocol=prepared", "--client=4", f"--time={seconds}")
    return [round(pgbench(pgbench_dsn(lakebase), *options).tps) for _ in range(rounds)]


def memory_mib(lakebase: LocalLakebase) -> float:
    """The proportional set size of the lakebase's processes, the operator included: a shared page counts once.

    The parent's compute and page server are left out. Their caches change by hundreds of MiB with a checkpoint or a pause.
    """
    parents = [lakebase.process(name) for name in (lakebase.status().primary, "demo-ps-0")]
    left_out = {it.pid for parent in parents for it in (parent, *procfs.descendants(parent.pid))}
    kib = 0
    for pid in process_ids(lakebase) - left_out:
        # A backend may have ended since the listing.
        with suppress(FileNotFoundError, ProcessLookupError):
            found = re.search(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
            kib += int(found[1]) if found else 0
    return kib / 1024


def process_ids(lakebase: LocalLakebase) -> set[int]:
    """All processes of the lakebase and its branches, the operator included."""
    supervisor = running_supervisor(lakebase.directory.supervisor)
    assert supervisor is not None
    return {supervisor, *(process.pid for process in procfs.descendants(supervisor))}
