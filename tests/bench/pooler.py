"""W-pooler: what clients behind the pooler notice of changes of the primary, and what the pooler costs."""

import statistics
import time
from collections.abc import Generator

from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pooled import kill_primary, pooled_lakebase, switch_over, wait_replica
from lakebase_testing.tellers import Tellers

# The number of switchovers, and of kills.
CHANGES = 20
CLIENTS = 16
SCALE = 20
# Short measurements, so that the two of a round meet the same other load on the machine.
ROUNDS = 8
SECONDS = 2


def measure() -> Generator[Row]:
    """Raises: AssertionError if a transaction is lost, or a client gets an error that it must not get."""
    with pooled_lakebase(SCALE) as lakebase:
        yield from _switchovers(lakebase)
        yield from _kills(lakebase)
        yield _throughput(lakebase)


def _switchovers(lakebase: LocalLakebase) -> list[Row]:
    seconds: list[float] = []
    with Tellers(lakebase.dsn(pooler=True)) as tellers:
        for _ in range(CHANGES):
            began_at = time.monotonic()
            switch_over(lakebase, tellers)
            seconds.append(_longest_wait(tellers, began_at))
    assert not tellers.failures, f"clients got errors in switchovers: {tellers.failures}"
    tellers.check_stored()
    return _rows("W-pooler-planned", "switchover behind the pooler, no error", seconds, 1.0)


def _kills(lakebase: LocalLakebase) -> list[Row]:
    seconds: list[float] = []
    deaths: list[tuple[float, float]] = []
    with Tellers(lakebase.dsn(pooler=True)) as tellers:
        for _ in range(CHANGES):
            deaths.append(kill_primary(lakebase, tellers))
            seconds.append(_longest_wait(tellers, deaths[-1][0]))
    unexplained = tellers.unexplained(deaths)
    assert not unexplained, f"errors outside of open transactions: {unexplained}"
    tellers.check_stored()
    lookups = sum(failure.is_login for failure in tellers.failures)
    print(f"  {len(tellers.failures)} open transactions failed, {lookups} of them lookups of a password", flush=True)
    return _rows("W-pooler-kill", "kill -9 of the primary behind the pooler, only open transactions fail", seconds, 3.0)


def _longest_wait(tellers: Tellers, since: float) -> float:
    seconds = max(each.received_at - each.sent_at for each in tellers.acknowledged if each.received_at > since)
    print(f"  a client waited for {seconds:.2f} s", flush=True)
    return seconds


def _rows(name: str, what: str, seconds: list[float], goal: float) -> list[Row]:
    return [
        fact(name, f"{what}: a client's longest wait, p50 of {len(seconds)}", "s", statistics.median(seconds), goal),
        fact(f"{name}-max", "the longest of them", "s", max(seconds), goal),
    ]


def _throughput(lakebase: LocalLakebase) -> Row:
    wait_replica(lakebase)
    addresses = (lakebase.dsn(pooler=True), lakebase.dsn())
    arguments = ["--no-vacuum", "--protocol=prepared", f"--client={CLIENTS}", "--jobs=2", f"--time={SECONDS}"]
    # The last primary began with an empty disk.
    with lakebase.connect() as connection:
        connection.execute("select sum(abalance) from pgbench_accounts")
    for address in addresses:
        pgbench(address, *arguments)
    rates: list[tuple[float, float]] = []
    for number in range(ROUNDS):
        # The second measurement of a round finds more pages in memory, so the addresses take turns at it.
        order = addresses if number % 2 else addresses[::-1]
        found = {address: pgbench(address, *arguments).tps for address in order}
        rates.append((found[addresses[0]], found[addresses[1]]))
        print(f"  round {number + 1}: {rates[-1][0]:.0f} / {rates[-1][1]:.0f} tps", flush=True)
    what = f"TPC-B, {CLIENTS} clients, through the pooler ÷ by the address that `dsn` has"
    return compare("W-pooler-tpcb", what, "tps", rates, None, "higher", statistics.fmean)
