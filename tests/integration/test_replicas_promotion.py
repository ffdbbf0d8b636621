"""Promotion of replicas: acknowledged commits stay, whatever happens to the old primary, which comes back as a replica."""

import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number, promoted_backup, value
from lakebase_testing.process import thaw_all
from lakebase_testing.replicas import followed, has_the_catalogs, write_segments
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public
from lakebase_testing.waiting import hold, wait_for

# The limit for a promotion on a slow and busy machine; the goal for a whole failover is 3 s. The delays that these tests look for
# are longer: a silent WAL receiver for a minute, a conflicting query for five.
PROMOTION_SECONDS = 45
# The timeline in which a primary writes. Its control file still has that of its last checkpoint.
TIMELINE = "select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int"

# PostgreSQL lets a query hold up the replay for five minutes.
_PARAMETERS = {
    "max_standby_streaming_delay": "300s",
    "max_standby_archive_delay": "300s",
    "max_prepared_transactions": "10",
}
# Commits under load before and after each change of the primary.
_COMMITS = 200 if IS_SOAK else 20


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """The replica that a test promotes is the primary of the next test."""
    with closing(SharedCluster(PageServiceSettings(shards=2), _PARAMETERS, members=3, standby=True)) as cluster:
        yield cluster


def started(cluster: LocalCluster | SharedCluster) -> tuple[Writer, Writer]:
    """Returns a primary with the table of acknowledged ids, and a replica. The primary becomes a replica when it is fenced."""
    primary = cluster.primary() if isinstance(cluster, SharedCluster) else cluster.start_writer(standby=True)
    with primary.connect() as connection:
        create_table(connection)
    return primary, cluster.start_replica()


@contextmanager
def left_out(cluster: LocalCluster, safekeeper: Safekeeper) -> Generator[None]:
    """During the block, fences do not wait for a safekeeper that is away."""
    members = cluster.safekeepers
    cluster.safekeepers = [one for one in members if one is not safekeeper]
    yield
    cluster.safekeepers = members


class Cluster:
    """The current primary, as a Service on Kubernetes would know it."""

    def __init__(self, primary: Writer) -> None:
        self.primary: Writer | None = primary

    def dsn(self) -> str | None:
        """The connection string of the current primary; None while there is none."""
        return None if self.primary is None else self.primary.dsn()


def commits(load: Inserters, more: int) -> None:
    """Waits for `more` further acknowledgements."""
    wanted = load.count() + more
    wait_for(f"{more} more acknowledgements", lambda: load.count() >= wanted)


def kill(primary: Writer) -> Callable[[], None]:
    """Kills the primary; returns a function that starts it again."""
    primary.process.kill()
    return primary.start


def freeze(primary: Writer) -> Callable[[], None]:
    """Freezes the primary with all its children; returns a function that thaws them."""
    pids = primary.process.freeze_tree()
    assert pids
    return lambda: thaw_all(pids)


def nothing(_: Writer) -> Callable[[], None]:
    """Leaves the primary running, as in a forced failover."""
    return lambda: None


@pytest.mark.promise("A promoted replica has every acknowledged commit, whatever became of the old primary")
@pytest.mark.soak
@pytest.mark.parametrize("fault", [kill, freeze, nothing], ids=["killed", "frozen", "running"])
def test_a_promoted_replica_has_every_acknowledged_commit(
    shared: SharedCluster, fault: Callable[[Writer], Callable[[], None]]
) -> None:
    """The test runs under load. The old primary becomes a replica of the new one by itself, on an empty disk."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old, replica = started(shared)
        now = Cluster(old)
        with old.connect() as connection:
            timeline = number(connection, TIMELINE)
        with Inserters(now.dsn) as load:
            commits(load, _COMMITS)
            restore = fault(old)
            began = time.monotonic()
            now.primary = None
            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)
            print(f"promoted after {time.monotonic() - began:.2f} s")
            now.primary = replica
            load.drop_connections()
            commits(load, _COMMITS)
            restore()
            old.wait_role("replica")
            commits(load, _COMMITS)
            load.end()
        with replica.connect() as connection:
            assert load.ids() <= stored_ids(connection)
            lsn = str(value(connection, "select pg_current_wal_flush_lsn()"))
            assert number(connection, TIMELINE) == timeline + 1
        with old.connect() as reader:
            replayed = f"select pg_last_wal_replay_lsn() >= '{lsn}'::pg_lsn"
            wait_for("the old primary to follow", lambda: value(reader, replayed) is True)
            assert load.ids() <= stored_ids(reader)
        amcheck_public(replica)


@pytest.mark.promise("A switchover loses no commit, and the old primary refuses its old term")
def test_a_demotion_ends_the_primary_and_its_lease_at_once(shared: SharedCluster) -> None:
    """The planned switchover: the old primary has provably ended, so the new one acknowledges commits without waiting for the old
    lease.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old, replica = started(shared)
        now = Cluster(old)
        with Inserters(now.dsn) as load:
            commits(load, _COMMITS)
            began = time.monotonic()
            now.primary = None
            answer = cluster.demote(old)
            assert answer["ended"] is True
            assert old.status()["role"] != "primary"
            cluster.promote(replica, predecessor_ended=True)
            replica.wait_role("primary", PROMOTION_SECONDS)
            now.primary = replica
            commits(load, 1)
            print(f"switched after {time.monotonic() - began:.2f} s")
            assert lsn_of(replica.status()["x"]) >= lsn_of(answer["commit_lsn"])
            old.wait_role("replica")
            load.end()
        with replica.connect() as connection:
            assert load.ids() <= stored_ids(connection)
        # The old primary refuses its old term, and the new one ignores a late demotion for it.
        refused = old.admin.call("POST", "/v1/grant", {"term": old.term, "writer": old.id})
        assert (refused.status, refused.body["error"]) == (409, "fenced")
        for lsn, status in (("0/1A", 409), ("none", 400)):
            path = f"/v1/grant?least_term=1&least_attempt=1&least_lsn={lsn}"
            assert old.admin.call("POST", path, {"term": old.term, "writer": old.id}).status == status
        refused = replica.admin.call("POST", "/v1/demote", {"term": old.term})
        assert (refused.status, refused.body["error"]) == (409, "stale_term")
        # An election without a writer cannot disturb a term that has one.
        ballot = replica.status()["term"], replica.status()["attempt"]
        refused = old.admin.call("POST", "/v1/commit-end", {"term": replica.term})
        assert (refused.status, refused.body["error"]) == (409, "fenced")
        with replica.connect() as connection:
            connection.execute("select pg_current_xact_id(), pg_logical_emit_message(true, 'still', 'commits')")
        assert (replica.status()["term"], replica.status()["attempt"]) == ballot
        assert replica.status()["role"] == "primary"


@pytest.mark.promise("A long query on a replica does not hold up its promotion")
@pytest.mark.soak
@pytest.mark.parametrize("in_the_way", ["snapshot", "lock"])
def test_a_query_on_the_replica_does_not_hold_up_its_promotion(shared: SharedCluster, in_the_way: str) -> None:
    """The query conflicts with a record that is already being replayed, and PostgreSQL is configured to wait 5 minutes for it."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create table t as select i from generate_series(1, 1000) i")
        replica = shared.start_replica()
        with replica.connect() as reader, primary.connect() as connection:
            wait_for("the table", lambda: value(reader, "select to_regclass('t') is not null") is True)
            reader.execute("begin isolation level repeatable read")
            assert value(reader, "select count(*) from t") == 1000
            if in_the_way == "snapshot":
                connection.execute("delete from t where i > 10")
                connection.execute("vacuum t")
            else:
                connection.execute("alter table t add j int")
            connection.execute("insert into t values (0)")
            lsn = str(value(connection, "select pg_current_wal_flush_lsn()"))
            with replica.connect() as other:
                # Long enough for the replay to reach the record, and wait in it.
                hold(1)
                assert value(other, f"select pg_last_wal_replay_lsn() < '{lsn}'::pg_lsn") is True
            primary.process.kill()
            began = time.monotonic()
            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)
            print(f"promoted after {time.monotonic() - began:.2f} s")
            with pytest.raises(psycopg.Error):
                reader.execute("select count(*) from t")
        with replica.connect() as connection:
            assert value(connection, "select count(*) from t where i = 0") == 1
            assert value(connection, "show max_standby_streaming_delay") == "5min"


@pytest.mark.promise("A long query on a replica does not hold up its promotion")
def test_a_promotion_does_not_wait_for_max_standby_archive_delay(shared: SharedCluster) -> None:
    """PostgreSQL uses this limit instead of `max_standby_streaming_delay` once the WAL receiver has ended. The replay waited for
    so long that the agent gave up the promotion, and made a cold start instead.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create table t ()")
            connection.execute("create table u ()")
        replica = shared.start_replica()
        followed(primary, replica)
        with replica.connect() as first, replica.connect() as second, primary.connect() as connection:
            first.execute("begin")
            first.execute("select from t")
            second.execute("begin")
            second.execute("select from u")
            connection.execute("alter table t add i int")
            wait_for("the replay to wait", lambda: _replay_waits_for_a_lock(replica))
            connection.execute("alter table u add i int")
            end = lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))
            wait_for("the WAL", lambda: lsn_of(replica.status()["received_lsn"]) >= end)
            receiver = next(pid for pid in replica.postgres_pids() if "walreceiver" in procfs.command_line(pid))
            os.kill(receiver, signal.SIGTERM)
            wait_for("the receiver's end", lambda: not procfs.command_line(receiver))
            primary.process.kill()

            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)

            assert replica.status()["recovery"] == "promotion"
            for reader in (first, second):
                with pytest.raises(psycopg.Error):
                    reader.execute("select")


@pytest.mark.promise("A query that waits for a lost page server does not hold up a promotion")
def test_a_query_that_waits_for_a_page_does_not_hold_up_a_promotion() -> None:
    """PostgreSQL cancels queries that conflict with the replay. A query that waited for a page did not react before the page
    came, and its page server was lost with the primary. The agent then gave up the promotion and made a cold start, which needs
    all page servers.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN", "ERROR.*reads of PostgreSQL fail")
        primary = cluster.start_writer({"autovacuum": "off"}, standby=True)
        with primary.connect() as connection:
            connection.execute("create table t as select generate_series(1, 10000) i")
            connection.execute("checkpoint")
        # The replica then starts after the creation of the table, and has none of its pages.
        cluster.wait_ingested(cluster.wait_caught_up())
        replica = cluster.start_replica({"max_standby_streaming_delay": "300s"})
        with primary.connect() as connection, replica.connect() as reader, replica.connect() as observer:
            pid = reader.info.backend_pid
            failures: list[str] = []

            def lock() -> None:
                connection.execute("begin; lock table t; commit")

            def waits(process: str, event: str) -> bool:
                return value(observer, f"select wait_event = '{event}' from pg_stat_activity where {process}") is True

            def read() -> None:
                try:
                    reader.execute("select count(*) from t")
                except psycopg.Error as failure:
                    failures.append(str(failure))

            # The catalog pages that these statements need are then on the disks of both computes.
            lock()
            followed(primary, replica)
            reader.execute("select count(*) from pg_class")
            reader.execute("explain select count(*) from t")
            assert not waits(f"pid = {pid}", "DataFileRead")
            cluster.page_servers[0].process.freeze()
            reading = threading.Thread(target=read, daemon=True)
            reading.start()
            wait_for("the query to wait for a page", lambda: waits(f"pid = {pid}", "DataFileRead"))
            lock()
            wait_for("the replay to wait for the query", lambda: waits("backend_type = 'startup'", "relation"))
            primary.process.kill()

            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)

            assert replica.status()["recovery"] == "promotion"
            reading.join(30)
            assert "Operation canceled" in failures[0]
            cluster.page_servers[0].process.thaw()


def _replay_waits_for_a_lock(replica: Writer) -> bool:
    with replica.connect() as connection:
        waits = "select wait_event_type = 'Lock' from pg_stat_activity where backend_type = 'startup'"
        return value(connection, waits) is True


@pytest.mark.promise("A database that was imported on a later timeline can have replicas")
def test_a_database_that_was_promoted_before_it_was_imported_has_replicas() -> None:
    """The log begins on timeline 2, and every replica asks for the history file of that timeline."""
    directory = scratch("promoted")
    try:
        backup = promoted_backup(directory, 1)
        with LocalCluster(members=1, page_service=PageServiceSettings(shards=1), backup=backup) as cluster:
            primary, replica = started(cluster)
            with primary.connect() as connection:
                connection.execute("create table t as select 1 i")
            with replica.connect() as reader:
                wait_for("the table", lambda: value(reader, "select to_regclass('t') is not null") is True)
    finally:
        shutil.rmtree(directory)


@pytest.mark.promise("A promoted replica has every acknowledged commit, whatever became of the old primary")
def test_two_failovers_in_a_row_and_a_replica_from_before_the_switch(shared: SharedCluster) -> None:
    """The second failover goes back to the first primary. A replica that starts between them begins at a checkpoint of an older
    timeline.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        first, second = started(shared)
        now = Cluster(first)
        with first.connect() as connection:
            timeline = number(connection, TIMELINE)
        with Inserters(now.dsn) as load:
            commits(load, _COMMITS)
            for old, new in ((first, second), (second, first)):
                now.primary = None
                old.process.kill()
                cluster.promote(new)
                new.wait_role("primary", PROMOTION_SECONDS)
                now.primary = new
                commits(load, _COMMITS)
                # PostgreSQL makes a checkpoint after its promotion; this replica may start before it.
                late = shared.start_replica()
                old.start()
                old.wait_role("replica")
                commits(load, _COMMITS)
                late.process.kill()
            load.end()
        # The replica may have begun at a checkpoint from before the table.
        followed(first, second)
        for server in (first, second):
            with server.connect() as connection:
                assert load.ids() <= stored_ids(connection)
        with first.connect() as connection:
            # New replicas start at the checkpoint that PostgreSQL makes after its promotion.
            of_control = "select timeline_id from pg_control_checkpoint()"
            wait_for("the checkpoint of the new timeline", lambda: number(connection, of_control) == timeline + 2)


@pytest.mark.promise("A promotion keeps prepared transactions, sequences and the sessions of the replica")
def test_a_promotion_keeps_prepared_transactions_sequences_and_sessions(shared: SharedCluster) -> None:
    """Prepared transactions can be completed, sequences never go back, unlogged tables are empty, and sessions of the replica
    stay open.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        replica = shared.start_replica()
        with primary.connect() as connection:
            connection.execute("create table t (i int primary key)")
            connection.execute("create sequence s")
            connection.execute("create unlogged table u as select 1 i")
            last = [number(connection, "select nextval('s')") for _ in range(5)][-1]
            connection.execute("begin")
            connection.execute("insert into t values (1)")
            connection.execute("prepare transaction 'one'")
            lsn = str(value(connection, "select pg_current_wal_flush_lsn()"))
        with replica.connect() as session:
            replayed = f"select pg_last_wal_replay_lsn() >= '{lsn}'::pg_lsn"
            wait_for("the replica to follow", lambda: value(session, replayed) is True)
            primary.process.kill()
            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)
            assert value(session, "select pg_is_in_recovery()") is False
            session.execute("commit prepared 'one'")
            assert value(session, "select count(*) from t") == 1
            assert last < number(session, "select nextval('s')") <= last + 33
            assert value(session, "select count(*) from u") == 0
            session.execute("insert into u values (2)")


@pytest.mark.promise("A replaced primary that thaws gives its clients an error, never an outdated answer")
def test_a_fenced_primary_gives_no_acknowledgement_and_no_row(shared: SharedCluster) -> None:
    """The old primary is frozen during the failover. After its thaw, clients get an error, never an outdated answer."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old, replica = started(shared)
        with old.connect() as connection:
            connection.execute("insert into acknowledged values (1, 'before')")
            frozen = old.process.freeze_tree()
            answers: list[object] = []

            def ask() -> None:
                try:
                    answers.append(value(connection, "select count(*) from acknowledged"))
                except psycopg.Error as error:
                    answers.append(error)

            asker = threading.Thread(target=ask, daemon=True)
            asker.start()
            cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)
            with replica.connect() as successor:
                successor.execute("insert into acknowledged values (2, 'after')")
            hold(1)
            thaw_all(frozen)
            asker.join(30)
            assert len(answers) == 1
            assert isinstance(answers[0], psycopg.Error), answers
        old.wait_role("replica")


@pytest.mark.promise("A compute that dies in the middle of its promotion still becomes the primary")
def test_a_target_that_dies_in_the_middle_of_its_promotion_starts_as_the_writer(shared: SharedCluster) -> None:
    """The target's PostgreSQL is killed, but its agent still has the grant: it starts a new one from the page service, like any
    writer.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        old, replica = started(shared)
        with old.connect() as connection:
            connection.execute("insert into acknowledged values (1, 'before')")
        old.process.kill()
        pids, postmaster = replica.postgres_pids(), replica.status()["postgres_pid"]
        cluster.promote(replica)
        for pid in pids:
            procfs.send_signal(pid, signal.SIGKILL)
        # If the promotion was quicker than the kill, the status shows a running primary until the agent notices its end.
        wait_for("another postmaster", lambda: replica.status()["postgres_pid"] not in (None, postmaster))
        replica.wait_role("primary")
        with replica.connect() as connection:
            assert stored_ids(connection) == {1}
            connection.execute("insert into acknowledged values (2, 'after')")


@pytest.mark.promise("A compute that dies in the middle of its promotion still becomes the primary")
def test_an_agent_that_dies_in_the_middle_of_a_promotion_goes_on_when_it_is_back(shared: SharedCluster) -> None:
    """The agent remembers its grant, and uses nothing else from its disk."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        old, replica = started(shared)
        with old.connect() as connection:
            connection.execute("insert into acknowledged values (1, 'before')")
        old.process.kill()
        cluster.promote(replica)
        replica.process.kill()
        replica.start()
        replica.wait_role("primary")
        with replica.connect() as connection:
            assert stored_ids(connection) == {1}


@pytest.mark.promise("A promotion loses nothing when a safekeeper is lost with the primary")
@pytest.mark.parametrize("is_source", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_safekeeper_that_died_with_the_primary_does_not_matter(shared: SharedCluster, is_source: bool) -> None:
    """This also holds for the safekeeper that the replica streams from."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old, replica = started(shared)
        now = Cluster(old)
        with Inserters(now.dsn) as load:
            commits(load, _COMMITS)
            followed(old, replica)
            streaming = f'follower="{replica.name}"'
            victim = next(one for one in cluster.safekeepers if (streaming in one.process.log_text()) == is_source)
            victim.kill()
            old.process.kill()
            began = time.monotonic()
            now.primary = None
            with left_out(cluster, victim):
                cluster.promote(replica)
            replica.wait_role("primary", PROMOTION_SECONDS)
            print(f"promoted after {time.monotonic() - began:.2f} s")
            now.primary = replica
            commits(load, _COMMITS)
            load.end()
        with replica.connect() as connection:
            assert load.ids() <= stored_ids(connection)
        victim.start()
        cluster.wait_caught_up()


@pytest.mark.promise("A promotion loses nothing when a safekeeper is lost with the primary")
def test_a_safekeeper_that_freezes_with_the_primary_does_not_hold_up_the_promotion(shared: SharedCluster) -> None:
    """The replica streams from this safekeeper: its WAL receiver waits for a server that is connected, but silent."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old, replica = started(shared)
        followed(old, replica)
        streaming = f'follower="{replica.name}"'
        source = next(one for one in cluster.safekeepers if streaming in one.process.log_text())
        source.process.freeze()
        with old.connect() as connection:
            # This commit does not reach the replica through its frozen safekeeper.
            connection.execute("insert into acknowledged values (1, 'before')")
        old.process.kill()
        began = time.monotonic()
        with left_out(cluster, source):
            cluster.promote(replica)
        replica.wait_role("primary", PROMOTION_SECONDS)
        print(f"promoted after {time.monotonic() - began:.2f} s")
        with replica.connect() as connection:
            assert stored_ids(connection) == {1}
        source.process.thaw()
        cluster.wait_caught_up()


@pytest.mark.promise("A replica that is promoted by hand acknowledges nothing, and follows the primary again")
def test_a_replica_that_somebody_promotes_by_hand_acknowledges_nothing(shared: SharedCluster) -> None:
    """`pg_promote` does not ask the safekeepers: commits would be on the replica's own disk only."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN", "ERROR")
        primary, replica = started(shared)
        with replica.connect() as connection:
            table = "select to_regclass('acknowledged') is not null"
            wait_for("the table", lambda: value(connection, table) is True)
            with pytest.raises(psycopg.Error):
                connection.execute("select pg_promote()")
        with primary.connect() as connection:
            connection.execute("insert into acknowledged values (2, 'by the primary')")

        def follows() -> bool:
            try:
                with replica.connect() as reader:
                    return stored_ids(reader) == {2}
            except psycopg.Error:
                return False  # The agent is restarting the replica.

        wait_for("the replica to follow again", follows)


@pytest.mark.promise("Running computes go on when the safekeepers that they began with are replaced")
def test_computes_outlive_the_safekeepers_that_they_began_with() -> None:
    """The safekeepers are replaced one by one while a compute runs; its configuration file still names the first ones."""
    with LocalCluster(page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN")
        members = cluster.safekeepers
        cluster.safekeepers = members[:1]
        primary, replica = cluster.new_writer(standby=True), cluster.new_writer(standby=True)
        cluster.safekeepers = members
        primary.start()
        cluster.grant(primary)
        primary.wait_running()
        replica.start()
        replica.wait_role("replica")

        cluster.safekeepers.pop(0).kill()
        for compute in (primary, replica):
            compute.config.write_text(compute.configuration())

        with primary.connect() as connection:
            create_table(connection)
            connection.execute("insert into acknowledged values (1, 'before')")

        def follows() -> bool:
            try:
                with replica.connect() as reader:
                    return value(reader, "select to_regclass('acknowledged') is not null") is True
            except psycopg.Error:
                return False  # The agent is restarting the replica.

        wait_for("the replica to follow the others", follows)
        primary.process.kill()
        cluster.promote(replica)
        replica.wait_role("primary")
        with replica.connect() as connection:
            assert stored_ids(connection) == {1}


@pytest.mark.promise("A replica can be promoted although the safekeepers have removed the WAL that it lacks")
def test_a_replica_that_was_away_until_its_wal_was_removed_becomes_the_primary(shared: SharedCluster) -> None:
    """The replica gets the grant right after its thaw. The rest of the log never arrives, but the page service has all pages."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary, replica = started(shared)
        frozen = replica.process.freeze_tree()
        with primary.connect() as connection:
            write_segments(connection, 2)
            connection.execute("checkpoint")
            connection.execute("select pg_switch_wal()")
            connection.execute("insert into acknowledged values (1, 'before')")
            connection.execute("checkpoint")
            begin = lsn_of(value(connection, "select redo_lsn::text from pg_control_checkpoint()")) - (16 << 20)

        def removed() -> bool:
            for page_server in cluster.page_servers:
                page_server.flush_layers()
            return min(cluster.positions("oldest_lsn")) > begin

        wait_for("its WAL to be removed", removed, 120)
        primary.process.kill()
        cluster.term += 1
        replica.term = cluster.term
        cluster.fence(cluster.term, replica.id)
        # Otherwise the agent would learn of the removed WAL before it gets the grant.
        cluster.safekeepers[0].process.freeze()
        body = {"term": cluster.term, "writer": replica.id, "predecessor_ended": False}
        granting = threading.Thread(target=replica.admin.call, args=("POST", "/v1/grant", body), daemon=True)
        granting.start()
        thaw_all(frozen)
        granting.join(30)
        replica.wait_role("primary")
        with replica.connect() as connection:
            assert stored_ids(connection) == {1}
        cluster.safekeepers[0].process.thaw()


@pytest.mark.promise("A promoted replica serves its first session although all page servers are away")
def test_a_promoted_replica_serves_its_first_session_although_all_page_servers_are_away() -> None:
    """A page server may be lost with the primary's machine, and its successor has to load its layers first: without this, no
    client could log in meanwhile. On a busy machine, the new replica could count as behind, and skip the row that the test reads.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=2, skip_replay="never")) as cluster:
        cluster.expect_log("WARN", "ERROR.*reads of PostgreSQL fail")
        primary, replica = started(cluster)
        with primary.connect() as connection:
            connection.execute("checkpoint")
            connection.execute("insert into acknowledged values (-1, '')")
        followed(primary, replica)
        wait_for("what sessions need", lambda: has_the_catalogs(replica))
        for page_server in cluster.page_servers:
            page_server.process.freeze()
        primary.process.kill()

        cluster.promote(replica)
        replica.wait_role("primary", PROMOTION_SECONDS)
        with replica.connect() as connection:
            connection.execute("insert into acknowledged values (-2, '')")
        for page_server in cluster.page_servers:
            page_server.process.thaw()
