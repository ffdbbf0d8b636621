"""dsn: the address that `lakebase dsn` prints, compared with PostgreSQL's own port, and behind a PgBouncer with its default
settings.
"""

from collections.abc import Generator
from contextlib import contextmanager
from itertools import pairwise
from statistics import fmean

from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.postgres import run_as_postgres
from lakebase_testing.waiting import wait_for

REPLICAS = 2
CLIENTS = 16
SCALE = 20
# Short measurements: other programs share the machine, so the two measurements of a round have to be close in time. Many of them:
# single rounds scatter by more than the 5 % that the goal allows.
ROUNDS = 30
SECONDS = 2
KILLS = 5


@contextmanager
def _usual() -> Generator[LocalLakebase]:
    """A lakebase as `lakebase up` makes it."""
    with LocalLakebase(replicas=REPLICAS) as lakebase:
        lakebase.wait_status("its replicas", lambda status: status.members.replicas == f"{REPLICAS}/{REPLICAS}")
        yield lakebase


def measure() -> Generator[Row]:
    """Measures both addresses of the same primary in turn."""
    reads: list[tuple[float, float]] = []
    writes: list[tuple[float, float]] = []
    with _usual() as lakebase:
        addresses = (lakebase.dsn(), lakebase.direct(lakebase.status().primary))
        run_as_postgres("pgbench", "--initialize", f"--scale={SCALE}", "--quiet", addresses[0], timeout_seconds=900)
        arguments = ["--no-vacuum", "--protocol=prepared", f"--client={CLIENTS}", "--jobs=2", f"--time={SECONDS}"]
        for rates, load in ((reads, ["--select-only"]), (writes, [])):
            for address in addresses:
                pgbench(address, *arguments, *load)
            for number in range(ROUNDS):
                # The second measurement of a round finds more pages in memory, or more that must be written: the addresses take
                # turns at it.
                order = addresses if number % 2 else tuple(reversed(addresses))
                found = {address: pgbench(address, *arguments, *load).tps for address in order}
                rates.append((found[addresses[0]], found[addresses[1]]))
                print(f"  round {number + 1}: {rates[-1][0]:.0f} / {rates[-1][1]:.0f} tps", flush=True)
        what = f"{CLIENTS} clients, by the address that `dsn` has ÷ by the port of the primary itself"
        # Means: by chance alone their ratio scatters by 2 %, that of the medians by up to the 5 % that the goal allows.
        yield compare("dsn-reads", f"pgbench -S, {what}", "tps", reads, 0.95, "higher", fmean)
        yield compare("dsn-tpcb", f"TPC-B, {what}", "tps", writes, 0.95, "higher", fmean)


def measure_pooled() -> list[Row]:
    """Kills the primary several times. Raises: Unavailable where PgBouncer is not installed."""
    seconds: list[float] = []
    with _usual() as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        with PgBouncer(lakebase.dsn()) as pooled, Inserters(lambda: pooled.dsn) as inserters:
            for _ in range(KILLS):
                before, count = lakebase.status(), inserters.count()
                wait_for("writes", lambda count=count: inserters.count() >= count + 50)
                lakebase.command("kill", "primary")
                lakebase.wait_failover(before.term)
                lakebase.wait_status("all replicas", lambda s: s.members.replicas == f"{REPLICAS}/{REPLICAS}")
                wait_for("writes again", lambda count=count: inserters.count() >= count + 100)
                times = [each.received_at for each in inserters.acknowledged()[count:]]
                seconds.append(max(later - earlier for earlier, later in pairwise(times)))
                print(f"  nobody could write for {seconds[-1]:.2f} s", flush=True)
    what = f"kill -9 of the primary behind a PgBouncer with its defaults: longest time without a write, of {KILLS}"
    return [fact("dsn-pgbouncer", what, "s", max(seconds), 5.0)]
