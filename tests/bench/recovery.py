"""P9 and P10: redo of pages in memory, and a page server that catches up, compared with PostgreSQL's own recovery."""

import json
import os
import re
import shutil
import signal
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from bench.databases import QUIET, Database, pgbench_database
from bench.flames import recorded
from bench.pages import pageserver_cluster
from bench.report import Row, compare
from bench.servers import ending, pgbench, warm_up
from bench.usage import cpu_seconds
from lakebase_testing import procfs
from lakebase_testing.cluster import lsn_of
from lakebase_testing.environment import environment, scratch
from lakebase_testing.postgres import StockServer, parse_lsn, run_as_postgres
from lakebase_testing.waiting import wait_for

ROUNDS = 3
SCALE = 10
# 90 MB of WAL: 80 changes per page, so that replay takes longer than reading the pages.
TRANSACTIONS = 200_000
# The page server gets less WAL: about what it misses in a short outage.
TRANSACTIONS_INGESTED = 40_000
# Full-page writes are off, as in the engine's writers: every change is a record for redo.
STOCK = {**QUIET, "full_page_writes": "off", "wal_init_zero": "on"}


@dataclass(frozen=True)
class Crashed:
    """A server that was killed under load; recovery starts at a checkpoint that wrote all earlier changes."""

    data: Path
    redo: str


@dataclass(frozen=True)
class Recovered:
    """One recovery: CPU seconds of the process that replays, and the megabytes of WAL."""

    cpu_seconds: float
    megabytes: float


def _run(port: int, transactions: int) -> None:
    load = ["--no-vacuum", "--protocol=prepared", "--client=4", "--jobs=2", f"--transactions={transactions // 4}"]
    pgbench(port, *load, commits_wait=False)


def crash(database: Database, directory: Path, transactions: int) -> Crashed:
    """Runs the load and kills the server without a checkpoint."""
    server = StockServer.create(directory, database.data, settings=STOCK)
    with ending(server):
        server.start()
        _run(server.port, transactions)
        os.kill(server.process.pid, signal.SIGQUIT)
        server.process.wait_end()
    wait_for("the end of all backends", lambda: not procfs.users_of(directory, frozenset({"postgres"})), 30)
    control = run_as_postgres("pg_controldata", str(server.data)).stdout
    redo = re.search(r"REDO location:\s+(\S+)", control)
    assert redo is not None, control
    assert "in production" in control, control
    return Crashed(server.data, redo.group(1))


def stock_recovery(crashed: Crashed) -> Recovered:
    """Lets PostgreSQL recover a copy; its log has the CPU time of the startup process."""
    directory = scratch("recovery")
    try:
        server = StockServer.create(directory, crashed.data, settings=STOCK)
        with ending(server):
            server.start(timeout_seconds=300)
            server.stop()
        log = server.process.log_text()
    finally:
        shutil.rmtree(directory)
    begun = re.search(r"redo starts at (\S+)", log)
    done = re.search(r"redo done at (\S+) system usage: CPU: user: ([\d.]+) s, system: ([\d.]+) s, elapsed", log)
    assert begun is not None, log
    assert done is not None, log
    distance = parse_lsn(done.group(1)) - parse_lsn(begun.group(1))
    return Recovered(float(done.group(2)) + float(done.group(3)), distance / 1e6)


def measure_redo() -> list[Row]:
    """P9: PostgreSQL and our redo replay the same WAL."""
    rates: list[tuple[float, float]] = []
    with ExitStack() as stack:
        database = stack.enter_context(pgbench_database(SCALE, ("select pg_switch_wal()", "checkpoint")))
        directory = scratch("crash")
        stack.callback(shutil.rmtree, directory)
        crashed = crash(database, directory, TRANSACTIONS)
        for number in range(ROUNDS):
            stock = stock_recovery(crashed)
            command = [str(environment().bin / "redo-load"), "--pgdata", str(crashed.data), "--from", crashed.redo]
            with recorded("P9"):
                result = subprocess.run(command, capture_output=True, text=True, check=False)
            assert result.returncode == 0, f"redo-load: {result.stdout}{result.stderr}"
            ours: dict[str, float] = json.loads(result.stdout)
            assert ours["wal_bytes"] / 1e6 >= stock.megabytes, f"{ours} is less than PostgreSQL replayed: {stock}"
            rates.append((ours["records"] / ours["cpu_seconds"], ours["records"] / stock.cpu_seconds))
            print(
                f"  round {number + 1}: {ours['records']:.0f} records, {stock.megabytes:.0f} MB: "
                f"{ours['cpu_seconds']:.2f} / {stock.cpu_seconds:.2f} s CPU",
                flush=True,
            )
    return [
        compare("P9", "redo records/s per core ÷ PostgreSQL's recovery of the same WAL", "1/s", rates, 2.0, "higher")
    ]


def measure_ingest() -> list[Row]:
    """P10: a stopped page server catches up with the load, compared with PostgreSQL's recovery from the same load."""
    rates: list[tuple[float, float]] = []
    with ExitStack() as stack:
        database = stack.enter_context(pgbench_database(SCALE))
        directory = scratch("crash")
        stack.callback(shutil.rmtree, directory)
        crashed = crash(database, directory, TRANSACTIONS_INGESTED)
        cluster = stack.enter_context(pageserver_cluster(database, tls=False))
        page_server = cluster.page_servers[0]
        writer = cluster.start_writer({"shared_buffers": "1GB", "autovacuum": "off", "jit": "off"})
        # The writer must not need pages while the page server is stopped.
        warm_up(writer.port)
        pgbench(writer.port, "--no-vacuum", "--protocol=prepared", "--transactions=1000")
        for number in range(ROUNDS):
            stock = stock_recovery(crashed)
            page_server.flush_layers()
            begin = lsn_of(page_server.status()["durable_lsn"])
            page_server.kill()
            _run(writer.port, TRANSACTIONS_INGESTED)
            end = cluster.wait_caught_up()
            with recorded("P10"):
                page_server.start()
                page_server.wait_ready()
                wait_for(
                    "the page server to catch up",
                    lambda end=end: lsn_of(page_server.status()["ingested_lsn"]) >= end,
                    120,
                )
                # Without this, the page server would write the layer only when it has more WAL, or a minute later.
                page_server.flush_layers()
            cpu = cpu_seconds(page_server.process.pid)
            megabytes = (end - begin) / 1e6
            rates.append((megabytes / cpu, stock.megabytes / stock.cpu_seconds))
            print(
                f"  round {number + 1}: {megabytes:.0f} MB in {cpu:.2f} s CPU / {stock.megabytes:.0f} MB in "
                f"{stock.cpu_seconds:.2f} s CPU",
                flush=True,
            )
    return [
        compare("P10", "ingest MB/s per core ÷ PostgreSQL's recovery of the same load", "MB/s", rates, 3.0, "higher"),
    ]
