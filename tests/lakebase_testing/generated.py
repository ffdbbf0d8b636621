"""A store of any size: stock PostgreSQL's files, and large tables whose pages `generate-tables` hands to the real import.

Each page of those tables has one row, which `expected` predicts. A terabyte of them takes 17 GB in object storage.
"""

import json
import os
import random
import shutil
import subprocess
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from lakebase_operator.platform.local.directory import Settings
from lakebase_operator.platform.local.engine import find_engine
from lakebase_testing.environment import TESTED_MAJOR, environment, scratch
from lakebase_testing.local import NAME, LocalLakebase
from lakebase_testing.postgres import Connection, StockServer, base_backup, number, run_as_postgres

TABLES = 4
PAGE_BYTES = 8192
_DESCRIPTION = "store.json"

Place = tuple[int, int]
"""The number of a table, and the id of a row, which is also its block."""


@dataclass(frozen=True)
class Store:
    """A lakebase that was imported and never started. Its objects are in `directory/objects`."""

    directory: Path
    cluster: str
    rows: int
    """Of each table."""
    shards: int
    major: int

    @staticmethod
    def open(directory: Path) -> Store | None:
        """Returns the store that `generate` has completed there, or None."""
        file = directory / _DESCRIPTION
        return Store(directory, **json.loads(file.read_text())) if file.exists() else None

    @staticmethod
    def generate(
        directory: Path, mib: int, shards: int, *, pgbench_scale: int = 0, options: Sequence[str] = ()
    ) -> Store:
        """Imports tables of so many MiB together, beside pgbench's. options: further ones of `generate-tables`."""
        store = Store(directory, str(uuid.uuid4()), (mib << 20) // PAGE_BYTES // TABLES, shards, TESTED_MAJOR)
        work = scratch("generated")
        (directory / "objects").mkdir(parents=True)
        try:
            tables = _prepare(work, store.rows, pgbench_scale)
            command = [environment().bin / "generate-tables", f"--from-pgdata={work}/data", f"--scratch={work}"]
            command += [f"--object-storage=file://{directory}/objects", f"--shards={shards}", f"--rows={store.rows}"]
            command += [f"--cluster={store.cluster}", f"--branch={uuid.uuid4()}", *tables, *options]
            subprocess.run(command, check=True)
        finally:
            shutil.rmtree(work)
        described = {name: it for name, it in asdict(store).items() if name != "directory"}
        (directory / _DESCRIPTION).write_text(json.dumps(described))
        return store

    def lend(self, lakebase: LocalLakebase, objects: Path, url: str = "") -> None:
        """Copies the objects to `objects`, and makes a lakebase that is not up yet adopt them, under `url` if that is given."""
        # Objects are never overwritten, so hard links are as good as copies.
        shutil.copytree(self.directory / "objects", objects, copy_function=os.link)
        # The directory is as after an `up` that was ended between its import and its first members.
        lakebase.directory.create(Settings(NAME, find_engine(self.major), url or objects.as_uri()))
        (lakebase.directory.authority / "cluster").write_text(f"{self.cluster}\n")
        source = {"path": str(self.directory)}
        lakebase.change(bootstrap={"import": {"from": source, "database": "app", "owner": "app"}})

    def places(self, count: int, chance: random.Random) -> list[Place]:
        """Returns rows from all over the tables."""
        return [(chance.randrange(TABLES), chance.randrange(self.rows)) for _ in range(count)]


def expected(place: Place) -> int:
    """The value of a row as it was imported."""
    table, row = place
    return (row * 48_271 + table) % (2**31 - 1)


def check_rows(connection: Connection, places: Sequence[Place], added: Mapping[Place, int]) -> None:
    """Reads rows by their keys, and asserts that each has its imported value plus what was `added` since."""
    assert places, "no row to check"
    for place in places:
        table, row = place
        found = connection.execute(f"select value from large_{table} where id = {row}".encode()).fetchall()
        wanted = expected(place) + added.get(place, 0)
        assert found == [(wanted,)], f"row {row} of large_{table} is {found}, and should be {wanted}"


def _prepare(directory: Path, rows: int, pgbench_scale: int) -> list[str]:
    """Leaves a stopped PGDATA in `directory/data`; returns the options that name its empty large tables."""
    template = base_backup(64 if pgbench_scale else 16)
    server = StockServer.create(directory, template)
    server.start()
    try:
        with server.connect() as connection:
            connection.execute("create role app login")
            connection.execute("create database app owner app")
        if pgbench_scale:
            options = ("--initialize", "--quiet", f"--scale={pgbench_scale}")
            run_as_postgres("pgbench", *options, f"{server.dsn('app')} user=app", timeout_seconds=1200)
        with server.connect("app") as connection:
            database = number(connection, "select oid from pg_database where datname = 'app'")
            arguments = [f"--database={database}"]
            for table in (f"large_{it}" for it in range(TABLES)):
                connection.execute(f"create table {table} (id integer primary key, value integer)".encode())
                connection.execute(f"alter table {table} owner to app".encode())
                # As after a VACUUM, so that autovacuum waits for a fifth of the rows to change, and plans use the key.
                connection.execute(
                    f"update pg_class set reltuples = {rows}, relpages = {rows}, relallvisible = {rows} "
                    f"where relname = '{table}'; "
                    f"update pg_class set reltuples = {rows}, relpages = {rows // 366 + 2} "
                    f"where relname = '{table}_pkey'".encode()
                )
                files = (number(connection, f"select pg_relation_filenode('{it}')") for it in (table, f"{table}_pkey"))
                arguments += ["--table", *map(str, files)]
    finally:
        server.stop()
    # Without the port and the other settings of this run.
    shutil.copyfile(template / "postgresql.conf", server.data / "postgresql.conf")
    return arguments
