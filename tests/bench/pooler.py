"""W-pooler: what clients behind the pooler notice of changes of the primary, and what the pooler costs."""

import statistics
import time
from collections.abc import Generator

from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_operator.resources.site import Role
from lakebase_testing.local import SHORT_DETECTION, LocalLakebase
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.pod_proxies import Member, Scene
from lakebase_testing.pooled import kill_primary, pooled_lakebase, switch_over, wait_replica
from lakebase_testing.postgres import run_as_postgres
from lakebase_testing.tellers import Tellers
from lakebase_testing.waiting import wait_for

# The number of switchovers, and of kills.
CHANGES = 20
CLIENTS = 16
SCALE = 20
# Short measurements, so that the two of a round meet the same other load on the machine.
ROUNDS = 8
SECONDS = 2


def measure() -> Generator[Row]:
    """Raises: AssertionError if a transaction is lost, or a client gets an error that it must not get."""
    with pooled_lakebase(SCALE, SHORT_DETECTION) as lakebase:
        yield from _switchovers(lakebase)
        yield from _kills(lakebase)
        yield _throughput(lakebase)


def measure_in_pod() -> Generator[Row]:
    """Compares a pooler as it runs in a pod with a plain PgBouncer: both with TLS on both sides, and without a reset query."""
    with Scene().running() as scene:
        run_as_postgres("pgbench", "--initialize", "--quiet", scene.server.dsn())
        with scene.server.connect() as connection:
            connection.execute("grant pg_read_all_data to app")
        pooler, place = Member(scene, "demo-pooler-0", Role.POOLER), scene.place("demo-pooler-0", Role.POOLER)
        pooler.declare(server_reset_query_always="0")
        plain = PgBouncer(
            f"{pooler.dsn()} port={scene.server.port}",
            pool_mode="transaction",
            client_tls_sslmode="require",
            client_tls_cert_file=place.certificate,
            client_tls_key_file=place.key,
            server_tls_sslmode="require",
            log_connections="0",
            log_disconnections="0",
        )
        with plain, pooler.running():
            pooler.route(scene.route)
            wait_for("the pooler to be ready", lambda: pooler.page("/readyz") == "ok\n")
            rates = _rates((pooler.dsn(), plain.dsn), "--select-only")
    what = f"reads by key, {CLIENTS} clients, TLS, no session reset: through the pooler of a pod ÷ a plain PgBouncer"
    yield compare("W-pooler-reads", what, "tps", rates, 0.95, "higher", statistics.fmean)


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
    # The last primary began with an empty disk.
    with lakebase.connect() as connection:
        connection.execute("select sum(abalance) from pgbench_accounts")
    rates = _rates((lakebase.dsn(pooler=True), lakebase.dsn()), "--protocol=prepared")
    what = f"TPC-B, {CLIENTS} clients, through the pooler ÷ by the address that `dsn` has"
    return compare("W-pooler-tpcb", what, "tps", rates, None, "higher", statistics.fmean)


def _rates(addresses: tuple[str, str], option: str) -> list[tuple[float, float]]:
    """Returns the transactions per second at both addresses, for each round. option: one more for pgbench."""
    arguments = ["--no-vacuum", option, f"--client={CLIENTS}", "--jobs=2", f"--time={SECONDS}"]
    for address in addresses:
        pgbench(address, *arguments)
    rates: list[tuple[float, float]] = []
    for number in range(ROUNDS):
        # The second measurement of a round finds more pages in memory, so the addresses take turns at it.
        order = addresses if number % 2 else addresses[::-1]
        found = {address: pgbench(address, *arguments).tps for address in order}
        rates.append((found[addresses[0]], found[addresses[1]]))
        print(f"  round {number + 1}: {rates[-1][0]:.0f} / {rates[-1][1]:.0f} tps", flush=True)
    return rates
