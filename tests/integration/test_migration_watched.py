"""The operator beside a real `migrate`: what it reports and refuses, and its branches, restores, sleep and backups."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.postgres.inspect.migrations import is_migrated
from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.environment import IS_SOAK, TESTED_MAJOR
from lakebase_testing.local import LocalLakebase
from lakebase_testing.migration import (
    PASSWORD,
    SMALL,
    Application,
    allow_subscriptions,
    cleared,
    contents,
    inside,
    migrate,
    more,
    owner_dsn,
    run_inside,
    source,
)
from lakebase_testing.postgres import value
from lakebase_testing.waiting import hold, wait_for

LIMIT = "select datconnlimit from pg_database where datname = 'shop'"


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase for all tests."""
    with LocalLakebase(shards=1, parameters={"wal_level": "logical"}) as made:
        yield made


def refused_restore(lakebase: LocalLakebase) -> str:
    """Asks for a restore to the present; returns the refusal."""
    with inside(lakebase, "postgres") as connection:
        lsn = str(value(connection, "select pg_current_wal_flush_lsn()"))
    result = lakebase.command("restore", "--to", lsn, "--yes", check=False)
    assert (result.returncode, lakebase.status().restores) == (1, ()), result.stdout + result.stderr
    return " ".join(result.stderr.split())


@pytest.mark.promise("The operator reports a migration, and refuses what would break it")
def test_nothing_that_the_operator_does_breaks_a_migration(lakebase: LocalLakebase) -> None:
    """Regression: a restore ended the stream, an entry in `spec.databases` opened half a copy, and nothing told of a stall."""
    with cleared(lakebase), source(TESTED_MAJOR, "create table t (id int primary key)") as old:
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
            connection.execute("drop schema lakebase_migration cascade")
        lakebase.change(databases=[])
        lakebase.up()


def _files_with_password(lakebase: LocalLakebase) -> list[str]:
    """Searches the bucket, the members' disks and the logs."""
    search = ["grep", "--recursive", "--files-with-matches", "--devices=skip", "s3cret", lakebase.directory.root]
    return subprocess.run(search, capture_output=True, text=True, check=False).stdout.split()


@pytest.mark.promise("After a migration, the source's password is nowhere in the lakebase or its history")
@pytest.mark.promise("A migration can be rehearsed on a branch, which never touches the source")
@pytest.mark.promise("After a restore into an earlier migration, the commands name the undo that brings all back")
def test_a_branch_is_the_rehearsal_and_a_restore_ends_the_migration(lakebase: LocalLakebase) -> None:
    """The branch takes writes without duplicate keys, and the migration goes on.

    A restore to a moment during that migration brings its record back, without the changes since.
    Regression: the commands sent the person to each other, and advised a new start, which would lose the writes since the move.
    """
    with cleared(lakebase), source(TESTED_MAJOR, SMALL) as old:
        migrate(lakebase, "start", "--from", old.url)
        if not IS_SOAK:
            # A new operator looks for migrations at once, a running one only every 30 s.
            lakebase.kill("operator")
            lakebase.wait_status("the migration", lambda it: it.migrations)
        # No command runs, so the next primary gets the source's password from the operator.
        primary = lakebase.status().primary
        killed = lakebase.kill(primary).pid
        wait_for("the next primary", lambda: lakebase.state(primary).pid not in (None, killed))
        lakebase.settled()
        with inside(lakebase, "postgres") as connection:
            connection.execute("select pg_create_restore_point('following')")
        old.run("insert into acknowledged (note) select 'later' from generate_series(1, 100)")
        with inside(lakebase) as connection:
            wait_for("the rows", lambda: len(stored_ids(connection)) == 101)
        # The apply worker commits asynchronously, and a branch has only what is durable. This commit flushes the rows.
        run_inside(lakebase, "select pg_logical_emit_message(true, 'flush', '')", "postgres")
        trial, traces = lakebase.branch("trial"), old.traces()

        assert "The source was not touched" in migrate(lakebase, "finish", "--branch", "trial")

        with psycopg.connect(trial.superuser("shop")) as connection:
            tried = value(connection, "insert into acknowledged (note) values ('tried') returning id")
        assert (tried, old.traces(), old.is_open()) == (101, traces, True)
        trial.delete()
        migrate(lakebase, "finish", "--yes", "--compare=all")
        assert contents(inside(lakebase)) == contents(old.server.connect("shop"))
        assert (old.traces(), old.is_open()) == ([], False)
        assert _files_with_password(lakebase) == []

        lakebase.restore("following")

        lakebase.wait_status("the condition", lambda it: it.reason("MigrationInterrupted"))
        with inside(lakebase) as connection:
            name = value(connection, "select subname from pg_subscription")
        run_inside(lakebase, f"alter subscription {name} enable")
        status = migrate(lakebase, "status")
        finish = migrate(lakebase, "finish", "--yes", "--compare=none", check=False)
        abort = migrate(lakebase, "abort", check=False)
        assert "interrupted by a restore" in finish
        assert "next:" not in status
        assert all("restore --undo" in it for it in (status, finish, abort))
        lakebase.undo()
        with inside(lakebase) as connection:
            assert len(stored_ids(connection)) == 101


@pytest.mark.promise("A lakebase stays awake during a migration, and its pooler takes writes after the move")
@pytest.mark.promise("A backup that was made during a migration never touches the source")
@pytest.mark.promise("A restored backup has no logical slots")
def test_a_migration_beside_the_pooler_sleep_and_a_backup(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """Asleep, the lakebase would fill the source's disk. A restored backup has the record, and must leave the source alone.

    It has no slot either: it may serve at the address that a consumer knows, with other positions.
    Regression: PgBouncer learned that the copy was read-only, and kept its clients so after the move.
    A soak run also splits the shard. This test leaves the lakebase asleep, so it is the last.
    """
    backups = tmp_path.as_uri()
    lakebase.change(pooler={}, backup={"to": {"url": backups}, "schedule": "0 0 29 2 *", "prove": "never"})
    lakebase.change_compute(sleepAfter="5s")
    lakebase.up()
    lakebase.wait_asleep()
    with source(TESTED_MAJOR, SMALL) as old:
        application = Application(old.url)
        with Inserters(application, threads=2) as inserters:
            migrate(lakebase, "start", "--from", old.url)
            owner_dsn(lakebase)
            pooled = make_conninfo(lakebase.dsn(pooler=True), user="shop", password=PASSWORD, dbname="shop")
            term = lakebase.status().term
            hold(15 if IS_SOAK else 10)
            assert (lakebase.status().sleep, lakebase.status().term) == (None, term)
            application.addresses.append(pooled)
            if IS_SOAK:
                lakebase.reshard(2)
            run_inside(lakebase, "select pg_create_logical_replication_slot('feed', 'test_decoding')", "app")
            lakebase.command("backup", *(["--prove"] if IS_SOAK else []))
            run_inside(lakebase, "select pg_drop_replication_slot('feed')", "app")
            with LocalLakebase(shards=1, parameters={"wal_level": "logical"}, up=False) as restored:
                restored.change(bootstrap={"restore": {"from": backups}})
                restored.up()
                with restored.connect() as connection:
                    assert (
                        value(connection, "select count(*) from pg_replication_slots where database is not null") == 0
                    )
                traces = old.traces()
                assert "The source was not touched" in migrate(restored, "abort")
                assert old.traces() == traces

            migrate(lakebase, "finish", "--yes", "--compare=all")

            more(inserters)
        with psycopg.connect(pooled) as connection:
            assert not inserters.ids() - stored_ids(connection)
        assert (old.traces(), old.is_open()) == ([], False)
    lakebase.wait_asleep()
