"""Faults below the page service do not spread: damaged files, missing object storage, bad disks, two owners of a shard.

`test_block_cache.py` has page servers that do not answer, and what readers see then.
"""

import os
import re
import struct
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.faults import FailingDisk, SmallDisk
from lakebase_testing.page_service import ObjectStorage, PageServer, PageServiceSettings
from lakebase_testing.postgres import Connection, amcheck, number
from lakebase_testing.s3 import own_s3
from lakebase_testing.shared_cluster import amcheck_public
from lakebase_testing.storage_faults import Outage, storage_outage
from lakebase_testing.waiting import hold, wait_for

_MIB = 1 << 20
# Only the tests write: autovacuum would add statistics, and pages of catalogs to the layers.
_QUIET = {"autovacuum": "off"}
_ROWS = 5000


@dataclass(frozen=True)
class OnFailedDisk:
    """A writer with its cluster, and the mount of its disk."""

    cluster: LocalCluster
    writer: Writer
    mounted: ExitStack


def count(writer: Writer, statement: str) -> int:
    """The number that a statement returns, on a new connection."""
    with writer.connect() as connection:
        return number(connection, statement)


def stripe_hash(relation: int, stripe: int) -> int:
    """The position of a stripe in the hash space (docs/formats/layers.md, Keys)."""
    mask = (1 << 64) - 1
    x = ((relation << 32) + stripe + 0x9E3779B97F4A7C15) & mask
    x = ((x ^ x >> 30) * 0xBF58476D1CE4E5B9) & mask
    x = ((x ^ x >> 27) * 0x94D049BB133111EB) & mask
    return ((x ^ x >> 31) >> 32) or 1


def table_of(connection: Connection, page_server: PageServer) -> str:
    """Makes an empty table whose first stripe is on a page server; returns its name."""
    for attempt in range(64):
        name = f"t{attempt}"
        connection.execute(f"create table {name} (i int, note text)".encode())
        place = stripe_hash(number(connection, f"select pg_relation_filenode('{name}')"), 0)
        if page_server.begin <= place < page_server.end:
            return name
    raise AssertionError("64 tables, and none of them on that shard")


def fill(connection: Connection, table: str) -> None:
    """Adds 3 MB of rows to a table."""
    statement = f"insert into {table} select i, repeat('x', 500) from generate_series(1, {_ROWS}) i"
    connection.execute(statement.encode())


def layer_files(page_server: PageServer) -> list[Path]:
    """The layer objects of a shard, in the order of their creation."""
    return sorted(page_server.objects("layers").iterdir())


def flip_bits(path: Path, begin: float) -> None:
    """Damages every kilobyte of a layer's blocks from the fraction `begin` on; the index after the blocks stays intact."""
    contents = bytearray(path.read_bytes())
    # docs/formats/layers.md, Header and Trailer.
    first, index = 80, struct.unpack_from("<Q", contents, len(contents) - 128 + 24)[0]
    places = range(first + int((index - first) * begin) + 10, index, 1000)
    assert places, f"{path} has no blocks there"
    for at in places:
        contents[at] ^= 4
    path.write_bytes(contents)


def put_back(path: Path, contents: bytes) -> None:
    """Restores the file."""
    path.write_bytes(contents)


def lost_layers(page_server: PageServer) -> dict[str, str]:
    """The layers that a page server reports as lost, with the cause."""
    lost = page_server.status()["lost_layers"]
    assert isinstance(lost, dict)
    return {str(name): str(cause) for name, cause in cast("dict[str, object]", lost).items()}


def restart(cluster: LocalCluster, page_server: PageServer, *, disk: bool, meanwhile: Callable[[], None]) -> None:
    """Kills a page server, calls `meanwhile`, and starts the page server again."""
    page_server.kill()
    meanwhile()
    cluster.restart_page_server(page_server, disk=disk)


@pytest.fixture(scope="module")
def on_failed_disk() -> Iterator[OnFailedDisk | None]:
    """A writer whose disk has failed under its last commit; None if this machine cannot have such a disk."""
    if FailingDisk.unavailable():
        yield None
        return
    cluster = LocalCluster(page_service=PageServiceSettings(shards=1))
    writer = cluster.new_writer(_QUIET)
    mounted = ExitStack()
    disk = mounted.enter_context(FailingDisk(writer.data))
    with mounted, cluster:
        cluster.expect_log("WARN", "ERROR", "PANIC")
        writer.start()
        cluster.grant(writer)
        writer.wait_running()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            # The catalog pages for the later statements are in memory before the disk fails.
            connection.execute("update t set i = i")
            connection.execute("checkpoint")
            disk.fail()
            connection.execute("update t set i = i + 1")
            connection.execute("checkpoint")
        yield OnFailedDisk(cluster, writer, mounted)


@pytest.mark.usefixtures(
    "on_failed_disk"
)  # Its agent checks the disk once a minute, which passes before the last test.
@pytest.mark.promise("A page server fetches a damaged local layer again, and readers notice nothing")
def test_a_damaged_local_layer_is_fetched_again() -> None:
    """The local file is only a copy of the object: the page server checks each page, and fetches the object again."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        cluster.expect_log("local layer file is of no use", "no connection to the page server")
        writer = cluster.start_writer(_QUIET)
        (page_server,) = cluster.page_servers
        with writer.connect() as connection:
            connection.execute("create table t (i int, note text)")
            fill(connection, "t")
        page_server.flush_layers()

        def damage() -> None:
            # The test damages only files that are also in object storage: a killed compaction may leave an unfinished layer that
            # is not.
            uploaded = {path.name for path in page_server.objects("layers").iterdir()}
            files = [
                path for path in (page_server.data / "layers").iterdir() if path.stem.partition("-")[2] in uploaded
            ]
            assert files
            for file in files:
                flip_bits(file, 0)

        restart(cluster, page_server, disk=True, meanwhile=damage)
        writer.process.kill()
        successor = cluster.start_writer(_QUIET)

        assert count(successor, "select sum(length(note)) from t") == 500 * _ROWS
        assert page_server.figure("damaged_files_total") > 0
        assert lost_layers(page_server) == {}
        amcheck(successor.port, ["postgres"])


@pytest.mark.promise("A damaged object is named, and fails only the reads that need it")
def test_a_damaged_object_fails_the_reads_that_need_it_and_no_others() -> None:
    """Object storage has the only copy: the page server names the object to restore, and a reader gets an I/O error."""
    settings = PageServiceSettings(
        shards=2, freeze_bytes="64MiB", freeze_interval="10min", fill_timeout="5s", hot_blocks=False
    )
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("local layer file is of no use", "a layer is lost", "a read of PostgreSQL fails")
        cluster.expect_log("compaction leaves out what needs a lost layer")
        cluster.expect_log("no connection to the page server")
        writer = cluster.start_writer(_QUIET)
        shard = cluster.page_servers[1]
        with writer.connect() as connection:
            table = table_of(connection, shard)
            connection.execute("create table sound (i int, note text)")
            fill(connection, "sound")
            # A flush takes only the WAL that the shard has ingested, and the two tables must not share a layer.
            cluster.wait_ingested(cluster.wait_caught_up())
            shard.flush_layers()
            before = layer_files(shard)
            fill(connection, table)
            cluster.wait_ingested(cluster.wait_caught_up())
            shard.flush_layers()
            (victim,) = set(layer_files(shard)) - set(before)
        undamaged = victim.read_bytes()
        # The damage begins after the length of the table, which every compute needs for its start.
        restart(cluster, shard, disk=False, meanwhile=lambda: flip_bits(victim, 0.3))
        writer.process.kill()

        successor = cluster.start_writer(_QUIET)

        with successor.connect() as connection:
            statement = f"select sum(length(note)) from {table}".encode()
            for _ in range(2):
                with pytest.raises(psycopg.errors.IoError, match="could not read blocks"):
                    connection.execute(statement)
            # The connection still works after the error.
            assert number(connection, "select sum(length(note)) from sound") == 500 * _ROWS
            connection.execute("insert into sound values (0, 'more')")
        ((name, cause),) = lost_layers(shard).items()
        assert victim.name in name
        assert "object is damaged" in cause
        lines = [line for line in successor.process.log_text().splitlines() if "a read of PostgreSQL fails" in line]
        assert lines
        assert all(re.search(r"relation 1663/\d+/\d+ blocks? \d+.* as of .*", line) for line in lines), lines
        assert any(victim.name in line for line in lines), lines

        # A person restores the object from a backup of the bucket.
        restart(cluster, shard, disk=False, meanwhile=lambda: put_back(victim, undamaged))
        assert count(successor, f"select sum(length(note)) from {table}") == 500 * _ROWS
        assert lost_layers(shard) == {}


_OUTAGES = [
    pytest.param("file", "away", id="a directory that is away", marks=pytest.mark.soak),
    pytest.param("s3", "away", id="S3 refuses connections", marks=pytest.mark.soak),
    pytest.param("s3", "silent", id="S3 does not answer"),
]


# The minimum length of an outage in seconds; `make soak` sets ten minutes.
_OUTAGE_SECONDS = float(os.environ.get("LAKEBASE_OUTAGE_SECONDS", "0"))


@pytest.mark.promise("Commits and reads go on without object storage, and page servers catch up afterwards")
@pytest.mark.timeout(600 + _OUTAGE_SECONDS)
@pytest.mark.parametrize(("storage", "outage"), _OUTAGES)
def test_ingest_goes_on_without_object_storage(storage: ObjectStorage, outage: Outage) -> None:
    """Layers that cannot be uploaded wait on the disk. Pages are served meanwhile, and the upload continues by itself after the
    outage.
    """
    settings = PageServiceSettings(shards=2, object_storage=storage, freeze_bytes="1MiB", freeze_interval="1s")
    with LocalCluster(members=1, page_service=settings) as cluster:
        if storage == "s3" and own_s3() is None:
            pytest.skip("the S3 server is not this run's to stop")
        cluster.expect_log("object storage does not take", "compaction", "no connection to the page server")
        # The outage may begin between a manifest and the removal of what it replaces.
        cluster.expect_log("stay for now")
        writer = cluster.start_writer(_QUIET)
        with writer.connect() as connection:
            create_table(connection)
            connection.execute("create table t (i int, note text)")
            connection.execute("create table late (i int)")
        late = 0
        with Inserters(writer.dsn) as inserters:
            for page_server in cluster.page_servers:
                page_server.flush_layers()
            with storage_outage(cluster, outage):
                began = time.monotonic()
                with writer.connect() as connection:
                    fill(connection, "t")
                # The positions are read here, since uploads from just before the outage are counted a moment later.
                durable = [lsn_of(page_server.status()["durable_lsn"]) for page_server in cluster.page_servers]
                wanted = inserters.count() + 40
                wait_for("commits to go on", lambda: inserters.count() >= wanted)
                wait_for(
                    "layers to wait",
                    lambda: all(int(str(server.status()["waiting_layers"])) > 0 for server in cluster.page_servers),
                )
                # The page server retries refused connections for a minute before it reports a trouble.
                if storage == "file":
                    wait_for("a trouble", lambda: all(server.status()["troubles"] for server in cluster.page_servers))
                cluster.wait_ingested(max(cluster.positions("commit_lsn")))
                now = [lsn_of(page_server.status()["durable_lsn"]) for page_server in cluster.page_servers]
                assert now == durable, "object storage was there"
                # A compute with an empty cache.
                writer.process.kill()
                writer = cluster.start_writer(_QUIET)
                assert count(writer, "select sum(length(note)) from t") == 500 * _ROWS
                with writer.connect() as connection:
                    while time.monotonic() < began + _OUTAGE_SECONDS:
                        connection.execute("insert into late select generate_series(1, 20)")
                        late += 20
                        hold(0.1)
            end = max(cluster.positions("commit_lsn"))
            cluster.wait_ingested(end)
            for page_server in cluster.page_servers:
                wait_for(
                    f"{page_server.name} to have brought all that waited to object storage",
                    lambda page_server=page_server: page_server.status()["waiting_layers"] == 0,
                    90,
                )
                # WAL without changes for this shard makes no layer by itself.
                page_server.flush_layers()
                assert lsn_of(page_server.status()["durable_lsn"]) >= end
                wait_for("the end of troubles", lambda page_server=page_server: not page_server.status()["troubles"])
        for page_server in cluster.page_servers:
            restart(cluster, page_server, disk=False, meanwhile=lambda: None)
        writer.process.kill()
        with cluster.start_writer(_QUIET).connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
            assert number(connection, "select count(*) from late") == late


@pytest.mark.promise("A page server that was replaced and comes back does no harm to its successor")
def test_two_owners_of_a_shard_do_no_harm() -> None:
    """A page server that was replaced after a freeze comes back: it gets no WAL, changes no object of its successor, and ends."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, freeze_bytes="1MiB")) as cluster:
        cluster.expect_log("WARN", "another owner")
        writer = cluster.start_writer(_QUIET)
        (first,) = cluster.page_servers
        assert cluster.page_service is not None
        second = PageServer(cluster, "second", 0, cluster.page_service)
        cluster.add_process(second.process)
        second.generation = first.generation
        with writer.connect() as connection:
            connection.execute("create table t (i int, note text)")
            fill(connection, "t")
        # The first owner freezes in the middle of uploads, with WAL in memory that is not durable.
        first.process.freeze()
        second.start()
        second.wait_ready()

        def sound(owner: PageServer) -> None:
            end = max(cluster.positions("commit_lsn"))
            wait_for("the newer owner to have everything", lambda: lsn_of(owner.status()["ingested_lsn"]) >= end)
            owner.flush_layers()
            assert owner.admin.call("POST", "/v1/compact").status == 200
            status = owner.status()
            assert (status["faults"], status["lost_layers"], status["troubles"]) == (0, {}, {})

        sound(second)
        first.process.thaw()
        assert first.process.wait_end() != 0
        assert "another owner" in first.process.log_text()
        # The first owner has removed or overwritten no object of the second.
        second.kill()
        second.lose_disk()
        second.start()
        second.wait_ready()
        sound(second)
        # Now the first one takes the shard back while the second runs.
        first.generation = second.generation
        first.start()
        first.wait_ready()
        assert second.process.wait_end() != 0
        sound(first)
        writer.process.kill()
        successor = cluster.start_writer(_QUIET)
        assert count(successor, "select sum(length(note)) from t") == 500 * _ROWS
        amcheck(successor.port, ["postgres"])
        # A page server with an older generation ends right after its start.
        second.generation = first.generation - 2
        second.start()
        assert second.process.wait_end() != 0


def set_version(path: Path, version: int) -> None:
    """Changes the format version of a manifest or a layer."""
    contents = bytearray(path.read_bytes())
    struct.pack_into("<H", contents, 8, version)
    path.write_bytes(contents)


@pytest.mark.promise("Stored data of an unknown format is refused with its version")
@pytest.mark.parametrize("version", [pytest.param(0, marks=pytest.mark.soak), 99], ids=["older", "newer"])
def test_formats_of_other_versions_are_refused_by_number(version: int) -> None:
    """After a change to an older or a much newer engine, the error names the required version; no file is changed."""
    settings = PageServiceSettings(shards=1, freeze_bytes="64MiB", freeze_interval="10min")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log(
            "a layer is lost", "no connection to the page server", "cannot be loaded", "nothing is made durable"
        )
        cluster.expect_log("not known", "format", "compaction leaves out what needs a lost layer")
        writer = cluster.start_writer(_QUIET)
        (page_server,) = cluster.page_servers
        with writer.connect() as connection:
            connection.execute("create table t (i int)")
        page_server.flush_layers()
        page_server.kill()

        manifest = max(page_server.objects("manifests").iterdir())
        good = manifest.read_bytes()
        set_version(manifest, version)
        page_server.start()
        assert page_server.process.wait_end() != 0
        assert f"manifest format {version} is not known: this engine reads 1" in page_server.process.log_text()
        manifest.write_bytes(good)

        owner_file = page_server.data / "shard"
        good_text = owner_file.read_text()
        owner_file.write_text(good_text.replace("format = 1", f"format = {version}"))
        page_server.start()
        assert page_server.process.wait_end() != 0
        assert f"format = {version}" in page_server.process.log_text()
        owner_file.write_text(good_text)

        layer = max(page_server.objects("layers").iterdir())
        good = layer.read_bytes()
        set_version(layer, version)
        cluster.restart_page_server(page_server, disk=False)
        ((name, cause),) = lost_layers(page_server).items()
        assert layer.name in name
        assert f"layer format {version} is not known: this engine reads 2" in cause
        layer.write_bytes(good)

        description = cluster.directory / "objects" / cluster.id / "cluster.json"
        good_text = description.read_text()
        description.write_text(good_text.replace('"version": 1', f'"version": {version}'))
        refused = cluster.export(cluster.directory / "out", check=False)
        assert refused.returncode != 0
        assert f"format {version} is not known: this engine reads 1" in refused.stdout + refused.stderr
        description.write_text(good_text)

        restart(cluster, page_server, disk=False, meanwhile=lambda: None)
        writer.process.kill()
        assert count(cluster.start_writer(_QUIET), "select count(*) from t") == 0


@pytest.mark.promise("A page server with a full disk stops no commit, loses nothing, and can start")
def test_the_disk_of_a_page_server_may_be_full() -> None:
    """Local copies of uploaded layers are removed to make room for new ones. If there are none, ingest waits.

    Regression: a page server that started on a full disk ended before it could remove local copies, at each start.
    """
    settings = PageServiceSettings(shards=1, freeze_bytes="1MiB", freeze_interval="1s")
    cluster = LocalCluster(members=1, page_service=settings)
    (page_server,) = cluster.page_servers
    with SmallDisk(page_server.data, 48) as disk:
        page_server.process.wrapper = [*disk.wrapper, *page_server.process.wrapper]
        page_server.files = disk.path
        with cluster:
            cluster.expect_log(
                "not take (a layer|layers|a manifest)", "compaction", "No space", "no connection to the page server"
            )
            writer = cluster.start_writer(_QUIET)

            def durable(connection: Connection, *, disk_is_full: bool) -> None:
                """Waits until everything is in object storage. The inserts stand for a database in use; compaction may lack
                space.
                """
                end = max(cluster.positions("commit_lsn"))

                def reached() -> bool:
                    connection.execute("insert into beats values (1)")
                    status = page_server.status()
                    troubles = [
                        text
                        for text in cast("list[str]", status["troubles"])
                        if "compaction" not in text or not disk_is_full
                    ]
                    return lsn_of(status["durable_lsn"]) >= end and not troubles

                wait_for("all to be durable", reached, 90)

            with writer.connect() as connection:
                connection.execute("create table t (i int, note text)")
                connection.execute("create table beats (i int)")
                fill(connection, "t")
                disk.fill()
                fill(connection, "t")
                durable(connection, disk_is_full=True)
                assert page_server.figure("evictions_total") > 0
                with storage_outage(cluster, "away"):
                    for _ in range(4):
                        disk.fill()
                        fill(connection, "t")

                    def has_no_place() -> bool:
                        # The page server may have made room since the disk was last filled.
                        disk.fill()
                        connection.execute("insert into beats select generate_series(1, 100)")
                        return int(str(page_server.status()["frozen_layers"])) > 0

                    wait_for("a layer that has no place", has_no_place)
                    wait_for("a trouble", lambda: bool(page_server.status()["troubles"]))
                    # The page server keeps only little of this WAL in memory: ingest waits then, but commits do not.
                    connection.execute("insert into t values (0, '')")
                disk.empty()
                durable(connection, disk_is_full=False)
            page_server.flush_layers()
            restart(cluster, page_server, disk=True, meanwhile=disk.fill)
            writer.process.kill()
            successor = cluster.start_writer(_QUIET)
            assert count(successor, "select sum(length(note)) from t") == 6 * 500 * _ROWS
            disk.empty()
            amcheck_public(successor)


def test_compaction_waits_for_space_instead_of_taking_what_readers_use() -> None:
    """Compaction once fetched the layers that it wanted to merge, ran out of space, removed local layers, and tried the same half
    a minute later.
    """
    rows = 30_000
    settings = PageServiceSettings(shards=1, freeze_bytes="2MiB", freeze_interval="3600s")
    cluster = LocalCluster(members=1, page_service=settings)
    (page_server,) = cluster.page_servers
    with SmallDisk(page_server.data, 48) as disk:
        page_server.process.wrapper = [*disk.wrapper, *page_server.process.wrapper]
        page_server.files = disk.path
        with cluster:
            cluster.expect_log("compaction waits for space", "not take a layer", "no connection to the page server")
            # New layers of incoming rows may take the space that a compaction has found.
            cluster.expect_log("compaction was given up for now.*No space left")
            writer = cluster.start_writer(_QUIET)
            with writer.connect() as connection:
                connection.execute("create table t (i int, note text)")
            page_server.flush_layers()
            # The only local copy that can then make room is the import's, of 6 MB. The next layers fit one by one, but the merge
            # of five does not.
            restart(cluster, page_server, disk=False, meanwhile=lambda: None)
            disk.fill(leave_bytes=_MIB)

            def troubles() -> list[str]:
                return list(cast("dict[str, str]", page_server.status()["troubles"]))

            with writer.connect() as connection:
                # lz4 cannot compress these rows.
                note = "(select string_agg(md5(i || ' ' || j), '') from generate_series(1, 16) j)"
                connection.execute(f"insert into t select i, {note} from generate_series(1, {rows}) i".encode())
            # An idle writer still writes a little WAL, and each layer of it takes space.
            writer.process.kill()
            cluster.wait_ingested(max(cluster.positions("commit_lsn")))
            page_server.flush_layers()
            wait_for("compaction to wait", lambda: any("compaction waits" in text for text in troubles()))
            waiting = page_server.status()
            assert int(str(waiting["level0_layers"])) > 4
            evictions, calls = page_server.figure("evictions_total"), page_server.figure("remote_reads_total")
            # Compaction looks for space every five seconds, and must not remove or fetch anything then.
            hold(12 if IS_SOAK else 7)
            assert (evictions, calls) == (
                page_server.figure("evictions_total"),
                page_server.figure("remote_reads_total"),
            )
            assert page_server.status()["level0_layers"] == waiting["level0_layers"]

            disk.empty()
            wait_for("compaction", lambda: int(str(page_server.status()["level0_layers"])) <= 4)
            wait_for("the end of troubles", lambda: not troubles())
            assert count(cluster.start_writer(_QUIET), "select sum(length(note)) from t") == 512 * rows


@pytest.mark.promise("The disk of a compute may be smaller than the database")
def test_the_disk_of_a_compute_may_be_smaller_than_the_database() -> None:
    """Without a size limit, the cache grows until the disk is full; then the agent evicts blocks, and no query fails."""
    cluster = LocalCluster(members=1, page_service=PageServiceSettings(shards=1))
    with cluster:
        cluster.expect_log("WARN")
        writer = cluster.new_writer({**_QUIET, "shared_buffers": "1MB", "max_wal_size": "32MB", "min_wal_size": "32MB"})
        with SmallDisk(writer.data, 96) as disk:
            writer.process.wrapper = [*disk.wrapper, *writer.process.wrapper]
            writer.start()
            cluster.grant(writer)
            writer.wait_running()
            with writer.connect() as connection:
                # One row per page: many pages for little WAL.
                connection.execute("create table t (i int, note text) with (fillfactor = 10)")
                connection.execute("insert into t select i, repeat('x', 500) from generate_series(1, 13000) i")
                assert number(connection, "select pg_table_size('t')") > 96 * _MIB
                assert number(connection, "select sum(length(note)) from t") == 500 * 13_000
                connection.execute("update t set i = i + 1 where i % 50 = 0")
            assert writer.figure("block_evictions_total") > 0
            assert writer.state() == "running"
            amcheck_public(writer)
            writer.process.kill()


@pytest.mark.promise("Commits go on while the disk of a compute is full")
def test_commits_go_on_while_the_disk_of_a_compute_is_full() -> None:
    """A sort may fill the disk for a moment, and then only the sort may fail. But PostgreSQL wrote WAL into holes of its
    segments, so that concurrent commits ended the server.
    """
    cluster = LocalCluster(members=1, page_service=PageServiceSettings(shards=1))
    with cluster:
        writer = cluster.new_writer(_QUIET)
        with SmallDisk(writer.data, 96) as disk:
            writer.process.wrapper = [*disk.wrapper, *writer.process.wrapper]
            writer.start()
            cluster.grant(writer)
            writer.wait_running()
            with writer.connect() as connection:
                write = "select pg_logical_emit_message(true, 'test', repeat('x', 100000))"
                # This loads the catalog pages that the statement needs, since they have no room later.
                connection.execute(write)
                # The agent created the first WAL segment, PostgreSQL the second.
                for _ in range(2):
                    for _ in range(20):
                        # The disk must be filled each time, since the agent evicts blocks meanwhile.
                        disk.fill()
                        connection.execute(write)
                    disk.empty()
                    connection.execute("select pg_switch_wal()")
                    connection.execute("select pg_logical_emit_message(true, 'test', 'in the next segment')")
                # A new WAL segment waits until the sort releases its space a moment later.
                disk.fill()
                with ThreadPoolExecutor(1) as threads:
                    given_back = threads.submit(lambda: (hold(1), disk.empty()))
                    connection.execute("select pg_switch_wal()")
                    connection.execute("select pg_logical_emit_message(true, 'test', 'and in one more')")
                    given_back.result()
            assert writer.figure("postgres_starts_total") == 1
            writer.process.kill()


def test_a_shard_without_work_does_not_keep_wal() -> None:
    """A layer without values once had no age, so the durable position of an idle shard stood still: safekeepers kept all WAL for
    it, and the writer was slowed for a lag that never ended.
    """
    settings = PageServiceSettings(shards=2, freeze_bytes="1MiB", freeze_interval="1s")
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("no connection to the page server")
        writer = cluster.start_writer(_QUIET)
        with writer.connect() as connection:
            table = table_of(connection, cluster.page_servers[1])
            # After this, the other shard has nothing left to do for the creation of the table.
            for page_server in cluster.page_servers:
                page_server.flush_layers()
            for _ in range(2):
                fill(connection, table)
        end = max(cluster.positions("commit_lsn"))
        for page_server in cluster.page_servers:
            wait_for(
                f"{page_server.name} to have brought nearly all to object storage",
                lambda page_server=page_server: lsn_of(page_server.status()["durable_lsn"]) >= end - 2 * _MIB,
            )
        for page_server in cluster.page_servers:
            restart(cluster, page_server, disk=False, meanwhile=lambda: None)
        writer.process.kill()
        successor = cluster.start_writer(_QUIET)
        assert count(successor, f"select sum(length(note)) from {table}") == 2 * 500 * _ROWS


@pytest.mark.promise("A compute whose disk loses pages starts anew, with every committed row")
def test_a_compute_whose_disk_loses_pages_begins_anew(on_failed_disk: OnFailedDisk | None) -> None:
    """When the kernel cannot write a page, it drops it and treats it as written. The virtual disk answers PostgreSQL's `fsync` at
    once, so the error was not reported: committed rows became zeros, and later rows took their place.
    """
    if on_failed_disk is None:
        pytest.skip(str(FailingDisk.unavailable()))
    cluster, writer = on_failed_disk.cluster, on_failed_disk.writer

    lost = "does not keep what PostgreSQL writes"
    wait_for("the agent to hear of it", lambda: lost in writer.process.log_text(), 240)

    writer.process.kill()
    wait_for("PostgreSQL to end", lambda: not procfs.users_of(writer.directory, {"lakebase", "postgres"}))
    on_failed_disk.mounted.close()
    with cluster.start_writer().connect() as connection:
        assert number(connection, "select sum(i) from t") == 501_500
