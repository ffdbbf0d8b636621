"""Unmodified consumers of a logical slot, which reconnect by themselves. Each tells which ids of `acknowledged` it has got."""

import re
import subprocess
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from lakebase_testing.clients import create_table
from lakebase_testing.documents import TOP
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, StockServer, base_backup
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

LOGICAL = {"wal_level": "logical", "max_prepared_transactions": "4"}
"""The parameters of a lakebase for these tests."""


def as_superuser(lakebase: LocalLakebase) -> Connection:
    """Connects to the application's database on the primary."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True)


@dataclass(frozen=True)
class Receiver:
    """A program that appends changes to a file. It may get a transaction twice."""

    process: Process
    output: Path
    pattern: str
    """Finds the id in a line of the file."""

    def ids(self) -> set[int]:
        """The ids of all inserts so far."""
        return set(map(int, re.findall(self.pattern, self.output.read_text() if self.output.exists() else "")))


@contextmanager
def _running(receiver: Receiver) -> Generator[Receiver]:
    receiver.process.start()
    try:
        yield receiver
    finally:
        if receiver.process.is_running:
            receiver.process.kill()


def receiving(lakebase: LocalLakebase | LocalBranch, slot: str, directory: Path) -> AbstractContextManager[Receiver]:
    """`pg_recvlogical` on an existing slot of `test_decoding`, as the role `app`, which must have the right to replicate."""
    output = directory / f"{slot}.txt"
    options = [f"--dbname={lakebase.dsn()}", f"--slot={slot}", f"--file={output}", "-s1", "-F1"]
    command = [str(environment().postgres_bin / "pg_recvlogical"), "--start", *options]
    process = Process(name=f"receiver-{slot}", command=command, log=directory / f"{slot}.log")
    return _running(Receiver(process, output, r"table public.acknowledged: INSERT: id\[bigint\]:(-?\d+) "))


def wait_refused(log: Path, slot: str) -> None:
    """Waits until the consumer with this log is told once more that its slot does not exist."""
    error = f'replication slot "{slot}" does not exist'
    before = log.read_text().count(error)
    wait_for(f"an error at the consumer of {slot}", lambda: log.read_text().count(error) > before)


def debezium(lakebase: LocalLakebase, publication: str, directory: Path) -> AbstractContextManager[Receiver]:
    """Debezium's embedded engine, which creates the slot `debezium`. It takes no snapshot, which could hide a gap."""
    source, libraries = TOP / "tests/debezium", directory / "libraries"
    fetch = ["mvn", "--quiet", "--batch-mode", "validate", "dependency:copy-dependencies"]
    subprocess.run([*fetch, f"-DoutputDirectory={libraries}"], cwd=source, check=True)
    login = conninfo_to_dict(lakebase.dsn())
    properties = {
        "name": "ledger",
        "topic.prefix": "ledger",
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": login["host"],
        **{f"database.{key}": login[key] for key in ("port", "user", "password", "dbname")},
        "plugin.name": "pgoutput",
        "publication.name": publication,
        "snapshot.mode": "no_data",
        "offset.storage.file.filename": directory / "offsets",
        "offset.flush.interval.ms": 1000,
        "retriable.restart.connector.wait.ms": 1000,
    }
    file, output = directory / "debezium.properties", directory / "debezium.txt"
    file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    command = ["java", "-cp", f"{libraries}/*", str(source / "Consumer.java"), str(file), str(output)]
    process = Process(name="debezium", command=command, log=directory / "debezium.log")
    return _running(Receiver(process, output, r'"payload":\{"id":(-?\d+)\}'))


@contextmanager
def subscribing(lakebase: LocalLakebase, publication: str, directory: Path) -> Generator[StockServer]:
    """A stock PostgreSQL that subscribes to `acknowledged`. It stores its position, and a repeat would stop it at the key."""
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            create_table(connection)
            statement = sql.SQL("create subscription subscriber connection {} publication {}")
            connection.execute(statement.format(sql.Literal(lakebase.dsn()), sql.Identifier(publication)))
        yield server
    finally:
        server.stop()
