"""Replicas that cannot continue: their status, the reaction of their agents, and a prompt end on request."""

import signal
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from lakebase_testing import procfs
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import value
from lakebase_testing.replicas import followed, has_the_catalogs, write_segments
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import hold, wait_for

# After SIGTERM, an agent ends the sessions for 2 s and then kills PostgreSQL; the rest is for a slow and busy machine. Without
# the kill, the stop took more than a minute.
_STOP_SECONDS = 45


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Three safekeepers, so that a minority can be left."""
    with closing(SharedCluster(PageServiceSettings(shards=1), {"autovacuum": "off"}, members=3)) as cluster:
        yield cluster


def _stop_seconds(compute: Writer) -> float:
    """Stops an agent with SIGTERM; returns the seconds that it took."""
    began = time.monotonic()
    compute.stop_cleanly()
    return time.monotonic() - began


def _freeze_replay(replica: Writer) -> None:
    """Stops the startup process, which no statement can undo."""
    (startup,) = (pid for pid in replica.postgres_pids() if "startup" in procfs.command_line(pid))
    procfs.send_signal(startup, signal.SIGSTOP)


def test_a_replica_ends_soon_although_its_replay_waits_for_a_page(shared: SharedCluster) -> None:
    """PostgreSQL's startup process waits for a page without limit, and a fast shutdown waits for it: that once took 65 s."""
    with shared.turn(PageServiceSettings(shards=1, skip_replay="never", hot_blocks=False)) as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            # Now the replica has the catalog pages for the statement on its disk, but not the last page of the table.
            connection.execute("delete from t where i = 1")
            connection.execute("checkpoint")
            # A replica starts at the last checkpoint that page servers know. From an earlier one it would replay all pages.
            cluster.wait_ingested(cluster.wait_caught_up())
            replica = shared.start_replica()
            followed(primary, replica)
            cluster.page_servers[0].process.freeze()
            connection.execute("delete from t where i = 1000")

            def waits() -> bool:
                status = replica.status()
                return lsn_of(status["replay_lsn"]) < lsn_of(status["received_lsn"])

            wait_for("the replay to wait", waits)
            wait_for("the reason", lambda: "the replay stands at" in str(replica.status()["replica_trouble"]))
            assert _stop_seconds(replica) < _STOP_SECONDS
            cluster.page_servers[0].process.thaw()


def test_a_writer_without_a_majority_ends_soon(shared: SharedCluster) -> None:
    """Without a majority, PostgreSQL's shutdown checkpoint would never be committed."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        for safekeeper in cluster.safekeepers[1:]:
            safekeeper.kill()
        wait_for("no majority", lambda: primary.status()["quorum"] is False)
        assert _stop_seconds(primary) < _STOP_SECONDS
        for safekeeper in cluster.safekeepers[1:]:
            safekeeper.start()


@pytest.mark.promise("A replica that hears from a minority of the safekeepers says so in its status")
def test_a_replica_that_hears_from_a_minority_only_says_so(shared: SharedCluster) -> None:
    """The replica cannot know the latest commits then, so its readers may see old rows."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        replica = shared.start_replica()
        followed(primary, replica)
        assert replica.status()["replica_trouble"] is None
        for safekeeper in cluster.safekeepers[1:]:
            safekeeper.kill()
        wait_for("the reason", lambda: "1 of 3 safekeepers" in str(replica.status()["replica_trouble"]))
        for safekeeper in cluster.safekeepers[1:]:
            safekeeper.start()
        followed(primary, replica)
        wait_for("no trouble", lambda: replica.status()["replica_trouble"] is None)


@pytest.mark.promise("A replica that still replays the WAL before a failover gets the rest by itself")
def test_a_replica_that_still_replays_before_a_failover_does_not_miss_what_came_behind_it(
    shared: SharedCluster,
) -> None:
    """PostgreSQL asks for the next timeline only after it has replayed the last one. Until then the agent once ended each WAL
    receiver, and reported that safekeepers do not answer.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        first = shared.primary()
        replica, second = shared.start_replica(), shared.start_replica()
        followed(first, replica, second)
        with replica.connect() as reader, first.connect() as connection:
            reader.execute("select pg_wal_replay_pause()")
            connection.execute("create table t as select generate_series(1, 1000) i")
        logged = len(replica.process.log_text())
        first.process.kill()
        cluster.promote(second)
        second.wait_role("primary")
        with second.connect() as connection:
            connection.execute("insert into t values (0)")

        # The agent has checked the replica several times by then.
        wait_for("the reason", lambda: "the replay stands at" in str(replica.status()["replica_trouble"]))
        # Before and after the pause, the agent rightly ends a WAL receiver that a busy machine holds up.
        assert "WAL does not arrive" not in replica.process.log_text()[logged:]
        with replica.connect() as reader:
            reader.execute("select pg_wal_replay_resume()")
            followed(second, replica)
            assert value(reader, "select count(*) from t") == 1001


@pytest.mark.promise("A replica goes on with another safekeeper when its own one freezes")
def test_a_replica_goes_on_when_its_safekeeper_freezes(shared: SharedCluster) -> None:
    """The kernel of a frozen safekeeper still accepts connections. After 3 s of silence, the replica connects to another one."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        replica = shared.start_replica()
        followed(primary, replica)
        streaming = f'follower="{replica.name}"'
        source = next(one for one in cluster.safekeepers if streaming in one.process.log_text())
        source.process.freeze()
        with primary.connect() as connection:
            connection.execute("create table t as select 1 i")
        followed(primary, replica)
        with replica.connect() as reader:
            assert value(reader, "select i from t") == 1
        source.process.thaw()


@pytest.mark.promise("A replica raises its limits to those of the primary by itself")
def test_a_replica_raises_its_limits_to_those_of_the_writer() -> None:
    """PostgreSQL refuses to replay with a lower `max_connections` than that of the primary, and pauses when the primary raises
    it.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN")
        first = cluster.start_writer({"max_connections": "150", "max_prepared_transactions": "5"})
        replica = cluster.start_replica({"max_connections": "20"})
        followed(first, replica)
        assert replica.status()["raised_settings"] == {"max_connections": 150, "max_prepared_transactions": 5}
        with replica.connect() as reader:
            assert value(reader, "show max_connections") == "150"
        first.stop_cleanly()

        # The new writer has a lower limit. WAL before its checkpoint still needs the old limit, later WAL does not.
        second = cluster.start_writer({"max_connections": "60"})
        late = cluster.start_replica({"max_connections": "20"})
        followed(second, late)
        second.stop_cleanly()

        third = cluster.start_writer({"max_connections": "300"})
        followed(third, replica)
        assert "the primary was started with max_connections = 300" in replica.process.log_text()
        with replica.connect() as reader:
            assert value(reader, "show max_connections") == "300"


@pytest.mark.promise("A lowered limit is in force on all computes after the next promotion")
def test_a_lowered_setting_is_in_force_with_the_next_writer() -> None:
    """A replica starts with the limits that the WAL requires. It once kept them as the new writer, so that every later replica
    needed them, too: the old value stayed on all servers for ever.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN")
        first = cluster.start_writer({"max_connections": "150"})
        heir, other = (cluster.start_replica({"max_connections": "50"}) for _ in range(2))
        followed(first, heir, other)
        assert heir.status()["raised_settings"] == {"max_connections": 150}
        first.process.kill()

        cluster.promote(heir)
        heir.wait_role("primary")
        # A replica takes its limits from the last checkpoint that page servers know.
        cluster.wait_ingested(cluster.wait_caught_up())
        late = cluster.start_replica({"max_connections": "50"})

        # The agent restarts the existing replica by itself; the new one starts with the configured value.
        wait_for("the other replica to be made anew", lambda: other.status()["raised_settings"] == {})
        followed(heir, other, late)
        for compute in (heir, other, late):
            with compute.connect() as connection:
                assert value(connection, "show max_connections") == "50"
        assert "is made anew" not in late.process.log_text()


def test_a_writer_has_room_for_all_prepared_transactions() -> None:
    """With a lower limit than the number of prepared transactions, PostgreSQL does not start, and no client could finish them."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN")
        first = cluster.start_writer({"max_prepared_transactions": "5"})
        with first.connect() as connection:
            for number in range(2):
                connection.execute("begin")
                connection.execute(f"create table t{number} (i int)".encode())
                connection.execute(f"prepare transaction 'p{number}'".encode())
        first.stop_cleanly()

        second = cluster.start_writer({"max_prepared_transactions": "1"})

        assert second.status()["raised_settings"] == {"max_prepared_transactions": 5}
        with second.connect() as connection:
            connection.execute("commit prepared 'p0'")
            connection.execute("commit prepared 'p1'")
            assert value(connection, "select count(*) from t1") == 0


@pytest.mark.promise("A replica whose replay is stuck does not hold up a failover")
def test_a_promotion_frees_a_stuck_replay_or_gives_it_up_early(shared: SharedCluster) -> None:
    """Regression: with less than 16 MiB left, the agent waited 5 s and then made a cold start, which was slower than having no
    replica. The first replica is paused, and then meets a conflict with a backend that waits to send and so ignores a
    cancellation. A frozen page server rules a cold start out, however slow the machine is. The second replica cannot be freed.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            # The primary then has the catalog pages for this statement.
            connection.execute("begin; lock table t; commit")
        freed, frozen = shared.start_replica(), shared.start_replica()
        followed(primary, freed, frozen)
        with freed.connect() as bystander, freed.connect() as deaf, primary.connect() as connection:
            deaf.pgconn.send_query(b"select repeat('x', 1000000) from t")
            event = f"select wait_event from pg_stat_get_activity({deaf.info.backend_pid})"
            wait_for("the backend to wait for its client", lambda: value(bystander, event) == "ClientWrite")
            bystander.execute("select pg_wal_replay_pause()")
            wait_for("the pause", lambda: value(bystander, "select pg_get_wal_replay_pause_state()") == "paused")
            wait_for("what sessions need", lambda: has_the_catalogs(freed))
            cluster.page_servers[0].process.freeze()
            connection.execute("begin; lock table t; commit")
            primary.process.kill()

            cluster.promote(freed)
            freed.wait_role("primary")
            cluster.page_servers[0].process.thaw()

            assert freed.status()["recovery"] == "promotion"
            ended = f"session {deaf.info.backend_pid} is ended"
            wait_for("the log to name the session", lambda: ended in freed.process.log_text())
            deaf.close()
            followed(freed, frozen)
            _freeze_replay(frozen)
            bystander.execute("insert into t values (0)")
        cluster.wait_ingested(cluster.wait_caught_up())
        freed.process.kill()

        cluster.promote(frozen)
        frozen.wait_role("primary")

        # After the longest wait, the log has another reason.
        assert "are not replayed yet, and a cold start is quicker" in frozen.process.log_text()
        with frozen.connect() as connection:
            assert value(connection, "select count(*) from t") == 1001


@pytest.mark.promise("A replica with much to replay becomes the primary by a cold start")
def test_a_promotion_ends_the_pause_of_ingest() -> None:
    """Regression: during a bulk load a failover took 8 s. The replica was far behind, and a cold start had to wait for page
    servers that paused for compaction.
    """
    # Only the test freezes layers: a further one after the promotion would pause ingest for good.
    settings = PageServiceSettings(shards=1, stall_compaction=True, freeze_interval="3600s", freeze_bytes="1GiB")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("WARN")
        (page_server,) = cluster.page_servers
        primary = cluster.start_writer({"autovacuum": "off"})
        with primary.connect() as connection:
            write_segments(connection, 1)
            replica = cluster.start_replica()
            followed(primary, replica)
            _freeze_replay(replica)

            def is_paused_after_a_layer() -> bool:
                connection.execute("insert into segments values (null)")
                page_server.flush_layers()
                return page_server.figure("compaction_waits_total") > 0

            wait_for("ingest to pause", is_paused_after_a_layer)
            write_segments(connection, 3)
        primary.process.kill()

        cluster.promote(replica)
        replica.wait_role("primary")

        # The replica is also given up when its replay has stood still for 5 s, but then for another reason.
        assert "are not replayed yet, and a cold start is quicker" in replica.process.log_text()
        assert replica.status()["recovery"] == "cold_start"
        with replica.connect() as connection:
            assert value(connection, "select count(i) from segments") == 4


@pytest.mark.usefixtures("on_disk")
def test_an_idle_replica_does_not_fetch_wal_again() -> None:
    """Regression: its question for new WAL made every safekeeper read and send megabytes, every two seconds."""
    with LocalCluster() as cluster:
        cluster.expect_log("WARN")
        primary = cluster.start_writer({"autovacuum": "off"})
        replica = cluster.start_replica({"autovacuum": "off"})
        with primary.connect() as connection:
            connection.execute("select pg_switch_wal()")
            connection.execute("select pg_logical_emit_message(true, 'test', repeat('x', 4000000))")
        followed(primary, replica)
        # After a restart it has no WAL in memory, so all that it sends comes from its disk.
        asked = next(one for one in cluster.safekeepers if f'follower="{replica.name}"' not in one.process.log_text())
        asked.kill()
        asked.start()

        def read_bytes() -> int:
            return int(procfs.read(asked.process.pid, "io").split("read_bytes: ")[1].split()[0])

        def is_quiet() -> bool:
            before = read_bytes()
            hold(4)
            return read_bytes() - before < 1 << 20

        wait_for("four seconds without much reading", is_quiet, 20)
