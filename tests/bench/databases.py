"""Stopped databases of stock PostgreSQL, which new lakebases are imported from, and the facts about them that benchmarks need."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.servers import ending, initialise
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup, number

# Only the load writes: no checkpoint, background writer or vacuum interferes.
QUIET = {
    "shared_buffers": "1GB",
    "max_wal_size": "16GB",
    "checkpoint_timeout": "1h",
    "bgwriter_lru_maxpages": "0",
    "autovacuum": "off",
    "jit": "off",
}


@dataclass(frozen=True)
class Database:
    """A PGDATA that was shut down cleanly, with pgbench's tables."""

    data: Path
    # The size of all databases together.
    bytes: int


@contextmanager
def pgbench_database(scale: int, statements: tuple[str, ...] = ()) -> Generator[Database]:
    """Makes a database with pgbench's tables, runs the statements in it, and stops it; removed at the end of the block."""
    directory = scratch("database")
    server = StockServer.create(directory, base_backup(), settings=QUIET)
    try:
        with ending(server):
            server.start()
            initialise(server.port, scale)
            with server.connect() as connection:
                for statement in statements:
                    connection.execute(statement.encode())
                size = number(connection, "select sum(pg_database_size(oid)) from pg_database")
            server.stop()
        yield Database(server.data, size)
    finally:
        shutil.rmtree(directory)
