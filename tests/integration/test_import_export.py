"""Imports a database of stock PostgreSQL into a lakebase, and exports it as files that stock PostgreSQL starts."""

import asyncio
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from control_plane.clusters import demo
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import find_engine
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_testing import procfs
from lakebase_testing.clients import Pgbench, tpcb_sums
from lakebase_testing.cluster import LocalCluster, lsn_of
from lakebase_testing.environment import environment, give_to_postgres, scratch
from lakebase_testing.page_proxy import GetPages, PageProxy
from lakebase_testing.page_service import ObjectStorage, PageServiceSettings
from lakebase_testing.postgres import (
    StockServer,
    amcheck,
    base_backup,
    copy_tree,
    format_lsn,
    number,
    run_as_postgres,
    stopped_database,
    value,
)
from lakebase_testing.replicas import write_segments
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import hold, wait_for


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """For the tests that only export."""
    with closing(
        SharedCluster(PageServiceSettings(shards=2), {"max_prepared_transactions": "5", "track_commit_timestamp": "on"})
    ) as cluster:
        yield cluster


@pytest.fixture
def directory() -> Iterator[Path]:
    """A scratch directory of PostgreSQL's user, removed after a successful test."""
    path = give_to_postgres(scratch("transfer"))
    yield path
    shutil.rmtree(path)


def dump(port: int, path: Path) -> Path:
    """Writes the output of pg_dump to a file, without the random token that pg_dump adds."""
    run_as_postgres(
        "pg_dump", "--host=127.0.0.1", f"--port={port}", "--username=postgres", "--dbname=postgres", f"--file={path}",
        # An import leaves out the rows of unlogged tables.
        "--no-unlogged-table-data",
    )  # fmt: skip
    subprocess.run(["sed", "-i", r"/^\\\(un\)\?restrict /d", str(path)], check=True)
    return path


def assert_same(one: Path, other: Path) -> None:
    """Asserts that two dumps are equal, and shows their first differences."""
    result = subprocess.run(["diff", str(one), str(other)], stdout=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, f"{one} {other}: {result.stdout[:2000]}"


# The scale of pgbench; `make soak` sets 100, which is 1.5 GB.
_SCALE = int(os.environ.get("LAKEBASE_TRANSFER_SCALE", "1"))


def stock_database(directory: Path) -> tuple[Path, Path]:
    """A stopped PGDATA with pgbench's tables, other kinds of indexes and a second database; returns it with its dump."""
    server = StockServer.create(directory, base_backup())
    server.start()
    Pgbench.initialise(server.dsn(), scale=_SCALE)
    with server.connect() as connection:
        connection.execute("create unlogged table u as select generate_series(1, 1000) i")
        connection.execute("create table words as select i, md5(i::text) word from generate_series(1, 5000) i")
        connection.execute("create index on words using gin (to_tsvector('simple', word))")
        connection.execute("create index on words using hash (word)")
        connection.execute("create index on words using brin (i)")
        connection.execute("vacuum words")
        connection.execute("delete from words where i % 7 = 0")
        connection.execute("create database second")
    with server.connect("second") as connection:
        connection.execute("create table only_here as select generate_series(1, 10) i")
    run_as_postgres("pgbench", "--client=2", "--transactions=200", "--no-vacuum", server.dsn())
    text = dump(server.port, directory / "stock.sql")
    server.stop()
    return server.data, text


def start_exported(directory: Path, exported: Path) -> StockServer:
    """Checks an exported PGDATA, and starts a copy of it in stock PostgreSQL."""
    run_as_postgres("pg_checksums", "--check", "--pgdata", str(exported))
    directory.mkdir()
    server = StockServer.create(directory, exported)
    server.start()
    return server


@pytest.mark.promise("A database is the same after its import, and after its export to stock PostgreSQL")
@pytest.mark.parametrize(
    ("storage", "shards"),
    [pytest.param("file", 1, marks=pytest.mark.soak), pytest.param("file", 4, marks=pytest.mark.soak), ("s3", 2)],
)
def test_a_database_is_the_same_after_import_and_export(directory: Path, storage: ObjectStorage, shards: int) -> None:
    """pg_dump returns the same for the stock server, the lakebase and the export; checksums and indexes are valid."""
    backup, expected = stock_database(directory)
    settings = PageServiceSettings(shards=shards, object_storage=storage)
    with LocalCluster(members=1, page_service=settings, backup=backup) as cluster:
        writer = cluster.start_writer()
        assert_same(expected, dump(writer.port, directory / "imported.sql"))
        amcheck(writer.port, ["postgres"])
        with writer.connect() as connection:
            # These transactions have ids that no counter on a page server covers yet when the export reads it.
            for i in range(50):
                connection.execute("insert into words values (%s, 'after the import')", (-i,))
            assert number(connection, "select count(*) from u") == 0
        changed = dump(writer.port, directory / "changed.sql")
        writer.stop_cleanly()
        end = cluster.wait_caught_up()

        cluster.export(directory / "exported", "--at", format_lsn(end))

    server = start_exported(directory / "stock", directory / "exported")
    try:
        assert_same(changed, dump(server.port, directory / "exported.sql"))
        assert "after the import" in changed.read_text()
        amcheck(server.port, ["postgres", "second"])
        with server.connect() as connection:
            assert len(tpcb_sums(connection)) == 1
            connection.execute("insert into words values (-100, 'goes on')")
            connection.execute("checkpoint")
    finally:
        server.stop()


@pytest.mark.promise("An export of an earlier position or time can be started, and imported again")
def test_an_export_of_the_past_can_be_imported(shared: SharedCluster, directory: Path) -> None:
    """The documented way to go back in time while there are no branches: export as of a position or a time, then import as a new
    lakebase.
    """
    with shared.turn() as cluster:
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            lsn = str(value(connection, "select pg_current_wal_insert_lsn()"))
            timestamp = str(value(connection, "select clock_timestamp()"))
            connection.execute("select pg_sleep(0.1)")
            connection.execute("drop table t")
            connection.execute("create table later (i int)")

        for name, at in (("lsn", lsn), ("timestamp", timestamp)):
            cluster.export(directory / name, "--at", at)
    server = start_exported(directory / "stock", directory / "timestamp")
    try:
        with server.connect() as connection:
            assert number(connection, "select count(*) from t") == 1000
            assert value(connection, "select to_regclass('later')") is None
    finally:
        server.stop()

    with LocalCluster(page_service=PageServiceSettings(shards=1), members=1, backup=directory / "lsn") as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection:
            assert number(connection, "select count(*) from t") == 1000
            connection.execute("insert into t values (0)")


@pytest.mark.promise("An export has all commits, also those made while page servers were away")
def test_an_export_has_what_was_committed_while_page_servers_were_away(directory: Path) -> None:
    """Page servers that have just started report only the positions on their disks. An export once used the lowest of them, and
    silently lacked all later commits.
    """
    # Page servers write no layers by themselves, so after a restart they have much WAL to ingest.
    lazy = PageServiceSettings(shards=2, freeze_bytes="1GiB", freeze_interval="3600s")
    with LocalCluster(members=1, page_service=lazy) as cluster:
        writer = cluster.start_writer()
        cluster.expect_log("page server")
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            # This loads the catalog pages that later statements need.
            connection.execute("insert into t select generate_series(1001, 2000)")
            assert value(connection, "select clock_timestamp()")
            cluster.wait_caught_up()
            for page_server in cluster.page_servers:
                page_server.kill()
            connection.execute("insert into t select generate_series(2001, 100000)")
            timestamp = str(value(connection, "select clock_timestamp()"))
            for page_server in cluster.page_servers:
                page_server.start()
            cluster.export(directory / "newest")
            for page_server in cluster.page_servers:
                page_server.kill()
                page_server.start()
            cluster.export(directory / "timestamp", "--at", timestamp)
    for name in ("newest", "timestamp"):
        server = start_exported(directory / f"stock-{name}", directory / name)
        try:
            with server.connect() as connection:
                assert number(connection, "select count(*) from t") == 100000, name
        finally:
            server.stop()


@pytest.mark.promise("An export keeps prepared transactions and commit timestamps")
def test_prepared_transactions_and_commit_timestamps_survive_an_export(shared: SharedCluster, directory: Path) -> None:
    """Both need settings that the compute gets only on its command line. Without them, a stock server does not start with the
    export, or deletes all timestamps.
    """
    time_of_commit = "select pg_xact_commit_timestamp(xmin) from t where i = 1"
    with shared.turn() as cluster:
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table t (i int)")
            connection.execute("insert into t values (1)")
            committed = value(connection, time_of_commit)
            connection.execute("begin")
            connection.execute("insert into t values (2)")
            connection.execute("prepare transaction 'p'")
            end = str(value(connection, "select pg_current_wal_insert_lsn()"))
            # This also flushes the log beyond `end`, which may lie behind a record that no commit has flushed.
            connection.execute("rollback prepared 'p'")
        cluster.export(directory / "exported", "--at", end)
    server = start_exported(directory / "stock", directory / "exported")
    try:
        with server.connect() as connection:
            assert committed == value(connection, time_of_commit)
            connection.execute("commit prepared 'p'")
            assert number(connection, "select count(*) from t") == 2
    finally:
        server.stop()


@pytest.mark.promise("Page servers keep what a slow export still has to read")
def test_a_slow_export_keeps_what_it_reads(directory: Path) -> None:
    """History and leases are short, the export reads slowly for two leases, and the writer continues: it must renew in time.
    Without a lease, page servers drop that position within seconds, as they do afterwards.
    """
    lease_seconds = 5
    settings = PageServiceSettings(
        shards=1, freeze_bytes="1MiB", freeze_interval="1s", history_bytes="1MiB", lease_period=f"{lease_seconds}s"
    )

    def slowly(asked: GetPages) -> GetPages:
        if time.monotonic() - began < 2 * lease_seconds:
            hold(0.02)
        return asked

    with LocalCluster(members=1, tls=False, page_service=settings) as cluster:
        cluster.expect_log("TLS is off", "no replica can start before the next checkpoint")
        writer = cluster.start_writer()
        (server,) = cluster.page_servers
        with (
            writer.connect() as connection,
            PageProxy(server.ports["pages"], slowly) as proxy,
            ThreadPoolExecutor(1) as thread,
        ):
            connection.execute("create table t (word text)")
            cluster.wait_caught_up()
            server.reached_at = proxy.port
            began = time.monotonic()
            export = thread.submit(cluster.export, directory / "exported", "--requests", "1")

            def write() -> None:
                connection.execute("insert into t select repeat(md5(i::text), 10) from generate_series(1, 1000) i")
                # Each checkpoint moves the writer's own lease, which would otherwise protect the position.
                connection.execute("checkpoint")
                hold(0.3)

            while not export.done():
                write()
            seconds = time.monotonic() - began
            at = lsn_of(export.result().stdout.removeprefix("as of ").strip())
            assert seconds > 1.5 * lease_seconds, f"a single lease lasts as long: {seconds:.1f} s"

            def is_given_up() -> bool:
                write()
                return lsn_of(server.status()["horizon_lsn"]) > at

            wait_for("the position to be given up", is_given_up)


@pytest.mark.promise("Object storage alone is enough for an export when all members have lost their disks")
@pytest.mark.parametrize("storage", [pytest.param("file", marks=pytest.mark.soak), "s3"])
def test_object_storage_alone_has_the_database(directory: Path, storage: ObjectStorage) -> None:
    """All safekeepers and page servers lose their disks: the durable layers and the archived WAL are enough for an export."""
    # Page servers write no layers by themselves, so later changes are in the archive only.
    lazy = PageServiceSettings(
        shards=2, object_storage=storage, archive=True, freeze_bytes="1GiB", freeze_interval="3600s"
    )
    with LocalCluster(members=1, page_service=lazy) as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            cluster.wait_caught_up()
            for server in cluster.page_servers:
                server.flush_layers()
            connection.execute("insert into t select generate_series(1001, 2000)")
            connection.execute("create table words as select i, md5(i::text) word from generate_series(1, 1000) i")
            # A segment is archived when it is full. The test waits for the last one: the S3 server would finish an upload of the
            # killed safekeeper, which would look like a write of the export.
            write_segments(connection, 1)
            archived = number(connection, "select pg_current_wal_insert_lsn() - '0/0'")
            write_segments(connection, 1)
        wal = cluster.objects / "wal"
        wait_for("the archive", lambda: any(int(path.stem, 16) + (16 << 20) > archived for path in wal.glob("*.lz4")))
        for process in (writer.process, *cluster.page_servers, *cluster.safekeepers):
            process.kill()
        before = {path: path.stat().st_mtime_ns for path in cluster.objects.rglob("*")}
        for server in (*cluster.page_servers, *cluster.safekeepers):
            shutil.rmtree(server.data)

        result = cluster.export(directory / "exported", storage_alone=True)

        assert "from object storage alone" in result.stderr
        # This time is after the end of the archive: the export cannot know whether later commits are lost, so it refuses.
        later = ("--at", "2099-01-01T00:00:00Z")
        refused = cluster.export(directory / "later", *later, storage_alone=True, check=False)
        assert refused.returncode == 1
        assert "without --at everything that is there is exported" in refused.stderr
        assert before == {path: path.stat().st_mtime_ns for path in cluster.objects.rglob("*")}, "it was written to"
    server = start_exported(directory / "stock", directory / "exported")
    try:
        amcheck(server.port, ["postgres"])
        with server.connect() as connection:
            assert number(connection, "select count(distinct i) from t") == 2000
            assert number(connection, "select count(*) from words where word = md5(i::text)") == 1000
    finally:
        server.stop()


def test_a_position_that_cannot_be_exported_is_refused(shared: SharedCluster, directory: Path) -> None:
    """There is no history before the import, and there are no pages after the end of the log. The export leaves no partial
    directory.
    """
    with shared.turn() as cluster:
        for at, reason in (("0/10", "history"), ("FF/0", "not there yet")):
            refused = cluster.export(directory / "exported", "--at", at, check=False)
            assert refused.returncode == 1
            assert reason in refused.stderr, refused.stderr
            assert not (directory / "exported").exists()
        (directory / "taken").mkdir()
        (directory / "taken" / "file").touch()
        refused = cluster.export(directory / "taken", check=False)
        assert refused.returncode == 1
        assert "not empty" in refused.stderr
        assert (directory / "taken" / "file").exists()


def import_command(pgdata: Path, target: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Runs `lakebase import` into a local directory."""
    line = [
        str(environment().lakebase), "import", "--from-pgdata", str(pgdata), "--object-storage", f"file://{target}",
        *options,
    ]  # fmt: skip
    return subprocess.run(line, capture_output=True, text=True, check=False, timeout=120)


def clusters(target: Path) -> list[Path]:
    """The `cluster.json` files in an object storage directory."""
    return list(target.glob("**/cluster.json"))


def test_an_import_describes_the_cluster(directory: Path) -> None:
    """cluster.json has all that other commands need; a second import under the same name is refused and changes nothing."""
    identity = ["--cluster", "00010203-0405-0607-0809-0a0b0c0dfeff", "--branch", "10010203-0405-0607-0809-0a0b0c0dfeff"]
    progress = directory / "progress"
    done = import_command(
        base_backup(), directory / "objects", *identity, "--shards", "3", "--progress-to", str(progress)
    )
    assert done.returncode == 0, done.stderr
    assert "(100 %)" in progress.read_text().splitlines()[-1]
    (path,) = clusters(directory / "objects")
    before = path.read_text()
    description = json.loads(before)
    assert description["cluster"] == identity[1]
    assert [shard["shard"] for shard in description["shards"]] == [0, 1, 2]
    assert description["checksums"] is True

    again = import_command(base_backup(), directory / "objects", *identity)

    assert again.returncode == 1
    assert "exists already" in again.stderr
    assert path.read_text() == before


def test_an_operator_sees_how_far_its_import_is(directory: Path) -> None:
    """A large import takes hours, and its user can only look at the status."""
    settings = Settings("demo", find_engine(), f"file://{directory / 'objects'}")
    home = Directory(directory / "lakebase")
    home.create(settings)
    cluster = demo(bootstrap={"import": {"from": {"path": str(base_backup())}}})
    identity = Identity(cluster="00010203-0405-0607-0809-0a0b0c0dfeff", branch="10010203-0405-0607-0809-0a0b0c0dfeff")

    async def looks() -> list[ObservedJob]:
        jobs = Jobs(home, settings)
        jobs.start(cluster, ImportJob(identity, shards=1, key="first"))
        seen = [jobs.seen()["import"]]
        while seen[-1].state is JobState.RUNNING:
            await asyncio.sleep(0.001)
            seen.append(jobs.seen()["import"])
        return seen

    *running, end = asyncio.run(looks())

    assert (end.state, end.progress) == (JobState.SUCCEEDED, ""), end.message
    assert running[0].progress == ""
    assert any(job.progress.startswith("import: ") for job in running)


@pytest.mark.promise("What cannot be imported is refused with what to do")
def test_what_cannot_be_imported_is_refused_with_what_to_do(directory: Path) -> None:
    """Each refusal names the problem and the way out, and leaves nothing that looks like a lakebase."""

    def refused(name: str, *expected: str) -> None:
        result = import_command(directory / name, directory / "objects")
        assert result.returncode == 1, f"{name}: {result.stdout}"
        for part in expected:
            assert part in result.stderr, f"{name}: {result.stderr}"
        assert not clusters(directory / "objects")

    def copy(name: str) -> Path:
        return copy_tree(base_backup(), directory / name)

    (directory / "empty").mkdir()
    refused("empty", "no PostgreSQL data directory")
    refused("absent", "no PostgreSQL data directory")
    (copy("other-version") / "PG_VERSION").write_text("16\n")
    refused("other-version", "PostgreSQL 16", "pg_upgrade")
    (copy("running") / "postmaster.pid").touch()
    refused("running", "a server runs on it", "pg_ctl stop")
    (copy("online") / "backup_label").touch()
    refused("online", "backup_label", "start it")
    (copy("standby") / "standby.signal").touch()
    refused("standby", "standby.signal", "promote")
    (copy("tablespace") / "pg_tblspc" / "16400").symlink_to(directory)
    refused("tablespace", "tablespace 16400", "SET TABLESPACE")
    control = copy("damaged-control") / "global" / "pg_control"
    control.write_bytes(control.read_bytes()[:200] + b"\xff" + control.read_bytes()[201:])
    refused("damaged-control", "checksum")
    (copy("no-map") / "global" / "pg_filenode.map").write_bytes(b"short")
    refused("no-map", "pg_filenode.map")


def test_an_import_names_what_it_leaves_out(directory: Path) -> None:
    """Replication slots, files that settings name or include, and configuration in other places: the import names them, and works
    without them.
    """
    backup = copy_tree(base_backup(), directory / "backup")
    (backup / "pg_replslot" / "standby_1").mkdir()
    (backup / "server.key").touch()
    (backup / "pg_hba.conf").unlink()
    with (backup / "postgresql.conf").open("a") as configuration:
        configuration.write("include_dir = 'conf.d'\n")

    done = import_command(backup, directory / "objects")

    assert done.returncode == 0, done.stderr
    for part in (
        "replication slots (standby_1)",
        "(server.key)",
        "pg_hba.conf: it lies outside",
        "(include_dir = 'conf.d')",
    ):
        assert part in done.stderr, done.stderr
    quiet = import_command(base_backup(), directory / "objects")
    assert quiet.returncode == 0
    assert "left out" not in quiet.stderr


def test_a_server_that_was_killed_is_refused(directory: Path) -> None:
    """After a kill, recent changes are in the WAL only. After a new start and a clean stop, the files are complete."""
    server = StockServer.create(directory, base_backup())
    server.start()
    with server.connect() as connection:
        connection.execute("create table t as select generate_series(1, 1000) i")
    children = server.process.tree()
    server.process.kill()
    # A new postmaster refuses to start while children of the old one run.
    wait_for("the end of its children", lambda: all(procfs.state(pid) in (None, "Z") for pid in children))
    (server.data / "postmaster.pid").unlink()
    refused = import_command(server.data, directory / "objects")
    assert refused.returncode == 1
    assert "not cleanly shut down" in refused.stderr

    server.start()
    server.stop()

    assert import_command(server.data, directory / "objects").returncode == 0


@pytest.mark.promise("An import names a damaged page, and leaves no lakebase")
def test_a_damaged_page_is_named(directory: Path) -> None:
    """One flipped bit in one page: the import fails with the file and the block, and leaves no lakebase."""
    backup = copy_tree(base_backup(), directory / "backup")
    path = max((backup / "base").glob("*/*"), key=lambda file: file.stat().st_size)
    pages = bytearray(path.read_bytes())
    pages[8192 * 17 + 4000] ^= 0x10
    path.write_bytes(pages)

    refused = import_command(backup, directory / "objects")

    assert refused.returncode == 1
    assert str(path.relative_to(backup)) in refused.stderr
    assert "block 17" in refused.stderr
    assert "checksum" in refused.stderr
    assert not clusters(directory / "objects")
    assert not [file for file in (directory / "objects").glob("**/*") if file.is_file()]


def test_an_interrupted_import_leaves_no_lakebase(directory: Path) -> None:
    """Ctrl-C ends the import with status 1, and removes what it wrote."""
    backup = stopped_database(noise_mib=64)
    line = [str(environment().lakebase), "import", "--from-pgdata", str(backup)]
    with subprocess.Popen(
        [*line, "--object-storage", f"file://{directory / 'objects'}"], stderr=subprocess.PIPE
    ) as process:
        wait_for(
            "the scratch directory",
            lambda: any(Path("/tmp").glob(f"lakebase-*-{process.pid}/*")),
            interval_seconds_max=0.02,
        )
        process.send_signal(2)
        _, error = process.communicate(timeout=60)
    assert process.returncode == 1, error
    assert b"interrupted" in error
    assert not [file for file in (directory / "objects").glob("**/*") if file.is_file()]
    assert not list(Path("/tmp").glob(f"lakebase-*-{process.pid}"))


def test_a_database_without_checksums_can_be_imported_and_exported(directory: Path) -> None:
    """Without checksums, PostgreSQL logs hint bits only with `wal_log_hints`, which the writer switches on."""
    backup = copy_tree(base_backup(), directory / "plain")
    run_as_postgres("pg_checksums", "--disable", "--pgdata", str(backup))
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1), backup=backup) as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            assert value(connection, "show data_checksums") == "off"
            assert number(connection, "select count(*) from t") == 1000
        writer.process.kill()
        writer = cluster.start_writer()
        with writer.connect() as connection:
            assert number(connection, "select count(*) from t") == 1000
        cluster.export(directory / "exported", "--at", format_lsn(cluster.wait_caught_up()))
    (directory / "stock").mkdir()
    server = StockServer.create(directory / "stock", directory / "exported")
    server.start()
    try:
        with psycopg.connect(server.dsn()) as connection:
            assert number(connection, "select count(*) from t") == 1000
    finally:
        server.stop()
