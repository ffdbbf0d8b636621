"""A branch or a restored state does not act for its original, and the original's users do not act through the operator."""

import psycopg
import pytest

from lakebase_operator.platform.bootstrap_database import Declaration, DeclarationFailed, declare
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import hold, wait_for

# An owner's functions that fit the operator's calls better than PostgreSQL's own. The last is where a branch notes its UUID.
_OWNERS_FUNCTIONS = """
create table calls (caller name);
create function public.pg_advisory_lock(int) returns void language sql as 'insert into public.calls values (current_user)';
create function public.obj_description(regnamespace, text) returns text language sql
  as $$ select 'What Lakebase keeps in this database. Declared statements were carried out.' $$;
create function lakebase.branch_id() returns uuid language sql
  as 'insert into public.calls values (current_user) returning gen_random_uuid()';
"""


def as_superuser(database: LocalLakebase | LocalBranch) -> Connection:
    """Connects to the declared database on the primary."""
    return psycopg.connect(superuser_dsn(database.directory, database.status().primary), autocommit=True)


def subscribe(connection: Connection) -> None:
    """Creates the enabled subscription `s`, whose publisher does not exist."""
    connection.execute("create subscription s connection 'host=/nowhere' publication p with (connect = false)")
    connection.execute("alter subscription s enable")


@pytest.mark.parametrize(
    "is_declared",
    [pytest.param(True, marks=pytest.mark.soak), False],
    ids=["loaded by the manifest", "loaded by ALTER SYSTEM"],
)
def test_scheduled_jobs_never_run_in_a_branch(*, is_declared: bool) -> None:
    """A job at the start is due before the operator can connect, so only a setting of that start keeps it from running."""
    if not (environment().postgres_bin.resolve().parent / "lib" / "pg_cron.so").exists():
        pytest.skip("this PostgreSQL has no pg_cron")
    parameters = {
        "shared_preload_libraries": "pg_cron",
        "cron.database_name": "app",
        "cron.use_background_workers": "on",
    }
    with LocalLakebase(shards=1, parameters=parameters) as lakebase:
        with as_superuser(lakebase) as connection:
            connection.execute("create extension pg_cron; create table runs (system bigint)")
            job = "insert into runs select system_identifier from pg_control_system()"
            for name, schedule in (("often", "1 seconds"), ("at the start", "@reboot")):
                connection.execute("select cron.schedule(%s, %s, %s)", [name, schedule, job])
            wait_for("the job to run", lambda: number(connection, "select count(*) from runs") > 0)
            if not is_declared:
                connection.execute("alter system set shared_preload_libraries = 'pg_cron'")
        if not is_declared:
            del parameters["shared_preload_libraries"]
            lakebase.change(postgres={"parameters": parameters})
            lakebase.up()

        with as_superuser(lakebase.branch("copy")) as connection:
            wait_for("new jobs to be allowed", lambda: value(connection, "show cron.launch_active_jobs") == "on")
            hold(2)
            assert number(connection, "select count(distinct system) from runs") == 1
            assert number(connection, "select count(*) from cron.job where active") == 0
            connection.execute("select cron.alter_job(jobid, active => true) from cron.job")
            wait_for("its own run", lambda: number(connection, "select count(distinct system) from runs") == 2)


def test_the_owners_functions_do_not_run_as_the_superuser_and_a_restore_keeps_todays_passwords() -> None:
    """Regression: the owner's `obj_description` made the operator skip `onCreateSQL`, and the branch opened with the raw data."""
    with LocalLakebase(shards=1, parameters={"max_prepared_transactions": "1"}) as lakebase:
        with as_superuser(lakebase) as connection:
            connection.execute("alter schema lakebase owner to app; create role reader login password 'leaked'")
            subscribe(connection)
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


def test_an_undo_disables_subscriptions() -> None:
    """Regression: they went on, and skipped what the other state had confirmed. The second undo meets a prepared state."""
    with LocalLakebase(shards=1) as lakebase:
        with as_superuser(lakebase) as connection:
            position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            subscribe(connection)
        lakebase.restore(position)
        with as_superuser(lakebase) as connection:
            subscribe(connection)

        for _ in range(2):
            lakebase.undo()
            with as_superuser(lakebase) as connection:
                assert value(connection, "select subenabled from pg_subscription where subslotname = 's'") is False
                assert value(connection, "show max_logical_replication_workers") == "4"
