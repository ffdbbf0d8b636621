"""An old database fetches its transaction status like any page. `make bench ONLY=old` has the real size."""

import hashlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import scratch
from lakebase_testing.old_database import PAGE_BYTES, PARAMETERS, OldDatabase, status_disk_bytes, status_files, use_ids
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import value
from lakebase_testing.replicas import followed, has_the_catalogs
from lakebase_testing.waiting import wait_for

MIB = 1 << 20
CACHE_BYTES = 16 * MIB


@pytest.fixture
def old() -> Iterator[OldDatabase]:
    """Its 2,560 pages of members and commit timestamps exceed the cache."""
    directory = scratch("old")
    yield OldDatabase.make(directory, member_bytes=16 * MIB, timestamp_bytes=4 * MIB)
    shutil.rmtree(directory)


def digests(compute: Writer) -> dict[str, object]:
    """Reads all files of transaction status through PostgreSQL, as `pg_basebackup` does."""
    names = [str(file.relative_to(compute.pgdata)) for file in reversed(status_files(compute.pgdata))]
    with compute.connect() as connection:
        connection.execute("checkpoint")
        return {name: value(connection, f"select md5(pg_read_binary_file('{name}'))") for name in names}


def digests_on_disk(pgdata: Path) -> dict[str, object]:
    """The same for the files of a stock server."""
    return {
        str(file.relative_to(pgdata)): hashlib.md5(file.read_bytes(), usedforsecurity=False).hexdigest()
        for file in status_files(pgdata)
    }


@pytest.mark.promise("A start fetches transaction status on demand, within the cache's size")
def test_transaction_status_is_fetched_on_demand(old: OldDatabase) -> None:
    """Regression: every start held all of these files in the agent's memory, and none succeeded from 4 GiB on."""
    settings = PageServiceSettings(shards=2, cache_bytes=CACHE_BYTES, fill_timeout="2s", hot_blocks=False)
    with LocalCluster(members=1, page_service=settings, backup=old.data) as cluster:
        first = cluster.page_servers[0]
        assert sum(first.figure(f"{it}_reads_total") for it in ("local", "remote")) < old.member_pages / 2
        primary = cluster.start_writer(PARAMETERS)
        assert status_disk_bytes(primary.pgdata) <= 64 * PAGE_BYTES
        with primary.connect() as connection:
            old.check(connection)
            use_ids(connection, transactions=2000, multixacts=2000)
            connection.execute("checkpoint")
        replica = cluster.start_replica({**PARAMETERS, "commit_timestamp_buffers": "16"})
        assert status_disk_bytes(replica.pgdata) <= 64 * PAGE_BYTES
        with primary.connect() as connection:
            use_ids(connection, transactions=2000, multixacts=2000)

        followed(primary, replica)

        # The second reading finds evicted pages, also those that the primary has written.
        written = digests(primary)
        assert digests(primary) == written
        assert status_disk_bytes(primary.pgdata) <= CACHE_BYTES
        imported = digests_on_disk(old.data)
        assert sum(written[name] != digest for name, digest in imported.items()) <= 4, "only the last file of each kind"
        assert digests(replica) == written
        cluster.export(cluster.directory / "exported")
        assert digests_on_disk(cluster.directory / "exported") == written

        # A promotion reads the offset of the oldest multixact, so a replica keeps that page, or fetches it again.
        followed(primary, replica)
        with (replica.pgdata / "pg_multixact/offsets/0000").open("rb") as file:
            wait_for("the first page of offsets", lambda: os.lseek(file.fileno(), 0, os.SEEK_HOLE) > 0)
        primary.process.kill()
        cluster.promote(replica)
        replica.wait_role("primary")
        with replica.connect() as connection, replica.connect() as long:
            old.check(connection)
            # The commit timestamp's page leaves PostgreSQL's buffers, and the cache turns over.
            long.execute("begin; insert into aged values (3)")
            use_ids(connection, transactions=16_000, multixacts=0)
            digests(replica)
            cluster.expect_log("reads of PostgreSQL fail", "Input/output error", "WARN")
            hole = next(file for file in status_files(replica.pgdata) if file.stat().st_blocks == 0)
            first.kill()
            long.execute("commit")
            with pytest.raises(psycopg.errors.IoError, match=str(hole.parent.name)):
                connection.execute("select pg_read_binary_file(%s)", [str(hole)])


@pytest.mark.promise("A promoted replica serves its first session although all page servers are away")
def test_a_replica_of_an_old_database_takes_over_without_a_page_server() -> None:
    """Regression: a replica had the status of only the last 500,000 transactions, and the first session waited for that of older
    rows. Here there are 838,000.
    """
    directory = scratch("old")
    old = OldDatabase.make(directory, member_bytes=MIB, timestamp_bytes=8 * MIB)
    settings = PageServiceSettings(shards=1, skip_replay="never", fill_timeout="5s", hot_blocks=False)
    with LocalCluster(members=1, page_service=settings, backup=old.data) as cluster:
        cluster.expect_log("WARN")
        primary = cluster.start_writer(PARAMETERS)
        with primary.connect() as connection:
            file = str(value(connection, "select pg_relation_filepath('aged')"))
            connection.execute("create table later (); checkpoint")
        replica = cluster.start_replica(PARAMETERS)
        followed(primary, replica)
        wait_for("what sessions need", lambda: has_the_catalogs(replica) and (replica.pgdata / file).stat().st_blocks)
        cluster.page_servers[0].process.freeze()
        primary.process.kill()

        cluster.promote(replica)
        replica.wait_role("primary")

        with replica.connect() as connection:
            assert connection.execute("select i from aged").fetchall() == [(1,)]
        cluster.page_servers[0].process.thaw()
    shutil.rmtree(directory)
