"""What the operator does when its status, a disk or all processes are lost, or when an old copy of a status or a disk is back.

The tests share one lakebase. The last one ruins it.
"""

import json
import shutil
import signal
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import cast

import psycopg
import pytest

from lakebase_operator.api.status import ClusterStatus, SafekeeperGrant
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.members import Phase
from lakebase_testing.admin import Json
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.faults import failing_call, without_io_uring
from lakebase_testing.local import LocalLakebase, load, time_of_first_write
from lakebase_testing.postgres import Connection, number, parse_lsn, value
from lakebase_testing.waiting import hold, wait_for


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase with a replica and two shards."""
    with LocalLakebase(replicas=1, shards=2) as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, once the effects of the last test are over."""
    shared.settled()
    return shared


@pytest.mark.promise("A lost status is rebuilt, and no commit is lost")
def test_an_emptied_status_is_found_again(lakebase: LocalLakebase) -> None:
    """The operator restores it from the safekeepers, the certificates and object storage: no term goes back, and no data is
    initialised again.
    """
    before = lakebase.status()
    with load(lakebase):
        status = lakebase.directory.root / "store" / "status.json"
        status.unlink()
        lakebase.wait_status("the status to be found again", lambda s: s.identity is not None and s.primary != "")
        after = lakebase.settled()

    assert after.identity == before.identity
    assert after.term >= before.term
    assert {grant.name for grant in after.computes} == {grant.name for grant in before.computes}
    for now, then in zip(after.shards, before.shards, strict=True):
        assert now.generation >= then.generation


@pytest.mark.promise("A status that is restored from a backup takes no term back")
def test_a_status_restored_from_a_backup_takes_no_term_back(lakebase: LocalLakebase) -> None:
    """The terms on the safekeepers count: no term that was granted after the backup is granted again to another writer."""
    status = lakebase.directory.root / "store" / "status.json"
    backup = lakebase.root / "status.json"
    shutil.copy(status, backup)
    with lakebase.connect() as connection:
        connection.execute("create table terms as select 1 i")
    old = lakebase.status()
    lakebase.command("kill", "primary")
    lakebase.wait_failover(old.term)
    granted = lakebase.settled()
    time_of_first_write(lakebase.dsn(), "insert into terms values (2)")

    backup.replace(status)

    lakebase.wait_status("a term that is not taken back", lambda s: s.term >= granted.term)
    after = lakebase.settled()
    time_of_first_write(lakebase.dsn(), "insert into terms values (3)")
    with lakebase.connect() as connection:
        rows = connection.execute("select distinct i from terms order by i").fetchall()
    assert old.term < granted.term <= after.term
    assert rows == [(1,), (2,), (3,)]


@pytest.mark.promise("A page server that is lost with its disk is replaced, and has the same rows")
def test_a_page_server_that_is_gone_for_good_is_replaced(lakebase: LocalLakebase) -> None:
    """The next generation of the shard has the same rows."""
    before = lakebase.status()
    replica = next(grant.name for grant in before.computes if grant.name != before.primary)
    with load(lakebase):
        lakebase.command("kill", "demo-ps-1", "--lose-disk")
        lakebase.wait_page_server(1, before.shards[1].generation)
        # A restarted replica has no local pages, so each read asks the page servers.
        postgres = lakebase.postgres(replica)
        lakebase.kill(replica)
        wait_for("the end of its PostgreSQL", lambda: not any(procfs.is_alive(process) for process in postgres))
        time_of_first_write(lakebase.direct(replica), "select 1")
        with lakebase.connect() as connection, psycopg.connect(lakebase.direct(replica)) as reader:
            expected = catalog_rows(connection)
            # The replica starts at the last checkpoint, and has to replay the WAL after it.
            lsn = value(connection, "select pg_current_wal_lsn()::text")
            reader.execute("select lakebase.wait_lsn(%s::pg_lsn, '30s')", (lsn,))
            assert len(expected) > 30, "too few tables for each shard to have some"
            assert catalog_rows(reader) == expected

    assert lakebase.status().shards[0].generation == before.shards[0].generation


def catalog_rows(connection: Connection) -> dict[str, int]:
    """Returns the row count of each catalog that every user may read: dozens of tables, spread over all shards."""
    names = connection.execute(
        "select oid::regclass::text from pg_class where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r'"
        " and has_table_privilege(oid, 'select')"
    ).fetchall()
    return {name: number(connection, f"select count(*) from {name}") for (name,) in names}


@pytest.mark.promise("After all processes are killed at once, `up` brings back every commit")
def test_up_recovers_everything_after_all_processes_died(lakebase: LocalLakebase) -> None:
    """Supervisor, operator and all members are killed; `up` starts them again with their granted roles."""
    dsn = lakebase.dsn()
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")
    with Inserters(lambda: dsn) as inserters:
        first = inserters.count()
        wait_for("50 ids", lambda: inserters.count() >= first + 50)
        lakebase.kill_everything()
        acknowledged = {a.id for a in inserters.acknowledged()[first:]}
        lakebase.up()
        wanted = inserters.count() + 50
        wait_for("50 more ids", lambda: inserters.count() >= wanted)
    with lakebase.connect() as connection:
        assert not acknowledged - stored_ids(connection)


def failing_disk(lakebase: LocalLakebase, member: str) -> list[str]:
    """A wrapper that makes every write of a thread fail after the first hundred."""
    log = lakebase.root / f"strace-{member}"
    return [*without_io_uring(), *failing_call("pwrite64,fdatasync", "EIO", "100+", log)]


def start_under(lakebase: LocalLakebase, member: str, wrapper: list[str]) -> None:
    """Restarts a member under a wrapper. The wrapper is gone when the operator writes the member's next manifest."""
    files = lakebase.directory.supervisor
    wanted = files.wanted_member(member)
    assert wanted is not None
    files.want(replace(wanted, command=[*wrapper, *wanted.command], incarnation=wanted.incarnation + 1))


@pytest.mark.promise("A safekeeper whose disk fails once is restarted, and stays a member")
def test_a_disk_that_failed_once_costs_a_restart(lakebase: LocalLakebase) -> None:
    """The safekeeper's log is read-only after the error. After a restart with a working disk, the safekeeper continues as the
    same member.
    """
    before = lakebase.status()
    with load(lakebase):
        start_under(lakebase, "demo-sk-1", failing_disk(lakebase, "demo-sk-1"))
        lakebase.wait_status("the restart", lambda s: s.safekeepers[1].restarts == 1)
        after = lakebase.settled()

    assert after.membership == before.membership
    assert '"DiskFailed"' in lakebase.directory.events.read_text()


def wait_replaced(lakebase: LocalLakebase, before: ClusterStatus, lost: SafekeeperGrant) -> None:
    """Waits until a safekeeper with a new number has taken the place of `lost`, and checks that the others have stayed."""
    lakebase.wait_status(f"the end of {lost.name}", lambda s: lost.name not in {it.name for it in s.safekeepers}, 120)
    known = [grant.member for grant in before.safekeepers]
    wanted = [*(member for member in known if member != lost.member), max(known) + 1]
    lakebase.wait_status(
        "another member in its place", lambda s: s.membership and [it.member for it in s.membership.members] == wanted
    )
    after = lakebase.settled()

    assert after.membership is not None
    assert before.membership is not None
    assert [grant.member for grant in after.safekeepers] == wanted
    assert after.membership.generation > before.membership.generation
    assert lost.disk not in {member.disk for member in after.membership.members}


@pytest.mark.promise("A safekeeper whose disk fails again is replaced while commits continue")
def test_a_disk_that_fails_again_is_given_up(lakebase: LocalLakebase) -> None:
    """The operator replaces the safekeeper as after any loss of a disk; commits continue all the time."""
    before = lakebase.status()
    lost = before.safekeepers[2]
    wrapper = failing_disk(lakebase, lost.name)
    places = lakebase.directory.root / "places.json"
    places.write_text(json.dumps({lost.name: {"host": "127.0.0.1", "wrapper": wrapper}}))
    with load(lakebase):
        start_under(lakebase, lost.name, wrapper)
        wait_replaced(lakebase, before, lost)
    places.unlink()

    wait_for("the removal of its disk", lambda: not lakebase.directory.volume(lost.name).exists())


@pytest.mark.promise("A safekeeper that has lost its disk is replaced while commits continue")
def test_a_safekeeper_that_lost_its_disk_is_replaced_by_another(lakebase: LocalLakebase) -> None:
    """The new safekeeper has another number and name, and joins by a joint configuration. The lost one never votes again."""
    before = lakebase.status()
    lost = before.safekeepers[2]
    with lakebase.connect() as connection:
        connection.execute("create table during (i int)")
        lakebase.command("kill", lost.name, "--lose-disk")
        connection.execute("insert into during values (1)")
        wait_replaced(lakebase, before, lost)
        connection.execute("insert into during values (2)")

    with load(lakebase):
        lakebase.command("kill", "primary")
        lakebase.wait_failover(before.term)
    with lakebase.connect() as connection:
        assert connection.execute("select count(*) from during").fetchone() == (2,)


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


@pytest.mark.promise("A safekeeper whose disk was set back decides no failover, and is replaced")
def test_a_safekeeper_from_a_snapshot_is_not_counted_and_is_replaced(lakebase: LocalLakebase) -> None:
    """With one other safekeeper it is a majority that may lack commits which only the third has."""
    before = lakebase.status()
    reverted, away = before.safekeepers[0], before.safekeepers[1].name
    supervisor, snapshot = lakebase.directory.supervisor, lakebase.root / "snapshot"
    with lakebase.connect() as connection:
        connection.execute("create table if not exists t (i int)")
        end(lakebase, [reverted.name])
        shutil.copytree(lakebase.directory.volume(reverted.name), snapshot)
        let_follow(lakebase, reverted.name, connection)
        # A safekeeper learns of a commit with the next message.
        let_follow(lakebase, reverted.name, connection)
        rows = number(connection, "select count(*) from t")
    lakebase.settled()
    end(lakebase, [away])
    lakebase.wait_status("the silence", lambda s: s.members.safekeepers == "2/3")
    end(lakebase, [reverted.name, before.primary])
    shutil.rmtree(lakebase.directory.volume(reverted.name))
    snapshot.rename(lakebase.directory.volume(reverted.name))

    supervisor.release(reverted.name)
    lakebase.wait_status("a failover", lambda s: s.term > before.term)
    hold(2)
    waiting = lakebase.status()
    assert (waiting.failovers, bool(waiting.reason("SafekeeperSetBack"))) == (before.failovers, True)

    supervisor.release(away)
    supervisor.release(before.primary)
    wait_replaced(lakebase, before, reverted)
    with lakebase.connect() as connection:
        assert number(connection, "select count(*) from t") == rows


@pytest.mark.promise("A failover stops for a person if the log ends below a reported commit")
def test_a_log_that_ends_below_a_commit_stops_the_failover(lakebase: LocalLakebase) -> None:
    """Two of three safekeepers were restored from old copies, and lack commits that clients have. The operator must not promote a
    primary with such a log: a condition tells people to look.
    """
    first, second, third = (grant.name for grant in lakebase.status().safekeepers)
    with lakebase.connect() as connection:
        connection.execute("create table if not exists t (i int)")
        end(lakebase, [first])
        copies = {name: lakebase.root / f"copy-of-{name}" for name in (first, second)}
        shutil.copytree(lakebase.directory.volume(first), copies[first])
        let_follow(lakebase, first, connection)
        end(lakebase, [second])
        shutil.copytree(lakebase.directory.volume(second), copies[second])
        let_follow(lakebase, second, connection)
        connection.execute("insert into t select generate_series(1, 1000)")
    before = lakebase.status()
    # The operator learns of the later commit from the page servers.
    for shard in before.shards:
        lakebase.wait_page_server(shard.shard, shard.generation - 1)

    # The primary comes last, or the operator could fence the safekeepers while their log is still whole.
    end(lakebase, [first, second, third, before.primary])
    for name, copy in copies.items():
        shutil.rmtree(lakebase.directory.volume(name))
        copy.rename(lakebase.directory.volume(name))
    lakebase.directory.supervisor.release(first)
    lakebase.directory.supervisor.release(second)

    stopped = lakebase.wait_status(
        "the condition Degraded",
        lambda s: any(
            (c.type, c.status, c.reason) == ("Degraded", "True", "EndOfLogBelowCommit") for c in s.conditions
        ),
    )
    hold(3)
    still = lakebase.status()
    shown = lakebase.command("status", check=False)
    picture = shown.stdout
    assert shown.returncode == 1, "scripts learn of an outage by the exit status"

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
    assert "A failover has stopped" in picture
