"""While its disk is slow, a compute drops the writes of pages that page servers have, and reads them through memory."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from lakebase_testing import procfs
from lakebase_testing.block_comparison import assert_replica_has_the_blocks
from lakebase_testing.cluster import Writer
from lakebase_testing.environment import IS_SOAK, is_root
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, vacuum_deleted, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.usefixtures("on_disk")

_CACHE_BYTES = 16 << 20
_ALWAYS = PageServiceSettings(shards=2, stripe_blocks=64, cache_bytes=_CACHE_BYTES, drop_writes="always")
_ROWS = 4000


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """So few buffers that nearly every changed page leaves them."""
    with closing(SharedCluster(_ALWAYS, {"shared_buffers": "512kB", "autovacuum": "off"})) as cluster:
        yield cluster


def fill(connection: Connection, table: str, kind: str = "") -> None:
    """Makes a table of 600 pages."""
    connection.execute(f"create {kind} table {table} (id int primary key, amount int, filler text)".encode())
    connection.execute(
        f"insert into {table} select i, 0, repeat('x', 1000) from generate_series(1, {_ROWS}) i".encode()
    )


def change_scattered_rows(connection: Connection, table: str) -> None:
    """Adds 1 to 500 amounts, each by a statement of its own, in one transaction."""
    update = f"update {table} set amount = amount + 1 where id = 1 + n * 37 % {_ROWS}"
    connection.execute(f"do $$ begin for n in 1..500 loop {update}; end loop; end $$".encode())


def bytes_on_disk(writer: Writer) -> int:
    """The room that the files of all databases take."""
    return sum(512 * path.stat().st_blocks for path in (writer.pgdata / "base").glob("*/[0-9]*"))


@pytest.mark.promise("A slow disk gets no pages that page servers have, and every read gets the newest version")
def test_dropped_pages_are_read_as_they_were_written(shared: SharedCluster) -> None:
    """The files keep older versions. Pages of unlogged tables, and command ids of open transactions, are in no WAL."""
    rounds = 2 if IS_SOAK else 1
    with shared.turn():
        primary, replica = shared.primary(), shared.start_replica()
        with primary.connect() as connection:
            for table, kind in (("logged", ""), ("volatile", "unlogged")):
                fill(connection, table, kind)
                for _ in range(rounds):
                    change_scattered_rows(connection, table)
                    connection.execute(f"vacuum {table}".encode())
                    connection.execute(f"update {table} set amount = amount + 1".encode())
                with connection.transaction():
                    change_scattered_rows(connection, table)
                    connection.execute(f"declare earlier cursor for select sum(amount) from {table}".encode())
                    change_scattered_rows(connection, table)
                    assert number(connection, "fetch earlier") == rounds * (_ROWS + 500) + 500
                assert number(connection, f"select sum(amount) from {table}") == rounds * (_ROWS + 500) + 1000
            assert primary.figure("block_writes_dropped_total") > 500

            def has_replica_dropped_writes() -> bool:
                # A replica that is behind skips records, and then has no page to write.
                change_scattered_rows(connection, "logged")
                followed(primary, replica)
                return replica.figure("block_writes_dropped_total") > 500

            wait_for("dropped writes on the replica", has_replica_dropped_writes)

        assert primary.figure("block_fetches_to_memory_total") > 500
        amcheck_public(primary)
        assert_replica_has_the_blocks(primary, replica, "postgres", blocks_min=600)


@pytest.mark.promise("A slow disk gets no pages that page servers have, and every read gets the newest version")
def test_page_servers_take_half_of_the_reads_that_would_reach_the_device(shared: SharedCluster) -> None:
    """Pages in the kernel's cache cost the device nothing, so they stay local."""
    with shared.turn():
        primary = shared.primary()
        with primary.connect() as connection:
            fill(connection, "t")
            connection.execute("vacuum t")
            connection.execute("checkpoint")
            # The scan brings most pages into the file. Its rows are in the order of the pages, seven in each.
            rows = connection.execute("select ctid::text, id from t").fetchall()[::7]
            path = primary.pgdata / str(value(connection, "select pg_relation_filepath('t')"))

            def fetches_for_100_pages(*, is_cached: bool) -> int:
                before = primary.figure("block_fetches_to_memory_total")
                with path.open("rb") as file:
                    os.fsync(file.fileno())
                    for ctid, expected in rows[400:0:-4]:
                        if not is_cached:
                            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                        assert number(connection, f"select id from t where ctid = '{ctid}'") == expected
                return primary.figure("block_fetches_to_memory_total") - before

            absent = fetches_for_100_pages(is_cached=True)
            assert absent < 60
            assert fetches_for_100_pages(is_cached=True) <= absent + 10
            assert fetches_for_100_pages(is_cached=False) == pytest.approx(absent + (100 - absent) / 2, abs=10)


def test_reading_fetched_pages_writes_none(shared: SharedCluster) -> None:
    """Regression: fetched pages lacked hint bits, so each read of a row changed its page."""
    with shared.turn():
        with shared.primary().connect() as connection:
            fill(connection, "t")
            connection.execute("vacuum t")
            connection.execute("checkpoint")
            plan = connection.execute("explain (analyze, buffers, format json) select sum(amount) from t").fetchall()[
                0
            ][0]

        assert plan[0]["Plan"]["Shared Dirtied Blocks"] == 0
        assert plan[0]["Plan"]["Shared Read Blocks"] > 500


@pytest.mark.promise("Deleted rows leave the computes' disks and scratch objects, also if nothing else is written")
def test_older_versions_are_erased(shared: SharedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A dropped write leaves the former page in the file, with rows that were deleted since."""
    monkeypatch.setenv("LAKEBASE_TEST_ERASURE_SECONDS", "8")
    with shared.turn():
        primary = shared.cold_start()
        with primary.connect() as connection:
            fill(connection, "t")
            with connection.transaction():
                # The pages of a later command are written, since page servers lack its number.
                connection.execute("delete from t where id = 1; update t set filler = repeat('gone', 250); checkpoint")
            path = primary.pgdata / str(value(connection, "select pg_relation_filepath('t')"))
            assert path.read_bytes().count(b"gone" * 250) > _ROWS // 4
            dropped = primary.figure("block_writes_dropped_total")
            connection.execute("delete from t")
            vacuum_deleted(connection, "t")
            assert primary.figure("block_writes_dropped_total") > dropped
            wait_for("the erasure", lambda: b"gonegone" not in path.read_bytes())
        primary.process.kill()


def test_older_versions_count_as_part_of_the_cache(shared: SharedCluster) -> None:
    """Each scan brings a table into the cache, and each update then leaves all its pages behind."""
    with shared.turn():
        primary = shared.primary()
        with primary.connect() as connection:
            for table in (f"t{place}" for place in range(6)):
                fill(connection, table)
                connection.execute(f"select sum(amount) from {table}".encode())
                connection.execute(f"delete from {table} where id % 7 = 0".encode())
            # Free-space maps and unwritten parts of extents are not counted.
            assert bytes_on_disk(primary) < 1.1 * _CACHE_BYTES
            assert primary.figure("block_evictions_total") > 0

            connection.execute("drop schema public cascade; create schema public")
            connection.execute("checkpoint")
            assert primary.figure("cached_blocks") * 8192 <= bytes_on_disk(primary), "dropped tables are still counted"


@pytest.mark.promise("A slow disk gets no pages that page servers have, and every read gets the newest version")
@pytest.mark.skipif(not is_root(), reason="needs root")
def test_writes_are_dropped_only_while_the_disk_is_slow(shared: SharedCluster) -> None:
    """With the default. Each write of the table's file by one session takes 200 ms, as when the kernel holds a writer back."""
    with shared.turn(replace(_ALWAYS, drop_writes="when_slow")):
        primary = shared.primary()
        with primary.connect() as connection:
            fill(connection, "t")
            path = primary.pgdata / str(value(connection, "select pg_relation_filepath('t')"))
            (backend,) = (
                pid for pid in primary.postgres_pids() if "idle" in procfs.read(pid, "cmdline") and has_open(pid, path)
            )

            def drops_some() -> bool:
                before = primary.figure("block_writes_dropped_total")
                for row in range(0, _ROWS, 40):
                    connection.execute("update t set amount = amount + 1 where id = %s", [row])
                return primary.figure("block_writes_dropped_total") > before

            slowed = ["--trace=pwrite64", f"--trace-path={path}", "--inject=pwrite64:delay_enter=200ms"]
            with subprocess.Popen(["strace", "-qq", "--output=/dev/null", *slowed, f"--attach={backend}"]) as tracer:
                try:
                    wait_for("dropped writes", drops_some)
                finally:
                    tracer.terminate()
            wait_for("all writes to be made again", lambda: not drops_some())


def has_open(pid: int, path: Path) -> bool:
    """Whether a process has this file open."""
    return any(link.resolve() == path.resolve() for link in Path(f"/proc/{pid}/fd").iterdir())
