"""Page servers over object storage have all pages: computes and page servers may lose their disks."""

import asyncio
import re

import pytest

from lakebase_operator.platform.progress_poll import layer_loads
from lakebase_testing.clients import Inserters, Pgbench, create_table, stored_ids, tpcb_sums
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import ObjectStorage, PageServiceSettings
from lakebase_testing.postgres import amcheck, number
from lakebase_testing.waiting import wait_for


def count(writer: Writer, statement: str) -> int:
    """The number that a statement returns, on a new connection."""
    with writer.connect() as connection:
        return number(connection, statement)


def test_the_layers_of_a_shard_are_shown() -> None:
    """`lakebase inspect layers` shows the same through a page server and, if none runs, directly from object storage."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, freeze_interval="3600s")) as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
        writer.stop_cleanly()
        cluster.wait_ingested(max(cluster.positions("commit_lsn")))
        page_server = cluster.page_servers[0]
        page_server.flush_layers()
        durable = page_server.status()["durable_lsn"]

        by_server = cluster.command("inspect", "layers", "--pageserver", page_server.admin.url).stdout
        page_server.kill()
        storage = ["--object-storage", cluster.object_storage, *cluster.log_arguments(), "--shard", "0"]
        by_storage = cluster.command("inspect", "layers", *storage).stdout

        layers: list[list[str]] = []
        for shown in (by_server, by_storage):
            assert f"in object storage up to {durable}\n" in shown
            assert re.search(r"^image: [1-9]\d* layers, [1-9]\d* bytes$", shown, re.MULTILINE), shown
            assert re.search(r"^level 0: 1 layers, [1-9]\d* bytes$", shown, re.MULTILINE), shown
            layers.append(sorted(re.findall(r"^[0-9a-f]{8}/\S+", shown, re.MULTILINE)))
        assert len(layers[0]) >= 2
        assert layers[0] == layers[1]


def test_compaction_keeps_images_of_a_page_that_changes_all_the_time() -> None:
    """Compaction makes a new image of such a page from the previous image, not from all changes since the first one."""
    settings = PageServiceSettings(shards=1, freeze_bytes="512KiB", freeze_interval="3600s")
    with LocalCluster(members=1, page_service=settings) as cluster:
        writer = cluster.start_writer({"synchronous_commit": "off"})
        with writer.connect() as connection:
            connection.execute("create table counter as select 0 as n")
            connection.execute(
                "do $$ begin for i in 1..8000 loop update counter set n = n + 1; commit; end loop; end $$"
            )
        writer.stop_cleanly()
        cluster.wait_ingested(max(cluster.positions("commit_lsn")))
        page_server = cluster.page_servers[0]
        page_server.flush_layers()
        assert page_server.admin.call("POST", "/v1/compact").status == 200

        applied = page_server.figure("compaction_values_total")

        assert 4000 < applied < 80_000
        cluster.restart_writer(writer)
        assert count(writer, "select n from counter") == 8000


def test_pages_get_an_image_only_when_they_are_read() -> None:
    """Most pages are read from the caches of computes, and their images would triple what a page server writes."""
    settings = PageServiceSettings(shards=1, freeze_bytes="64MiB", freeze_interval="3600s", evict="always")
    with LocalCluster(members=1, page_service=settings) as cluster:
        writer = cluster.start_writer({"shared_buffers": "4MB", "autovacuum": "off"})
        (page_server,) = cluster.page_servers

        def written_bytes(reason: str) -> int:
            return page_server.figure(f'written_bytes_total{{reason="{reason}"}}')

        def layers(kind: str) -> int:
            return int(str(page_server.status()[f"{kind}_layers"]))

        with writer.connect() as connection:
            connection.execute("create table t (note char(120))")
            for _ in range(5):
                connection.execute("insert into t select '' from generate_series(1, 12000)")
                cluster.wait_ingested(cluster.wait_caught_up())
                page_server.flush_layers()
            wait_for("the merge of level 0", lambda: layers("level0") == 0)
            images = layers("image")
            assert 0 < written_bytes("level 0") <= written_bytes("frozen") * 1.1

            def has_new_image() -> bool:
                assert number(connection, "select count(*) from t") == 60_000
                return layers("image") > images

            wait_for("an image of the pages that are read", has_new_image)


@pytest.mark.promise("No acknowledged row is lost when computes and page servers die, with their disks or without")
@pytest.mark.parametrize("storage", [pytest.param("file", marks=pytest.mark.soak), "s3"])
def test_a_page_server_starts_again(storage: ObjectStorage) -> None:
    """The durable layers come from object storage, and later WAL from the safekeepers. One page server keeps its disk."""
    with LocalCluster(
        members=1, page_service=PageServiceSettings(shards=2, object_storage=storage, stripe_blocks=16)
    ) as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 2000) i")
        for page_server in cluster.page_servers:
            page_server.flush_layers()
        with writer.connect() as connection:
            connection.execute("insert into t select i, 'second' from generate_series(2001, 3000) i")

        for page_server in cluster.page_servers:
            page_server.kill()
            cluster.restart_page_server(page_server, disk=page_server.shard == 0)
        writer.process.kill()
        successor = cluster.start_writer()

        restarted = cluster.page_servers[1]
        assert asyncio.run(layer_loads(f"127.0.0.1:{restarted.ports['metrics']}")), "the operator sees its progress"
        needed, room = (int(str(restarted.status()[f"index_bytes_{name}"])) for name in ("needed", "max"))
        assert 0 < needed < room
        assert count(successor, "select count(*) from t") == 3000
        assert count(successor, "select count(*) from t where note = 'second'") == 1000
        amcheck(successor.port, ["postgres"])


@pytest.mark.promise("No acknowledged row is lost when computes and page servers die, with their disks or without")
@pytest.mark.soak
def test_page_servers_and_computes_die_under_load() -> None:
    """After each loss, every acknowledged id is there, and pgbench's sums are equal."""
    with LocalCluster(page_service=PageServiceSettings(shards=2, cache_bytes=64 << 20)) as cluster:
        cluster.expect_log("WARN", "ERROR")
        current = [cluster.start_writer()]
        Pgbench.initialise(current[0].dsn(), scale=2)
        with current[0].connect() as connection:
            create_table(connection)
        log = cluster.directory / "pgbench.log"
        with Inserters(lambda: current[0].dsn()) as inserters, Pgbench(lambda: current[0].dsn(), log) as pgbench:
            for step in range(4):
                wanted = inserters.count() + 200
                wait_for("200 more ids", lambda wanted=wanted: inserters.count() >= wanted)
                victim = cluster.page_servers[step % len(cluster.page_servers)]
                victim.kill()
                cluster.restart_page_server(victim, disk=step % 2 == 0)
                if step % 2 == 1:
                    current[0].process.kill()
                    current[0] = cluster.start_writer()
                    inserters.drop_connections()
                    pgbench.restart()
        with current[0].connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
            assert len(tpcb_sums(connection)) == 1
        assert inserters.count() >= 800
        amcheck(current[0].port, ["postgres"])
