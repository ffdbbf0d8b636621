"""A month of a lakebase, in minutes: its clock jumps, and its periods keep their defaults (`docs/internals/timers.md`)."""

import time
import uuid
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.jumping_clock import DAY, HOUR, JumpingClock
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase
from lakebase_testing.orders import Seen, create_orders, look, overwrite
from lakebase_testing.postgres import Connection
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.soak

DAYS = 32
DAY_SECONDS = 23 * HOUR
"""Short enough that each day's morning is still in the history at its end."""
DORMANT_SECONDS = 170 * DAY
"""The lakebase sleeps for this long first, so that its certificates are due in the middle of the month."""
ROWS = 2000
KEEP = {"last": 2, "daily": 3, "weekly": 3}
JOBS_SECONDS = 300


class Month:
    """A lakebase, and what its clients know that it must have."""

    def __init__(self, lakebase: LocalLakebase, clock: JumpingClock) -> None:
        self.lakebase, self.clock = lakebase, clock
        self.ledger: set[tuple[int, int]] = set()
        """Day and id of each row that was committed, and not taken back by a restore."""
        self.verified_numbers: set[int] = set()
        self.branches: dict[str, tuple[LocalBranch, Seen]] = {}
        with self.connect() as connection:
            create_table(connection)
            create_orders(connection, ROWS)
            connection.execute("create table ledger (day int, id bigint, primary key (day, id))")
            self.morning = self.evening = look(connection)

    def connect(self) -> Connection:
        """Connects through the pooler, which waits for a lakebase that sleeps."""
        return psycopg.connect(self.lakebase.dsn(pooler=True), autocommit=True)

    def live(self, day: int, under_load: Callable[[], object], at_night: Callable[[], object]) -> None:
        """Lets a day pass under load, and judges all rows."""
        dsn = self.lakebase.dsn(pooler=True)
        with self.connect() as connection:
            self.judge(connection)
            self.morning = look(connection)
            overwrite(connection, ROWS)
            self.evening = look(connection)
        with Inserters(lambda: dsn, threads=2) as inserters:
            wait_for("the day's first commits", lambda: inserters.count() >= 10)
            self.jump(DAY_SECONDS)
            # PostgreSQL's own timer has not jumped, and replicas start from the last checkpoint.
            self.lakebase.administer(self.lakebase.status().primary, "psql", "--command=checkpoint")
            under_load()
            ended_at = time.monotonic()
            wait_for("the day's last commits", lambda: len(inserters.sent_after(ended_at)) >= 10)
        with self.connect() as connection:
            stored = stored_ids(connection)
            assert inserters.ids() <= stored
            connection.execute("insert into ledger select %s, id from acknowledged", (day,))
            connection.execute("truncate acknowledged")
        self.ledger |= {(day, each) for each in stored}
        at_night()

    def judge(self, connection: Connection) -> None:
        """Asserts that a database has exactly the rows that clients know of."""
        assert look(connection).checksum == self.evening.checksum
        assert set(connection.execute("table ledger").fetchall()) == self.ledger

    def jump(self, seconds: int) -> None:
        """Puts the clock forward while no job runs, which would exceed its time limit. Waits for the jobs that become due."""
        self.lakebase.wait_status("backups and verifications to end", self._are_jobs_done, JOBS_SECONDS)
        self.clock.jump(seconds)
        self.lakebase.wait_status("the backups and verifications that are due", self._are_jobs_done, JOBS_SECONDS)

    def _are_jobs_done(self, status: ClusterStatus) -> bool:
        if status.backup is None:
            return False
        jobs = (status.backup.backups, status.backup.proofs)
        assert [job.problem for job in jobs] == ["", ""]
        if status.backup.last_proven is not None:
            assert status.backup.last_proven.scope == "", "a small lakebase is checked whole"
            self.verified_numbers.add(status.backup.last_proven.number)
        is_idle = all(not job.running and not job.is_requested and job.next_ms > self.clock.now_ms() for job in jobs)
        return is_idle and status.holds("BackedUp") and status.holds("BackupProven")

    def branch(self, name: str, *options: str) -> None:
        """Makes a branch as of 23 hours ago."""
        self.branches[name] = self.lakebase.branch(name, "--at", self.morning.time, *options), self.morning

    def read_branch(self, name: str) -> None:
        """Reads a branch with a new compute, long after its parent has given up that moment."""
        branch, seen = self.branches[name]
        wait_for("the branch to sleep", lambda: branch.status().holds("Asleep"))
        with branch.connect() as connection:
            assert look(connection).checksum == seen.checksum

    def wait_expired(self, name: str) -> None:
        """Waits until a branch has expired."""
        self.lakebase.wait_status(
            f"{name} to expire",
            lambda status: all(each.state is BranchState.EXPIRED for each in status.branches if each.name == name),
        )

    def restore_and_undo(self) -> None:
        """Goes back by 23 hours, and returns 23 hours later."""
        self.lakebase.restore(self.morning.time)
        with self.connect() as connection:
            assert look(connection).checksum == self.morning.checksum
        self.jump(DAY_SECONDS)
        self.lakebase.undo()

    def restore(self) -> None:
        """Takes the last day back for good."""
        self.lakebase.restore(self.morning.time)
        today, _ = max(self.ledger)
        self.evening, self.ledger = self.morning, {row for row in self.ledger if row[0] != today}

    def sleep(self, seconds: int) -> None:
        """Lets time pass in sleep."""
        self.lakebase.wait_asleep()
        self.jump(seconds)
        assert self.lakebase.status().is_asleep

    def lose_primary(self) -> None:
        """Kills the primary, and waits for the next one."""
        term = self.lakebase.status().term
        self.lakebase.command("kill", "primary", "--lose-disk")
        self.lakebase.wait_failover(term)

    def lose_page_server(self) -> None:
        """Kills a page server, whose successor has only what is in object storage."""
        grant = self.lakebase.status().serving_shards[0]
        self.lakebase.command("kill", page_server(NAME, grant.shard), "--lose-disk")
        self.lakebase.wait_page_server(grant.shard, grant.generation)


@pytest.mark.promise("By default a mistake of any size can be taken back for a day, and older history is given up")
def test_a_month_loses_no_row_and_leaves_no_garbage(tmp_path: Path) -> None:
    """Regression: no test outlived the first ten minutes of a page server, so none saw what the default history gives up."""
    backups = tmp_path / "backups"
    with LocalLakebase(replicas=1, up=False) as lakebase:
        clock = JumpingClock(lakebase, behind_seconds=DORMANT_SECONDS + 40 * DAY)
        backup = {"to": {"url": f"file://{backups}"}, "schedule": "@daily", "keep": KEEP, "renewAfter": "2w"}
        lakebase.change(pooler={}, backup=backup, retention={"historySize": "1Mi"})
        lakebase.change_compute(sleepAfter="15s")
        lakebase.up()
        month = Month(lakebase, clock)
        month.sleep(DORMANT_SECONDS)
        began_ms = clock.now_ms()
        under_load: dict[int, Callable[[], object]] = {
            2: lambda: month.branch("week"),
            3: lambda: leave_hold(backups, lakebase.status(), clock),
            4: month.lose_primary,
            7: lambda: month.read_branch("week"),
            8: lambda: lakebase.reshard(2),
            10: lambda: month.wait_expired("week"),
            14: lambda: month.branch("kept", "--expires-after=never"),
            15: month.lose_page_server,
            22: lambda: lakebase.reshard(1),
            25: lambda: month.read_branch("kept"),
            26: lambda: month.branches["kept"][0].delete(),
            31: month.lose_page_server,
            32: month.lose_primary,
        }
        at_night = {5: month.restore_and_undo, 11: lambda: month.sleep(3 * DAY), 18: month.restore}

        for day in range(1, DAYS + 1):
            month.live(day, under_load.get(day, lambda: None), at_night.get(day, lambda: None))
            print(f"day {day}: {lakebase.status().history}")

        with month.connect() as connection:
            month.judge(connection)
            status = lakebase.wait_ready()
            lakebase.administer(status.primary, "pg_amcheck", "--install-missing", "--heapallindexed", "app")
            lakebase.command("backup")
        assert len(month.verified_numbers) >= 4
        assert_no_garbage(lakebase, clock, backups)
        for name in ("operator", *(grant.name for grant in status.safekeepers)):
            issued, _ = lifetime((lakebase.directory.certificates / f"{name}.pem").read_text())
            assert issued * 1000 > began_ms, f"the certificate of {name} was not renewed"

    with LocalLakebase(up=False) as restored:
        restored.change(bootstrap={"restore": {"from": f"file://{backups}"}})
        restored.up()
        with restored.connect() as connection:
            month.judge(connection)


def leave_hold(backups: Path, status: ClusterStatus, clock: JumpingClock) -> None:
    """Holds the newest backup for two days, as a verification does that is killed (`docs/formats/backups.md`)."""
    assert status.identity is not None
    holds = backups / status.identity.cluster / "holds"
    holds.mkdir(exist_ok=True)
    newest = max(backups.glob("*/backups/*")).name
    (holds / f"{newest}_{uuid.uuid4()}_{clock.now_ms() // 1000 + 2 * DAY}").touch()


def assert_no_garbage(lakebase: LocalLakebase, clock: JumpingClock, backups: Path) -> None:
    """Asserts that old history, kept states, holds, backups and archived WAL are gone."""
    status = lakebase.wait_status("the history's reach", lambda status: status.history and status.history.begins_ms)
    assert status.history is not None
    assert status.identity is not None
    assert DAY <= (clock.now_ms() - status.history.begins_ms) / 1000 <= 4 * DAY
    assert status.kept == ()
    assert all(int(hold.name.split("_")[2]) * 1000 > clock.now_ms() for hold in backups.glob("*/holds/*"))
    assert KEEP["daily"] < len(list(backups.glob("*/backups/*"))) <= sum(KEEP.values())
    segments = list(lakebase.directory.root.glob("objects/*/*/wal/*"))
    assert {path.parts[-3] for path in segments} <= {status.identity.branch}
    assert len(segments) <= 3
