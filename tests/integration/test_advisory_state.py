"""State that is not in the WAL, but that a compute on an empty disk should still find: free-space maps and settings.
Also the shard map, which the operator sends to a running agent.
"""

import os
import signal
import stat
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import cast

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import IS_SOAK, give_to_postgres
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, StockServer, amcheck, number, run_as_postgres, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public
from lakebase_testing.waiting import wait_for

_ROWS = 4000
# Only the tests' own VACUUM changes the free space.
_PARAMETERS = {"autovacuum": "off"}
_SETTINGS = PageServiceSettings(shards=2)


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Tests of the shard map start a compute of their own, since an agent remembers the version of its map."""
    with closing(SharedCluster(_SETTINGS, _PARAMETERS)) as cluster:
        yield cluster


def size(connection: Connection) -> int:
    """The length of the table in blocks."""
    return number(connection, "select pg_relation_size('t') / 8192")


def make_half_empty_table(connection: Connection) -> int:
    """Makes a table whose pages are half empty, with a free-space map from VACUUM; returns its length in blocks."""
    connection.execute("create table t (i int primary key, note text)")
    connection.execute("insert into t select i, repeat('x', 300) from generate_series(1, %s) i", (_ROWS,))
    connection.execute("delete from t where i % 2 = 0")
    connection.execute("vacuum t")
    return size(connection)


def wait_handed_in(writer: Writer, before: int) -> None:
    """Waits until the agent has handed in free-space maps, and no more for three seconds: it looks for new ones every second."""
    last, changed_at = before, time.monotonic()

    def is_settled() -> bool:
        nonlocal last, changed_at
        count = writer.figure("free_space_maps_handed_in_total")
        if count != last:
            last, changed_at = count, time.monotonic()
        return count > before and time.monotonic() - changed_at > 3

    wait_for("free-space maps to be handed in", is_settled)


def assert_space_is_used_again(writer: Writer, blocks: int) -> None:
    """Inserts almost as much as was deleted. With the free-space map the table does not grow; without it, it grows by 40 %."""
    with writer.connect() as connection:
        assert size(connection) == blocks
        insert = "insert into t select i, repeat('y', 300) from generate_series(2, %s, 2) i where i %% 10 <> 0"
        connection.execute(insert, (_ROWS,))
        assert size(connection) <= blocks + 1
        assert number(connection, "select count(*) from t") == _ROWS * 9 // 10
    # PostgreSQL zeroes invalid pages of the map, and logs that.
    assert "invalid page" not in writer.postgres_log.read_text(errors="replace")


@pytest.mark.soak
@pytest.mark.promise("A new compute reuses the free space of tables")
def test_free_space_is_found_after_a_clean_stop(shared: SharedCluster) -> None:
    """Otherwise each planned restart would make tables grow."""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            blocks = make_half_empty_table(connection)
        writer.stop_cleanly()

        writer = shared.cold_start()

        assert_space_is_used_again(writer, blocks)
        amcheck_public(writer)


@pytest.mark.promise("A new compute reuses the free space of tables")
def test_free_space_is_found_after_a_crash_some_time_after_a_checkpoint(shared: SharedCluster) -> None:
    """PostgreSQL writes the free-space map at its checkpoint, and the agent hands it in a moment later.

    Regression: a replica began with the maps as of that checkpoint's start, so it lacked the last VACUUM that it did not replay.
    """
    with shared.turn() as cluster:
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create extension pg_freespacemap")
            connection.execute("checkpoint")
            blocks = make_half_empty_table(connection)
            before = writer.figure("free_space_maps_handed_in_total")
            connection.execute("checkpoint")
            wait_handed_in(writer, before)
            room = "select sum(avail) from pg_freespace('t')"
            with shared.start_replica().connect() as reader:
                assert number(reader, room) == number(connection, room) > 0
        cluster.end_computes(but=writer)

        writer = shared.cold_start()

        assert_space_is_used_again(writer, blocks)


@pytest.mark.soak
@pytest.mark.promise("A new compute reuses the free space of tables")
def test_free_space_is_found_although_the_page_server_dies_with_its_disk() -> None:
    """The page server loses the maps that came after its last layer. The agent sees a new connection, and hands in everything
    again.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, freeze_interval="1h")) as cluster:
        cluster.expect_log("no connection to the page server", "no WAL from a safekeeper", "not with the page service")
        writer = cluster.start_writer(_PARAMETERS)
        with writer.connect() as connection:
            blocks = make_half_empty_table(connection)
            before = writer.figure("free_space_maps_handed_in_total")
            connection.execute("checkpoint")
            wait_handed_in(writer, before)
            before = writer.figure("free_space_maps_handed_in_total")
            cluster.page_servers[0].kill()
            cluster.restart_page_server(cluster.page_servers[0], disk=False)
            wait_handed_in(writer, before)
        writer.process.kill()

        writer = cluster.start_writer(_PARAMETERS)

        assert_space_is_used_again(writer, blocks)


@pytest.mark.promise("ALTER SYSTEM survives the loss of the compute, also together with its page servers")
@pytest.mark.parametrize(
    "disk", [pytest.param(True, marks=pytest.mark.soak), False], ids=["with its disk", "without its disk"]
)
def test_a_setting_survives_when_compute_and_page_servers_die_together(disk: bool) -> None:
    """Configuration files are not in the WAL. Page servers once kept a change in memory until their next layer: when the compute
    and the page server died together, the change was lost, and a removed rule of `pg_hba.conf` was back. The WAL does not grow in
    this test: the second change must not wait for WAL, and the last change wins.
    """
    settings = PageServiceSettings(shards=2, freeze_interval="1h", freeze_bytes="1GiB")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("no connection to the page server", "no WAL from a safekeeper", "not with the page service")
        writer = cluster.start_writer(_PARAMETERS)
        for number_of_change in range(1, 4):
            with writer.connect() as connection:
                connection.execute(f"alter system set work_mem = '{number_of_change}0MB'".encode())

        for page_server in cluster.page_servers:
            page_server.kill()
        writer.process.kill()
        for page_server in cluster.page_servers:
            cluster.restart_page_server(page_server, disk=disk)
        writer = cluster.start_writer(_PARAMETERS)

        with writer.connect() as connection:
            assert value(connection, "show work_mem") == "30MB"


def assert_alter_system_fails(connection: Connection) -> None:
    """For a primary whose page server is frozen."""
    with pytest.raises(psycopg.Error) as failed:
        connection.execute("alter system set work_mem = '77MB'")
    assert "keeps settings does not answer" in str(failed.value.diag.message_detail)


def in_a_hurry(compute: Writer) -> Connection:
    """A session whose statements are cancelled after a second, and that has read what `ALTER SYSTEM` needs."""
    connection = compute.connect()
    with pytest.raises(psycopg.errors.InvalidParameterValue):
        connection.execute("alter system set work_mem = 'lots'")
    connection.execute("set statement_timeout = '1s'")
    return connection


@pytest.mark.promise("ALTER SYSTEM is durable when it returns")
def test_alter_system_waits_for_the_page_service_or_fails(shared: SharedCluster) -> None:
    """Regression: the statement returned while the page server was away, and the setting ended with the compute.

    A replica that takes over meanwhile lacks the last change, and must not write a file without it.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary, replica, keeper = shared.primary(), shared.start_replica(), cluster.page_servers[0].process
        with in_a_hurry(primary) as old, in_a_hurry(replica) as new:
            with pytest.raises(psycopg.Error) as refused:
                new.execute("alter system set work_mem = '55MB'")
            assert "run ALTER SYSTEM on the primary" in str(refused.value.diag.message_detail)
            with primary.connect() as connection:
                connection.execute("alter system set work_mem = '66MB'")
            followed(primary, replica)
            keeper.freeze()
            try:
                assert_alter_system_fails(old)
                assert "66MB" in (primary.pgdata / "postgresql.auto.conf").read_text()
            finally:
                keeper.thaw()
            with primary.connect() as connection:
                connection.execute("alter system set maintenance_work_mem = '88MB'")
            followed(primary, replica)
            keeper.freeze()
            try:
                primary.process.kill()
                cluster.promote(replica)
                replica.wait_role("primary")
                assert_alter_system_fails(new)
            finally:
                keeper.thaw()
        with replica.connect() as connection:
            connection.execute("alter system set lock_timeout = '99s'")

        with shared.cold_start().connect() as connection:
            shown = [value(connection, f"show {name}") for name in ("work_mem", "maintenance_work_mem", "lock_timeout")]
            connection.execute("alter system reset all")
        assert shown == ["66MB", "88MB", "99s"]


@pytest.mark.promise("A setting of ALTER SYSTEM is in force after a restart")
def test_a_replica_starts_with_the_newest_settings(shared: SharedCluster) -> None:
    """Regression: it had those of the last checkpoint, so a restart by a switchover left out settings that need a start."""
    with shared.turn(), shared.primary().connect() as connection:
        connection.execute("checkpoint")
        connection.execute("create table t ()")
        before = shared.primary().figure("configuration_files_kept_total")
        connection.execute("alter system set track_activity_query_size = 4096")
        wait_for("the change to be kept", lambda: shared.primary().figure("configuration_files_kept_total") > before)

        with shared.start_replica().connect() as reader:
            assert value(reader, "show track_activity_query_size") == "4kB"


def test_outdated_free_space_maps_are_harmless(shared: SharedCluster) -> None:
    """A free-space map may name blocks behind the end of its table, or belong to a dropped table."""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            make_half_empty_table(connection)
            connection.execute("create table gone as select * from t")
            connection.execute("delete from gone where i % 3 = 0")
            connection.execute("vacuum gone")
            gone = value(connection, "select pg_relation_filepath('gone')")
            before = writer.figure("free_space_maps_handed_in_total")
            connection.execute("checkpoint")
            wait_handed_in(writer, before)
            # No checkpoint follows before the kill, so the maps on the page servers stay outdated.
            connection.execute("delete from t where i > 100")
            connection.execute("vacuum t")
            connection.execute("drop table gone")
            blocks = size(connection)

        writer = shared.cold_start()

        assert not (writer.pgdata / f"{gone}_fsm").exists()
        with writer.connect() as connection:
            assert size(connection) == blocks
            connection.execute("insert into t select i, 'new' from generate_series(100001, 101000) i")
            assert number(connection, "select count(*) from t") == 1050
        amcheck_public(writer)
        assert "invalid page" not in writer.postgres_log.read_text(errors="replace")


@pytest.mark.promise("PGDATA cannot be copied as files by mistake, and pg_basebackup works")
def test_pgdata_says_that_it_is_a_cache(shared: SharedCluster) -> None:
    """PGDATA has holes where blocks are not local: tools that copy its files must fail. `pg_basebackup` reads through PostgreSQL,
    and works.
    """
    with shared.turn() as cluster:
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 2000) i")
            connection.execute("vacuum t")
        writer = shared.cold_start()
        [sentinel] = writer.pgdata.glob("*THIS_IS_A_CACHE_NOT_A_DATABASE")
        assert stat.S_IMODE(sentinel.stat().st_mode) == 0

        copy = writer.data / "run" / "copy.tar"
        archive = run_as_postgres("/usr/bin/tar", "-cf", str(copy), "-C", str(writer.pgdata), ".", check=False)
        assert archive.returncode != 0
        assert sentinel.name in archive.stderr

        directory = cluster.directory / "copy"
        (directory / "server").mkdir(parents=True)
        give_to_postgres(directory)
        backup = directory / "backup"
        run_as_postgres("pg_basebackup", "-d", writer.dsn(), "-D", str(backup), "-X", "fetch", "--checkpoint=fast")
        assert not list(backup.glob("*CACHE*"))
        server = StockServer.create(directory / "server", backup, settings={"full_page_writes": "on"})
        server.start()
        with server.connect() as connection:
            assert number(connection, "select sum(length(note)) from t") == 500 * 2000
        amcheck(server.port, ["postgres"])
        server.stop()


def shards_body(cluster: LocalCluster, version: int) -> Json:
    """The shard map with the current addresses of the cluster's page servers."""
    shards = [
        {
            "shard": server.shard,
            "generation": server.generation,
            "begin": server.begin,
            "end": server.end,
            "pages": f"127.0.0.1:{server.reached_at}",
        }
        for server in cluster.page_servers
    ]
    return {"version": version, "shards": shards}


def is_running_anew(writer: Writer, before: object) -> bool:
    """Whether a new PostgreSQL accepts connections."""
    status = writer.status()
    assert status["state"] != "running" or status["postgres_pid"] is not None
    return status["state"] == "running" and status["postgres_pid"] != before


@pytest.mark.promise("A page server may move to another address, and no query fails")
def test_a_shard_moves_while_the_writer_runs(shared: SharedCluster) -> None:
    """A shard gets a new page server at another address: the writer does not restart, and no query fails."""
    with shared.turn(replace(_SETTINGS, evict="always")) as cluster:
        cluster.expect_log("no connection to the page server", "no WAL from a safekeeper", "not with the page service")
        cluster.expect_log("was ended by signal 9: recovering from the safekeepers")
        writer = shared.cold_start({"shared_buffers": "1MB"})
        with writer.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 4000) i")
            pid = writer.status()["postgres_pid"]
            for version, server in enumerate(cluster.page_servers, start=1):
                server.kill()
                server.ports["pages"] = free_port()
                server.reached_at = server.ports["pages"]
                cluster.restart_page_server(server, disk=version == 1)

                reply = writer.admin.call("PUT", "/v1/shards", shards_body(cluster, version))

                assert reply.status == 200, reply.text
                connection.execute("update t set i = i + 1")
                assert number(connection, "select count(*) from t where length(note) = 500") == 4000
            status = writer.status()
            assert status["shard_map"] == shards_body(cluster, 2)
            assert status["postgres_pid"] == pid

            # The agent refuses older versions of the shard map, and accepts the same version again.
            assert writer.admin.call("PUT", "/v1/shards", shards_body(cluster, 2)).status == 200
            assert writer.admin.call("PUT", "/v1/shards", shards_body(cluster, 1)).error == "stale_version"
            holed = shards_body(cluster, 3)
            cast("list[Json]", holed["shards"]).pop()
            refused = writer.admin.call("PUT", "/v1/shards", holed)
            assert (refused.status, refused.error) == (400, "bad_request")
            assert writer.status()["shard_map"] == shards_body(cluster, 2)
            assert number(connection, "select count(*) from t") == 4000
        os.kill(cast("int", pid), signal.SIGKILL)
        # The next attempt reads from the new addresses.
        wait_for("another PostgreSQL", lambda: is_running_anew(writer, pid))
        with writer.connect() as connection:
            assert number(connection, "select count(*) from t") == 4000


def absent_heir_body(version: int) -> Json:
    """A shard map of one new shard, whose page server does not run."""
    heir = {"shard": 9, "generation": 0, "begin": 0, "end": 1 << 32, "pages": f"127.0.0.1:{free_port()}"}
    return {"version": version, "shards": [heir]}


def test_the_status_shows_a_map_once_the_former_shards_are_not_needed(shared: SharedCluster) -> None:
    """The operator stops former shards when the status shows the new map. While an heir does not answer, they serve the reads."""
    with shared.turn(replace(_SETTINGS, evict="always")) as cluster:
        cluster.expect_log("no connection to the page server", "not with the page service", "is not renewed yet")
        writer = shared.cold_start({"shared_buffers": "1MB"})
        with writer.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 5000) i")
            before, fills = writer.status()["shard_map"], writer.figure("block_fills_total")
            merged = absent_heir_body(1)

            assert writer.admin.call("PUT", "/v1/shards", merged).status == 200

            assert number(connection, "select count(*) from t") == 5000
            assert writer.figure("block_fills_total") > fills
            assert writer.status()["shard_map"] == before
            wait_for("the limit of the handover", lambda: writer.status()["shard_map"] == merged)
            assert writer.admin.call("PUT", "/v1/shards", shards_body(cluster, 2)).status == 200
            assert number(connection, "select count(*) from t") == 5000
            assert writer.status()["shard_map"] == shards_body(cluster, 2)


def test_a_stopping_writer_takes_the_map_that_its_last_files_need(shared: SharedCluster) -> None:
    """Regression: the agent took no shard map while it uploaded files at a stop, so they went to a shard that took none."""
    with shared.turn() as cluster:
        cluster.expect_log("no connection to the page server", "not with the page service", "is not renewed yet")
        writer = shared.cold_start()
        assert writer.admin.call("PUT", "/v1/shards", absent_heir_body(1)).status == 200
        with (writer.pgdata / "postgresql.conf").open("a") as file:
            file.write("temp_buffers = '30MB'\n")
        assert writer.admin.call("POST", "/v1/stop").status == 202
        wait_for("the end of PostgreSQL", lambda: "PostgreSQL was shut down cleanly" in writer.process.log_text())

        assert writer.admin.call("PUT", "/v1/shards", shards_body(cluster, 2)).status == 200

        writer.process.wait_end()
        with shared.cold_start().connect() as connection:
            assert value(connection, "show temp_buffers") == "30MB"


def test_a_replica_that_is_made_anew_finds_shards_that_have_moved(shared: SharedCluster) -> None:
    """The agent had got the new addresses once, and a restarted PostgreSQL used the old ones again: the replica never started."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.cold_start()
        replica = shared.start_replica()
        followed(primary, replica)
        moved = cluster.page_servers[0]
        moved.kill()
        moved.reached_at = moved.ports["pages"] = free_port()
        cluster.restart_page_server(moved, disk=True)
        for compute in (primary, replica):
            reply = compute.admin.call("PUT", "/v1/shards", shards_body(cluster, 1))
            assert reply.status == 200, reply.text

        os.kill(cast("int", replica.status()["postgres_pid"]), signal.SIGKILL)

        wait_for("the replica's end", lambda: "is made anew" in replica.process.log_text(), 30)
        with primary.connect() as connection:
            connection.execute("create table t as select 1 i")
        followed(primary, replica)
        replica.wait_role("replica")
        with replica.connect() as reader:
            assert value(reader, "select i from t") == 1


@pytest.mark.promise("PostgreSQL starts again by itself after a crash, with every commit and nothing else")
@pytest.mark.parametrize(
    "how", [pytest.param("the postmaster is killed", marks=pytest.mark.soak), "a backend is killed"]
)
def test_postgresql_ends_uncleanly_and_the_agent_starts_it_again(how: str) -> None:
    """The compute keeps no block on its disk: the next attempt reads only from the page servers, and nothing of the previous
    attempt.
    """
    with LocalCluster(
        members=1, page_service=PageServiceSettings(shards=2, evict="always", ingest_delay_ms=5)
    ) as cluster:
        cluster.expect_log("WAL is delayed at random", "recovering from the safekeepers")
        writer = cluster.start_writer({"shared_buffers": "1MB"})
        with writer.connect() as connection:
            connection.execute("create table t (i int primary key, note text)")
        for attempt in range(3 if IS_SOAK else 1):
            pid = cast("int", writer.status()["postgres_pid"])
            connection = writer.connect()
            first = attempt * 1000
            rows = "insert into t select i, repeat('x', 300) from generate_series(%s::int, %s::int) i"
            connection.execute(rows, (first, first + 999))
            connection.execute("begin")
            connection.execute("update t set note = 'never committed'")
            backend = number(connection, "select pg_backend_pid()")
            victims = [p for p in writer.postgres_pids() if p == pid] if "postmaster" in how else [backend]
            if victims == [backend]:
                with writer.connect() as other:
                    other.execute("checkpoint")
                os.kill(local_pid(writer, backend), signal.SIGKILL)
            else:
                os.kill(pid, signal.SIGKILL)
            wait_for("the next attempt", lambda pid=pid: runs_another(writer, pid))
            connection.close()
            with writer.connect() as connection:
                assert number(connection, "select count(*) from t where length(note) = 300") == first + 1000
        amcheck_public(writer)


def runs_another(writer: Writer, pid: int) -> bool:
    """Whether another PostgreSQL than `pid` accepts connections."""
    status = writer.status()
    return status["state"] == "running" and status["postgres_pid"] not in (None, pid)


def local_pid(writer: Writer, backend: int) -> int:
    """The process id of a backend on this machine; `backend` is its id in the PID namespace of PostgreSQL."""
    for pid in writer.postgres_pids():
        for line in procfs.read(pid, "status").splitlines():
            if line.startswith("NSpid:") and int(line.split()[-1]) == backend:
                return pid
    raise AssertionError(f"no process {backend}")


def test_defaults_for_remote_storage_yield_to_every_setting_of_the_user() -> None:
    """The `postgresql.conf` of an imported database counts as the user's, too."""
    names = ("wal_compression", "effective_io_concurrency", "vacuum_buffer_usage_limit")
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        writer = cluster.start_writer()

        def shown() -> list[object]:
            with writer.connect() as connection:
                return [connection.execute("select current_setting(%s)", [name]).fetchall()[0][0] for name in names]

        assert shown() == ["lz4", "64", "32MB"]
        with (writer.pgdata / "postgresql.conf").open("a") as file:
            file.write("wal_compression = off\n")
        with writer.connect() as connection:
            connection.execute("alter system set effective_io_concurrency = 2")
        writer.change_settings({"vacuum_buffer_usage_limit": "1MB"})

        wait_for("the user's settings", lambda: shown() == ["off", "2", "1MB"])
