"""`psql --at`, `history --table`, `recover` and `revert` beside sleep, backups, a split and a restore."""

import json
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from threading import Event

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_testing.local import LocalLakebase
from lakebase_testing.mistakes import wide_table
from lakebase_testing.postgres import number, value
from lakebase_testing.waiting import hold, wait_for

BLOCKS = 1500
"""So many that `revert` reads the WAL, which needs the safekeepers."""
SLEEP_SECONDS = 5
PATIENCE_SECONDS = 480

Run = Callable[..., tuple[str, str]]
"""Runs a command that must succeed, and returns its output and its remarks."""


@dataclass(frozen=True)
class Mistake:
    """A transaction that deleted the row 7 of a new table. The row 8 was deleted later."""

    table: str
    xid: str
    before: str
    after: str
    """A time just before the mistake, and one after both deletions."""


@pytest.fixture(scope="module")
def lakebase(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalLakebase]:
    """Everything sleeps after the shortest permitted time, the temporary branches too."""
    made = LocalLakebase()
    made.change_compute(sleepAfter=f"{SLEEP_SECONDS}s", storageSleepAfter=f"{SLEEP_SECONDS}s")
    made.change(pooler={}, backup={"to": {"url": f"file://{tmp_path_factory.mktemp('backups')}"}})
    with made:
        yield made


def make_mistake(lakebase: LocalLakebase, table: str) -> Mistake:
    """Returns when the page servers have its commits."""
    now = "SELECT to_json(clock_timestamp()) #>> '{}'"
    with lakebase.connect() as connection:
        connection.execute(wide_table(table, BLOCKS).encode())
        before = str(value(connection, now))
        xid = str(value(connection, f"DELETE FROM {table} WHERE id = 7 RETURNING txid_current()"))
        connection.execute(f"DELETE FROM {table} WHERE id = 8".encode())
        after = str(value(connection, now))
        for grant in lakebase.settled().serving_shards:
            lakebase.wait_page_server(grant.shard, after_generation=0)
    return Mistake(table, xid, before, after)


def plainly(lakebase: LocalLakebase) -> Run:
    """Runs commands without interference."""

    def run(*arguments: str) -> tuple[str, str]:
        with lakebase.spawn(*arguments) as command:
            told, remarks = command.communicate(timeout=PATIENCE_SECONDS)
        assert command.returncode == 0, remarks
        return told, remarks

    return run


def undo(lakebase: LocalLakebase, run: Run, mistake: Mistake, *, has_wal: bool = True) -> None:
    """Runs all four commands, and judges their results."""
    table, xid = mistake.table, mistake.xid
    seen, _ = run("psql", "--at", mistake.before, "-Atc", f"SELECT count(*) FROM {table}, pg_sleep(1)")
    assert seen == f"{BLOCKS}\n"

    listing = json.loads(run("history", "--table", table, "--since", mistake.before, "--json")[0])
    if has_wal:
        assert ([it["deleted"] for it in listing["entries"]], listing["remarks"]) == ([1, 1], [])
        assert str(listing["entries"][0]["transaction"]) == xid
    else:
        assert listing["entries"] == []
        assert "a restore" in listing["remarks"][0], listing

    run("recover", "--table", table, "--before", xid)
    _, remarks = run("revert", xid, "--apply")
    assert ("WAL" not in remarks) == has_wal, remarks
    with lakebase.connect() as connection:
        assert number(connection, f"SELECT count(*) FROM recovered_{xid}.{table}") == BLOCKS
        assert value(connection, f"SELECT array_agg(id ORDER BY id) FROM {table} WHERE id IN (6, 7, 8)") == [6, 7]


def sleep(lakebase: LocalLakebase) -> None:
    """Each command finds no process running, and later stands still for longer than computes and storage stay awake.

    Regression: the lakebase and the branches fell asleep between two sessions of a command.
    """
    mistake, supervisor = make_mistake(lakebase, "slept"), lakebase.directory.supervisor
    safekeepers = [grant.name for grant in lakebase.status().safekeepers]
    # A word in the command line of a program that the command starts in the middle of its work.
    middles = {"psql": "pg_sleep", "history": "read-wal", "recover": "lakebase_undo_", "revert": "lakebase_undo_"}

    def run(verb: str, *arguments: str) -> tuple[str, str]:
        wait_for("the safekeepers to stop", lambda: not any(map(supervisor.state, safekeepers)), PATIENCE_SECONDS)
        with lakebase.spawn(verb, *arguments) as command:

            def is_in_the_middle() -> bool:
                assert command.poll() is None, command.communicate()
                return any(middles[verb] in " ".join(procfs.command(it.pid)) for it in procfs.descendants(command.pid))

            wait_for(f"the middle of {verb}", is_in_the_middle, PATIENCE_SECONDS, interval_seconds_max=0.03)
            command.send_signal(signal.SIGSTOP)
            try:
                hold(3 * SLEEP_SECONDS)
            finally:
                command.send_signal(signal.SIGCONT)
            told, remarks = command.communicate(timeout=PATIENCE_SECONDS)
        assert command.returncode == 0, remarks
        return told, remarks

    undo(lakebase, run, mistake)


def backups(lakebase: LocalLakebase) -> None:
    """One backup follows the other until the commands have ended."""
    mistake, run, has_ended = make_mistake(lakebase, "backed_up"), plainly(lakebase), Event()

    def back_up() -> None:
        while not has_ended.is_set():
            run("backup")

    with ThreadPoolExecutor() as threads:
        backing_up = threads.submit(back_up)
        try:
            lakebase.wait_status("a running backup", lambda it: it.backup and it.backup.backups.running)
            undo(lakebase, run, mistake)
        finally:
            has_ended.set()
        backing_up.result()


def split(lakebase: LocalLakebase) -> None:
    """The page server that saw the mistake is gone."""
    mistake = make_mistake(lakebase, "split")
    lakebase.reshard(2)
    undo(lakebase, plainly(lakebase), mistake)


def restore(lakebase: LocalLakebase) -> None:
    """The restore keeps one mistake, without its WAL, and discards another, whose ID a later transaction gets.

    The rows that a preview has kept are still used for a mistake that the restore has kept, and never for a discarded one.
    """
    previewed, kept, run = make_mistake(lakebase, "previewed"), make_mistake(lakebase, "kept"), plainly(lakebase)
    with lakebase.connect() as connection:
        # After a restore, IDs continue with the next page of pg_xact, here at 32,768. The commands use fewer than 500.
        connection.execute("DO $$ BEGIN WHILE txid_current() < 32768 + 500 LOOP COMMIT; END LOOP; END $$")
    lost = make_mistake(lakebase, "lost")
    for mistake in (previewed, lost):
        run("revert", mistake.xid)
    lakebase.restore(kept.after)

    assert "looking for the rows" not in run("revert", previewed.xid, "--apply")[1]
    with lakebase.connect() as connection:
        assert value(connection, "SELECT array_agg(id ORDER BY id) FROM previewed WHERE id IN (6, 7, 8)") == [6, 7]
    undo(lakebase, run, kept, has_wal=False)
    for arguments, cause in {
        ("psql", "--at", lost.before, "-c", "SELECT 1"): "left by the restore",
        ("history", "--table", lost.table): "has no table lost",
        ("recover", "--table", lost.table, "--before", lost.xid): "discarded by a restore",
        ("revert", lost.xid, "--apply"): "discarded by a restore",
    }.items():
        refused = lakebase.command(*arguments, check=False)
        assert (refused.returncode, cause in refused.stderr) == (1, True), refused.stderr

    with lakebase.connect() as connection:
        while number(connection, "UPDATE kept SET v = 'later' WHERE id = 0 RETURNING txid_current()") < int(lost.xid):
            pass
        for grant in lakebase.settled().serving_shards:
            lakebase.wait_page_server(grant.shard, after_generation=0)
    assert "which that restore discarded" in lakebase.command("revert", lost.xid, check=False).stderr


@pytest.mark.soak
@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.parametrize("operation", [sleep, backups, split, restore])
def test_undoing_gives_the_right_result_or_names_the_cause(
    lakebase: LocalLakebase, operation: Callable[[LocalLakebase], None]
) -> None:
    """A mistake does not wait for a quiet moment."""
    operation(lakebase)
