"""Deleted values leave all objects and disks, on the short timers of debug builds. `LAKEBASE_SEED` repeats a run."""

import os
import random
import time
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.decoded_files import is_image_layer, search
from lakebase_testing.jumping_clock import DAY, HOUR, JumpingClock
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.planted import MARK, Table, Way, delete, plant
from lakebase_testing.postgres import value
from lakebase_testing.waiting import PATIENCE_SECONDS, hold, wait_for

pytestmark = pytest.mark.promise("A day after the history has passed it, deleted data is in no object and on no disk")

DEADLINE_SECONDS = 12
_BALLAST_MIB = 32
"""Random bytes that are dropped. With their WAL, they alone would exceed the bound on the bucket."""
_SEARCH_PAUSE_SECONDS = 2


def erasing(*, replicas: int = 0, shards: int = 1) -> LocalLakebase:
    """A lakebase with the shortest history, yet to be started."""
    environment = {"LAKEBASE_TEST_ERASURE_SECONDS": str(DEADLINE_SECONDS)}
    # A replica's feedback would keep VACUUM from removing rows that were deleted a moment ago.
    parameters = {"hot_standby_feedback": "off"}
    lakebase = LocalLakebase(replicas=replicas, shards=shards, environment=environment, parameters=parameters)
    lakebase.change(retention={"history": "1s", "historySize": "1Mi", "undoFor": "1s"})
    return lakebase


def seeded(seed: int | None = None) -> random.Random:
    """The generator of a run; without a seed, a new one is drawn."""
    seed = int(os.environ.get("LAKEBASE_SEED") or seed or random.randrange(1, 1 << 32))
    print(f"LAKEBASE_SEED={seed}")
    return random.Random(seed)


def superuser(lakebase: LocalLakebase) -> str:
    """The connection string of the primary's superuser."""
    return superuser_dsn(lakebase.directory, lakebase.wait_status("a primary", lambda it: it.primary).primary)


def bucket(lakebase: LocalLakebase) -> Path:
    """The directory of the objects."""
    return Path(lakebase.directory.settings().object_storage_url.removeprefix("file://"))


def marks(tables: list[Table], *, doomed: bool) -> set[str]:
    """The marks of the doomed rows, or of the others."""
    return {mark for table in tables for mark in table.marks(doomed=doomed)}


def logged(tables: list[Table]) -> list[Table]:
    """The tables whose rows reach the bucket."""
    return [table for table in tables if table.is_logged]


def plant_in_images(lakebase: LocalLakebase, draw: random.Random) -> list[Table]:
    """Plants tables, and waits until their doomed values are in image layers. That also shows that the search finds them."""
    tables = plant(superuser(lakebase), "early", draw)
    wanted = marks([table for table in logged(tables) if table.way is not Way.ROLLBACK], doomed=True)

    def are_in_images() -> bool:
        found = search(bucket(lakebase), MARK)
        return all(any(map(is_image_layer, found.get(mark, ()))) for mark in wanted)

    wait_for("the values to be in image layers", are_in_images, interval_seconds_min=1, interval_seconds_max=1)
    return tables


def wait_erased(lakebase: LocalLakebase, tables: list[Table]) -> None:
    """Waits until one search finds no deleted value anywhere, and all other logged ones in the bucket.

    Overloaded cores may take longer than the short deadline. Nothing is written meanwhile, so what stays would stay for good.
    """
    hold(DEADLINE_SECONDS)
    end, root, objects = (time.monotonic() + PATIENCE_SECONDS, lakebase.directory.root, bucket(lakebase))
    while True:
        found = search(root, MARK)
        left = sorted(
            f"{path.relative_to(root)} has {mark}"
            for mark in marks(tables, doomed=True)
            for path in found.get(mark, ())
        )
        stored = {mark for mark, paths in found.items() if any(path.is_relative_to(objects) for path in paths)}
        missing = sorted(f"no object has {mark}" for mark in marks(logged(tables), doomed=False) - stored)
        if not left and not missing:
            return
        assert time.monotonic() < end, "\n".join((*missing, *left))
        hold(_SEARCH_PAUSE_SECONDS)


def bytes_below(root: Path) -> int:
    """The size of the files in a directory; those that go meanwhile do not count."""
    sizes = 0
    for path in root.rglob("*"):
        with suppress(FileNotFoundError):
            sizes += path.stat().st_size if path.is_file() else 0
    return sizes


@pytest.mark.parametrize("seed", [1, *[pytest.param(None, marks=pytest.mark.soak, id=f"drawn{n}") for n in range(4)]])
def test_deleted_values_leave_an_idle_lakebase_and_all_others_stay(seed: int | None) -> None:
    """Regression: dropped tables stayed in the bucket until later writes replaced their layers, and so for good."""
    draw = seeded(seed)
    with erasing(replicas=1, shards=2) as lakebase:
        dsn = superuser(lakebase)
        tables = plant_in_images(lakebase, draw)
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("create table ballast (bytes bytea)")
            for _ in range(_BALLAST_MIB):
                connection.execute("insert into ballast values (%b)", [draw.randbytes(1 << 20)])
            tables += plant(dsn, "late", draw)
            connection.execute("drop table ballast")
            position = value(connection, "select pg_current_wal_flush_lsn()::text")
        # The replica gets the pages into its cache.
        (name,) = (grant.name for grant in lakebase.status().computes if grant.name != lakebase.status().primary)
        replica = superuser_dsn(lakebase.directory, name)
        with psycopg.connect(replica, autocommit=True) as connection:
            has_replayed = f"select pg_last_wal_replay_lsn() >= '{position}'"
            wait_for("the replica to have the tables", lambda: value(connection, has_replayed))
        for table in logged(tables):
            table.check(replica, is_deleted=False)

        delete(dsn, tables, draw)
        wait_erased(lakebase, tables)

        with psycopg.connect(dsn) as connection:
            data_bytes = int(str(value(connection, "select sum(pg_database_size(oid)) from pg_database")))
        wait_for("the bucket to shrink", lambda: bytes_below(bucket(lakebase)) <= 1.5 * data_bytes)
        for table in tables:
            table.check(dsn, is_deleted=True)
        # A branch has no cache, so it reads the rewritten layers.
        cold = lakebase.branch("cold").superuser()
        for table in logged(tables):
            table.check(replica, is_deleted=True)
            table.check(cold, is_deleted=True)
        assert "it also stays in: branch cold" in lakebase.command("status").stdout


@pytest.mark.soak
def test_a_branch_keeps_its_values_until_it_is_deleted() -> None:
    """It shares the layers that its parent replaces."""
    draw = seeded()
    with erasing() as lakebase:
        early = plant_in_images(lakebase, draw)
        branch = lakebase.branch("keeper")
        late = plant(superuser(lakebase), "late", draw)

        delete(superuser(lakebase), early + late, draw)
        wait_erased(lakebase, late)

        assert "branch keeper" in lakebase.command("status").stdout
        for table in logged(early):
            table.check(branch.superuser(), is_deleted=False)
        branch.delete()
        wait_erased(lakebase, early + late)
        assert "keeper" not in lakebase.command("status").stdout


@pytest.mark.soak
def test_values_from_before_a_restore_are_erased_too() -> None:
    """The restored state has inherited their layers, and the state that was left has their WAL."""
    draw = seeded()
    with erasing() as lakebase:
        tables = plant_in_images(lakebase, draw)
        with lakebase.connect() as connection:
            lakebase.restore(str(value(connection, "select pg_current_wal_flush_lsn()::text")))
        tables += plant(superuser(lakebase), "late", draw)

        delete(superuser(lakebase), tables, draw)
        wait_erased(lakebase, tables)

        for table in logged(tables):
            table.check(superuser(lakebase), is_deleted=True)


@pytest.mark.soak
def test_sleeping_storage_wakes_to_erase_without_postgresql() -> None:
    """The history outlasts the time for which anything runs. The first sleep leaves the unlogged tables in objects."""
    draw, lakebase = seeded(), erasing()
    clock = JumpingClock(lakebase, behind_seconds=2 * DAY)
    lakebase.change(retention={"history": "1h", "historySize": "1Mi"})
    with lakebase:
        tables = plant(superuser(lakebase), "early", draw)
        lakebase.change_compute(sleepAfter="5s", storageSleepAfter="5s")
        lakebase.up()
        lakebase.wait_asleep()
        with lakebase.connect():
            delete(superuser(lakebase), tables, draw)
        term = lakebase.wait_status("the sleep of all storage", lambda it: it.is_without_safekeepers, 120).term
        assert marks(logged(tables), doomed=True) <= search(bucket(lakebase), MARK).keys()

        clock.jump(13 * HOUR)
        wait_erased(lakebase, tables)

        assert lakebase.status().term == term
        with lakebase.connect():
            for table in tables:
                table.check(superuser(lakebase), is_deleted=True)
