"""The lakehouse's mirror in the test's own process, beside a stock primary and its standby. The test makes each round."""

import itertools
import shutil
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import psycopg

from lakebase_lakehouse.catalogs import Catalog, VersionFiles, location_of
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.mirror import Mirror
from lakebase_lakehouse.mirrored_table import Lake
from lakebase_lakehouse.row_index import IndexFile
from lakebase_lakehouse.store import Store, StoreFailed
from lakebase_operator.api.lakehouse import Selection, TableReport
from lakebase_testing.environment import scratch
from lakebase_testing.lake import Contents, check_readers, difference, in_lake, in_postgres
from lakebase_testing.postgres import Connection, StockServer, base_backup, run_as_postgres, value
from lakebase_testing.waiting import wait_for

LAKEBASE, BRANCH = "11111111-0000-0000-0000-000000000000", "22222222-0000-0000-0000-000000000000"
_SETTINGS = {
    "wal_keep_size": "1GB",
    "max_prepared_transactions": "4",
    "max_standby_streaming_delay": "-1",
    "autovacuum": "off",
    "cluster_name": BRANCH,
    "shared_buffers": "32MB",
}
_ROUNDS_MAX = 500


class FaultyStore(Store):
    """A store whose writes can fail, before or after they have taken effect."""

    writes_left: int | None = None
    """Writes fail once so many more have succeeded."""
    takes_effect = False

    def put(self, location: str, content: BinaryIO, *, if_absent: bool = False) -> bool:
        if self.writes_left is None or self.writes_left > 0:
            self.writes_left = self.writes_left and self.writes_left - 1
            return super().put(location, content, if_absent=if_absent)
        if self.takes_effect:
            self.takes_effect = False
            super().put(location, content, if_absent=if_absent)
        raise StoreFailed("the test has cut off the store")


class Servers:
    """A primary and its standby."""

    def __init__(self, root: Path) -> None:
        self.root = root
        (root / "primary").mkdir()
        self.primary = StockServer.create(root / "primary", base_backup(), settings=_SETTINGS)
        self.primary.start()
        with self.primary.connect() as connection:
            connection.execute("create extension pg_walinspect")
        self.standby = self._new_standby(None)

    def replace_standby(self) -> None:
        """Makes a standby at the same address that has no WAL from before its start, as a lakebase's new replica."""
        self.standby.stop()
        self.standby = self._new_standby(self.standby.port)

    def _new_standby(self, port: int | None) -> StockServer:
        backup, directory = self.primary.directory / "backup", self.root / "standby"
        with self.primary.connect() as connection:
            connection.execute("select pg_switch_wal()")
        run_as_postgres("pg_basebackup", "-d", self.primary.dsn(), "-D", str(backup), "--checkpoint=fast", "--no-sync")
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        where = {"host": "127.0.0.1", "port": str(self.primary.port), "user": "postgres"}
        standby = StockServer.create(
            directory, backup, primary_conninfo=where, settings={"port": str(port)} if port else {}
        )
        standby.port = port or standby.port
        shutil.rmtree(backup)
        standby.start()
        return standby


@contextmanager
def servers() -> Generator[Servers]:
    """Runs both servers."""
    root = scratch("mirror")
    found = Servers(root)
    try:
        yield found
    finally:
        for server in (found.standby, found.primary):
            server.stop()
        shutil.rmtree(root)


class Scene:
    """A new database on these servers, and its mirror."""

    _numbers = itertools.count()

    def __init__(self, pair: Servers, stack: ExitStack, limits: Limits, encoding: str) -> None:
        self.servers, self._stack, self.limits = pair, stack, limits
        self.database = f"d{next(self._numbers)}"
        with pair.primary.connect() as connection:
            connection.execute(f"create database {self.database} template template0 encoding {encoding}".encode())
        self.root = pair.root / self.database
        self.store = FaultyStore(f"file://{self.root}/lake")
        self.catalog: Catalog = VersionFiles(self.store)
        self.selection, self.keep_ms = Selection(("*.*",)), 3_600_000
        self.connection = self.connect()
        self.mirror = self.new_mirror()

    def connect(self) -> Connection:
        """Returns a new session on the primary."""
        connection = psycopg.connect(
            self.servers.primary.dsn(self.database), autocommit=True, prepare_threshold=None, client_encoding="utf8"
        )
        self._stack.callback(connection.close)
        return connection

    def new_mirror(self, lakebase: str = LAKEBASE, branch: str = BRANCH) -> Mirror:
        """Returns what a new process would begin with."""
        index = IndexFile(self.root / f"index-{next(self._numbers)}")
        lake = Lake(lakebase, self.store, self.catalog, index, self.root, self.keep_ms, self.limits)
        mirror = Mirror(lake, self.servers.standby.dsn(), branch, self.database, self.selection)
        self._stack.callback(index.close)
        self._stack.callback(mirror.close)
        return mirror

    def restart(self) -> None:
        """Forgets all that the mirror has in memory and on its disk."""
        self.mirror.close()
        self.mirror = self.new_mirror()

    def run(self, sql: str) -> None:
        """Runs statements on the primary."""
        self.connection.execute(sql.encode())

    def await_standby(self) -> None:
        """Waits until the standby has replayed all that is written, also by open transactions."""
        end = value(self.connection, "select pg_logical_emit_message(false, '', '', true)::text")
        with self.servers.standby.connect() as standby:
            has_all = "select pg_last_wal_replay_lsn() >= %s::pg_lsn"
            wait_for("the standby", lambda: standby.execute(has_all, [end]).fetchone() == (True,))

    def settle(self) -> None:
        """Makes rounds until no work is left, and at once tries again the tables that had stopped."""
        self.await_standby()
        self.mirror.retry_now()
        assert any(not self.mirror.run_round() for _ in range(_ROUNDS_MAX)), "the rounds do not end"

    def report(self, table: str) -> TableReport:
        """Returns the report of a table in the schema `public`."""
        return next(it for it in self.mirror.reports() if it.table == f"public.{table}")

    def directory(self, table: str, schema: str = "public") -> Path:
        """Returns the directory of a table."""
        return Path(location_of(self.store, (schema, table)).removeprefix("file://"))

    def metadata(self, table: str, schema: str = "public") -> str | None:
        """Returns the newest version of a table's metadata; None if the lake has no such table."""
        versions = self.directory(table, schema).glob("metadata/v*.json")
        return max(map(str, versions), key=lambda it: (len(it), it), default=None)

    def lake(self, table: str, schema: str = "public") -> Contents | None:
        """Returns what DuckDB reads in the newest version; None if the lake has no such table."""
        return in_lake(metadata) if (metadata := self.metadata(table, schema)) else None

    def select(self, **changes: object) -> None:
        """Changes fields of `spec.lakehouse`, which restarts the mirror."""
        self.selection = replace(self.selection, **changes)
        self.restart()

    def check_readers(self, table: str) -> None:
        """Settles, and asserts that each reader finds the rows of PostgreSQL."""
        self.settle()
        report = self.report(table)
        assert not report.problem, report
        check_readers(report.metadata, in_postgres(self.connection, "public", table))

    def verdicts(self) -> dict[str, str]:
        """Returns what `verify` finds wrong with tables."""
        self.await_standby()
        return {it.table.removeprefix("public."): it.problem for it in self.mirror.verify() if it.problem}

    def check(self, table: str, schema: str = "public") -> None:
        """Settles, and asserts that both sides are equal."""
        self.settle()
        assert self.directory(table, schema).exists(), self.mirror.reports()
        found = in_lake(str(self.directory(table, schema)))
        assert not difference(found, in_postgres(self.connection, schema, table)), self.mirror.reports()


@contextmanager
def scene(pair: Servers, limits: Limits | None = None, encoding: str = "utf8") -> Generator[Scene]:
    """Yields a scene, and closes its sessions."""
    with ExitStack() as stack:
        yield Scene(pair, stack, limits or Limits(), encoding)
