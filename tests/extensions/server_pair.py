"""A lakebase with a tiny cache and a stock PostgreSQL, with the same extensions and settings."""

import os
import shutil
import subprocess
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg.sql import SQL, Identifier

from lakebase_operator.platform.local.state_files import read_manifest
from lakebase_operator.resources.initdb import OPTIONS
from lakebase_operator.resources.preloads import settings_for, supplied_extensions
from lakebase_testing.admin import figure
from lakebase_testing.environment import environment, give_to_postgres, is_root, scratch
from lakebase_testing.local import LocalLakebase, compute_spec
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, StockServer

# Pages leave shared buffers early, and nothing but the tests changes the order of rows or the plans.
_PARAMETERS = {"shared_buffers": "2MB", "synchronize_seqscans": "off", "autovacuum": "off", "timezone": "UTC"}
_OWN = ("postgres", "template0", "template1", "app")


@dataclass(frozen=True)
class Shape:
    """All that a suite asks of its servers. Suites with equal shapes share a lakebase."""

    major: int
    declared: tuple[str, ...]
    database: str
    parameters: tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Server:
    """A server that trusts all roles on its port."""

    bin_dir: Path
    port: int

    @property
    def variables(self) -> dict[str, str]:
        """The environment of its clients."""
        own = {"PGHOST": "127.0.0.1", "PGPORT": str(self.port), "PGUSER": "postgres", "HOME": "/nonexistent"}
        return own | {"PATH": f"{self.bin_dir}:{os.defpath}", "BIN": str(self.bin_dir), "LC_ALL": "C.UTF-8"}

    def connect(self, database: str = "postgres") -> Connection:
        """Opens a session of the superuser in autocommit mode."""
        return psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", dbname=database, autocommit=True)

    def databases(self) -> list[str]:
        """The databases that a suite has made."""
        with self.connect() as connection:
            return [it for (it,) in connection.execute("SELECT datname FROM pg_database ORDER BY 1") if it not in _OWN]

    def copy(self, database: str, name: str) -> None:
        """Makes a database from a template, in which no worker of an extension may stay connected."""
        template, sessions = (
            Identifier(database),
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s",
        )
        with self.connect() as connection:
            connection.execute(SQL("ALTER DATABASE {} ALLOW_CONNECTIONS false").format(template))
            connection.execute(sessions, [database])
            connection.execute(SQL("CREATE DATABASE {} TEMPLATE {}").format(Identifier(name), template))
            connection.execute(SQL("ALTER DATABASE {} ALLOW_CONNECTIONS true").format(template))

    def clear(self) -> None:
        """Drops the slots, databases and roles of a suite."""
        with self.connect() as connection:
            connection.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
            for name in self.databases():
                connection.execute(SQL("DROP DATABASE {} WITH (FORCE)").format(Identifier(name)))
            roles = "SELECT rolname FROM pg_roles WHERE oid >= 16384 AND rolname !~ '^(app$|lakebase)'"
            for (name,) in connection.execute(roles).fetchall():
                connection.execute(SQL("DROP OWNED BY {0}; DROP ROLE {0}").format(Identifier(name)))


class Pair:
    """The lakebase lives as long as the pair. Each stock server is new."""

    def __init__(self, shape: Shape, variables: Mapping[str, str]) -> None:
        self.shape, self._port = shape, free_port()
        self.lakebase = LocalLakebase(up=False, major=shape.major, environment=variables)
        self.lakebase.change(
            postgres={
                "parameters": self._parameters(self._port),
                "hba": ["host all,replication all 127.0.0.1/32 trust"],
            },
            compute=compute_spec(0, cache={"size": "16Mi"}),
            databases=[{"name": shape.database, "owner": "app", "extensions": [{"name": it} for it in shape.declared]}],
        )

    def start(self) -> None:
        """Starts the lakebase, whose operator creates the declared extensions."""
        self.lakebase.up(f"--port={self._port}")
        self.lakebase.settled()

    @property
    def server(self) -> Server:
        """The lakebase's read-write endpoint."""
        return Server(Path(self.lakebase.directory.settings().engine.bin_dir(self.shape.major) or ""), self._port)

    def fetched_blocks(self) -> int:
        """How many blocks the primary has read from the page server."""
        return int(figure(self.lakebase.metrics_port(self.lakebase.status().primary), "block_fills_total"))

    def lose_primary(self) -> None:
        """Kills the primary with its disk, and waits for the next one."""
        term = self.lakebase.status().term
        self.lakebase.command("kill", "primary", "--lose-disk")
        self.lakebase.wait_failover(term)
        self.lakebase.settled()

    @contextmanager
    def stock(self) -> Generator[Server]:
        """Yields a stock PostgreSQL with the settings that the operator has given the lakebase."""
        spec, root = read_manifest(self.lakebase.directory).spec, give_to_postgres(scratch("stock"))
        bin_dir, user = self.server.bin_dir, environment().postgres_user if is_root() else None
        initdb = [bin_dir / "initdb", f"--pgdata={root}/new", *OPTIONS, "--auth-host=trust"]
        subprocess.run(initdb, user=user, cwd=root, check=True, capture_output=True)
        stock = StockServer.create(root, root / "new", settings=settings_for(spec, supplied_extensions(spec, None)))
        with (stock.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in self._parameters(stock.port).items())
        server = Server(bin_dir, stock.port)
        stock.process.command = [str(bin_dir / "postgres"), "-D", str(stock.data)]
        stock.process.environment = server.variables
        stock.start()
        try:
            with server.connect() as connection:
                connection.execute("CREATE ROLE app LOGIN")
                connection.execute("CREATE DATABASE app OWNER app STRATEGY file_copy")
            yield server
        finally:
            stock.stop()
        shutil.rmtree(root)

    def _parameters(self, port: int) -> dict[str, str]:
        return _PARAMETERS | {name: value.format(port=port) for name, value in self.shape.parameters}
