"""Pages that WAL cannot give back leave a full cache, too, for scratch objects: `docs/internals/scratch.md`."""

import re
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, amcheck, number, vacuum_deleted
from lakebase_testing.replicas import followed
from lakebase_testing.storage_faults import storage_outage
from lakebase_testing.unlogged import assert_indexes_find_the_row, create_unlogged, fill_unlogged
from lakebase_testing.waiting import hold, wait_for

CACHE_BYTES = 16 << 20
ROWS = 5000
"""With one row for each page, for little WAL: two and a half times the cache."""
TABLE = "(i int, note text) with (fillfactor = 10)"
ROWS_QUERY = f"select i, repeat(md5(i::text), 16) from generate_series(1, {ROWS}) i"
PARAMETERS = {"shared_buffers": "2MB", "autovacuum": "off", "max_parallel_workers_per_gather": "0"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """One cluster for all tests."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=2, cache_bytes=CACHE_BYTES)) as cluster:
        cluster.expect_log("no connection to the page server", "no WAL from a safekeeper", always=True)
        yield cluster


@pytest.fixture
def writer(cluster: LocalCluster) -> Iterator[Writer]:
    """A primary with an empty cache."""
    yield cluster.start_writer(PARAMETERS, standby=True)
    cluster.end_computes()


def relation_bytes(compute: Writer) -> int:
    """The disk space of the cached files. Each is looked at twice, so that no room counts for two files in turn."""

    def look() -> dict[Path, int]:
        sizes: dict[Path, int] = {}
        for path in compute.pgdata.glob("base/[0-9]*/[0-9]*"):
            with suppress(FileNotFoundError):
                sizes[path] = 0 if "_fsm" in path.name else path.stat().st_blocks * 512
        return sizes

    first = look()
    return sum(min(size, first.get(path, 0)) for path, size in look().items())


@contextmanager
def within_the_cache(*computes: Writer) -> Generator[None]:
    """Fails if relation files outgrow the cache during the block, by more than the file system's records and late fills need."""
    seen: list[int] = []
    ended = threading.Event()

    def watch() -> None:
        while not ended.wait(0.3):
            seen.extend(relation_bytes(compute) for compute in computes)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()
    peak = max(*seen, *(relation_bytes(compute) for compute in computes), 0)
    print(f"peak of the relation files: {peak / CACHE_BYTES:.2f} of the cache")
    assert peak < 1.25 * CACHE_BYTES


def scratch_objects(cluster: LocalCluster) -> set[Path]:
    """The scratch objects of all computes so far, without the half-written files of killed page servers."""
    return set(cluster.objects.glob("scratch/*/" + "?" * 16))


def differences(connection: Connection, table: str) -> int:
    """How many rows are only in the table, or only in `ROWS_QUERY`."""
    joined = f"{table} found full join ({ROWS_QUERY}) wanted (i, note) using (i)"
    return number(connection, f"select count(*) from {joined} where found.note is distinct from wanted.note")


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
def test_a_migration_in_one_transaction_outgrows_the_cache(cluster: LocalCluster, writer: Writer) -> None:
    """WAL lacks which command wrote a row, by which the cursor tells old rows from new ones. Page servers keep nothing of the
    copies, so they may be lost meanwhile.
    """
    before = scratch_objects(cluster)
    with writer.connect() as connection, within_the_cache(writer):
        with connection.transaction():
            connection.execute(f"create table moved {TABLE}".encode())
            connection.execute(f"insert into moved {ROWS_QUERY}".encode())
            connection.execute("declare earlier cursor for select count(*), sum(i) from moved")
            connection.execute(f"insert into moved select -i, note from ({ROWS_QUERY}) rows (i, note)".encode())
            assert len(scratch_objects(cluster) - before) > 5
            for page_server in cluster.page_servers:
                page_server.process.kill()
                cluster.restart_page_server(page_server, disk=False)
            assert connection.execute("fetch earlier").fetchone() == (ROWS, ROWS * (ROWS + 1) // 2)
            connection.execute("close earlier; delete from moved where i < 0")
            connection.execute("alter table moved alter i type bigint")
        assert differences(connection, "moved") == 0
        wait_for("the removal of the scratch objects", lambda: scratch_objects(cluster) <= before)
    writer.process.kill()

    with cluster.start_writer(PARAMETERS).connect() as connection:
        assert differences(connection, "moved") == 0


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
def test_indexes_that_are_logged_at_the_end_outgrow_the_cache(cluster: LocalCluster, writer: Writer) -> None:
    """GIN, GiST and SP-GiST are built without WAL. The next primary has only what was logged of the pages that came back."""
    words = "array(select md5(i || ' ' || j) || repeat(md5(j::text), 6) from generate_series(1, 12) j)"
    indexes = {
        "gin (words)": "words @> array[md5('77 3') || repeat(md5('3'), 6)]",
        "gist (place) include (filler) with (fillfactor = 50, buffering = on)": "place << point(2, 0)",
        "spgist (place) include (filler) with (fillfactor = 10)": "place >> point(4999, 0)",
    }
    with writer.connect() as connection, within_the_cache(writer):
        connection.execute(
            "create table indexed (place point, words text[] compression lz4, filler text storage plain)"
        )
        rows = f"select point(i, i), {words}, repeat('x', 1900) from generate_series(1, {ROWS}) i"
        connection.execute(f"insert into indexed {rows}".encode())
        for index in indexes:
            spills = writer.figure("block_spills_total")
            connection.execute(f"create index concurrently built on indexed using {index}".encode())
            assert writer.figure("block_spills_total") - spills > 1000, index
            connection.execute(f"alter index built rename to by_{index.split()[0]}".encode())
    writer.process.kill()

    with cluster.start_writer({**PARAMETERS, "enable_seqscan": "off"}).connect() as connection:
        assert [number(connection, f"select count(*) from indexed where {it}") for it in indexes.values()] == [1, 1, 1]


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
def test_unlogged_tables_and_copied_databases_outgrow_the_cache(cluster: LocalCluster, writer: Writer) -> None:
    """A replica copies the files of a database, too, and keeps its copies when it is promoted. They go with a clean stop."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    replica = cluster.start_replica(PARAMETERS)
    with writer.connect() as connection, within_the_cache(writer, replica):
        connection.execute("create sequence counter; select nextval('counter')")
        connection.execute(f"create unlogged table passing {TABLE}; insert into passing {ROWS_QUERY}".encode())
        connection.execute("create database original")
        with writer.connect("original") as original:
            original.execute(f"create table kept {TABLE}; insert into kept {ROWS_QUERY}".encode())
        connection.execute("create database copied template original strategy file_copy")
        followed(writer, replica)
        assert differences(connection, "passing") == 0
        assert number(connection, "select nextval('counter')") == 2
        with writer.connect("copied") as copied:
            assert differences(copied, "kept") == 0
    assert min(writer.figure("scratch_bytes"), replica.figure("scratch_bytes")) > CACHE_BYTES
    writer.process.kill()
    cluster.promote(replica)
    replica.wait_role("primary")

    with replica.connect("copied") as copied:
        assert differences(copied, "kept") == 0
    amcheck(replica.port, ["copied"])
    with replica.connect() as connection:
        connection.execute("drop table passing")
    spaces = {path.parent for path in scratch_objects(cluster)}
    replica.stop_cleanly()
    wait_for("the removal of its objects", lambda: len(spaces - {it.parent for it in scratch_objects(cluster)}) == 1)


@pytest.mark.promise("Unlogged tables survive a clean stop, and are empty after a crash")
def test_unlogged_tables_survive_clean_stops_and_no_crash(cluster: LocalCluster, writer: Writer) -> None:
    """One table outgrows the cache. After the first stop a replica is chosen, and after the second some starts fail."""
    cluster.expect_log("WARN")
    earlier = set(scratch_objects(cluster))
    with writer.connect() as connection:
        connection.execute(f"create unlogged table lasting {TABLE}; insert into lasting {ROWS_QUERY}".encode())
        create_unlogged(connection, "u")
        fill_unlogged(connection, "u", 1000)
    replica = cluster.start_replica(PARAMETERS)
    writer.stop_cleanly()
    cluster.promote(replica)
    replica.wait_role("primary")
    with replica.connect() as connection:
        assert number(connection, "select count(*) from u") == 1000
        connection.execute("delete from lasting where i % 100 = 0; insert into u default values")
        counter = _unlogged_lsn(replica)
    replica.stop_cleanly()
    failing = cluster.new_writer({"shared_buffers": "lots"})
    failing.start()
    cluster.grant(failing)
    wait_for("two failed starts", lambda: failing.process.log_text().count("recovering from the safekeepers") >= 2)
    failing.stop_cleanly()

    writer = cluster.start_writer(PARAMETERS)

    assert _unlogged_lsn(writer) >= counter > 1000, "GiST tells splits by this counter"
    with writer.connect() as connection, within_the_cache(writer):
        assert differences(connection, "lasting") == ROWS // 100
        assert number(connection, "select nextval('u_id_seq')") == 1002
        assert_indexes_find_the_row(connection, "u")
    writer.process.kill()
    with cluster.start_writer(PARAMETERS).connect() as connection:
        assert number(connection, "select (select count(*) from lasting) + (select count(*) from u)") == 0
        connection.execute("drop table lasting, u")
    assert len({path.parent for path in set(scratch_objects(cluster)) - earlier}) == 1, "each start took the space over"


def _marks(*directories: Path) -> set[str]:
    """The kinds of marked values in the files below the directories, each with its place."""
    found: set[str] = set()
    for directory in directories:
        for path in directory.rglob("*"):
            with suppress(FileNotFoundError, IsADirectoryError):
                found |= {
                    f"{mark.decode()} in {directory}" for mark in set(re.findall(rb"gone_[a-z]+", path.read_bytes()))
                }
    return found


@pytest.mark.promise("Deleted rows leave the computes' disks and scratch objects, also if nothing else is written")
def test_deleted_rows_leave_caches_and_scratch_objects(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """They stayed in the free space of pages, in files behind changed buffers and skipped records, and beside live copies."""
    monkeypatch.setenv("LAKEBASE_TEST_ERASURE_SECONDS", "4")
    writer = cluster.start_writer(PARAMETERS, standby=True)
    replica = cluster.start_replica(PARAMETERS)
    scratch = cluster.objects / "scratch"
    places = (writer.pgdata / "base", replica.pgdata / "base", scratch)
    # Whole pages lose all their rows, and others a few. No statement contains a mark.
    gone, mark = "(i % 7 = 0 or i between 1000 and 2000)", "case when {} then 'gone' else 'kept' end || '_{}' || i"
    with writer.connect() as connection:
        connection.execute("create table erased (i int, heap text, toast text storage external)")
        connection.execute("create index on erased using hash (i)")
        connection.execute("create table emptied (leaf text unique); create table dropped (note text)")
        connection.execute(f"create unlogged table unlogged {TABLE}".encode())
        connection.execute("set temp_buffers = 100; create temporary table own (note text unique)")
        for table, columns, count in (
            ("unlogged", f"i, repeat({mark.format(gone, 'unlogged')} || {mark.format('i % 7 = 1', 'late')}, 20)", ROWS),
            (
                "erased",
                f"i, {mark.format(gone, 'heap')}, repeat({mark.format(gone, 'toast')}, 300 * (i < 50)::int)",
                3000,
            ),
            ("emptied", mark.format("true", "leaf"), 100),
            ("own", mark.format(gone, "temporary"), 20_000),
            ("dropped", mark.format("true", "dropped"), 100),
        ):
            connection.execute(f"insert into {table} select {columns} from generate_series(1, {count}) i".encode())
        connection.execute("checkpoint")
        followed(writer, replica)
        with replica.connect() as reader:
            reader.execute("select toast || heap from erased; table emptied; table dropped; checkpoint")
        wait_for("the marks on all disks", lambda: len(_marks(*places)) >= 7 + 4 + 2)

        connection.execute(f"delete from erased where {gone}; delete from unlogged where {gone}".encode())
        connection.execute("delete from emptied; delete from own where note like 'g' || '%'; drop table dropped")
        vacuum_deleted(connection, "erased, emptied, unlogged, own")

        wait_for("the erasure", lambda: all(it.startswith("gone_late") for it in _marks(*places)))
        with replica.connect() as reader:
            assert number(reader, "select count(*) from erased where heap || toast like 'kept%'") == 1714
        amcheck(writer.port, ["postgres"])
        connection.execute("delete from unlogged where i % 7 = 1")
        vacuum_deleted(connection, "unlogged")
    writer.stop_cleanly()
    assert not _marks(scratch), "no compute runs that could erase them later"

    cluster.end_computes()
    writer = cluster.start_writer(PARAMETERS)
    with writer.connect() as connection:
        assert number(connection, "select count(*) from erased where heap || toast like 'kept%'") == 1714
        assert number(connection, "select count(*) from unlogged where note like 'kept%'") == 2856
        assert not _marks(writer.pgdata / "base"), "page servers replay the deletions"
        connection.execute("drop table erased, emptied, unlogged")
    cluster.end_computes()


def _unlogged_lsn(compute: Writer) -> int:
    """PostgreSQL's counter for unlogged pages, as it was at its start (`unloggedLSN` in `pg_control`)."""
    return int.from_bytes((compute.pgdata / "global/pg_control").read_bytes()[128:136], "little")


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
def test_a_full_cache_stops_a_load_with_the_reason_while_object_storage_is_away(
    cluster: LocalCluster, writer: Writer
) -> None:
    """The load would fail by itself after 30 s without any room; a cancel ends it sooner."""
    cluster.expect_log("object storage does not take", "compaction")
    load = f"insert into waiting {ROWS_QUERY} union all {ROWS_QUERY}".encode()

    def is_stuck() -> bool:
        evictions = writer.figure("block_evictions_total")
        hold(2)
        is_full = writer.figure("cached_blocks") * 8192 >= CACHE_BYTES * 31 // 32
        return is_full and writer.figure("block_evictions_total") == evictions > 0

    with writer.connect() as connection, ThreadPoolExecutor(1) as threads, within_the_cache(writer):
        connection.execute(f"create unlogged table waiting {TABLE}".encode())
        # These read the catalogs that the load needs.
        connection.execute(f"insert into waiting {ROWS_QUERY} limit 2; explain {load.decode()}".encode())
        with storage_outage(cluster, "away"):
            loading = threads.submit(connection.execute, load)
            wait_for("the load to stand still", is_stuck)
            connection.cancel_safe()
            refused = loading.exception()
        assert isinstance(refused, psycopg.errors.DiskFull)
        assert "compute.cache.size" in (refused.diag.message_detail or "")
        connection.execute(f"truncate waiting; insert into waiting {ROWS_QUERY}".encode())
        assert differences(connection, "waiting") == 0
