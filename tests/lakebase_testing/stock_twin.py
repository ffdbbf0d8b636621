"""A database in a lakebase and its twin in stock PostgreSQL, and ways to compare them."""

import re
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_testing.environment import environment, scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, StockServer, base_backup
from lakebase_testing.waiting import wait_for

# The tests' own sessions work, and print the same text, whatever a test has set for the database.
_SETTINGS = {
    "local_preload_libraries": "",
    "statement_timeout": "0",
    "default_transaction_read_only": "off",
    "standard_conforming_strings": "on",
    "array_nulls": "on",
    "xmloption": "content",
    "DateStyle": "ISO",
    "TimeZone": "UTC",
    "IntervalStyle": "postgres",
    "extra_float_digits": "3",
    "bytea_output": "hex",
}
_OWN_SCHEMAS = "recovered_"
_TABLES = f"""
SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class
WHERE relkind IN ('r', 'm') AND relispopulated AND oid >= 16384 AND relnamespace::regnamespace::text !~ '^(pg_|{_OWN_SCHEMAS})'
"""
# Triggers and defaults write the present time, which differs between the servers. The tests' constants are all older.
_RECENT = re.compile(r"20(?:2[4-9]|[3-9]\d)-\d\d-\d\d [\d:.]+\+00")


@dataclass(frozen=True)
class Side:
    """One database, as its superuser reaches it."""

    dsn: str

    def connect(self) -> Connection:
        """Opens a session in autocommit mode. It finds the tests' schemas."""
        settings = _SETTINGS | {"search_path": "public,tools"}
        options = " ".join(f"-c {name}={value}" for name, value in settings.items())
        return psycopg.connect(self.dsn, options=options, autocommit=True)

    def run(self, *statements: str) -> None:
        """Runs each text as a transaction."""
        with self.connect() as connection:
            for statement in statements:
                connection.execute(statement.encode())

    def contents(self) -> dict[str, list[str]]:
        """Returns the rows of all tables as text, except for what `revert` and `recover` keep in their schemas."""
        with self.connect() as connection:
            return {
                table: sorted(
                    _RECENT.sub("recently", row)
                    for (row,) in connection.execute(f"SELECT t::text FROM ONLY {table} t".encode())
                )
                for (table,) in connection.execute(_TABLES.encode()).fetchall()
            }

    def definitions(self) -> list[str]:
        """Returns the lines of a dump without rows, and the positions of sequences."""
        dump = self._program("pg_dump", "--create", "--schema-only", f"--exclude-schema={_OWN_SCHEMAS}*")
        with self.connect() as connection:
            names = connection.execute("SELECT oid::regclass::text FROM pg_class WHERE relkind = 'S'").fetchall()
            positions = [f"{it}: {connection.execute(f'TABLE {it}'.encode()).fetchall()[0][::2]}" for (it,) in names]
        # The servers were created with different locales.
        dump = re.sub(r" LOCALE_PROVIDER = \w+| \w*LOCALE = '.*?'", "", dump)
        return [*(it for it in dump.splitlines() if it and not re.match(r"--|\\(un)?restrict", it)), *sorted(positions)]

    def paste(self, text: str, role: str = "postgres", *, ignores_errors: bool = False) -> None:
        """Runs the indented lines of a command's output in psql. Fails at the first error, or goes on as a terminal does."""
        statements = [line for line in text.split("\n") if line.startswith("  ")]
        assert statements, text
        script = "\n".join([f"SET SESSION AUTHORIZATION {role};", *statements])
        self._program("psql", "--no-psqlrc", f"--set=ON_ERROR_STOP={not ignores_errors}", script=script)

    def _program(self, program: str, *arguments: str, script: str = "") -> str:
        options = " ".join(f"-c {name}={value}" for name, value in _SETTINGS.items())
        where = make_conninfo(self.dsn, options=options, client_encoding="UTF8")
        command = [environment().postgres_bin / program, *arguments, f"--dbname={where}"]
        result = subprocess.run(command, input=script, capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"{result.stderr}\n{script}"
        return result.stdout


@contextmanager
def stock_server() -> Generator[StockServer]:
    """Yields an ordinary PostgreSQL that has the role `app`, as a lakebase does."""
    server = StockServer.create(scratch("judge"), base_backup())
    server.start()
    try:
        in_stock(server).run("CREATE ROLE app")
        yield server
    finally:
        server.stop()


def in_lakebase(lakebase: LocalLakebase, database: str = "postgres") -> Side:
    """Returns a database of the present primary."""
    return Side(superuser_dsn(lakebase.directory, lakebase.wait_ready().primary, database))


def in_stock(server: StockServer, database: str = "postgres") -> Side:
    """Returns a database of the stock server."""
    return Side(server.dsn(database))


@contextmanager
def twins(lakebase: LocalLakebase, stock: StockServer, name: str, schema: str) -> Generator[tuple[Side, Side]]:
    """Yields a new database of the role `app` in the lakebase and in stock PostgreSQL, after these statements in both."""
    servers, sides = (in_lakebase(lakebase), in_stock(stock)), (in_lakebase(lakebase, name), in_stock(stock, name))
    try:
        for server, side in zip(servers, sides, strict=True):
            server.run(f"CREATE DATABASE {name} OWNER app STRATEGY file_copy")
            side.run(schema)
        yield sides
    finally:
        for server in servers:
            server.run(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")


@contextmanager
def subscriber(lakebase: LocalLakebase, stock: StockServer, name: str, publication: str) -> Generator[Side]:
    """Yields a copy of the twin that follows a publication of the lakebase's database, from now on."""
    publisher, copy = in_lakebase(lakebase, name), in_stock(stock, "subscriber")
    publisher.run(
        "CREATE ROLE subscriber LOGIN REPLICATION PASSWORD 'secret'",
        *(f"ALTER ROLE subscriber SET {setting} = '{value}'" for setting, value in _SETTINGS.items() if value),
        "UPDATE pg_db_role_setting SET setconfig = setconfig || 'local_preload_libraries='::text "
        "WHERE setrole = 'subscriber'::regrole",
    )
    in_stock(stock).run(f"CREATE DATABASE subscriber TEMPLATE {name}")
    source = make_conninfo(lakebase.dsn(), dbname=name, user="subscriber", password="secret").replace("'", "''")
    with copy.connect() as connection:
        # An apply worker has an empty search_path.
        functions = "SELECT oid::regprocedure::text FROM pg_proc WHERE oid >= 16384 AND prokind = 'f'"
        paths = [f"ALTER FUNCTION {it} SET search_path = public, tools" for (it,) in connection.execute(functions)]
    copy.run(*paths, f"CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION {publication} WITH (copy_data = false)")
    try:
        yield copy
    finally:
        copy.run("DROP SUBSCRIPTION s")
        in_stock(stock).run("DROP DATABASE subscriber WITH (FORCE)")
        publisher.run("DROP ROLE subscriber")


def await_contents(follower: Side, stock: StockServer, expected: dict[str, list[str]]) -> None:
    """Waits until a subscriber has these rows. Fails at once if it could not apply a change."""

    def has_arrived() -> bool:
        with follower.connect() as connection:
            errors = connection.execute("SELECT sum(apply_error_count) FROM pg_stat_subscription_stats").fetchone()
        assert errors == (0,), stock.process.log_text()[-2000:]
        # A subscriber keeps the materialized views that were dropped at the publisher.
        return expected.items() <= follower.contents().items()

    wait_for("the subscriber to have the rows of stock PostgreSQL", has_arrived)
