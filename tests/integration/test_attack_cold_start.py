"""User actions that might endanger the next compute: each test tries to make a cold start fail or lose data."""

import os
import re
import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Literal

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.old_database import LAST_FILES, before_the_wraparound, last_files, use_ids
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import StockServer, amcheck, base_backup, number, parse_lsn, run_as_postgres, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public

_BLOCKS_PER_FILE = 131_072


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """With short stripes, small tables are spread over both shards."""
    with closing(SharedCluster(PageServiceSettings(shards=2, stripe_blocks=16))) as cluster:
        yield cluster


def restarted(cluster: LocalCluster, writer: Writer, parameters: dict[str, str] | None = None) -> Writer:
    """Kills a compute and starts another on an empty disk."""
    writer.process.kill()
    return cluster.start_writer(parameters)


def test_a_tablespace_does_not_keep_later_computes_from_starting() -> None:
    """One superuser statement made every later cold start fail. Now new tablespaces are refused. A lakebase that already has one,
    from an earlier version or a test setting, still starts: only access to the objects in the tablespace fails, and the log names
    the tablespace.
    """
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1), in_place_tablespaces=True) as cluster:
        cluster.expect_log("tablespaces are not supported")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table kept (i int)")
            connection.execute("insert into kept values (1)")
            connection.execute("set allow_in_place_tablespaces = on")
            connection.execute("create tablespace inside location ''")
            connection.execute("create table t tablespace inside as select 1 i")
            connection.execute("create database other tablespace inside")

        for _ in range(2 if IS_SOAK else 1):
            writer = restarted(cluster, writer)
            assert "tablespaces are not supported" in writer.process.log_text()

        with writer.connect() as connection:
            assert value(connection, "select count(*) from kept") == 1
            with pytest.raises(psycopg.Error):
                connection.execute("select * from t")
            with pytest.raises(psycopg.Error):
                connection.execute("insert into t values (2)")
            connection.execute("drop table t")
        exported = cluster.export(cluster.directory / "exported", check=False)
        assert exported.returncode != 0
        assert "tablespaces are not supported" in exported.stdout + exported.stderr
        with writer.connect() as connection:
            connection.execute("drop database other")


@pytest.fixture
def directory() -> Iterator[Path]:
    """A scratch directory for a stock server."""
    path = scratch("stock")
    yield path
    shutil.rmtree(path)


@pytest.mark.promise("A table of more than a gigabyte, which has several files, survives a cold start")
def test_a_relation_grows_into_its_second_file(directory: Path) -> None:
    """The imported table is ten blocks short of a gigabyte. Its pages are new and empty, so they need neither WAL nor disk."""
    blocks = _BLOCKS_PER_FILE - 10
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute("create table t (i int, note text) with (fillfactor = 10, autovacuum_enabled = off)")
            file = str(value(connection, "select pg_relation_filepath('t')"))
    finally:
        server.stop()
    os.truncate(server.data / file, blocks * 8192)
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=2), backup=server.data) as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection:
            # One row per page, from the last page on.
            connection.execute("insert into t select i, repeat('x', 700) from generate_series(1, 100) i")

        writer = restarted(cluster, writer)

        assert (writer.pgdata / f"{file}.1").stat().st_size > 0
        with writer.connect() as connection:
            connection.execute("set enable_seqscan = off")
            assert number(connection, f"select sum(i) from t where ctid >= '({blocks - 1},0)'") == 5050
            assert number(connection, f"select count(*) from t where ctid >= '({_BLOCKS_PER_FILE},0)'") == 89


@pytest.mark.promise("A table of more than a gigabyte, which has several files, survives a cold start")
@pytest.mark.soak
def test_relations_grow_and_shrink_across_files_of_a_gigabyte() -> None:
    """Blocks beyond the first file of a relation are filled, evicted, truncated as a whole file and in the middle, and written
    again.
    """
    settings = PageServiceSettings(shards=4, cache_bytes=64 << 20, freeze_bytes="64MiB")
    with LocalCluster(page_service=settings) as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer({"autovacuum": "off", "max_wal_size": "4GB"})
        with writer.connect() as connection:
            # One row per page: 1.1 GB of pages for 130 MB of WAL.
            connection.execute("create table t (i int, note text) with (fillfactor = 10)")
            connection.execute("insert into t select i, repeat('x', 700) from generate_series(1, 140000) i")
            assert number(connection, "select pg_relation_size('t') / 8192") > _BLOCKS_PER_FILE
            total = number(connection, "select sum(i) from t")
        writer = restarted(cluster, writer, {"autovacuum": "off"})
        with writer.connect() as connection:
            assert number(connection, "select sum(i) from t") == total
            connection.execute("delete from t where i > 130000")
            connection.execute("vacuum (truncate) t")
            assert number(connection, "select pg_relation_size('t') / 8192") < _BLOCKS_PER_FILE
        writer = restarted(cluster, writer, {"autovacuum": "off"})
        with writer.connect() as connection:
            assert number(connection, "select count(*) from t") == 130000
            connection.execute("insert into t select i, repeat('y', 700) from generate_series(130001, 136000) i")
            assert number(connection, "select count(*) from t where note like 'y%'") == 6000
            connection.execute("update t set note = note || 'z' where i % 1000 = 0")
        writer = restarted(cluster, writer, {"autovacuum": "off"})
        with writer.connect() as connection:
            assert number(connection, "select count(*) from t") == 136000
            assert number(connection, "select count(*) from t where note like '%z'") == 136
            assert number(connection, "select count(distinct i) from t") == 136000
        amcheck(writer.port, ["postgres"])


@pytest.mark.promise("Transaction ids and multixacts may wrap around between cold starts")
def test_transaction_ids_pass_an_epoch_and_multixacts_their_end(directory: Path) -> None:
    """The 32-bit counters of an old database wrap around: a cold start right before or after that must neither reuse an id nor
    take future ids for past ones. The files from before are truncated, also on a replica and in the page service.
    """
    backup = before_the_wraparound(directory, ids_left=6)
    parameters = {"autovacuum": "off", "max_prepared_transactions": "5", "track_commit_timestamp": "on"}
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1), backup=backup) as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer(parameters)
        with writer.connect() as connection:
            connection.execute("create table t (i int primary key, j int)")
            connection.execute("insert into t values (0, 0)")
        for round_number in range(1, 6):
            # The connection stays open on purpose: leaving a `with` block would commit.
            open_one = writer.connect()
            with writer.connect() as one, writer.connect() as two:
                one.execute("insert into t values (%s, 0)", (round_number,))
                open_one.execute("begin")
                open_one.execute("insert into t values (%s, 1)", (-round_number,))
                # Two row locks at once make a multixact, which the row keeps.
                one.execute("begin")
                one.execute("select * from t where i = 0 for share")
                two.execute("begin")
                two.execute("select * from t where i = 0 for share")
                two.execute("insert into t values (%s, 2)", (1000 + round_number,))
                two.execute("commit")
                one.execute("commit")
                one.execute("begin")
                one.execute("insert into t values (%s, 3)", (2000 + round_number,))
                one.execute(f"prepare transaction 'p{round_number}'".encode())
            writer = restarted(cluster, writer, parameters)
            open_one.close()
            with writer.connect() as connection:
                assert number(connection, "select count(*) from t where i < 0") == 0
                assert number(connection, "select count(*) from t where j = 2") == round_number
                connection.execute(f"commit prepared 'p{round_number}'".encode())
                connection.execute("update t set j = j where i = 0")
                assert number(connection, "select count(*) from t") == 1 + 3 * round_number
        with writer.connect() as connection:
            assert number(connection, "select pg_current_xact_id()::text::bigint >> 32") == 1
            use_ids(connection, transactions=20, multixacts=20)
            assert last_files(connection) == LAST_FILES
            replica = cluster.start_replica(parameters)
            connection.execute("alter database template0 allow_connections on")
        run_as_postgres("vacuumdb", "--all", "--freeze", f"--maintenance-db={writer.dsn()}")
        followed(writer, replica)
        for compute in (replica, restarted(cluster, writer, parameters)):
            with compute.connect() as connection:
                assert (number(connection, "select count(*) from t"), last_files(connection)) == (16, set())
        with compute.connect() as connection:
            connection.execute("create extension amcheck")
            connection.execute("select bt_index_check('t_pkey', true)")


@pytest.mark.promise("A cold start keeps commit timestamps, replication origins and large objects")
def test_a_cold_start_keeps_data_outside_of_tables_and_indexes(shared: SharedCluster) -> None:
    """Commit timestamps, replication origins, large objects, comments on shared objects, sequences of serial columns."""
    parameters = {"track_commit_timestamp": "on"}
    with shared.turn():
        writer = shared.primary(parameters)
        with writer.connect() as connection:
            connection.execute("create table t (id serial primary key, big oid)")
            connection.execute("alter table t alter column id set default nextval('t_id_seq')")
            connection.execute("insert into t (big) select lo_from_bytea(0, decode(repeat('ab', 100000), 'hex'))")
            connection.execute("select pg_replication_origin_create('upstream')")
            connection.execute("select pg_replication_origin_advance('upstream', '0/AAAAAAA')")
            connection.execute("alter database postgres set work_mem = '8765kB'")
            stamp = value(connection, "select pg_xact_commit_timestamp(xmin)::text from t")
            assert stamp is not None
        for _ in range(2 if IS_SOAK else 1):
            writer = shared.cold_start(parameters)
            with writer.connect() as connection:
                assert value(connection, "select length(lo_get(big)) from t") == 100000
                assert (
                    value(connection, "select pg_replication_origin_progress('upstream', false)::text") == "0/AAAAAAA"
                )
                assert value(connection, "show work_mem") == "8765kB"
                assert value(connection, "select pg_xact_commit_timestamp(xmin)::text from t where id = 1") == stamp
        # A start without `track_commit_timestamp`, then one with it: PostgreSQL does not ask for the old timestamps, and nothing
        # fails.
        writer = shared.cold_start()
        with writer.connect() as connection:
            connection.execute("update t set big = null")
        writer = shared.cold_start(parameters)
        with writer.connect() as connection:
            connection.execute("insert into t (big) values (null)")
            assert value(
                connection, "select pg_xact_commit_timestamp(xmin) is not null from t order by id desc limit 1"
            )
        amcheck_public(writer)


@pytest.mark.promise("After a cold start unlogged tables are empty and usable, and logged ones are complete")
@pytest.mark.soak
def test_persistence_changes_back_and_forth() -> None:
    """A cold start empties a table that became unlogged, and keeps one that became logged, whatever its file number is."""
    with LocalCluster(page_service=PageServiceSettings(shards=2)) as cluster:
        writer = cluster.start_writer({"shared_buffers": "1MB"})
        with writer.connect() as connection:
            for name in ("a", "b", "c"):
                connection.execute(f"create unlogged table {name} (id serial primary key, note text)".encode())
                connection.execute(
                    f"insert into {name} (note) select repeat('x', 300) from generate_series(1, 5000)".encode()
                )
            connection.execute("alter table a set logged")
            connection.execute("alter table b set logged")
            connection.execute("alter table b set unlogged")
            connection.execute("alter table c set logged")
            connection.execute("truncate c")
            connection.execute("insert into c (note) values ('kept')")
            connection.execute("update a set note = 'y' where id % 2 = 0")
        for _ in range(2):
            writer = restarted(cluster, writer, {"shared_buffers": "1MB"})
            with writer.connect() as connection:
                assert number(connection, "select count(*) from a where note = 'y'") == 2500
                assert number(connection, "select count(*) from a") == 5000
                assert number(connection, "select count(*) from b") == 0
                assert number(connection, "select count(*) from c where note = 'kept'") == 1
                assert number(connection, "select nextval('c_id_seq')") > 5000
            amcheck(writer.port, ["postgres"])


@pytest.mark.promise("A prepared transaction keeps its locks and its changes over a cold start")
@pytest.mark.soak
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_prepared_transaction_makes_and_drops_relations_after_a_cold_start(end: str) -> None:
    """The list of files to remove is in the transaction's state file, which the agent makes from the log after a cold start. The
    transaction also has more than 64 subtransactions, row locks and a sequence.
    """
    parameters = {"max_prepared_transactions": "2", "shared_buffers": "1MB"}
    with LocalCluster(page_service=PageServiceSettings(shards=3, stripe_blocks=16)) as cluster:
        writer = cluster.start_writer(parameters)
        with writer.connect() as connection:
            for name in ("dropped", "emptied", "locked"):
                connection.execute(f"create table {name} (i int primary key, note text)".encode())
                connection.execute(
                    f"insert into {name} select i, repeat('x', 300) from generate_series(1, 3000) i".encode()
                )
            files = value(connection, "select pg_relation_filepath('emptied')")
            connection.execute("begin")
            connection.execute("create table made as select i, repeat('y', 300) note from generate_series(1, 3000) i")
            connection.execute("drop table dropped")
            connection.execute("truncate emptied")
            connection.execute("select * from locked where i <= 10 for update")
            for i in range(100):
                connection.execute(f"savepoint s{i}".encode())
                connection.execute("insert into made values (%s, 'sub')", (10_000 + i,))
            connection.execute("prepare transaction 'p'")
            connection.execute("insert into locked values (5000, 'other')")
        for _ in range(2):
            writer = restarted(cluster, writer, parameters)
        with writer.connect() as connection:
            connection.execute("set lock_timeout = '200ms'")
            for statement in ("delete from locked where i = 5", "select * from dropped", "select * from emptied"):
                with pytest.raises(psycopg.errors.LockNotAvailable):
                    connection.execute(statement.encode())
            connection.execute(f"{end} prepared 'p'".encode())
        is_committed = end == "commit"
        for _ in range(2):
            with writer.connect() as connection:
                assert (value(connection, "select to_regclass('made')::text") is not None) == is_committed
                assert (value(connection, "select to_regclass('dropped')::text") is None) == is_committed
                assert number(connection, "select count(*) from emptied") == (0 if is_committed else 3000)
                assert (value(connection, "select pg_relation_filepath('emptied')") != files) == is_committed
                if is_committed:
                    assert number(connection, "select count(*) from made") == 3100
                    assert number(connection, "select count(*) from made where note = 'sub'") == 100
                else:
                    assert number(connection, "select count(*) from dropped") == 3000
                connection.execute("update locked set note = note || 'z' where i <= 10")
                assert number(connection, "select count(*) from locked") == 3001
            amcheck(writer.port, ["postgres"])
            writer = restarted(cluster, writer, parameters)


@pytest.mark.parametrize(
    "statements",
    [
        ["select pg_switch_wal()"],
        pytest.param(["checkpoint"], marks=pytest.mark.soak),
        pytest.param(["select pg_create_restore_point('here')"], marks=pytest.mark.soak),
        ["select pg_logical_emit_message(false, 'large', repeat('x', 17000000), true)"],
        pytest.param(["select pg_logical_emit_message(false, 'large', repeat('x', 40000000))"], marks=pytest.mark.soak),
        pytest.param(["select pg_switch_wal()"] * 2, marks=pytest.mark.soak),
    ],
    ids=["switch", "checkpoint", "restore point", "two segments", "three segments", "two switches"],
)
def test_the_log_may_end_with_any_record(shared: SharedCluster, statements: list[str]) -> None:
    """The next compute continues there, and page servers take its first records."""
    with shared.turn() as cluster:
        with shared.primary().connect() as connection:
            connection.execute("create table t as select 1 i")
            for statement in statements:
                connection.execute(statement.encode())

        with shared.cold_start().connect() as connection:
            connection.execute("insert into t values (2)")
            assert number(connection, "select sum(i) from t") == 3
        cluster.wait_ingested(cluster.wait_caught_up())


@pytest.mark.promise("The next compute continues the log wherever in a page it has ended")
@pytest.mark.parametrize(
    "distances",
    [(-8, 0, 8), pytest.param(range(-48, 112, 8), marks=pytest.mark.soak)],
    ids=["three places", "twenty places"],
)
def test_the_log_may_end_anywhere_in_a_page(shared: SharedCluster, distances: Sequence[int]) -> None:
    """The last record ends so many bytes behind the end of a page. The next compute's first record must follow it."""
    with shared.turn() as cluster:
        writer = shared.primary({"autovacuum": "off"})
        with writer.connect() as connection:
            connection.execute("create table t (i int primary key)")
        ends: set[int] = set()
        for i, distance in enumerate(distances):
            with writer.connect() as connection:
                connection.execute("insert into t values (%s)", (i,))
                # The first call loads catalog pages, which may log their hint bits.
                connection.execute("select pg_logical_emit_message(false, 'x', repeat('x', 1), true)")
                at = parse_lsn(str(value(connection, "select pg_current_wal_insert_lsn()::text")))
                wanted = (distance - at - 56) % 8192
                connection.execute(f"select pg_logical_emit_message(false, 'x', repeat('x', {wanted}), true)".encode())
            writer = shared.cold_start({"autovacuum": "off"})
            found = re.findall(r"elected ballot=\S+ end_of_log=(\S+)", writer.process.log_text())
            ends.add(parse_lsn(found[-1]) % 8192)
            with writer.connect() as connection:
                assert number(connection, "select count(*) from t") == i + 1
        # PostgreSQL may write a record of its own behind the last one of the test, so not every place is hit.
        assert len(ends) >= len(distances) // 2, sorted(ends)
        assert any(end <= 40 or end > 8192 - 40 for end in ends), sorted(ends)
        cluster.wait_ingested(cluster.wait_caught_up())
        amcheck_public(writer)


@pytest.mark.promise("A copied database has the rows of its template after a cold start, and no others")
@pytest.mark.soak
@pytest.mark.parametrize("evict", ["always", "as_needed"])
def test_databases_that_reuse_an_oid_show_no_old_data(evict: Literal["always", "as_needed"]) -> None:
    """Every file of the new database has the same name as one of the dropped database: no old data may appear, neither from the
    cache nor from layers. An interrupted copy must leave nothing harmful.
    """
    settings = PageServiceSettings(shards=3, stripe_blocks=16, evict=evict, freeze_bytes="1MiB", freeze_interval="1s")
    with LocalCluster(page_service=settings) as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer({"shared_buffers": "2MB"})
        with writer.connect() as connection:
            for name in ("small", "large"):
                connection.execute(f"create database {name}".encode())
        for name, rows in (("small", 10), ("large", 20_000)):
            with writer.connect(name) as connection:
                connection.execute("create table t (i int primary key, note text)")
                connection.execute(
                    f"insert into t select i, '{name}' || repeat('x', 100) from generate_series(1, {rows}) i".encode()
                )
        steps = [("large", "file_copy"), ("small", "wal_log"), ("large", "wal_log"), ("small", "file_copy")]
        for step, (template, strategy) in enumerate(steps):
            create = f"create database again template {template} strategy {strategy} oid 90000"
            with writer.connect() as connection:
                connection.execute("drop database if exists again")
                connection.execute(create.encode())
            if step % 2 == 0:
                writer = restarted(cluster, writer, {"shared_buffers": "2MB"})
            with writer.connect("again") as connection:
                expected = 10 if template == "small" else 20_000
                found = number(connection, f"select count(*) from t where note like '{template}%'")
                assert found == expected == number(connection, "select count(*) from t")
                connection.execute("update t set note = note || 'more'")
            if step % 2 == 1:
                writer = restarted(cluster, writer, {"shared_buffers": "2MB"})
            with writer.connect("again") as connection:
                assert number(connection, "select count(*) from t where note like '%more'") == expected
            amcheck(writer.port, ["again", template])
        # The compute is killed during the copy: the database must exist completely or not at all, and other data must be intact.
        for strategy in ("file_copy", "wal_log"):
            with writer.connect() as connection:
                connection.execute("drop database if exists again")
            copy = f"create database again template large strategy {strategy}"
            process = threading.Thread(target=attempt, args=(writer, copy))
            process.start()
            time.sleep(0.15)
            writer = restarted(cluster, writer, {"shared_buffers": "2MB"})
            process.join()
            with writer.connect() as connection:
                connection.execute("drop database if exists again")
                # The new database gets another oid: after a crash during the copy, PostgreSQL may leave a directory behind.
                connection.execute(f"create database again template small strategy {strategy}".encode())
            with writer.connect("again") as connection:
                assert number(connection, "select count(*) from t") == 10
            amcheck(writer.port, ["again", "large", "small"])


def attempt(writer: Writer, statement: str) -> None:
    """Runs a statement during which the server may be killed."""
    try:
        with writer.connect() as connection:
            connection.execute(statement.encode())
    except psycopg.OperationalError:
        return
