"""A stock PostgreSQL to migrate from, set up as at a provider, and what the tests of `migrate` have in common."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import Inserters
from lakebase_testing.environment import TESTED_MAJOR, as_ordinary_user, environment, give_to_postgres, is_root, scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.majors import programs
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, StockServer, base_backup, copy_tree, value
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

PASSWORD = "s3cret 'of' the:source@%"
_ENCODED = "s3cret%20%27of%27%20the%3Asource%40%25"
_SETTINGS = ("wal_level=logical", "fsync=off", "unix_socket_directories=", "max_prepared_transactions=4")
_HBA = "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 md5\n"
_EARLIER_RECORD = Path(__file__).parents[1] / "compat/migration/record.json"

SOURCE_MAJORS = [
    TESTED_MAJOR,
    *(pytest.param(it, marks=pytest.mark.soak(tool="PostgreSQL 13 and 15")) for it in (13, 15)),
    *([pytest.param(17, marks=pytest.mark.soak)] if TESTED_MAJOR > 17 else []),
]
"""The parameters of a test that runs with each major of a source."""

SMALL = (
    "create table acknowledged (id bigserial primary key, note text not null); insert into acknowledged values (0, '')"
)
SHOP = """
create table acknowledged (id bigint primary key, note text not null, number bigserial);
create table journal (id bigint, at timestamptz default now());
create function note() returns trigger language plpgsql as $$ begin insert into journal values (new.id); return new; end $$;
create trigger noted after insert on acknowledged for each row execute function note();
create type mood as enum ('calm', 'wild');
create schema "Odd 'schema' :x";
create table "Odd 'schema' :x"."a ""b"" \\c" (
  id int generated always as identity primary key, "system_user" text, m mood, f float8, b bytea, j json, i interval,
  twice int generated always as (id * 2) stored);
insert into "Odd 'schema' :x"."a ""b"" \\c" ("system_user", m, f, b, j, i)
  select E'ü\\\\.\\n\\t' || i, 'wild', 1.0 / i, '\\x00ff', '{"a":  1}', '-1 day 2 s' from generate_series(1, 500) i;
create index on "Odd 'schema' :x"."a ""b"" \\c" (f);
create table prices (id int primary key, price int);
insert into prices values (1, -1), (2, 2);
alter table prices add constraint positive check (price > 0) not valid;
create table readings (day int, value text) partition by range (day);
create table early partition of readings for values from (0) to (10);
create table late partition of readings for values from (10) to (20);
alter table late add primary key (day);
insert into readings select i, E'\\\\.' from generate_series(0, 19) i;
create table whole (a int, b int generated always as (a + 1) stored);
alter table whole replica identity full;
insert into whole values (1);
create unlogged table carts (id int primary key);
insert into carts values (7);
alter table prices enable row level security, force row level security;
create materialized view total as select sum(price) from prices;
select lo_from_bytea(4711, convert_to(repeat('large', 500000), 'UTF8')), lo_create(4712);
grant select on prices to reader;
grant select on large object 4711 to reader;
alter database shop set search_path = "$user", public, "Odd 'schema' :x";
"""
"""One object of each kind that needs its own treatment."""


@dataclass(frozen=True)
class Source:
    """A server whose database `shop` belongs to `shop`, who is no superuser."""

    server: StockServer
    bin_dir: Path

    @property
    def url(self) -> str:
        """For `--from`, and for clients."""
        return f"postgresql://shop:{_ENCODED}@127.0.0.1:{self.server.port}/shop"

    def connect(self) -> Connection:
        """Connects as the owner."""
        return psycopg.connect(self.url, autocommit=True)

    @contextmanager
    def superuser(self, database: str = "shop") -> Generator[Connection]:
        """Yields a session, and then waits for the end of its backend: `migrate finish` refuses while a superuser has one."""
        with self.server.connect(database) as connection:
            pid = connection.info.backend_pid
            yield connection
        wait_for("the end of the superuser's backend", lambda: procfs.find(pid) is None)

    def run(self, statements: str, database: str = "shop") -> None:
        """Runs statements as the superuser."""
        with self.superuser(database) as connection:
            connection.execute("set default_transaction_read_only = off")
            connection.execute(statements.encode())

    def traces(self) -> list[object]:
        """Returns the slots, publications and subscriptions."""
        query = """select slot_name from pg_replication_slots union all select pubname from pg_publication
                   union all select subname from pg_subscription"""
        with self.superuser() as connection:
            return [name for (name,) in connection.execute(query)]

    def is_open(self) -> bool:
        """Whether the owner can connect and write."""
        try:
            with self.connect() as connection:
                return connection.execute("show transaction_read_only").fetchone() == ("off",)
        except psycopg.OperationalError:
            return False


@contextmanager
def source(major: int, schema: str = SHOP, *settings: str, encoding: str = "UTF8") -> Generator[Source]:
    """Runs a source. Skips the test if there is no PostgreSQL of this major."""
    bin_dir = Path(os.environ.get(f"LAKEBASE_PG{major}", programs(18).parents[1] / f"{major}/bin"))
    if not (bin_dir / "postgres").exists():
        pytest.skip(f"name a PostgreSQL {major} in LAKEBASE_PG{major}, or install micromamba before `make soak`")
    root, port = give_to_postgres(scratch("source")), free_port()
    if (bin_dir, encoding) == (environment().postgres_bin, "UTF8"):
        # A copy costs a fraction of `initdb`.
        copy_tree(base_backup(), root / "data")
    else:
        initdb = [bin_dir / "initdb", "--no-sync", "--username=postgres", f"--encoding={encoding}", "--locale=C"]
        subprocess.run([*as_ordinary_user(), *initdb, root / "data"], check=True, capture_output=True, cwd="/")
    (root / "data" / "pg_hba.conf").write_text(_HBA)
    options = [f"-c{it}" for it in (f"port={port}", "listen_addresses=127.0.0.1", *_SETTINGS, *settings)]
    process = Process(
        name="source",
        command=[str(bin_dir / "postgres"), "-D", str(root / "data"), *options],
        log=root / "postgres.log",
        user=environment().postgres_user if is_root() else None,
        environment={"HOME": "/nonexistent"},
    )
    found = Source(StockServer(root, port, process), bin_dir)
    found.server.start()
    try:
        quoted = PASSWORD.replace("'", "''")
        found.run(
            f"create role reader; create role shop login replication bypassrls password '{quoted}' in role reader",
            "postgres",
        )
        found.run("create database shop owner shop", "postgres")
        with found.connect() as connection:
            connection.execute(schema.encode())
        yield found
    finally:
        found.server.stop()
        shutil.rmtree(root)


def allow_subscriptions(at: Source, major: int) -> None:
    """Gives the owner what the way back needs."""
    at.run("grant pg_create_subscription to shop" if major >= 16 else "alter role shop superuser")


def migrate(lakebase: LocalLakebase, *arguments: str, check: bool = True) -> str:
    """Runs a form of `migrate`; returns all that it prints, which must not have the password."""
    result = lakebase.command("migrate", *arguments, check=check, timeout_seconds=900)
    assert check or result.returncode == 1, result.stdout + result.stderr
    assert "s3cret" not in result.stdout + result.stderr
    return result.stdout + result.stderr


def health(lakebase: LocalLakebase) -> list[dict[str, object]]:
    """Returns `migrate status --json`."""
    return json.loads(migrate(lakebase, "status", "--json"))


# Runs the command line, and acts once, just before it sends the statement that has the text.
_INTERRUPTED = """
import os, signal, subprocess, sys
from lakebase_operator.__main__ import main
from lakebase_operator.postgres.psql import Session
text, victim, send = sys.argv.pop(1), sys.argv.pop(1), Session.send

def interrupted(self, statements):
    if text in statements:
        Session.send = send
        print("interrupted", flush=True)
        if victim == "primary":
            subprocess.run([sys.executable, "-m", "lakebase_operator", "local", "kill", "primary", *sys.argv[-2:]], check=True)
        elif victim == "wait":
            sys.stdin.readline()
        else:
            os.kill(os.getpid(), getattr(signal, victim))
    send(self, statements)

Session.send = interrupted
sys.exit(main())
"""


def interrupt(lakebase: LocalLakebase, text: str, victim: str, *arguments: str) -> subprocess.Popen[str]:
    """Runs `migrate` up to a statement. Returns when it is there.

    victim: `primary`, a signal for the command, or `wait`, which goes on after a line of input.
    """
    line = ["local", "migrate", *arguments, "--dir", str(lakebase.directory.root)]
    process = subprocess.Popen(
        [sys.executable, "-c", _INTERRUPTED, text, victim, *line],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=os.environ | lakebase.environment,
    )
    assert process.stdout is not None
    said: list[str] = []
    while (printed := process.stdout.readline()) != "interrupted\n":
        assert printed, f"`migrate {arguments[0]}` has ended without a statement with {text!r}: {''.join(said)}"
        said.append(printed)
    return process


def storing(step: str) -> str:
    """Returns a part of the statement that stores a step, for `interrupt`."""
    return f'"step":"{step}"'


def kill_at(lakebase: LocalLakebase, text: str, victim: str, *arguments: str) -> None:
    """Runs `migrate` up to a statement, and kills it, or the `primary` first. Returns when the lakebase serves again."""
    before = lakebase.settled()
    pid = lakebase.process(before.primary).pid

    def is_replaced() -> bool:
        """A replica takes over with a new term. An only primary starts again with its own."""
        return lakebase.status().term > before.term or lakebase.state(before.primary).pid not in (None, pid)

    with interrupt(lakebase, text, victim, *arguments) as command:
        if victim == "primary":
            wait_for("the next primary", is_replaced)
            # A command that goes on would pass the next statements.
            command.kill()
        command.communicate()
    lakebase.settled()


def inside(lakebase: LocalLakebase, database: str = "shop") -> Connection:
    """Connects to the lakebase as the superuser."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary, database), autocommit=True)


def run_inside(lakebase: LocalLakebase, statements: str, database: str = "shop") -> None:
    """Changes the lakebase's copy, as the guide says."""
    with inside(lakebase, database) as connection:
        connection.execute("set default_transaction_read_only = off; set event_triggers = off")
        connection.execute(statements.encode())


def store_as_earlier_release(lakebase: LocalLakebase) -> None:
    """Leaves in the record of the only migration the fields that an earlier release wrote."""
    with inside(lakebase, "postgres") as connection:
        stored = json.loads(str(value(connection, "select record::text from lakebase_migration.migrations")))
        earlier = {key: stored.get(key, it) for key, it in json.loads(_EARLIER_RECORD.read_text()).items()}
        connection.execute("update lakebase_migration.migrations set record = %s", [json.dumps(earlier)])


@contextmanager
def cleared(lakebase: LocalLakebase) -> Generator[None]:
    """Afterwards removes the moved database and roles, for the next test. The block has to end its migration."""
    with inside(lakebase, "postgres") as connection:
        own = {name for (name,) in connection.execute("select rolname from pg_roles")}
    try:
        yield
    finally:
        left = health(lakebase)
        for it in left:
            form = ("abort",) if it["step"] in ("preparing", "copying", "following") else ("finish", "--yes")
            migrate(lakebase, *form, "--source-is-gone", f"--database={it['database']}")
        with inside(lakebase, "postgres") as connection:
            connection.execute("drop database if exists shop with (force)")
            for name in {name for (name,) in connection.execute("select rolname from pg_roles")} - own:
                connection.execute(sql.SQL("drop owned by {0}; drop role {0}").format(sql.Identifier(str(name))))
    assert left == []


def owner_dsn(lakebase: LocalLakebase) -> str:
    """Gives the moved owner its password, which the source has not shown, and returns its connection string."""
    with inside(lakebase, "postgres") as connection:
        connection.execute(sql.SQL("alter role shop password {}").format(PASSWORD))
    return make_conninfo(lakebase.dsn(), user="shop", password=PASSWORD, dbname="shop", connect_timeout=5)


def contents(connection: Connection) -> dict[str, object]:
    """Returns a checksum of each table and large object, and the position of each sequence. Shares no code with `migrate`."""
    with connection:
        connection.execute("set client_encoding = UTF8")
        connection.execute("set search_path = pg_catalog; set timezone = 'UTC'; set quote_all_identifiers = on")
        relations = connection.execute("""
            select oid::regclass::text, relkind from pg_class where relkind in ('r', 'S')
            and relnamespace::regnamespace::text !~ '^"(pg_|information_schema|lakebase)'""").fetchall()
        rows = """select count(*), md5(string_agg(r, '' order by r collate "C"))
                  from (select to_jsonb(t.*)::text r from only {} t) t"""
        queries = {
            name: (rows if kind == "r" else "select last_value, is_called from {}").replace("{}", name)
            for name, kind in relations
        }
        queries["large objects"] = (
            "select oid, md5(lo_get(oid)), lomowner::regrole::text from pg_largeobject_metadata order by 1"
        )
        return {name: connection.execute(query.encode()).fetchall() for name, query in queries.items()}


def more(inserters: Inserters) -> None:
    """Waits for further commits."""
    wanted = inserters.count() + 20
    wait_for("20 more ids", lambda: inserters.count() >= wanted)


class Application:
    """Chooses the address of clients that do not know where the writes are taken: each attempt goes to either side."""

    def __init__(self, *addresses: str) -> None:
        self.addresses = list(addresses)

    def __call__(self) -> str:
        address = self.addresses[time.monotonic_ns() // 1000 % len(self.addresses)]
        return make_conninfo(address, target_session_attrs="read-write")
