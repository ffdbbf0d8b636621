"""Five years in 2,000 rounds of 22 hours: nothing may grow, and no commit may be lost. `LAKEBASE_ROUNDS` sets another number.

Each round has a change of the primary or a wake, a branch and a backup, all at once and under load. The verdict needs 100 rounds.
Some bounded lists fill for 256 rounds, so in a short run it reports those as grown.
"""

import json
import multiprocessing
import os
import ssl
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from failovers.clients import SigningInserters
from failovers.run import first_of_another
from failovers.verdict import overlaps, reigns
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import procfs
from lakebase_operator.resources.site import Port
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.failures import LOGS
from lakebase_testing.forked_command import run_forked
from lakebase_testing.jumping_clock import DAY, HOUR, JumpingClock
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase
from lakebase_testing.postgres import Connection
from lakebase_testing.waiting import wait_for
from years.gauges import measure
from years.verdict import read_samples, trends

pytestmark = [pytest.mark.soak, pytest.mark.timeout(6 * 3600)]

ROUNDS = int(os.environ.get("LAKEBASE_ROUNDS", "2000"))
ROUND_SECONDS = 22 * HOUR
RENEWALS = 20
SAMPLES = LOGS / "years.jsonl"
JOBS_SECONDS = 300
# A wake is the slowest change, since the lakebase must first be idle for five seconds.
CHANGES = ("kill", "switchover", "kill", "kill", "wake", "kill", "switchover", "kill", "kill", "kill")


class Years:
    """A lakebase, and what its clients know that it must have."""

    def __init__(self, lakebase: LocalLakebase, clock: JumpingClock) -> None:
        self.lakebase, self.clock, self.dsn = lakebase, clock, lakebase.dsn()
        self.ledger: set[tuple[int, int, int]] = set()
        """Number of each round, with the count and the sum of its ids. The rows go, so that the data keeps its size."""
        with lakebase.connect() as connection:
            create_table(connection)
            connection.execute("create table ledger (round int primary key, count int, sum bigint)")
        # Loading a command takes a third of a round's CPU time, so commands are forked. Only a new fork server can get the clock.
        preload = ("LD_PRELOAD", lakebase.environment["LD_PRELOAD"])
        self.forkers = ProcessPoolExecutor(2, multiprocessing.get_context("spawn"), os.putenv, preload)

    def command(self, *arguments: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        line = ["local", *arguments, "--dir", str(self.lakebase.directory.root)]
        done = self.forkers.submit(run_forked, line, os.environ | self.lakebase.environment, JOBS_SECONDS).result()
        assert done.returncode == 0, done
        return done.stdout

    def live(self, number: int) -> dict[str, float]:
        """Lets a round pass, and judges its commits; returns the time that the new primary took."""
        change = CHANGES[number % len(CHANGES)]
        with ThreadPoolExecutor(1) as beside, SigningInserters(lambda: self.dsn, threads=2) as inserters:
            inserters.wait_more(10)
            before = self.wait_well()
            self.clock.jump(ROUND_SECONDS)
            branch = beside.submit(self.branch, f"round-{number}", inserters.ids())
            if change == "wake":
                inserters.end()
                self.lakebase.wait_asleep()
                began_at = time.monotonic()
                self.lakebase.connect().close()
                seconds = time.monotonic() - began_at
            else:
                seconds = self.replace_primary(change, before, inserters)
            branch.result()
            after = self.wait_well()
        assert after.term > before.term
        assert _backup_number(after) > _backup_number(before)
        assert overlaps(reigns(inserters.signed())) == []
        with self.lakebase.connect() as connection:
            self.judge(connection, inserters.ids())
            stored = stored_ids(connection)
            with connection.transaction():
                connection.execute("insert into ledger select %s, count(*), sum(id) from acknowledged", (number,))
                connection.execute("truncate acknowledged")
        self.ledger.add((number, len(stored), sum(stored)))
        return {f"seconds of a {change}": seconds}

    def judge(self, connection: Connection, acknowledged: set[int]) -> None:
        """Asserts that a database has all earlier rounds, and these ids of the present one."""
        assert set(connection.execute("table ledger").fetchall()) == self.ledger
        assert acknowledged - stored_ids(connection) == set()

    def replace_primary(self, change: str, before: ClusterStatus, inserters: SigningInserters) -> float:
        """Returns the seconds until another server acknowledges a commit."""
        began_at = time.monotonic()
        if change == "kill":
            procfs.kill_trees([self.lakebase.process(before.primary)])
        else:
            self.command("switchover")
        first = wait_for("a commit of the next primary", lambda: first_of_another(inserters.signed()))
        return first.acknowledgement.received_at - began_at

    def branch(self, name: str, acknowledged: set[int]) -> None:
        """Makes a branch, reads and changes it, and deletes it."""
        branch = LocalBranch(self.lakebase, name, self.command("branch", "--name", name).splitlines()[-1])
        with branch.connect() as connection:
            self.judge(connection, acknowledged)
            connection.execute("delete from ledger")
        self.command("branch", "--name", name, "--delete")

    def wait_well(self) -> ClusterStatus:
        """Waits for the replica, and for the end of all jobs, which would exceed their time limits at the next jump."""

        def is_well(status: ClusterStatus) -> bool:
            if status.backup is None or status.failover is not None or status.phase != "Ready":
                return False
            jobs = (status.backup.backups, status.backup.proofs)
            assert [job.problem for job in jobs] == ["", ""]
            is_idle = all(not it.running and not it.is_requested and it.next_ms > self.clock.now_ms() for it in jobs)
            return is_idle and status.members.replicas == "1/1"

        return self.lakebase.wait_status("the replica, and the backup that is due", is_well, JOBS_SECONDS)

    def renew_certificates(self) -> None:
        """Makes all certificates due by removing their keys; waits until the members present new ones."""
        status, directory = self.wait_well(), self.lakebase.directory
        members = [page_server(NAME, 0), *(grant.name for grant in (*status.computes, *status.safekeepers))]
        ports = [directory.ports.all()[f"{member} {Port.ADMIN}"] for member in members]
        readers: list[Callable[[], str]] = [partial(ssl.get_server_certificate, ("127.0.0.1", port)) for port in ports]
        readers.append((directory.certificates / "operator.pem").read_text)
        old = {read() for read in readers}
        for key in directory.certificates.glob("*.key"):
            if key.name != "ca.key":
                key.unlink()
        wait_for("new certificates", lambda: old.isdisjoint(read() for read in readers))


def _backup_number(status: ClusterStatus) -> int:
    assert status.backup is not None
    assert status.backup.last is not None
    return status.backup.last.number


@pytest.mark.promise("Many failovers in a row, also within a bulk load, lose no commit")
def test_five_years_lose_no_commit_and_leave_nothing_behind(tmp_path: Path) -> None:
    """Whatever is kept for each term, branch, backup or certificate needs a bound, or an old lakebase stops working."""
    backups = tmp_path / "backups"
    LOGS.mkdir(parents=True, exist_ok=True)
    with LocalLakebase(replicas=1, up=False) as lakebase, SAMPLES.open("w") as samples:
        clock = JumpingClock(lakebase, behind_seconds=ROUNDS * ROUND_SECONDS + DAY)
        schedule = {"schedule": "0 */12 * * *", "keep": {"last": 2, "daily": 3}, "prove": "monthly"}
        lakebase.change(backup={"to": {"url": f"file://{backups}"}, "stream": True, **schedule})
        lakebase.change(retention={"historySize": "1Mi"})
        lakebase.change_compute(sleepAfter="5s")
        lakebase.up()
        years = Years(lakebase, clock)

        for number in range(1, ROUNDS + 1):
            times = years.live(number)
            with lakebase.connect() as connection:
                # An open transaction keeps the lakebase awake.
                connection.execute("begin")
                if number % max(ROUNDS // RENEWALS, 1) == 0:
                    years.renew_certificates()
                print(json.dumps(measure(lakebase, backups) | times), file=samples, flush=True)

        years.forkers.shutdown()
        lakebase.administer(years.wait_well().primary, "pg_amcheck", "--install-missing", "--heapallindexed", "app")
        lakebase.command("backup")

    with LocalLakebase(up=False) as restored:
        restored.change(bootstrap={"restore": {"from": f"file://{backups}"}})
        restored.up()
        with restored.connect() as connection:
            years.judge(connection, set())
    found = trends(read_samples(SAMPLES))
    print(*found, sep="\n")
    assert [str(trend) for trend in found if trend.has_grown] == []
