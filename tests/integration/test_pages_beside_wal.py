"""State that PostgreSQL keeps in pages without WAL for it, and pages that were never written."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from lakebase_testing.cluster import LocalCluster, lsn_of
from lakebase_testing.environment import environment
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, compile_extension, number, value
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.suites import run_suite
from lakebase_testing.waiting import wait_for

_QUIET = {"autovacuum": "off"}


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """The compute keeps no block on its disk."""
    with closing(SharedCluster(PageServiceSettings(shards=1, evict="always"), _QUIET)) as cluster:
        yield cluster


def forget_buffers(connection: Connection, relation: str) -> None:
    """Removes a relation's pages from shared buffers, except pinned ones."""
    connection.execute(
        "select pg_buffercache_evict(bufferid) from pg_buffercache where relfilenode = pg_relation_filenode(%s::regclass)",
        (relation,),
    )


def forget_table(connection: Connection, table: str) -> None:
    """Also evicts a table's pages from the compute's disk, as far as possible; needs evict=always."""
    for _ in range(2):
        connection.execute("checkpoint")
        forget_buffers(connection, table)
        # A page that was written before its WAL was committed is evicted only after this read.
        connection.execute(f"select count(*) from {table}".encode())
        forget_buffers(connection, table)


@pytest.mark.promise("A transaction sees its own changes in their order, although its pages are evicted")
def test_a_transaction_sees_what_its_commands_did_in_their_order(shared: SharedCluster) -> None:
    """The number of the command that inserted or deleted a row is in the page, but not in the WAL. A page that was evicted during
    its transaction came back without these numbers, and a cursor saw later changes.
    """
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as other, writer.connect() as connection:
            other.execute("create extension pg_buffercache")
            other.execute("create table t (i int, note text)")
            other.execute("insert into t select i, repeat('x', 700) from generate_series(1, 100) i")
            connection.execute("begin")
            connection.execute("insert into t values (0, 'the first command')")
            connection.execute("declare c cursor for select i from t")
            first = connection.execute("fetch 1 from c").fetchall()
            connection.execute("delete from t where i between 50 and 60")
            connection.execute("insert into t values (1000, 'later')")
            forget_table(other, "t")
            seen = sorted(row[0] for row in [*first, *connection.execute("fetch all from c").fetchall()])
            assert seen == list(range(101))
            connection.execute("commit")
            assert number(other, "select count(*) from t") == 91


def test_postgres_own_test_of_command_ids_passes_while_its_pages_leave_after_each_query(shared: SharedCluster) -> None:
    """`combocid` shows the command id of each row. Its table is temporary, and so never evicted: here it is an ordinary one.

    Only its first transaction runs. The others show the command ids of ended transactions, which an evicted page has as 0.
    """
    with shared.turn() as cluster:
        writer, library = shared.primary(), cluster.directory / "forget_buffers.so"
        compile_extension(Path(__file__).with_name("forget_buffers.c"), library)
        library.chmod(0o755)
        files = cluster.directory / "ordinary"
        for name in ("sql/combocid.sql", "expected/combocid.out"):
            (files / name).parent.mkdir(parents=True)
            text = (environment().postgres_tests / "regress" / name).read_text()
            (files / name).write_text(text.partition("COMMIT;")[0].replace("CREATE TEMP TABLE", "CREATE TABLE"))
        with writer.connect() as connection:
            connection.execute("create database commands")
            connection.execute(f"alter database commands set session_preload_libraries = '{library}'".encode())
            spills = writer.figure("block_spills_total")
            server = ["--host=127.0.0.1", f"--port={writer.port}", "--use-existing", "--dbname=commands"]
            server += [f"--inputdir={files}", f"--expecteddir={files}"]
            run = run_suite("regress", cluster.directory / "combocid", server, only=["combocid"])
            connection.execute("drop database commands with (force)")
        assert run.passed == ["combocid"], run.shown
        assert writer.figure("block_spills_total") > spills


def test_an_open_transaction_holds_no_pages_that_others_have_committed(shared: SharedCluster) -> None:
    """Such state matters only to the transaction that wrote it. But an idle transaction once kept all pages on the compute's disk
    that others wrote meanwhile in transactions of several commands: until the disk was full.
    """
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as other, writer.connect() as idle:
            other.execute("create extension pg_buffercache")
            other.execute("create extension pg_prewarm")
            other.execute("create table a (i int)")
            other.execute("create table t (i int, note text)")
            file = writer.pgdata / str(value(other, "select pg_relation_filepath('t')"))
            idle.execute("begin")
            idle.execute("select txid_current()")
            other.execute("begin")
            other.execute("insert into a values (1)")
            other.execute("insert into t select i, repeat('x', 700) from generate_series(1, 100) i")
            other.execute("commit")

            def is_away() -> bool:
                forget_table(other, "t")
                # A scan sets hint bits, and the changed pages are written again; pg_prewarm sets none.
                other.execute("select pg_prewarm('t')")
                forget_buffers(other, "t")
                return file.stat().st_blocks == 0

            spills = writer.figure("block_spills_total")
            wait_for("the table to leave the disk", is_away)
            assert writer.figure("block_spills_total") - spills < 10, "its ten pages needed copies"
            assert number(other, "select count(*) from t") == 100
            idle.execute("commit")


def test_a_page_that_was_split_is_known_to_the_vacuum_that_is_under_way(shared: SharedCluster) -> None:
    """When a B-tree leaf splits during VACUUM, PostgreSQL marks it without WAL: its right half may be in a place that VACUUM has
    already passed. An evicted page came back without the mark. Entries of removed rows stayed in the index, and later pointed to
    other rows.
    """
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as other, writer.connect() as reader, writer.connect() as cleaner:
            other.execute("create extension pg_buffercache")
            other.execute("create extension pageinspect")
            other.execute("create table t (k int)")
            other.execute("create index t_k on t (k)")
            other.execute("insert into t select generate_series(1, 20000)")
            # This makes leaves at the beginning of the index free.
            for removed in (7000, 7001, 7002):
                other.execute("delete from t where k <= %s", (removed,))
                other.execute("vacuum (index_cleanup on) t")
            other.execute("delete from t where k between 15000 and 19000 and k %% 3 = 0", ())

            # The cursor pins a leaf between the two places, so VACUUM stops there.
            reader.execute("set enable_seqscan = off")
            reader.execute("set enable_bitmapscan = off")
            reader.execute("begin")
            reader.execute("declare c cursor for select k from t where k between 11000 and 11100 order by k")
            reader.execute("fetch 1 from c")
            with ThreadPoolExecutor() as threads:
                cleaned = threads.submit(cleaner.execute, b"vacuum (index_cleanup on, truncate off, parallel 0) t")
                waits = "select count(*) from pg_stat_activity where wait_event = 'BufferPin'"
                wait_for("VACUUM to be held up in the index", lambda: number(other, waits) == 1)
                blocks = number(other, "select pg_relation_size('t_k') / 8192")
                other.execute("insert into t select 17000 + i % 150 from generate_series(1, 900) i")
                assert number(other, "select pg_relation_size('t_k') / 8192") == blocks, "no free leaf was used"
                for _ in range(2):
                    other.execute("checkpoint")
                    forget_buffers(other, "t_k")
                    other.execute(
                        "select count(get_raw_page('t_k', i::int)) from generate_series(0, %s) i", (blocks - 1,)
                    )
                    forget_buffers(other, "t_k")
                reader.execute("commit")
                cleaned.result(60)

            # New rows now use the places of the removed ones.
            other.execute("insert into t select 1000000 + i from generate_series(1, 12000) i")
            found = number(reader, "select count(*) from t where k between 15000 and 19000")
            assert found == 4001 - 1334 + 900


@pytest.mark.promise("ALTER SYSTEM survives the promotion of a replica")
def test_a_setting_outlives_the_promotion_of_a_replica() -> None:
    """A replica has the configuration files from its start. As the new primary it once kept using them, with rules of
    `pg_hba.conf` that had been removed since. Its next change then replaced all newer files in the page service.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old = cluster.start_writer(standby=True)
        replica = cluster.start_replica()
        with old.connect() as connection:
            connection.execute("alter system set work_mem = '70MB'")
        wait_for("the change to be kept", lambda: old.figure("configuration_files_kept_total") >= 1)
        old.process.kill()
        cluster.promote(replica)
        replica.wait_role("primary")
        with replica.connect() as connection:
            # A promotion waits only 200 ms for the last primary's files, and follows them later if they take longer.
            wait_for("the last primary's setting", lambda: value(connection, "show work_mem") == "70MB")
            connection.execute("alter system set maintenance_work_mem = '80MB'")
        wait_for("the change to be kept", lambda: replica.figure("configuration_files_kept_total") >= 1)
        replica.process.kill()

        writer = cluster.start_writer(_QUIET)

        with writer.connect() as connection:
            assert value(connection, "show work_mem") == "70MB"


@pytest.mark.promise("WAL is kept until an intact layer with its changes is in object storage")
def test_a_layer_that_was_damaged_on_its_way_does_not_replace_its_wal() -> None:
    """During an outage of object storage, new layers wait on the local disk. The WAL of a layer is kept until an intact copy is
    in object storage.
    """
    settings = PageServiceSettings(shards=1, freeze_interval="1s")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("object storage does not take", "ERROR", "WARN")
        (page_server,) = cluster.page_servers
        writer = cluster.start_writer(_QUIET)
        objects, aside = page_server.objects("layers"), page_server.objects("layers").with_name("aside")
        known = {path.name for path in (page_server.files / "layers").iterdir()}
        objects.rename(aside)
        objects.write_text("not a directory")
        with writer.connect() as connection:
            connection.execute(
                "create table t as select i, repeat(md5(i::text), 20) as note from generate_series(1, 3000) i"
            )
        end = cluster.wait_caught_up()

        def waiting() -> Path | None:
            paths = [path for path in (page_server.files / "layers").iterdir() if path.name not in known]
            return next((path for path in paths if path.suffix == ".layer" and path.stat().st_size > 1 << 16), None)

        damaged = wait_for("a layer that waits", waiting)
        with damaged.open("r+b") as file:
            file.seek(damaged.stat().st_size // 2)
            file.write(b"damaged")
        objects.unlink()
        aside.rename(objects)

        wait_for("the page server to notice", lambda: not page_server.process.is_running)
        assert "damaged on its way to object storage" in page_server.process.log_text()
        cluster.restart_page_server(page_server, disk=True)
        wait_for("all of it in object storage", lambda: lsn_of(page_server.status()["durable_lsn"]) >= end)
        writer.process.kill()

        writer = cluster.start_writer(_QUIET)

        with writer.connect() as connection:
            assert number(connection, "select count(distinct note) from t") == 3000
