"""`lakebase backup prove` accepts a sound backup, and names what is wrong with any other."""

import json
import random
import re
import shutil
import signal
import subprocess
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from lakebase_testing import procfs
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import as_ordinary_user, environment, give_to_postgres, is_root, scratch
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import StockServer, base_backup, parse_lsn, value
from lakebase_testing.process import Process
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

# A value that lz4 cannot shorten, so that tests find its place in a layer.
_MARKER = random.Random(1).randbytes(3000)
_PROGRAMS = ("lakebase", "exe", "postgres")


def engine(*arguments: str) -> None:
    """Runs `lakebase ARGUMENTS`, which has to succeed."""
    subprocess.run([environment().lakebase, *arguments], check=True, timeout=PATIENCE_SECONDS)


@dataclass(frozen=True)
class Site:
    """A lakebase's object storage, and a directory for its backups and their verifications."""

    directory: Path
    object_storage: str
    cluster: str

    @property
    def url(self) -> str:
        return f"file://{self.directory}/backups"

    def back_up(self, *arguments: str) -> None:
        engine(
            "backup",
            "create",
            f"--object-storage={self.object_storage}",
            f"--cluster={self.cluster}",
            f"--to={self.url}",
            *arguments,
        )

    def copies(self) -> list[Path]:
        return [path for path in self.directory.glob("backups/*/copies/**/*") if path.is_file()]

    def flip_marker_bit(self) -> Path:
        """Damages the oldest copy that has the marker; returns it."""
        piece = _MARKER[500:532]
        copy = min(copy for copy in self.copies() if piece in copy.read_bytes())
        copy.write_bytes(copy.read_bytes().replace(piece, bytes([piece[0] ^ 1]) + piece[1:], 1))
        return copy

    def verification(self, *arguments: str, sql: str = "", is_privileged: bool = is_root()) -> Process:
        """Starts a verification."""
        (self.directory / "verify.sql").write_text(sql, encoding="utf-8-sig")
        for name in ("report", "log"):
            (self.directory / name).unlink(missing_ok=True)
        command = [
            str(environment().lakebase), "backup", "prove", f"--from={self.url}", f"--scratch={self.directory}",
            f"--postgres-bin={environment().postgres_bin}", f"--vfs-library={environment().vfs}",
            f"--report={self.directory}/report", *arguments,
            *([f"--sql={self.directory}/verify.sql", "--database=shop"] if sql else []),
            *([f"--postgres-user={environment().postgres_user}"] if is_privileged else []),
        ]  # fmt: skip
        keys = {"BACKUP_AWS_SECRET_ACCESS_KEY": "unused-by-a-directory"}
        wrapper = [] if is_privileged else as_ordinary_user()
        process = Process("verification", command, self.directory / "log", environment=keys, wrapper=wrapper)
        process.start()
        return process

    def report(self, verification: Process) -> dict[str, object]:
        """Returns the report of a verification that has to succeed."""
        assert self._end(verification) == 0, verification.log_text()
        return json.loads((self.directory / "report").read_text())

    def failure(self, verification: Process, status: int = 1) -> str:
        """Returns the last line of a verification that has to fail."""
        assert self._end(verification) == status, verification.log_text()
        assert not (self.directory / "report").exists()
        return verification.log_text().splitlines()[-1]

    def _end(self, verification: Process) -> int:
        status = verification.wait_end()
        assert not procfs.users_of(self.directory, _PROGRAMS)
        assert not [*self.directory.glob("lakebase-*"), *self.directory.glob("backups/*/holds/*")]
        return status


@pytest.fixture(scope="module")
def imported() -> Iterator[Site]:
    """A lakebase that has neither the role nor the database `postgres`, and settings that keep ordinary sessions out."""
    directory = scratch("verification-source")
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect("template1") as connection:
            connection.execute("alter database postgres rename to shop")
        with server.connect("shop") as connection:
            connection.execute("create table orders (id serial primary key, scan bytea)")
            connection.execute("insert into orders (scan) values (%s)", (_MARKER,))
            connection.execute("create index on orders using hash (id)")
            connection.execute(
                "create function norm(t text) returns text immutable return lower(t);"
                "create function key(t text) returns text immutable language plpgsql as 'begin return norm(t); end';"
                "create table people (name text); create unique index on people (key(name)); insert into people values ('A')"
            )
            connection.execute("create unlogged table carts (id serial primary key)")
            connection.execute("create extension amcheck version '1.0'")
            connection.execute("create role admin superuser login")
            connection.execute("vacuum full pg_authid")
            connection.execute("alter role admin nosuperuser")
            connection.execute(
                "create function deny() returns event_trigger language plpgsql as 'begin assert false; end'"
            )
            connection.execute("create event trigger deny on login execute function deny()")
            connection.execute("alter role postgres set statement_timeout = 1")
            connection.execute("alter database shop set default_transaction_read_only = on")
            connection.execute("alter system set ssl = on")
            connection.execute("alter system set shared_buffers = '1TB'")
            connection.execute("update pg_authid set rolname = 'the chief' where rolname = 'postgres'")
    finally:
        server.stop()
    (server.data / "pg_hba.conf").write_text("local all all reject\n")
    site = Site(directory, f"file://{directory}/objects", str(uuid.uuid4()))
    engine(
        "import", f"--from-pgdata={server.data}", f"--object-storage={site.object_storage}", f"--cluster={site.cluster}"
    )
    yield site
    shutil.rmtree(directory)


@pytest.fixture
def directory() -> Iterator[Path]:
    """A scratch directory of PostgreSQL's user."""
    path = give_to_postgres(scratch("p"))
    yield path
    shutil.rmtree(path)


@pytest.fixture
def site(imported: Site, directory: Path) -> Site:
    """The imported lakebase, with a backup that belongs to this test."""
    site = replace(imported, directory=directory)
    site.back_up()
    return site


@pytest.mark.promise("A backup is verified by a restore into a PostgreSQL that no client can reach")
def test_sound_backup_is_verified_by_a_secluded_postgres(imported: Site, directory: Path) -> None:
    """An ordinary user runs the verification, in a directory whose path is too long for a socket."""
    site = replace(imported, directory=directory / ("long, " * 20))
    site.back_up()
    for path in directory.rglob("*"):
        give_to_postgres(path)
    sql = """
        select count(*) = 1, 'f' as text_is_no_boolean from orders;
        select current_setting('listen_addresses') = '', current_setting('unix_socket_permissions') = '0700';
        select current_setting('max_worker_processes') = '0', current_setting('archive_mode') = 'off';
        select current_setting('shop.mode') = 'a "b" = c';
        create table variables (line text);
        copy variables from program 'env';
        select bool_and(line not like '%AWS%') from variables;
    """
    parameters = ['--parameter=shop.mode=a "b" = c', "--parameter=MAX_WORKER_PROCESSES=8"]

    report = site.report(site.verification(*parameters, sql=sql, is_privileged=False))

    extent = {"scope", "layer_bytes", "table_bytes", "resume"}
    assert set(report) == {"number", "newest_commit", "relations", "layers", "took_ms", "warning"} | extent
    # Regression: this index failed every verification, since amcheck runs its function without the search path.
    assert "(people_key_idx) was not compared with its table" in str(report["warning"])
    assert "function norm(text) does not exist" in str(report["warning"])
    assert (report["number"], report["layers"]) == (1, len(site.copies()))
    assert int(str(report["relations"])) > 600, "three databases have over 200 catalogs and indexes each"


@pytest.mark.promise("Verification names the table of a damaged backup, and the next backup repairs it")
def test_flipped_bit_is_named_with_its_table_and_repaired_by_the_next_backup(site: Site) -> None:
    """The bit is in a TOAST table, whose own name would tell the user nothing."""
    copy = site.flip_marker_bit()

    assert f"backup 1: file://{copy} is damaged in shop.public.orders: " in site.failure(
        site.verification("--part=1/1000")
    )

    site.back_up()
    site.report(site.verification())


def test_missing_layer_is_named_although_postgres_cannot_start(site: Site) -> None:
    """The failed start is only a consequence, and must not hide its cause."""
    copy = max(site.copies(), key=lambda copy: copy.stat().st_size)
    copy.unlink()

    assert site.failure(site.verification()) == f"lakebase: backup 1: file://{copy} is damaged: it is missing"


@pytest.mark.promise("Verification fails if your own SQL fails, or returns false or null")
@pytest.mark.parametrize(
    ("sql", "message"),
    [
        (
            "select true; select count(*) > 1 as many from orders; select true",
            'statement 2 returned false in column "many"',
        ),
        ("select max(id) > 0 as recent from carts", 'statement 1 returned null in column "recent"'),
        (
            (
                "set default_transaction_read_only = off; create extension dblink schema public;"
                "do $$ declare why text; begin perform public.dblink_connect('dbname=shop'); "
                "exception when others then get stacked diagnostics why = pg_exception_detail; "
                "raise '%', trim(why, chr(10)); end $$"
            ),
            'definition of service "a verification connects to no other server" not found',
        ),
        pytest.param("\\echo not SQL", 'syntax error at or near "\\"', marks=pytest.mark.soak),
    ],
    ids=["false", "null", "dblink", "error"],
)
def test_users_sql_fails_the_verification(site: Site, sql: str, message: str) -> None:
    """Null fails, too: a comparison with an aggregate is null if the table has lost all rows."""
    assert site.failure(site.verification(sql=sql)) == f"lakebase: backup 1: your SQL: {message} (database shop)"


def test_mistakes_are_named(site: Site) -> None:
    """The status shows only the last line, so that line must have the cause."""
    assert "has no backup 7" in site.failure(site.verification("--number=7"), status=66)
    assert "--sql: /nonexistent" in site.failure(site.verification("--sql=/nonexistent"))
    assert "no_such_library" in site.failure(site.verification("--parameter=shared_preload_libraries=no_such_library"))


@pytest.mark.parametrize(
    "number", [pytest.param(signal.SIGTERM, marks=pytest.mark.soak), signal.SIGKILL], ids=["SIGTERM", "SIGKILL"]
)
def test_all_processes_end_with_the_verification(site: Site, number: signal.Signals) -> None:
    """Regression: an agent that ran as root lost its parent-death signal, and outlived the verification with its PostgreSQL."""
    verification = site.verification(sql="select pg_sleep(600)")
    wait_for(
        "a session of the verification",
        lambda: any("the chief" in procfs.command_line(pid) for pid in verification.tree()),
    )
    processes = verification.tree()

    procfs.send_signal(verification.pid, number)

    wait_for("all processes to end", lambda: all(procfs.state(pid) in (None, "Z") for pid in processes))
    if number == signal.SIGTERM:
        assert site.failure(verification) == "lakebase: interrupted"
    else:
        verification.wait_end()


def test_verifications_with_a_budget_go_on_where_the_last_has_stopped(site: Site) -> None:
    """The budget is two blocks, so tables are checked in pieces."""
    first = site.verification("--budget=16KiB")
    resume = str(site.report(first)["resume"])
    lines = {line for line in first.log_text().splitlines() if line.startswith("checked: ")}
    assert sum(line.startswith("checked: layer ") for line in lines) == len(site.copies())

    second = site.verification("--budget=16Ki", f"--resume={resume}")
    report = site.report(second)

    further = {line for line in second.log_text().splitlines() if re.match(r"checked: \w+\.", line)}
    assert further
    assert further.isdisjoint(lines)
    assert report["table_bytes"] in (8192, 16384)
    assert str(report["scope"]).startswith("0 new layers, ")
    assert re.search(r"tables above the budget, .*, such as \w+\.\w+\.\w+", str(report["scope"]))


def test_damage_in_an_older_backup_is_found(site: Site) -> None:
    """The second backup has copies of its own, so only the first needs the damaged one."""
    site.back_up("--renew-after-days=0")
    copy = site.flip_marker_bit()

    line = site.failure(site.verification())

    assert f"backup 2 is sound, but not backup 1: file://{copy} is damaged in shop.public.orders" in line


@pytest.mark.promise("Verification finds corrupt tables and indexes whose checksums are right")
def test_each_corrupt_table_is_found_in_exactly_one_part(directory: Path) -> None:
    """All checksums are right: indexes no longer match their function, and a heap has more columns than its catalog says.

    The backup is of a running lakebase, in which a prepared transaction locks one of the tables.
    """
    tables = [f"t{index}" for index in range(8)]
    with LocalCluster(page_service=PageServiceSettings(shards=2, stripe_blocks=16)) as cluster:
        with cluster.start_writer({"max_prepared_transactions": "1"}).connect() as connection:
            connection.execute("create function f(i int) returns int immutable return i")
            for table in tables:
                connection.execute(f"create table {table} as select generate_series(1, 100) i, 0 j".encode())
            for table in tables[1:]:
                connection.execute(f"create index on {table} (f(i))".encode())
            connection.execute("create or replace function f(i int) returns int immutable return -i")
            connection.execute("begin; lock table t1; prepare transaction 'undecided'")
            connection.execute(
                "delete from pg_attribute where attrelid = 't0'::regclass and attname = 'j';"
                "update pg_class set relnatts = 1 where relname = 't0'"
            )
            cluster.wait_ingested(parse_lsn(str(value(connection, "select pg_current_wal_flush_lsn()"))))
        for page_server in cluster.page_servers:
            page_server.flush_layers()
        site = Site(directory, cluster.object_storage, cluster.id)
        site.back_up()

    found: list[str] = []
    for part in ("1/2", "2/2"):
        verification = site.verification(f"--part={part}")
        assert "postgres.public.t" in site.failure(verification)
        found += [line for line in verification.log_text().splitlines() if line.startswith("found: ")]

    assert sorted(line.split()[1].rstrip(":") for line in found) == [f"postgres.public.{table}" for table in tables]
    assert sum("lacks matching index tuple" in line for line in found) == len(tables) - 1
