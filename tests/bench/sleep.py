"""W-wake: how long the first client of a sleeping lakebase waits."""

import statistics
import time

import psycopg

from bench.report import Row, fact
from lakebase_testing.clients import Pgbench
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for

# Each costs the shortest `sleepAfter`, and a stop.
WAKES = 10
SCALE = 5
GOAL_SECONDS = 1.0
STORAGE_GOAL_SECONDS = 1.5


def measure() -> list[Row]:
    """Measures from the client's connection to the first row of a table."""
    seconds, with_storage = _wakes(of_storage=False), _wakes(of_storage=True)
    what = f"connection to a sleeping lakebase until the first row, p50 of {WAKES}"
    return [
        fact("W-wake", what, "s", statistics.median(seconds), GOAL_SECONDS),
        fact("W-wake-max", "the longest of them", "s", max(seconds), GOAL_SECONDS),
        fact(
            "W-wake-storage",
            "the same when page server and safekeepers sleep, too",
            "s",
            statistics.median(with_storage),
            STORAGE_GOAL_SECONDS,
        ),
    ]


def _wakes(*, of_storage: bool) -> list[float]:
    seconds: list[float] = []
    lakebase = LocalLakebase(shards=1)
    lakebase.change_compute(sleepAfter="5s", storageSleepAfter="5s" if of_storage else None)
    with lakebase:
        dsn = lakebase.dsn()
        Pgbench.initialise(dsn, SCALE)
        for _ in range(WAKES):
            lakebase.wait_asleep()
            if of_storage:
                state = lakebase.directory.supervisor.state
                wait_for("the end of the safekeepers", lambda it=state: not any(it(f"demo-sk-{n}") for n in range(3)))
            began_at = time.perf_counter()
            with psycopg.connect(dsn, autocommit=True) as connection:
                row = connection.execute("select abalance from pgbench_accounts where aid = 1").fetchone()
                seconds.append(time.perf_counter() - began_at)
            assert row == (0,)
            print(f"  the first row came after {seconds[-1]:.2f} s", flush=True)
    return seconds
