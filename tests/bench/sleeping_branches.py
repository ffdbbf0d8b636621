"""R-asleep and R-fixture: what sleeping branches cost, and how long a test waits for a branch of its own."""

import os
import signal
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import psycopg

import lakebase as api
from bench.branches import LARGE_SCALE, SCALE, SETTLE_SECONDS, commit_rates, memory_mib, pgbench_lakebase, process_ids
from bench.databases import QUIET, pgbench_database
from bench.report import Row, compare, fact
from bench.servers import ending
from bench.usage import Usage, of_processes, table
from lakebase._supply import Supply
from lakebase_operator.api.branch import BRANCHES_MAX
from lakebase_operator.platform.branch_list_poll import calm_seconds
from lakebase_testing.kms_policy import kms_policy
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, number
from lakebase_testing.s3 import end_s3
from lakebase_testing.waiting import hold, wait_for

COMMIT_ROUNDS = 50
COMMIT_SECONDS = 3
TESTS = 30
TEST_SECONDS = 1.0
_HOUR_SECONDS = 3600
_LOOK_SECONDS = 86_400
"""`LOOK_PAUSES` in safekeeper/src/archive.rs."""
_WAKES = 5
_WAKES_IN_A_ROW = 10
_ROW = "select aid from pgbench_accounts where aid = 1234567"


def measure() -> list[Row]:
    """A lakebase whose branches all sleep, beside a twin without branches."""
    with pgbench_lakebase(SCALE) as lakebase, pgbench_lakebase(SCALE) as twin:
        for each in (lakebase, twin):
            each.change_compute(sleepAfter="5s", storageSleepAfter="5s")
            each.up()
        # An open connection keeps a lakebase awake.
        with lakebase.connect(), twin.connect(), ThreadPoolExecutor(2) as threads:
            for each in (lakebase, twin):
                commit_rates(each)  # Fills the compute's cache.
            control = _commit_pairs(lakebase, twin)
            hold(SETTLE_SECONDS)
            alone = memory_mib(lakebase)
            host = api.local(lakebase.directory.root)
            branches = list(threads.map(host.branch, (f"b{n}" for n in range(BRANCHES_MAX))))
            volumes = lakebase.directory.root / "volumes"

            def await_sleep() -> None:
                wait_for("the branches' sleep", lambda: not list(volumes.glob("b*")), 300)

            await_sleep()
            hold(SETTLE_SECONDS)
            memory = (memory_mib(lakebase) - alone) / BRANCHES_MAX
            pairs = _commit_pairs(lakebase, twin)
            wakes: list[float] = []
            for branch in branches[-_WAKES:]:
                wakes.append(_first_row_seconds(time.monotonic(), branch.dsn))
                await_sleep()
            in_a_row = [_first_row_seconds(time.monotonic(), branch.dsn) for branch in branches[:_WAKES_IN_A_ROW]]
    what = f"the parent's TPC-B with {BRANCHES_MAX} sleeping branches ÷ with none"
    return [
        compare("R-asleep-commits", what, "1/s", pairs, 0.97, "higher", statistics.mean),
        compare(
            "R-asleep-control", "the same before the branches are made", "1/s", control, None, "higher", statistics.mean
        ),
        fact("R-asleep-memory", "memory of each of them", "MiB", memory, 1.0),
        fact("R-asleep-wake", "connection to one of them until the first row", "s", statistics.median(wakes), 1.5),
        fact(
            "R-asleep-wakes",
            f"the same for {_WAKES_IN_A_ROW} of them without a pause",
            "s",
            statistics.median(in_a_row),
        ),
    ]


def _commit_pairs(lakebase: LocalLakebase, twin: LocalLakebase) -> list[tuple[float, float]]:
    """The rates of TPC-B on both, in turn: a virtual machine's speed drifts by a fifth while the branches are made.

    Background work for the branches slows the twin, too, so the rates alone would hide it. The share of the processors that the
    lakebase takes at rest, beyond what the twin takes, is therefore deducted from its rate. Its use of the disk is printed.
    """
    sides = (lakebase, twin)
    rates: tuple[list[float], list[float]] = ([], [])
    at_rest = [Usage(), Usage()]
    for turn in range(2 * COMMIT_ROUNDS):
        # The order 0 1 1 0 gives each side the same predecessors.
        side = (turn + 1) // 2 % 2
        before = of_processes(process_ids(sides[1 - side]))
        rates[side].extend(commit_rates(sides[side], 1, COMMIT_SECONDS))
        at_rest[1 - side] += of_processes(process_ids(sides[1 - side])) - before
    print(f"  commits each second: the parent {rates[0]}, its twin {rates[1]}")
    print(*table({"the parent at rest": at_rest[0], "its twin at rest": at_rest[1]}), sep="\n", flush=True)
    available_seconds = COMMIT_ROUNDS * COMMIT_SECONDS * len(os.sched_getaffinity(0))
    background = max(0, (at_rest[0] - at_rest[1]).cpu_seconds) / available_seconds
    return [(rate * (1 - background), reference) for rate, reference in zip(*rates, strict=True)]


def measure_requests() -> list[Row]:
    """What a sleeping branch costs at object storage, once the pauses between requests have reached their longest."""
    try:
        look, count = _requests_per_look_and_count()
    finally:
        end_s3()
    print(f"  requests: {look} in a look, {count} in a count")
    requests = (look / _LOOK_SECONDS + count / calm_seconds(_LOOK_SECONDS, 0)) * _HOUR_SECONDS
    return [fact("R-requests", "requests to object storage for a sleeping branch, in an hour", "", requests, 3.0)]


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
    """The time that a test spends in the fixture and on its first row. The mean, since branches get ready in pairs."""
    supply, seconds = Supply(host.branch, api.Branch.delete), list[float]()
    branch = supply.take()
    for _ in range(TESTS):
        hold(test_seconds)
        began_at = time.monotonic()
        supply.discard(branch)
        branch = supply.take()
        seconds.append(_first_row_seconds(began_at, branch.dsn))
    supply.discard(branch)
    supply.close()
    return statistics.mean(seconds)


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


def _requests_per_look_and_count() -> tuple[int, int]:
    """Counts the requests for a sleeping branch's objects at an S3 server. Their number does not depend on other branches.

    Returns those of one look of all safekeepers for unneeded WAL, and those of one count of the branches' sizes.
    """
    with kms_policy() as s3, LocalLakebase(shards=1, up=False, environment=s3.variables) as lakebase:
        url, s3.keys["asleep"] = f"s3://{urlsplit(s3.url).netloc}/asleep", {"key"}
        lakebase.change(objectStorage={"url": url, "kmsKey": "key"})
        lakebase.change_compute(sleepAfter="5s", storageSleepAfter="5s")
        lakebase.up("--object-storage", url)
        with lakebase.connect():
            branch = lakebase.branch("b")
            wait_for("the branch's sleep", lambda: branch.status().is_storage_asleep)
            hold(SETTLE_SECONDS)
            uuid, operator = lakebase.status().branches[0].branch, lakebase.process("operator").pid

            def burst(cause: Callable[[], object]) -> int:
                before = len(s3.requests)
                wait_for("a request", lambda: cause() and any(uuid in it for it in s3.requests[before:]), 120)
                hold(5)
                return sum(uuid in it for it in s3.requests[before:])

            # The operator would ask for a count of its own.
            os.kill(operator, signal.SIGSTOP)
            try:
                return burst(lambda: True), burst(lambda: lakebase.admin("demo-ps-0").call("GET", "/v1/branches"))
            finally:
                os.kill(operator, signal.SIGCONT)
