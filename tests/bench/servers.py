"""The servers that are compared, started side by side, and pgbench against each of them."""

import re
import shutil
import statistics
import tempfile
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import psycopg

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import environment, give_to_postgres, is_root, scratch
from lakebase_testing.postgres import StockServer, base_backup, run_as_postgres
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

# The same settings for all servers: enough memory that only commits and checkpoints write to the disk.
SETTINGS: Mapping[str, str] = {
    "shared_buffers": "1GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "30min",
    "max_connections": "200",
    "jit": "off",
    "autovacuum": "off",
}
STANDBYS = ("a", "b", "c")


@dataclass
class Bench:
    """The result of pgbench: transactions per second and, if requested, the median latency."""

    tps: float
    transactions: int
    p50_ms: float | None = None


def pgbench(where: int | str, *arguments: str, log_latency: bool = False, commits_wait: bool = True) -> Bench:
    """Runs pgbench; returns its figures.

    where: a port of this machine, where the superuser needs no password; or a connection string.
    commits_wait: False where the test only needs the WAL: pgbench writes the same WAL several times as fast.
    """
    with tempfile.TemporaryDirectory() as name:
        directory = give_to_postgres(Path(name))
        extra = ["--log", f"--log-prefix={directory}/log"] if log_latency else []
        address = f"host=127.0.0.1 port={where} user=postgres dbname=postgres" if isinstance(where, int) else where
        done = run_as_postgres(
            "pgbench", *extra, *arguments, address,
            env={} if commits_wait else {"PGOPTIONS": "-c synchronous_commit=off"},
        )  # fmt: skip
        if not commits_wait:
            # A commit that waits for its flush also flushes all earlier ones.
            pgbench(where, "--no-vacuum", "--transactions=1")
        failed = re.search(r"number of failed transactions: (\d+)", done.stdout)
        assert failed is None or failed.group(1) == "0", done.stdout
        tps = re.search(r"tps = ([\d.]+)", done.stdout)
        count = re.search(r"number of transactions actually processed: (\d+)", done.stdout)
        assert tps is not None, done.stdout
        assert count is not None, done.stdout
        latencies = [int(line.split()[2]) for file in directory.iterdir() for line in file.read_text().splitlines()]
        p50 = statistics.median(latencies) / 1000 if latencies else None
        return Bench(float(tps.group(1)), int(count.group(1)), p50)


@dataclass
class Stock:
    """Stock PostgreSQL with local fsync and three synchronous pg_receivewal of which two must answer."""

    directory: Path = field(default_factory=lambda: scratch("stock"))
    receivers: list[Process] = field(default_factory=list[Process])

    def start(self, stack: ExitStack) -> None:
        """Starts the server and its receivers; `stack` stops them."""
        self.server = StockServer.create(self.directory, base_backup(64), settings={**SETTINGS, "fsync": "on"})
        stack.callback(self._stop)
        self.server.start()
        for name in STANDBYS:
            target = self.directory / name
            target.mkdir()
            give_to_postgres(target)
            receiver = Process(
                name=f"receiver-{name}",
                command=[
                    str(environment().postgres_bin / "pg_receivewal"), f"--directory={target}", "--synchronous",
                    "--no-password", "--dbname", f"host=127.0.0.1 port={self.server.port} user=postgres application_name={name}",
                ],
                log=self.directory / f"{name}.log",
                user=environment().postgres_user if is_root() else None,
            )  # fmt: skip
            receiver.start()
            self.receivers.append(receiver)
        with self.server.connect() as connection:
            connection.execute(f"alter system set synchronous_standby_names = 'ANY 2 ({','.join(STANDBYS)})'")
            connection.execute("select pg_reload_conf()")

        def in_step() -> bool:
            with psycopg.connect(self.server.dsn(), autocommit=True) as connection:
                row = connection.execute(
                    "select count(*) from pg_stat_replication where sync_state = 'quorum'"
                ).fetchone()
            return row is not None and row[0] == len(STANDBYS)

        wait_for("three synchronous receivers", in_step, 60)

    def _stop(self) -> None:
        for process in [*self.receivers, self.server.process]:
            if process.is_running:
                process.kill()
        shutil.rmtree(self.directory)

    @property
    def port(self) -> int:
        """The port of the server."""
        return self.server.port

    def followers(self) -> list[int]:
        """Process ids of the receivers and their walsenders: they do the work of safekeepers and agent."""
        with self.server.connect() as connection:
            senders = [row[0] for row in connection.execute("select pid from pg_stat_replication").fetchall()]
        return [*(receiver.pid for receiver in self.receivers), *senders]


def lakebase(stack: ExitStack) -> tuple[LocalCluster, Writer]:
    """Starts three safekeepers with mTLS and a writer, without a page server."""
    cluster = stack.enter_context(LocalCluster(segment_mib=64, page_service=None))
    # All processes share two cores with pgbench, so warnings about pauses are expected.
    cluster.expect_log("WARN")
    return cluster, cluster.start_writer(parameters=SETTINGS)


@contextmanager
def ending(server: StockServer) -> Generator[None]:
    """Kills the server at the end of the block: after a failed part it would slow down all further ones."""
    try:
        yield
    finally:
        if server.process.is_running:
            server.process.kill()


def warm_up(port: int) -> None:
    """Makes a server read all of its relations, into its memory as far as they fit."""
    with psycopg.connect(f"host=127.0.0.1 port={port} user=postgres dbname=postgres", autocommit=True) as connection:
        connection.execute("create extension if not exists pg_prewarm")
        connection.execute("select pg_prewarm(oid) from pg_class where relkind in ('r', 'i', 't', 'S')")


def initialise(ports: Sequence[int], scale: int) -> None:
    """Makes pgbench's tables on each server."""
    for port in ports:
        run_as_postgres(
            "pgbench", "--host=127.0.0.1", f"--port={port}", "--username=postgres", "--initialize", "--quiet",
            f"--scale={scale}", "postgres", timeout_seconds=900,
        )  # fmt: skip
        run_as_postgres(
            "psql", "--host=127.0.0.1", f"--port={port}", "--username=postgres", "--command=checkpoint", "postgres"
        )
