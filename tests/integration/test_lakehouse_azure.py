"""A lake at `az://`, on the emulator of `scripts/azure-server`. With a key and an endpoint, no metadata service is asked."""

import io
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyiceberg.catalog.noop import NoopCatalog
from pyiceberg.table import StaticTable

from lakebase_lakehouse.catalogs import VersionFiles
from lakebase_lakehouse.store import Store, StoreFailed
from lakebase_testing.local import LocalLakebase
from lakebase_testing.mirror_scene import FaultyStore, scene, servers
from lakebase_testing.ports import free_port
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A mirror that is dropped closes no files.

_SERVER = Path(__file__).parents[2] / "scripts" / "azure-server"
_LARGE_TABLE = "create table t as select id, sha512(int4send(id)) from generate_series(1, 100000) id"
_CHANGES = ("delete from t where id % 10 > 0", "update t set id = -id where id = 10")


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    """A prefix on a new server, whose variables are in the environment."""
    directory = tmp_path_factory.mktemp("azure")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LAKEBASE_AZURE_PORT", str(free_port()))
        try:
            for line in subprocess.check_output([_SERVER, "start", directory], text=True, timeout=600).splitlines():
                name, _, text = line.removeprefix("export ").partition("=")
                patch.setenv(name, text)
            yield Store(f"{os.environ['LAKEBASE_TEST_AZURE_URL']}/lake")
        finally:
            subprocess.run([_SERVER, "stop", directory], check=True, timeout=60)


def test_azure_refuses_the_second_write_of_a_version(store: Store) -> None:
    """That is all that keeps two writers apart without a catalog."""
    location = f"{store.url}/s/t/metadata/v1.metadata.json"

    assert [store.put(location, io.BytesIO(it), if_absent=True) for it in (b"1", b"2")] == [True, False]
    assert store.get(location) == b"1"


@pytest.mark.usefixtures("store")
def test_write_to_a_missing_container_is_a_failure_of_the_store() -> None:
    """Regression: it raised FileNotFoundError, which the writer of the progress file does not expect."""
    with pytest.raises(StoreFailed, match="does not exist"):
        Store("az://absent").put("az://absent/file", io.BytesIO())


@pytest.mark.promise("A lake in Azure Blob Storage gets each row once, also through a restart of the mirror")
def test_mirror_writes_to_azure_and_goes_on_after_a_restart(store: Store) -> None:
    """The first data file has more than 5 MiB, and so is uploaded in blocks. The second mirror reads ranges of it."""
    with servers() as pair, scene(pair) as world:
        world.store = FaultyStore(f"{store.url}-in-process")
        world.catalog, world.keep_ms = VersionFiles(world.store), 1
        world.restart()
        world.run(_LARGE_TABLE)
        world.settle()
        first = set(world.store.names(f"{world.store.url}/public/t/data"))
        world.restart()

        for change in _CHANGES:
            world.run(change)
            world.settle()

        assert first
        assert first.isdisjoint(world.store.names(f"{world.store.url}/public"))
        assert _rows(world.store) == world.connection.execute("select * from t order by id").fetchall()


@pytest.mark.promise("A lake in Azure Blob Storage gets each row once, also through a restart of the mirror")
@pytest.mark.soak
def test_rows_reach_azure_through_a_kill_and_old_files_go(store: Store) -> None:
    """The same with the mirror as a member of a lakebase."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change(lakehouse={"to": {"url": store.url}, "every": "1s", "keepFor": "10s"})
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute(_LARGE_TABLE)
            lakebase.command("lakehouse", "sync")
            first = set(store.names(f"{store.url}/public/t/data"))
            lakebase.kill("demo-lakehouse")
            for change in _CHANGES:
                connection.execute(change)
                lakebase.command("lakehouse", "sync")
            assert first
            wait_for("the removal of the first files", lambda: first.isdisjoint(store.names(f"{store.url}/public")), 60)

            assert "public.t: equal, 10,000 rows" in lakebase.command("lakehouse", "verify").stdout
            assert _rows(store) == connection.execute("select * from t order by id").fetchall()


def _rows(store: Store) -> list[tuple[object, ...]]:
    """Returns what pyiceberg reads. It does not know `az://`, so the store fetches the files."""
    loaded = VersionFiles(store).load(("public", "t"))
    assert loaded is not None
    table = StaticTable(("t",), loaded.metadata, loaded.location, store, NoopCatalog("none"))
    return sorted(tuple(row.values()) for row in table.scan().to_arrow().to_pylist())
