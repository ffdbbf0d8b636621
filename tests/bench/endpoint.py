"""dsn-pgbouncer: a failover behind a PgBouncer with its default settings, which knows only the address of `lakebase dsn`."""

from itertools import pairwise

from bench.report import Row, fact
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.waiting import wait_for

REPLICAS = 2
KILLS = 5


def measure() -> list[Row]:
    """Kills the primary several times. Raises: Unavailable where PgBouncer is not installed."""
    seconds: list[float] = []
    with LocalLakebase(replicas=REPLICAS, shards=2) as lakebase:
        lakebase.wait_status("its replicas", lambda status: status.members.replicas == f"{REPLICAS}/{REPLICAS}")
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
