"""R-asleep and R-fixture: what sleeping branches cost, and how long a test waits for a branch of its own."""

import ctypes
import os
import select
import statistics
import struct
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

import lakebase as api
from bench.branches import LARGE_SCALE, SCALE, SETTLE_SECONDS, commit_rates, memory_mib, pgbench_lakebase
from bench.databases import QUIET, pgbench_database
from bench.report import Row, compare, fact
from bench.servers import ending
from lakebase.pytest_plugin import _Supply  # pyright: ignore[reportPrivateUsage]  # The fixture needs a running pytest.
from lakebase_operator.api.branch import BRANCHES_MAX
from lakebase_operator.platform.branch_list_poll import calm_seconds
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, number
from lakebase_testing.waiting import hold, wait_for

COMMIT_ROUNDS = 6
TESTS = 10
TEST_SECONDS = 1.0
_HOUR_SECONDS = 3600
_IN_OPEN, _IN_ISDIR = 0x20, 0x4000_0000
_ROW = "select aid from pgbench_accounts where aid = 1234567"


def measure() -> list[Row]:
    """The parent's commits before its branches are made, while they all sleep, and after they are deleted."""
    with pgbench_lakebase(SCALE) as lakebase:
        lakebase.change_compute(sleepAfter="5s", storageSleepAfter="5s")
        lakebase.up()
        # An open connection keeps the parent awake.
        with lakebase.connect(), ThreadPoolExecutor(2) as threads:
            commit_rates(lakebase)  # Fills the compute's cache.
            before = commit_rates(lakebase, COMMIT_ROUNDS)
            hold(SETTLE_SECONDS)
            alone = memory_mib(lakebase)
            host = api.local(lakebase.directory.root)
            branches = list(threads.map(host.branch, (f"b{n}" for n in range(BRANCHES_MAX))))
            volumes = lakebase.directory.root / "volumes"
            wait_for("the branches' sleep", lambda: not list(volumes.glob("b*")), 300)
            hold(SETTLE_SECONDS)
            each = (memory_mib(lakebase) - alone) / BRANCHES_MAX
            requests = _requests_per_count(lakebase) / BRANCHES_MAX
            during = commit_rates(lakebase, COMMIT_ROUNDS)
            wakes = [_first_row_seconds(time.monotonic(), branch.dsn) for branch in branches[:TESTS]]
            list(threads.map(api.Branch.delete, branches))
            lakebase.wait_status("their removal", lambda status: not status.branches and not status.removing, 600)
            hold(SETTLE_SECONDS)
            after = commit_rates(lakebase, COMMIT_ROUNDS)
    print(f"  commits each second: before {before}, with the branches {during}, after {after}")
    pairs = [(ours, (first + last) / 2) for ours, first, last in zip(during, before, after, strict=True)]
    counts_per_hour = _HOUR_SECONDS / calm_seconds(_HOUR_SECONDS, 0)
    what = f"the parent's TPC-B with {BRANCHES_MAX} sleeping branches ÷ with none"
    return [
        compare("R-asleep-commits", what, "1/s", pairs, 0.97, "higher"),
        fact("R-asleep-memory", "memory of each of them", "MiB", each, 1.0),
        fact(
            "R-asleep-requests", "requests to object storage for each, in an hour", "", requests * counts_per_hour, 3.0
        ),
        fact("R-asleep-wake", "connection to one of them until the first row", "s", statistics.median(wakes), 1.5),
    ]


def measure_fixture() -> list[Row]:
    """A branch of 5 GB as pytest's fixture gives it, beside a copy of such a database within one stock server."""
    with pgbench_lakebase(LARGE_SCALE) as lakebase:
        host = api.local(lakebase.directory.root)
        usual, at_once = _waits_of_tests(host, TEST_SECONDS), _waits_of_tests(host, 0)
    copy_seconds = _template_seconds()
    what = "the fixture's branch of 5 GB until the first row"
    return [
        fact("R-fixture", f"{what}, between tests of {TEST_SECONDS:g} s", "s", usual, 0.7),
        fact("R-fixture-at-once", "the same between tests that take no time", "s", at_once, 0.7),
        fact("R-fixture-template", "`CREATE DATABASE … TEMPLATE` of the same data", "s", copy_seconds),
    ]


def _waits_of_tests(host: api.Lakebase, test_seconds: float) -> float:
    """The median time that a test spends in the fixture and on its first row."""
    supply, seconds = _Supply(host), list[float]()
    branch = supply.take()
    for _ in range(TESTS):
        hold(test_seconds)
        began_at = time.monotonic()
        supply.discard(branch)
        branch = supply.take()
        seconds.append(_first_row_seconds(began_at, branch.dsn))
    supply.discard(branch)
    supply.close()
    return statistics.median(seconds)


def _first_row_seconds(began_at: float, dsn: str, database: str = "postgres") -> float:
    with psycopg.connect(dsn, dbname=database) as connection:
        assert number(connection, _ROW) == 1234567
        seconds = time.monotonic() - began_at
    print(f"  the first row came after {seconds:.2f} s", flush=True)
    return seconds


def _template_seconds() -> float:
    """Copies files, which is PostgreSQL's faster strategy for a large database, and flushes nothing, as servers for tests do."""
    with pgbench_database(LARGE_SCALE) as database:
        (directory := database.data.parent / "template").mkdir()
        with ending(server := StockServer.create(directory, database.data, settings=QUIET)):
            server.start()
            os.sync()
            with server.connect("template1") as connection:
                began_at = time.monotonic()
                connection.execute("create database copy template postgres strategy file_copy")
            return _first_row_seconds(began_at, server.dsn(), "copy")


def _requests_per_count(lakebase: LocalLakebase) -> int:
    """Counts the listings and reads of the branches' objects, from the first one until the next count may begin.

    The store is a directory, where each request opens a directory or a file. Only a count of the branches' sizes makes any.
    """
    uuids = {entry.branch for entry in lakebase.status().branches}
    objects = lakebase.directory.root / "objects"
    watch = _watch(path for path in objects.rglob("*") if path.is_dir() and uuids.intersection(path.parts))
    try:
        admin = lakebase.admin("demo-ps-0")
        wait_for("a count", lambda: admin.call("GET", "/v1/branches") and select.select([watch], [], [], 1)[0], 120)
        hold(50)
        events, count = os.read(watch, 1 << 24), 0
    finally:
        os.close(watch)
    while events:
        _, mask, _, name_bytes = struct.unpack_from("iIII", events)
        # The directory above reports the opening of a directory, too, and names it.
        count += not (mask & _IN_ISDIR and name_bytes)
        events = events[16 + name_bytes :]
    return count


def _watch(directories: Iterable[Path]) -> int:
    """Returns a descriptor of inotify(7) that reports each `open` of these directories and their files."""
    libc, paths = ctypes.CDLL(None, use_errno=True), list(directories)
    watch = libc.inotify_init()
    for path in paths:
        assert libc.inotify_add_watch(watch, bytes(path), _IN_OPEN) >= 0, os.strerror(ctypes.get_errno())
    return watch
