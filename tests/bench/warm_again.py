"""warm-failover, warm-wake: how long skewed reads stay slow on a primary that begins with an empty cache."""

import math
import re
import statistics
import time
from pathlib import Path

from bench.jobs import client, output
from bench.report import Row, fact
from bench.settling import wait_idle_page_server
from bench.variables import setting
from lakebase_testing.clients import Pgbench
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalLakebase

_SCALE = 64
_SCRIPT = rf"""
\set aid 1 + permute(random_zipfian(0, {_SCALE * 100_000 - 1}, 1.1), {_SCALE * 100_000}, 1)
select abalance from pgbench_accounts where aid = :aid;
"""
# The list of hot blocks is uploaded about twice a minute.
_BEFORE_SECONDS = 50
_STEADY_SECONDS = 15
_AFTER_SECONDS = 30
_SHARE = 0.9
_GOAL_SECONDS = 5


def measure() -> list[Row]:
    """Each round has a new lakebase."""
    failovers, wakes = zip(*(_round() for _ in range(setting("ROUNDS", 3))), strict=True)
    medians = statistics.median(failovers), statistics.median(wakes)
    assert math.inf not in medians, f"reads were still slow after {_AFTER_SECONDS} s: {failovers}, {wakes}"
    what = f"until skewed reads are at {_SHARE * 100:.0f} % of their rate again, median of {len(wakes)}"
    return [
        fact("warm-failover", f"kill of the primary {what}", "s", medians[0], _GOAL_SECONDS),
        fact("warm-wake", f"connection to a sleeping lakebase {what}", "s", medians[1], _GOAL_SECONDS),
    ]


def _round() -> tuple[float, float]:
    """Kills the primary under reads, and later lets the lakebase sleep; returns the seconds of both recoveries."""
    lakebase = LocalLakebase(shards=1, parameters={"shared_buffers": "256MB"})
    lakebase.change(compute={"replicas": 0}, failover={})
    with lakebase:
        script = lakebase.root / "skewed.sql"
        script.write_text(_SCRIPT)
        dsn = lakebase.dsn()
        Pgbench.initialise(dsn, _SCALE)
        wait_idle_page_server(lakebase, idle_seconds=3)
        # A replica that starts at this checkpoint has none of the loaded pages.
        lakebase.administer(lakebase.wait_ready().primary, "psql", "--command=checkpoint")
        lakebase.change(compute={"sleepAfter": "5s"})
        lakebase.up()
        steady = statistics.median(_rates(dsn, script, _BEFORE_SECONDS)[-_STEADY_SECONDS:])

        def recovery_seconds(began_at: float) -> float:
            rates = _rates(dsn, script, _AFTER_SECONDS)
            print(f"  {steady:.0f} tps before; then, each second: {', '.join(f'{r:.0f}' for r in rates)}", flush=True)
            slow = next((second for second, rate in enumerate(rates) if rate >= _SHARE * steady), math.inf)
            # What pgbench did not spend on reads, it spent waiting for its connections.
            return time.monotonic() - began_at - _AFTER_SECONDS + slow + 1

        status, killed_at = lakebase.wait_ready(), time.monotonic()
        lakebase.kill(status.primary)
        lakebase.wait_failover(status.term)
        failover = recovery_seconds(killed_at)
        lakebase.wait_asleep()
        return failover, recovery_seconds(time.monotonic())


def _rates(dsn: str, script: Path, seconds: int) -> list[float]:
    """Returns the transactions of each second."""
    options = ["--no-vacuum", "--protocol=prepared", "--client=8", "--jobs=2", "--progress=1", f"--time={seconds}"]
    with client([environment().postgres_bin / "pgbench", *options, f"--file={script}", dsn]) as process:
        return [float(rate) for rate in re.findall(r"^progress: \S+ s, (\S+) tps", output(process), re.MULTILINE)]
