"""The operator beside a real `migrate`: what it reports, and what it refuses until the way back has ended."""

import psycopg

from lakebase_operator.platform.migration_poll import is_migrated
from lakebase_testing.environment import TESTED_MAJOR
from lakebase_testing.local import LocalLakebase
from lakebase_testing.migration import allow_subscriptions, inside, migrate, source
from lakebase_testing.postgres import value

LIMIT = "select datconnlimit from pg_database where datname = 'shop'"


def refused_restore(lakebase: LocalLakebase) -> str:
    """Asks for a restore to the present; returns the refusal."""
    with inside(lakebase, "postgres") as connection:
        lsn = str(value(connection, "select pg_current_wal_flush_lsn()"))
    result = lakebase.command("restore", "--to", lsn, "--yes", check=False)
    assert (result.returncode, lakebase.status().restores) == (1, ()), result.stdout + result.stderr
    return " ".join(result.stderr.split())


def test_nothing_that_the_operator_does_breaks_a_migration() -> None:
    """Regression: a restore ended the stream, an entry in `spec.databases` opened half a copy, and nothing told of a stall."""
    with (
        LocalLakebase(shards=1, parameters={"wal_level": "logical"}) as lakebase,
        source(TESTED_MAJOR, "create table t (id int primary key)") as old,
    ):
        migrate(lakebase, "start", "--from", old.url)
        lakebase.kill("operator")

        assert "a migration is under way" in refused_restore(lakebase)
        lakebase.change(databases=[{"name": "shop", "owner": "app", "connectionLimit": 7}])
        lakebase.up(check=False)
        status = lakebase.wait_status("the refusal of the entry", lambda it: it.reason("EntryFailed"))
        assert "database shop: it has a migration" in str(status.reason("EntryFailed"))
        assert "s3cret" not in status.model_dump_json()
        assert "migration of shop: following" in lakebase.command("status").stdout

        with inside(lakebase) as copy:
            assert value(copy, LIMIT) == 0
            lakebase.wait_status("the stream", lambda it: it.migrations and it.migrations[0].stalled_ms is None)
            # The worker fails on this row, and PostgreSQL starts it again and again.
            copy.execute("set default_transaction_read_only = off")
            copy.execute("insert into t values (1)")
            old.run("insert into t values (1)")
            lakebase.wait_status("the stall", lambda it: it.migrations and it.migrations[0].stalled_ms)
            copy.execute("delete from t")

        allow_subscriptions(old, TESTED_MAJOR)
        migrate(lakebase, "finish", "--yes", "--keep-source-current")
        assert "a migration is under way" in refused_restore(lakebase)
        assert [(it.step, it.stalled_ms) for it in lakebase.status().migrations or ()] == [
            ("keeping the source current", None)
        ]
        # Regression: a copy has the record, too, and refused the entry for ever.
        copied = lakebase.branch("copy")
        with psycopg.connect(copied.superuser("postgres")) as of_copy, inside(lakebase, "postgres") as own:
            assert (is_migrated(of_copy, "shop"), is_migrated(own, "shop")) == (False, True)
        copied.delete()

        migrate(lakebase, "finish", "--yes")
        lakebase.wait_status("the entry", lambda it: it.holds("RolesApplied") and it.migrations is None)
        with psycopg.connect(lakebase.dsn()) as connection:
            assert value(connection, LIMIT) == 7

        # A table of that name that belongs to an ordinary user is no record.
        with inside(lakebase, "postgres") as connection:
            connection.execute("""
                create schema lakebase_migration authorization app;
                create table lakebase_migration.migrations as select 'shop' as database, '{}'::jsonb as record""")
            assert not is_migrated(connection, "shop")
