"""Copies of databases. With `STRATEGY FILE_COPY`, one WAL record creates as many pages as the source database has.

`test_cold_start.py` checks both strategies after a cold start; the page server's own tests have crashes in the middle of a copy.
"""

from dataclasses import replace

import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import amcheck, number
from lakebase_testing.storage_faults import storage_outage
from lakebase_testing.unlogged import assert_indexes_find_the_row, create_unlogged, fill_unlogged
from lakebase_testing.waiting import wait_for

_MIB = 1 << 20


def _copied_blocks(cluster: LocalCluster) -> int:
    return sum(int(str(server.status()["copied_blocks"])) for server in cluster.page_servers)


def _rows(writer: Writer, database: str) -> tuple[int, int]:
    with writer.connect(database) as connection:
        return number(connection, "select count(*) from t"), number(connection, "select sum(i) from t")


@pytest.mark.promise("A database larger than a page server's memory can be copied, also without object storage")
def test_a_database_copy_may_exceed_the_memory_of_a_page_server() -> None:
    """All pages of a copy once had to fit into the memory of a page server, which otherwise stopped its ingest.

    During an outage of object storage, page servers cannot write any of these pages. A compute on an empty disk must still read
    the new databases, one of them a copy of a copy whose source was dropped.
    """
    settings = PageServiceSettings(shards=2, freeze_bytes="1MiB", freeze_interval="1s", layer_bytes_target="256KiB")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("object storage does not take", "compaction", "no connection to the page server")
        writer = cluster.start_writer({"autovacuum": "off"})
        with writer.connect() as connection:
            connection.execute("create database source")
        with writer.connect("source") as connection:
            # One row per page: many pages for little WAL.
            connection.execute("create table t (i int, note text) with (fillfactor = 10)")
            connection.execute("insert into t select i, repeat('x', 700) from generate_series(1, 4400) i")
            connection.execute("create index on t (i)")
            assert number(connection, "select pg_database_size('source')") > 40 * _MIB
        for page_server in cluster.page_servers:
            page_server.flush_layers()

        with storage_outage(cluster, "away"):
            with writer.connect() as connection:
                connection.execute("create database first template source strategy file_copy")
                with writer.connect("source") as source:
                    source.execute("truncate t")
                with writer.connect("first") as first:
                    first.execute("delete from t where i > 3300")
                connection.execute("create database second template first strategy file_copy")
                connection.execute("drop database first")
                connection.execute("drop database source")
            with writer.connect("second") as second:
                second.execute("update t set i = -i where i <= 100")
            expected = _rows(writer, "second")
            assert expected[0] == 3300
            cluster.wait_ingested(cluster.wait_caught_up())
            waiting = _copied_blocks(cluster)
            assert waiting * 8192 > 2 * 40 * _MIB, "the copies were written without object storage"
            writer.process.kill()
            writer = cluster.start_writer({"autovacuum": "off"})
            assert _rows(writer, "second") == expected

        wait_for("all copied pages to be written", lambda: _copied_blocks(cluster) == 0, 120)
        for page_server in cluster.page_servers:
            page_server.flush_layers()
            assert page_server.status()["faults"] == 0
            page_server.kill()
            cluster.restart_page_server(page_server, disk=False)
        writer.process.kill()
        writer = cluster.start_writer({"autovacuum": "off"})
        assert _rows(writer, "second") == expected
        amcheck(writer.port, ["second"])


@pytest.mark.promise("A copied database has the unlogged tables, indexes and sequences of its template")
def test_a_copy_has_the_unlogged_relations_of_its_template() -> None:
    """Regression: after a start, the first pages of an unlogged index have the LSN of its init fork. `WAL_LOG` writes their
    copies before it makes that fork, so they passed for logged pages, and were evicted although no page server had them. And
    the init fork of a `bloom` index was in no WAL, so a start lost it.
    """
    settings = PageServiceSettings(shards=1, drop_writes="always", hot_blocks=False)
    parameters = {"autovacuum": "off", "shared_buffers": "512kB"}
    rows = 3000
    with LocalCluster(members=1, page_service=settings) as cluster:
        writer = cluster.start_writer(parameters)
        with writer.connect() as connection:
            connection.execute("create database source")
        with writer.connect("source") as connection:
            create_unlogged(connection, "u")
        writer.process.kill()
        cluster.page_service = replace(settings, evict="always")
        writer = cluster.start_writer(parameters)
        with writer.connect("source") as connection:
            fill_unlogged(connection, "u", rows)

        for strategy in ("wal_log", "file_copy"):
            with writer.connect() as connection:
                connection.execute(f"create database {strategy} template source strategy {strategy}".encode())
            with writer.connect(strategy) as connection:
                assert_indexes_find_the_row(connection, "u")
                assert number(connection, "select nextval('u_id_seq')") == rows + 1
        with writer.connect("wal_log") as connection:
            connection.execute("alter table u set logged")
        writer.process.kill()

        cluster.page_service = settings
        writer = cluster.start_writer(parameters)
        with writer.connect("wal_log") as logged, writer.connect("file_copy") as emptied:
            assert_indexes_find_the_row(logged, "u")
            fill_unlogged(emptied, "u", 100)
            assert_indexes_find_the_row(emptied, "u")
