"""Branches without any process, while their lakebase changes and loses a disk."""

import shutil
from collections.abc import Iterator

import psycopg
import pytest

from lakebase_operator.naming import page_server
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.local import LocalBranch, LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

ROWS = 20_000
_SUM = "select count(*) || ' ' || min(note) || ' ' || max(note) from notes"
_SLEEP_SECONDS_MAX = 120


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Everything sleeps after the shortest permitted time."""
    made = LocalLakebase()
    made.change_compute(sleepAfter="5s", storageSleepAfter="5s")
    with made:
        with made.connect() as connection:
            connection.execute(
                f"create table notes as select n, 'first' as note from generate_series(1, {ROWS}) n".encode()
            )
        yield made


@pytest.fixture(scope="module")
def branches(lakebase: LocalLakebase) -> dict[str, LocalBranch]:
    """By what `_SUM` gives: one that has changed half of the rows, and in a soak run one with only its parent's pages."""
    untouched = {f"{ROWS} first first": lakebase.branch("untouched")} if IS_SOAK else {}
    changed = lakebase.branch("changed")
    with changed.connect() as connection:
        connection.execute("update notes set note = 'own' where n > %s", [ROWS // 2])
    return untouched | {f"{ROWS} first own": changed}


def answer(database: LocalLakebase | LocalBranch) -> object:
    """Wakes a database, and sums up its rows."""
    with psycopg.connect(database.dsn()) as connection:
        return value(connection, _SUM)


def wait_without_members(lakebase: LocalLakebase) -> None:
    """Waits until no safekeeper has a process, which is after the last compute and page server."""
    names = [grant.name for grant in lakebase.status().safekeepers]
    supervisor = lakebase.directory.supervisor
    wait_for("the safekeepers to stop", lambda: not any(map(supervisor.state, names)), _SLEEP_SECONDS_MAX)


@pytest.mark.promise("A safekeeper's disk that is lost during sleep is replaced without a client")
@pytest.mark.promise("Sleeping branches keep their rows while their parent compacts, splits and is restored")
def test_branches_wake_with_their_rows_after_compaction_split_restore_and_a_lost_disk(
    lakebase: LocalLakebase, branches: dict[str, LocalBranch]
) -> None:
    """Their layers are named only by manifests that no process holds.

    Every log gets the new safekeeper, so each still commits without a second one.
    """
    with lakebase.connect() as connection:
        for branch in branches.values():
            wait_for("the branch's sleep", lambda it=branch: it.status().is_without_safekeepers, _SLEEP_SECONDS_MAX)
        admin = lakebase.admin(page_server("demo", lakebase.status().shards[0].shard))
        for note in ("second", "third"):
            connection.execute("update notes set note = %s", [note])
            position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            assert admin.call("POST", "/v1/freeze").status == 200
        assert admin.call("POST", "/v1/compact").status == 200
        lakebase.reshard(2)
        connection.execute("drop table notes")
        lakebase.restore(position)
    assert all(branch.status().is_without_safekeepers for branch in branches.values())
    wait_without_members(lakebase)
    shown = lakebase.command("status", "--verbose").stdout
    assert (shown.count("  stopped  "), "silent" in shown) == (3, False)

    shutil.rmtree(lakebase.directory.volume("demo-sk-0"))

    for database in (lakebase, *branches.values()):
        wait_for(
            "the new safekeeper in every log",
            lambda it=database: [one.member for one in it.status().safekeepers] == [2, 3, 4],
            _SLEEP_SECONDS_MAX,
        )
    wait_without_members(lakebase)
    lakebase.directory.supervisor.hold("demo-sk-1")
    term = lakebase.status().term
    assert {answer(branch): branch for branch in branches.values()} == branches
    for branch in branches.values():
        with branch.connect() as connection:
            connection.execute("create table later ()")
    assert (lakebase.status().term, lakebase.status().is_storage_asleep) == (term, True)
    assert answer(lakebase) == f"{ROWS} third third"
