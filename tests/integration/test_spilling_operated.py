"""Scratch objects beside a pooler, a backup, a branch, a restore and sleep; none stays for good (`docs/internals/scratch.md`)."""

from pathlib import Path

import psycopg
import pytest

from lakebase_operator.plan.operations.sleep.erasure import UPKEEP_MS
from lakebase_testing.jumping_clock import DAY, HOUR, JumpingClock
from lakebase_testing.local import LocalBranch, LocalLakebase
from lakebase_testing.postgres import number, value
from lakebase_testing.waiting import hold, wait_for

ROWS = 4000
"""With one row for each page: twice the cache."""
TABLE = "(i int, note text) with (fillfactor = 10)"
ROWS_QUERY = f"select i, repeat(md5(i::text), 16) from generate_series(1, {ROWS}) i"
SUM = ROWS * (ROWS + 1) // 2


def scratch_objects(lakebase: LocalLakebase) -> set[Path]:
    """The scratch objects of all branches and states."""
    return set(lakebase.directory.root.glob("objects/*/*/scratch/*/*"))


def spill(lakebase: LocalLakebase, database: LocalLakebase | LocalBranch) -> None:
    """Fills an unlogged table, whose scratch objects are needed as long as the primary runs."""
    before = scratch_objects(lakebase)
    with database.connect() as connection:
        connection.execute(f"create unlogged table if not exists passing {TABLE}".encode())
        # A branch has shared buffers of 32 MB.
        connection.execute(f"insert into passing {ROWS_QUERY} union all {ROWS_QUERY}".encode())
        assert number(connection, "select sum(i)::bigint from passing") == 2 * SUM
    wait_for("new scratch objects", lambda: scratch_objects(lakebase) - before)


def migrate_beside_a_backup_and_a_branch(lakebase: LocalLakebase, backups: Path) -> LocalBranch:
    """Commits the table `moved` through the pooler. Returns a branch from the middle of that transaction."""
    with psycopg.connect(lakebase.dsn(pooler=True)) as connection:
        connection.execute(f"create table moved {TABLE}; insert into moved {ROWS_QUERY}".encode())
        connection.execute("declare earlier cursor for select sum(i) from moved")
        connection.execute("delete from moved where i % 2 = 0")
        wait_for("scratch objects", lambda: scratch_objects(lakebase))
        lakebase.command("backup")
        branch = lakebase.branch("midway")
        assert value(connection, "fetch earlier") == SUM
    assert {"copies", "scratch"} & {path.name for path in backups.rglob("*")} == {"copies"}
    with branch.connect() as connection:
        assert value(connection, "select to_regclass('moved')") is None
    return branch


def assert_migrated(lakebase: LocalLakebase) -> None:
    """The odd numbers are left."""
    with lakebase.connect() as connection:
        assert number(connection, "select sum(i)::bigint from moved") == (ROWS // 2) ** 2


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
@pytest.mark.soak
@pytest.mark.timeout(900)
def test_scratch_objects_serve_their_compute_and_end_with_it(tmp_path: Path) -> None:
    """A killed compute's objects must go within the weekly run of sleeping page servers, which may be their longest."""
    lakebase = LocalLakebase(parameters={"shared_buffers": "4MB"})
    clock = JumpingClock(lakebase, behind_seconds=10 * DAY)
    backup = {"to": {"url": f"file://{tmp_path}"}, "schedule": "0 0 29 2 *", "prove": "never"}
    lakebase.change(pooler={"mode": "transaction"}, backup=backup)
    lakebase.change_compute(cache={"size": "16Mi"})
    with lakebase:
        branch = migrate_beside_a_backup_and_a_branch(lakebase, tmp_path)
        wait_for("the commit to free its objects", lambda: not scratch_objects(lakebase))

        spill(lakebase, lakebase)
        term = lakebase.status().term
        lakebase.command("kill", "primary", "--lose-disk")
        lakebase.wait_failover(term)
        assert scratch_objects(lakebase)
        for _ in range(4):
            clock.jump(UPKEEP_MS // 4000)
            # The page server's next interval begins when its search has ended.
            hold(3)
        wait_for("the killed compute's objects to go", lambda: not scratch_objects(lakebase))
        assert_migrated(lakebase)

        spill(lakebase, branch)
        branch.delete()
        spill(lakebase, lakebase)
        with lakebase.connect() as connection:
            position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            connection.execute("drop table moved")
        lakebase.restore(position)
        assert_migrated(lakebase)
        print(f"the deleted branch and the left state have {len(scratch_objects(lakebase))} scratch objects")
        clock.jump(DAY)

        def are_gone_an_hour_later() -> bool:
            clock.jump(HOUR)
            return not scratch_objects(lakebase)

        wait_for("those objects to go", are_gone_an_hour_later, interval_seconds_min=2, interval_seconds_max=2)

        lakebase.change_compute(sleepAfter="5s")
        lakebase.up()
        with lakebase.connect():
            spill(lakebase, lakebase)
        lakebase.wait_asleep()
        for _ in range(4):
            clock.jump(UPKEEP_MS // 4000)
            hold(3)
        with lakebase.connect() as connection:
            assert number(connection, "select sum(i)::bigint from passing") == 2 * SUM
            connection.execute("drop table passing")
        lakebase.wait_asleep()
        wait_for("the sleeping lakebase's objects to go", lambda: not scratch_objects(lakebase))
        assert_migrated(lakebase)
