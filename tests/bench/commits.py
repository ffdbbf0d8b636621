"""P2, P3 and CPU per commit: one-statement commits against stock PostgreSQL with `ANY 2` of three pg_receivewal."""

import os
import shutil
import statistics
from contextlib import ExitStack

from bench.flames import recorded
from bench.report import Row, compare, fact
from bench.servers import Stock, lakebase, pgbench
from bench.usage import cpu_seconds
from lakebase_testing.environment import scratch

# The latency of a shared disk drifts within seconds, so short rounds in turn compare better than long ones.
ROUNDS = 9
SECONDS = 3
REFERENCE = "PostgreSQL with `ANY 2` of three `pg_receivewal --synchronous`"
# The statement only commits: 100 bytes of WAL, and it touches no page.
STATEMENT = f"select pg_logical_emit_message(true, 'bench', '{'x' * 100}');\n"


def measure() -> list[Row]:
    """Measures both servers in turn with 1, 16 and 64 clients."""
    latency: list[tuple[float, float]] = []
    rate: dict[int, list[tuple[float, float]]] = {16: [], 64: []}
    cpu: list[tuple[float, float]] = []
    with ExitStack() as stack:
        directory = scratch("script")
        stack.callback(shutil.rmtree, directory)
        script = directory / "commit.sql"
        script.write_text(STATEMENT)
        arguments = ["--no-vacuum", "--protocol=prepared", f"--file={script}", f"--time={SECONDS}"]
        stock = Stock()
        stock.start(stack)
        cluster, writer = lakebase(stack)
        helpers = [writer.process.pid, *(safekeeper.process.pid for safekeeper in cluster.safekeepers)]
        ports = (writer.port, stock.port)
        for port in ports:
            pgbench(port, *arguments, "--client=4")
        # Earlier parts wrote without a flush. Those writes would share the disk with commits that wait for it.
        os.sync()
        for number in range(ROUNDS):
            with recorded("P2"):
                ours = pgbench(writer.port, *arguments, "--client=1", log_latency=True)
            reference = pgbench(stock.port, *arguments, "--client=1", log_latency=True)
            assert ours.p50_ms is not None
            assert reference.p50_ms is not None
            latency.append((ours.p50_ms, reference.p50_ms))
            print(f"  round {number + 1}: p50 {ours.p50_ms:.3f} / {reference.p50_ms:.3f} ms", flush=True)
            for clients, figures in rate.items():
                pair: list[float] = []
                spent: list[float] = []
                sides = ((f"P3-{clients}", writer.port, helpers), (None, stock.port, stock.followers()))
                for row_id, port, pids in sides:
                    before = sum(map(cpu_seconds, pids))
                    with recorded(row_id):
                        result = pgbench(port, *arguments, f"--client={clients}", "--jobs=2")
                    pair.append(result.tps)
                    spent.append((sum(map(cpu_seconds, pids)) - before) / result.transactions * 1e6)
                figures.append((pair[0], pair[1]))
                if clients == 16:
                    cpu.append((spent[0], spent[1]))
                print(
                    f"  round {number + 1}: {clients} clients {pair[0]:.0f} / {pair[1]:.0f} commits/s, "
                    f"CPU {spent[0]:.0f} / {spent[1]:.0f} us per commit",
                    flush=True,
                )
    return [
        compare("P2", f"one-statement commit p50, 1 client ÷ {REFERENCE}", "ms", latency, 0.6, "lower"),
        compare("P3-16", "commits/s, 16 clients ÷ the same", "1/s", rate[16], 2.0, "higher"),
        compare("P3-64", "commits/s, 64 clients ÷ the same", "1/s", rate[64], 2.0, "higher"),
        compare("C-16", "CPU of safekeepers and agent per commit ÷ receivers and walsenders", "us", cpu, None, "lower"),
        fact("C-16-own", "the first of the two", "us", statistics.median(ours for ours, _ in cpu), 35.0),
    ]
