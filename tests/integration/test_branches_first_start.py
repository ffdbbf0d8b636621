"""A branch or a restored state does not act for its original, and the original's users do not act through the operator."""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import LiteralString

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.sql import SQL

from lakebase_operator.postgres.connection import DeclarationFailed
from lakebase_operator.postgres.declare.bootstrap import Declaration, declare
from lakebase_testing.backups import exported_backup
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import hold, wait_for

_PARAMETERS = {"max_prepared_transactions": "1", "cron.database_name": "app", "cron.use_background_workers": "on"}
# An owner's functions that fit the operator's calls better than PostgreSQL's own. The last is where a branch notes its UUID.
_OWNERS_FUNCTIONS = """
create table calls (caller name);
create function public.pg_advisory_lock(int) returns void language sql as 'insert into public.calls values (current_user)';
create function public.obj_description(regnamespace, text) returns text language sql
  as $$ select 'What Lakebase keeps in this database. Declared statements were carried out.' $$;
create function lakebase.branch_id() returns uuid language sql
  as 'insert into public.calls values (current_user) returning gen_random_uuid()';
"""
_FOREIGN = """
create extension postgres_fdw; create extension dblink;
create server billing foreign data wrapper postgres_fdw {server};
create user mapping for public server billing options (user 'remote', password 'of-production');
create table users (mail text) partition by list (mail);
create foreign table far partition of users default server billing options (table_name 'users');
grant select on users to app;
"""


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase for all tests."""
    libraries = {"shared_preload_libraries": "pg_cron"} if has_pg_cron() else {}
    with LocalLakebase(parameters=_PARAMETERS | libraries) as started:
        yield started


def has_pg_cron() -> bool:
    """Set-up adds it only to the PostgreSQL that it unpacks."""
    return (environment().postgres_bin.resolve().parent / "lib" / "pg_cron.so").exists()


def as_superuser(database: LocalLakebase | LocalBranch) -> Connection:
    """Connects to the declared database on the primary."""
    return psycopg.connect(superuser_dsn(database.directory, database.status().primary), autocommit=True)


def subscribe(connection: Connection, name: LiteralString) -> None:
    """Creates an enabled subscription whose publisher does not exist."""
    connection.execute(f"create subscription {name} connection 'host=/nowhere' publication p with (connect = false)")
    connection.execute(f"alter subscription {name} enable")


@pytest.mark.promise("Preparing a branch or a restore runs no function that a user put in its way")
@pytest.mark.promise("After a restore, roles keep their current passwords")
def test_the_owners_functions_do_not_run_as_the_superuser_and_a_restore_keeps_todays_passwords(
    lakebase: LocalLakebase,
) -> None:
    """Regression: the owner's `obj_description` made the operator skip `onCreateSQL`, and the branch opened with the raw data.

    This test comes first: only a lakebase that was never restored lacks `lakebase.branch_id`.
    """
    with as_superuser(lakebase) as connection:
        connection.execute("alter schema lakebase owner to app; create role reader login password 'leaked'")
        subscribe(connection, "s")
        system_id = str(value(connection, "select system_identifier from pg_control_system()"))
    with lakebase.connect() as connection:
        connection.execute(_OWNERS_FUNCTIONS)
        connection.execute("create table people as select 'Ana' as name")
        connection.execute("begin; update people set name = 'Bo'; prepare transaction 'in doubt'")
        position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
    with as_superuser(lakebase) as connection:
        connection.execute("alter role reader password 'new'")

    branch = lakebase.branch("anonymous", "--on-create-sql", "update people set name = 'nobody'")
    assert "'in doubt' in the database 'app'" in lakebase.command("restore", "--to", position, "--yes").stdout

    for database, name, slot in ((branch, "nobody", None), (lakebase, "Ana", "s")):
        with as_superuser(database) as connection:
            assert (value(connection, "table people"), number(connection, "select count(*) from calls")) == (
                name,
                0,
            )
            assert connection.execute("select subenabled, subslotname from pg_subscription").fetchall() == [
                (False, slot)
            ]
            assert value(connection, "show max_logical_replication_workers") == "4"
    psycopg.connect(lakebase.dsn(), user="reader", password="new").close()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(lakebase.dsn(), user="reader", password="leaked")
    # As if a link had led the operator to another server than the one that it means.
    where = superuser_dsn(lakebase.directory, lakebase.status().primary)
    with pytest.raises(DeclarationFailed, match="another server answers"):
        declare(where, Declaration(None, ("create table wrong ()",), system_id=system_id))
    branch.delete()
    with as_superuser(lakebase) as connection:
        connection.execute("rollback prepared 'in doubt'")


@pytest.mark.promise("A new branch reaches no foreign server until its user says so")
@pytest.mark.promise("No password of the parent opens a branch, or can be read in it")
def test_a_branch_has_neither_the_foreign_servers_nor_the_passwords_of_its_parent(lakebase: LocalLakebase) -> None:
    """Regression: anonymizing a branch overwrote the rows of a foreign partition, and a DELETE in a branch removed them.

    dblink with an address in its argument wrote to production, too.
    """
    real = conninfo_to_dict(lakebase.dsn())
    server = SQL("options (host {}, port {}, dbname 'postgres')").format(real["host"], real["port"])
    production = make_conninfo(lakebase.dsn(), dbname="postgres", user="remote", password="of-production")
    with as_superuser(lakebase) as connection:
        connection.execute("create role remote login superuser password 'of-production'")
        connection.execute("create database shop")
    where = superuser_dsn(lakebase.directory, lakebase.status().primary)
    with psycopg.connect(where, dbname="postgres", autocommit=True) as remote:
        remote.execute("create table users as select 'ana' as mail")
        with psycopg.connect(where, dbname="shop", autocommit=True) as shop, as_superuser(lakebase) as app:
            for connection in (shop, app):
                connection.execute(SQL(_FOREIGN).format(server=server))
            before = str(value(app, "select pg_current_wal_flush_lsn()::text"))

        masking = "update users set mail = 'masked'"
        refused = lakebase.command("branch", "create", "masked", "--on-create-sql", masking, check=False)
        branch = lakebase.branch("apart")
        past = lakebase.command("psql", "--at", before, "-c", "table users", check=False)
        lakebase.command("recover", "--database", "shop", "--at", before, "--trust-owners")

        assert value(remote, "table users") == "ana"
        assert "ALTER SERVER billing OPTIONS (DROP service)" in refused.stderr
        assert "disconnected in this branch" in past.stderr
        assert lakebase.command("branch", "diff", "apart").stdout == ""
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(branch.dsn(), user="remote", password="of-production")
        with psycopg.connect(branch.superuser("shop"), autocommit=True) as copy:
            for call in (
                "dblink_exec(%s, 'delete from users')",
                "dblink(%s, 'select 1') t (n int)",
                "dblink_connect(%s)",
            ):
                with pytest.raises(
                    psycopg.Error, match=r"disconnected in this branch: CALL lakebase_reconnect\('dblink'\)"
                ):
                    copy.execute(f"select * from {call}", [production])
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                copy.execute("set session authorization app; call lakebase_reconnect('dblink')")
            copy.execute("alter database shop owner to app")
            copy.execute(
                "set session authorization app; call lakebase_reconnect('dblink'); reset session authorization"
            )
            assert value(copy, "select umoptions from pg_user_mapping") == ["user=remote", "password=removed"]
            copy.execute("alter user mapping for public server billing options (set password 'of-production')")
            for statement in ("delete from users", "select dblink_exec('billing', 'delete from users')"):
                with pytest.raises(psycopg.Error, match="disconnected in this branch"):
                    copy.execute(statement)
            copy.execute("alter server billing options (drop service)")
            assert value(copy, "table users") == "ana"
            assert value(copy, "select * from dblink('billing', 'table users') t (mail text)") == "ana"
        recovered = value(remote, "select datname from pg_database where starts_with(datname, 'shop_')")
        with psycopg.connect(where, dbname=str(recovered)) as copy:
            assert value(copy, "table users") == "ana"
    branch.delete()
    with as_superuser(lakebase) as connection:
        connection.execute("drop table users; drop extension postgres_fdw, dblink cascade")


@pytest.mark.promise("Subscriptions are disabled after a restore or an undo")
@pytest.mark.promise("A backup follows each restore and each undo")
def test_a_restore_and_each_undo_disable_subscriptions_and_are_backed_up(
    lakebase: LocalLakebase, tmp_path: Path
) -> None:
    """Two regressions: subscriptions went on after an undo, and skipped what the other state had confirmed. And until the next
    scheduled run, the newest backup had the TRUNCATE that a restore had taken back. The second undo meets a prepared state.
    """
    lakebase.change(backup={"to": {"url": tmp_path.as_uri()}, "schedule": "0 0 29 2 *", "prove": "never"})
    lakebase.up()
    with as_superuser(lakebase) as connection:
        connection.execute("create table t as select generate_series(1, 1000)")
        position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
        connection.execute("truncate t")
        subscribe(connection, "later")
    lakebase.command("backup")

    with one_more_backup(lakebase):
        lakebase.restore(position)
    with as_superuser(lakebase) as connection:
        subscribe(connection, "later")
    for _ in range(2):
        with one_more_backup(lakebase):
            lakebase.undo()
        with as_superuser(lakebase) as connection:
            assert value(connection, "select subenabled from pg_subscription where subslotname = 'later'") is False
            assert value(connection, "show max_logical_replication_workers") == "4"

    with exported_backup(tmp_path.as_uri()) as server, server.connect("app") as connection:
        assert number(connection, "select count(*) from t") == 1000


@contextmanager
def one_more_backup(lakebase: LocalLakebase) -> Generator[None]:
    """Asserts that the block causes exactly one backup, which finds the earlier ones in its store."""
    before = lakebase.status().backup
    assert before is not None
    yield
    # The job runs at the lowest priority, so other suites can starve it for minutes.
    after = lakebase.wait_status("a backup of the new state", lambda status: status.holds("BackedUp"), 480).backup
    assert after is not None
    assert (after.backups.ended, after.vanished_ms) == (before.backups.ended + 1, before.vanished_ms)


@pytest.mark.promise("A branch never runs its parent's pg_cron jobs")
@pytest.mark.parametrize(
    "is_declared",
    [pytest.param(True, marks=pytest.mark.soak), False],
    ids=["loaded by the manifest", "loaded by ALTER SYSTEM"],
)
def test_scheduled_jobs_never_run_in_a_branch(lakebase: LocalLakebase, *, is_declared: bool) -> None:
    """A job at the start is due before the operator can connect, so only a setting of that start keeps it from running."""
    if not has_pg_cron():
        pytest.skip("this PostgreSQL has no pg_cron")
    with as_superuser(lakebase) as connection:
        connection.execute("create extension if not exists pg_cron; create table if not exists runs (system bigint)")
        job = "insert into runs select system_identifier from pg_control_system()"
        for name, schedule in (("often", "1 seconds"), ("at the start", "@reboot")):
            connection.execute("select cron.schedule(%s, %s, %s)", [name, schedule, job])
        wait_for("the job to run", lambda: number(connection, "select count(*) from runs") > 0)
        if not is_declared:
            connection.execute("alter system set shared_preload_libraries = 'pg_cron'")
    if not is_declared:
        lakebase.change(postgres={"parameters": _PARAMETERS})
        lakebase.up()

    branch = lakebase.branch("copy")

    with as_superuser(branch) as connection:
        wait_for("new jobs to be allowed", lambda: value(connection, "show cron.launch_active_jobs") == "on")
        hold(2)
        assert number(connection, "select count(distinct system) from runs") == 1
        assert number(connection, "select count(*) from cron.job where active") == 0
        connection.execute("select cron.alter_job(jobid, active => true) from cron.job")
        wait_for("its own run", lambda: number(connection, "select count(distinct system) from runs") == 2)
    branch.delete()
