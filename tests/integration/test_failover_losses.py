"""The operator's behaviour after an old copy was restored: of its own status, or of safekeepers' disks."""

import shutil
import signal
from collections.abc import Sequence
from typing import cast

import psycopg
import pytest

from lakebase_operator.platform.local.members import Phase
from lakebase_testing.admin import Json
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.local import LocalLakebase, load, time_of_first_write
from lakebase_testing.postgres import Connection, parse_lsn, value
from lakebase_testing.waiting import hold, wait_for


def test_a_status_restored_from_a_backup_takes_no_term_back() -> None:
    """The terms on the safekeepers count: no term that was granted after the backup is granted again to another writer."""
    with LocalLakebase(replicas=1) as lakebase:
        lakebase.wait_status("a replica", lambda s: s.members.replicas == "1/1")
        status = lakebase.directory.root / "store" / "status.json"
        backup = status.read_text()
        with lakebase.connect() as connection:
            connection.execute("create table t as select 1 i")
        old = lakebase.status()
        lakebase.command("kill", "primary")
        lakebase.wait_failover(old.term)
        granted = lakebase.wait_status("the next primary", lambda s: s.failover is None and s.phase == "Ready")
        time_of_first_write(lakebase.dsn(), "insert into t values (2)")

        status.write_text(backup)

        after = lakebase.wait_status(
            "a term that is not taken back",
            lambda s: s.term >= granted.term and s.failover is None and s.phase == "Ready",
        )
        time_of_first_write(lakebase.dsn(), "insert into t values (3)")
        with lakebase.connect() as connection:
            rows = connection.execute("select distinct i from t order by i").fetchall()

    assert old.term < granted.term <= after.term
    assert rows == [(1,), (2,), (3,)]


def end(lakebase: LocalLakebase, members: Sequence[str]) -> None:
    """Kills members, and keeps the supervisor from starting them again."""
    for name in members:
        lakebase.directory.supervisor.hold(name)
    for name in members:
        if lakebase.state(name).phase is Phase.RUNNING:
            lakebase.kill(name)
    for name in members:
        wait_for(f"the end of {name}", lambda name=name: lakebase.state(name).phase is Phase.ENDED)


def let_follow(lakebase: LocalLakebase, safekeeper: str, connection: Connection) -> None:
    """Lets a safekeeper start again, and waits until it has a newer commit."""
    lakebase.directory.supervisor.release(safekeeper)
    connection.execute("insert into t values (0)")
    committed = parse_lsn(str(lakebase.admin(lakebase.status().primary).get("/v1/status")["commit_lsn"]))

    def has_it() -> bool:
        status = lakebase.admin(safekeeper).try_get("/v1/status")
        held = [] if status is None else cast("list[Json]", status["logs"])
        return any(parse_lsn(str(log["flush_lsn"])) >= committed for log in held)

    wait_for(f"{safekeeper} to follow", has_it)


def logs(lakebase: LocalLakebase) -> str:
    """The logs of all members."""
    return "".join(log.read_text(errors="replace") for log in lakebase.directory.root.glob("*/*/log"))


def test_a_log_that_ends_below_a_commit_stops_the_failover() -> None:
    """Two of three safekeepers were restored from old copies, and lack commits that clients have. The operator must not promote a
    primary with such a log: a condition tells people to look.
    """
    with LocalLakebase(replicas=1) as lakebase:
        lakebase.wait_status("a replica", lambda s: s.members.replicas == "1/1")
        with lakebase.connect() as connection:
            connection.execute("create table t (i int)")
            hold(1)
            end(lakebase, ["demo-sk-0"])
            copies = {name: lakebase.root / f"copy-of-{name}" for name in ("demo-sk-0", "demo-sk-1")}
            shutil.copytree(lakebase.directory.volume("demo-sk-0"), copies["demo-sk-0"])
            let_follow(lakebase, "demo-sk-0", connection)
            end(lakebase, ["demo-sk-1"])
            shutil.copytree(lakebase.directory.volume("demo-sk-1"), copies["demo-sk-1"])
            let_follow(lakebase, "demo-sk-1", connection)
            connection.execute("insert into t select generate_series(1, 1000)")
        before = lakebase.status()
        # The operator learns of the later commit from the page servers.
        for shard in before.shards:
            lakebase.wait_page_server(shard.shard, shard.generation - 1)

        # The primary comes last, or the operator could fence the safekeepers while their log is still whole.
        end(lakebase, ["demo-sk-0", "demo-sk-1", "demo-sk-2", before.primary])
        for name, copy in copies.items():
            shutil.rmtree(lakebase.directory.volume(name))
            copy.rename(lakebase.directory.volume(name))
        lakebase.directory.supervisor.release("demo-sk-0")
        lakebase.directory.supervisor.release("demo-sk-1")

        stopped = lakebase.wait_status(
            "the condition Degraded",
            lambda s: any(
                (c.type, c.status, c.reason) == ("Degraded", "True", "EndOfLogBelowCommit") for c in s.conditions
            ),
        )
        hold(3)
        still = lakebase.status()
        picture = lakebase.command("status").stdout

        # A person accepts the loss. But page servers have applied the lost commits, so a new writer must not use their positions
        # again.
        with lakebase.spawn("failover", "--force", "--accept-lost-commits") as asking:
            wait_for("a compute to refuse", lambda: "page servers have applied committed WAL" in logs(lakebase))
            asking.send_signal(signal.SIGINT)
            asking.communicate(timeout=120)
        with pytest.raises(AssertionError, match="no write"):
            time_of_first_write(lakebase.dsn(), "insert into t values (0)", 3)

    assert stopped.failover is not None
    assert stopped.failover.phase.value == "stopped"
    assert still.failover == stopped.failover
    assert still.failovers == before.failovers
    assert "EndOfLogBelowCommit" in picture


@pytest.mark.soak
def test_the_most_advanced_replica_takes_over() -> None:
    """A replica that lags far behind is not promoted although it answers. It catches up afterwards without a copy: both replicas
    have every row.
    """
    with LocalLakebase(replicas=2) as lakebase:
        before = lakebase.wait_status("two replicas", lambda s: s.members.replicas == "2/2")
        behind, other = (grant.name for grant in before.computes if grant.name != before.primary)
        with lakebase.connect() as connection:
            create_table(connection)
        with load(lakebase) as inserters:
            lakebase.administer(behind, "psql", "--command", "select pg_wal_replay_pause()", "app")
            with lakebase.connect() as connection, psycopg.connect(lakebase.direct(other), autocommit=True) as reader:
                connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 20000) i")
                wait_for("the table on the other", lambda: value(reader, "select to_regclass('t') is not null") is True)
            lakebase.command("kill", "primary")
            record = lakebase.wait_failover(before.term)
            lakebase.administer(behind, "psql", "--command", "select pg_wal_replay_resume()", "app")
            lakebase.wait_status("two replicas", lambda s: s.members.replicas == "2/2" and s.phase == "Ready", 120)
        for name in (other, behind):
            with psycopg.connect(lakebase.direct(name), autocommit=True) as connection:
                wait_for(f"all ids on {name}", lambda reader=connection: inserters.ids() <= stored_ids(reader))
                assert connection.execute("select count(*) from t").fetchone() == (20000,)

    assert record.to.primary == other
    assert record.acknowledged_commits_lost == 0
