"""Changes of the writer: a fenced writer gets no acknowledgement, the next one has all acknowledged commits, and absent
safekeepers catch up.
"""

import threading
import time
from typing import cast

import psycopg
import pytest

from lakebase_testing.admin import Json
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.postgres import write_wal
from lakebase_testing.waiting import hold, wait_for
from lakebase_testing.wal import assert_safekeepers_equal, segment_files


def test_an_agent_without_a_grant_waits(cluster: LocalCluster) -> None:
    """An agent never raises its own term, and starts no PostgreSQL without a grant."""
    writer = cluster.new_writer()
    writer.start()
    hold(2)

    assert writer.state() == "waiting_for_grant"
    assert writer.postgres_pids() == []


@pytest.mark.promise("A writer that may have been replaced answers no read")
def test_reads_go_on_when_the_quorum_returns_in_time(cluster: LocalCluster, writer: Writer) -> None:
    """The statement succeeds in the same session; it only takes longer."""
    cluster.expect_log("WARN")
    with writer.connect() as connection:
        for safekeeper in cluster.safekeepers[:2]:
            safekeeper.process.freeze()
        hold(2)
        timer = threading.Timer(3, lambda: [safekeeper.process.thaw() for safekeeper in cluster.safekeepers[:2]])
        asked_at = time.monotonic()
        timer.start()
        assert connection.execute("select 1").fetchone() == (1,)
        waited = time.monotonic() - asked_at
        timer.join()

    assert waited > 2, "a read was answered without a lease"


@pytest.mark.promise("A new writer has every commit that an earlier one has acknowledged")
def test_the_next_writer_finds_everything_acknowledged(cluster: LocalCluster, writer: Writer) -> None:
    """The writer changes under load while the old one runs; clients reconnect when their connections are cut."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    current = [writer]
    with Inserters(lambda: current[0].dsn()) as inserters:
        for _ in range(3 if IS_SOAK else 1):
            inserters.wait_more(100)
            old = current[0]
            current[0] = cluster.start_writer()
            inserters.drop_connections()
            if old.process.is_running:
                old.process.stop()
    with current[0].connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("A fenced writer acknowledges no further commit")
def test_a_fenced_writer_gets_no_acknowledgement(cluster: LocalCluster, writer: Writer) -> None:
    """As soon as a majority has accepted the fence, no commit of the old writer is acknowledged."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    with Inserters(writer.dsn) as inserters:
        wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
        successor = cluster.new_writer()
        cluster.fence(cluster.term + 1, successor.id)
        fenced_at = time.monotonic()
        hold(4)
        assert inserters.sent_after(fenced_at) == []

        wait_for("the fenced PostgreSQL to end", lambda: not writer.process.is_running or not writer.postgres_pids())
        if writer.process.is_running:
            wait_for("its agent to say so", lambda: writer.state() == "fenced")
        successor.start()
        cluster.grant(successor)
        successor.wait_running()
    with successor.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


def test_end_with_term_stops_the_agent_when_its_term_is_over(cluster: LocalCluster) -> None:
    """Some clients may keep the address of the old primary: a replica must not answer there."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    writer = cluster.new_writer()
    writer.config.write_text(f"end_with_term = true\n{writer.configuration()}")
    writer.start()
    cluster.grant(writer)
    writer.wait_running()
    cluster.term += 1
    cluster.fence(cluster.term, cluster.new_writer().id)
    wait_for("the process to end", lambda: not writer.process.is_running)
    assert "the term is over, and this process ends with it" in writer.process.log_text()


@pytest.mark.promise("A writer that may have been replaced answers no read")
def test_answers_wait_for_the_lease_and_sessions_end_after_its_timeout(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a majority, even reads get no answer: another writer may have been granted a term meanwhile."""
    cluster.expect_log("WARN")
    monkeypatch.setattr(cluster, "lease_wait_timeout", "4s")
    writer = cluster.start_writer()
    with writer.connect() as connection:
        connection.execute("select 1")
        for safekeeper in cluster.safekeepers[:2]:
            safekeeper.process.freeze()
        # The lease is 1.5 s.
        hold(2)
        asked_at = time.monotonic()
        with pytest.raises(psycopg.OperationalError):
            connection.execute("select 1")
        waited = time.monotonic() - asked_at
    for safekeeper in cluster.safekeepers[:2]:
        safekeeper.process.thaw()

    assert 3 < waited < 30, "the default is 60 s"
    wait_for("answers to come again", lambda: can_select(writer))


def can_select(writer: Writer) -> bool:
    """Whether a new session gets an answer."""
    try:
        with writer.connect() as connection:
            return connection.execute("select 1").fetchone() == (1,)
    except psycopg.OperationalError:
        return False


@pytest.mark.promise("A term belongs to one writer only")
def test_terms_are_granted_once(cluster: LocalCluster) -> None:
    """A lower term, and the same term for another writer, are refused. The same term for the same writer is accepted again."""
    cluster.expect_log("WARN")
    one, other = cluster.new_writer(), cluster.new_writer()
    cluster.term += 5
    cluster.fence(cluster.term, one.id)
    cluster.fence(cluster.term, one.id)

    for term, writer in ((cluster.term - 1, one), (cluster.term - 1, other), (cluster.term, other)):
        refused = cluster.fence(term, writer.id, check=False)
        assert refused.returncode != 0, f"term {term} was given to another writer"


@pytest.mark.promise("A safekeeper that was away catches up by itself")
def test_an_absent_safekeeper_catches_up_under_a_new_writer() -> None:
    """The safekeeper lacks WAL that the second writer never had, so it gets this WAL from a peer."""
    with LocalCluster() as cluster:
        cluster.expect_log("WARN")
        cluster.keep_wal()
        writer = cluster.start_writer()
        away = cluster.safekeepers[2]
        begin = lsn_of(away.log_status()["start_lsn"])
        away.kill()
        with writer.connect() as connection:
            write_wal(connection, 50)
        writer.process.kill()
        successor = cluster.start_writer()
        oldest = segment_files(successor.pgdata / "pg_wal", cluster.segment_bytes)[0].start
        assert oldest - begin >= 32 << 20, f"the writer has WAL from {oldest:X} on: the test proves nothing"

        away.start()

        end = cluster.wait_caught_up(120)
        assert assert_safekeepers_equal(cluster, begin, end) > 50 << 20


def begin_change(cluster: LocalCluster, added: Safekeeper) -> None:
    """Simulates a `membership change` that was interrupted early: only the new member has the new configuration."""
    donor, disk = cluster.safekeepers[0].log_status(), added.admin.get("/v1/status")["disk"]
    present = cast("Json", donor["configuration"])
    numbers = {safekeeper.member for safekeeper in cluster.safekeepers}
    remaining = [member for member in cast("list[Json]", present["members"]) if member["member"] in numbers]
    joining = {"member": added.member, "disk": disk, "address": f"127.0.0.1:{added.ports['append']}"}
    generation = cast("int", present["generation"]) + 1
    configuration = {**present, "generation": generation, "new_members": [*remaining, joining]}
    same = {key: donor[key] for key in ("system_id", "segment_bytes", "start_lsn", "timeline", "max_full_xid")}
    created = added.admin.call("PUT", cluster.log_path, {**same, "configuration": configuration})
    assert created.status == 201, created


@pytest.mark.promise("A new safekeeper takes the place of a lost one while commits go on")
def test_a_new_empty_member_takes_the_place_of_a_lost_one() -> None:
    """The old member's machine is lost. A membership change admits an empty member, which then gets the whole log and votes.

    The first attempt of the command was interrupted, so it runs again.
    """
    with LocalCluster() as cluster:
        cluster.expect_log("WARN")
        cluster.keep_wal()
        writer = cluster.start_writer()
        with writer.connect() as connection:
            create_table(connection)
            write_wal(connection, 20)
        lost = cluster.safekeepers.pop(1)
        lost.kill()
        added = cluster.add_safekeeper()
        added.start()

        with Inserters(writer.dsn) as inserters:
            wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
            members = ",".join(str(safekeeper.member) for safekeeper in cluster.safekeepers)
            begin_change(cluster, added)
            cluster.command(
                "membership", "change", *cluster.safekeeper_arguments(), *cluster.log_arguments(), "--to", members
            )
            wait_for("the new member to hold the log", lambda: added.log_status()["flush_lsn"] != "0/0")
            wait_for("100 acknowledgements", lambda: inserters.count() >= 200)
            cluster.safekeepers[0].kill()
            inserters.wait_more(100)
            cluster.safekeepers[0].start()
        with writer.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
        end = cluster.wait_caught_up()
        begin = lsn_of(cluster.safekeepers[0].log_status()["start_lsn"])
        assert assert_safekeepers_equal(cluster, begin, end) > 10 << 20
