"""What readers of a lake depend on beside its rows: history, figures in the metadata, and lakes of earlier releases."""

import json
import tarfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from zlib import crc32

import pyarrow.parquet as pq
import pytest
from pyiceberg.avro.file import AvroFile
from pyiceberg.manifest import ManifestEntry
from pyiceberg.table import StaticTable, update

from lakebase_lakehouse.catalogs import VersionFiles
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.parquet_files import field_id_of
from lakebase_testing.lake import in_clickhouse, in_lake, reader
from lakebase_testing.mirror_scene import BRANCH, FaultyStore, Scene, Servers, scene, servers

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A mirror that is dropped closes no files.

_OLD_LAKE = Path(__file__).parents[1] / "compat/lakehouse/v1.tar.gz"
_RESERVED_IDS_FROM = 2147483448


@pytest.fixture(scope="module")
def pair() -> Iterator[Servers]:
    """The servers of all tests."""
    with servers() as found:
        yield found


@pytest.fixture
def world(pair: Servers) -> Iterator[Scene]:
    """An empty database."""
    with scene(pair) as found:
        yield found


def _table(world: Scene, name: str = "t") -> StaticTable:
    return StaticTable.from_metadata(world.report(name).metadata)


def _counts_as_of(metadata: str, time_ms: int) -> list[int | None]:
    """Returns the number of rows that each reader finds; None if it says that it has no such snapshot."""

    def duckdb() -> int:
        query = f"select * from iceberg_scan(?, snapshot_from_timestamp => epoch_ms({time_ms}))"
        return len(reader().execute(query, [metadata]).fetchall())

    def pyiceberg() -> int:
        table = StaticTable.from_metadata(metadata)
        if (snapshot := table.snapshot_as_of_timestamp(time_ms)) is None:
            raise LookupError("No snapshot")
        return len(table.scan(snapshot_id=snapshot.snapshot_id).to_arrow())

    def count(read: Callable[[], int]) -> int | None:
        try:
            return read()
        except Exception as error:
            if "No snapshot" in str(error) or "has-expired" in str(error):
                return None
            raise

    return [*map(count, (duckdb, pyiceberg, lambda: in_clickhouse(metadata, iceberg_timestamp_ms=time_ms)[1].total()))]


@pytest.mark.promise("A query of the lake as of an earlier time gets the rows of that time, or an error")
@pytest.mark.parametrize("has_tag", [False, True])
def test_query_as_of_an_earlier_time_gets_its_rows_or_an_error(world: Scene, has_tag: bool) -> None:
    """Regression: it got those of the last snapshot before a gap."""
    world.run("create table t (id int)")
    times_ms: list[int] = []
    for rows in range(14):
        world.settle()
        times_ms.append(time.time_ns() // 1_000_000)
        if has_tag and not rows:
            key, loaded = ("public", "t"), world.catalog.load(("public", "t"))
            tag = {"ref-name": "audit", "type": "tag", "snapshot-id": loaded and loaded.metadata.current_snapshot_id}
            world.catalog.commit(key, loaded, [], [update.SetSnapshotRefUpdate.model_validate(tag)])
        world.run("insert into t values (1)")

    found = {rows: _counts_as_of(world.report("t").metadata, times_ms[rows]) for rows in (1, 2, 7, 13)}

    assert found == {1: [None] * 3, 2: [None] * 3, 7: [7] * 3, 13: [13] * 3}


def test_empty_table_is_read_by_all_readers(world: Scene) -> None:
    """Regression: its list of manifests had an Avro block without records, which DuckDB 2.0 refuses."""
    world.run("create table t (id int)")

    world.check_readers("t")


def test_snapshots_name_what_they_do(world: Scene) -> None:
    """Regression: inserts were an `overwrite`, at which Spark's streaming reader fails."""
    world.run("create table t as select generate_series(1, 1000) id")
    for change in ("insert into t values (0)", "delete from t where id = 1", "update t set id = 1 where id = 2", ""):
        world.settle()
        world.run(change)

    operations = [it.summary and it.summary.operation.value for it in _table(world).snapshots()]
    assert operations == ["append", "append", "delete", "overwrite"]


def test_deletes_of_a_merged_file_are_not_counted(pair: Servers) -> None:
    """Regression: ClickHouse 26.3 subtracted them, and its `count()` was too low."""
    with scene(pair, Limits(file_rows=1000)) as world:
        world.run("create table t (id int)")
        for change in (
            "insert into t select generate_series(1, 1000)",
            "insert into t select generate_series(1001, 2000)",
            "delete from t where id in (1, 1001)",
            "delete from t where id <= 300",
        ):
            world.run(change)
            world.settle()

        world.check_readers("t")
        snapshot = _table(world).current_snapshot()
        assert snapshot is not None
        assert snapshot.summary is not None
        assert (snapshot.summary["total-records"], snapshot.summary["total-position-deletes"]) == ("1700", "1")


def test_manifests_name_the_schema_that_they_have(world: Scene) -> None:
    """Regression: each schema had the ID 0 there, and the required key was missing."""
    world.run("create table t as select generate_series(1, 100) id")
    world.settle()
    world.run("alter table t add n int; update t set n = 1 where id = 1")
    world.check_readers("t")

    snapshot, headers = _table(world).current_snapshot(), set[tuple[str, str, int]]()
    for manifest in snapshot.manifests(world.store) if snapshot else ():
        with AvroFile[ManifestEntry](world.store.new_input(manifest.manifest_path)) as file:
            meta = file.header.meta
            headers.add((meta["content"], meta["schema-id"], json.loads(meta["schema"])["schema-id"]))
    assert headers == {("data", "1", 1), ("deletes", "1", 1)}


@pytest.mark.promise("The mirror goes on with a lake that an earlier release has written")
def test_lake_of_format_1_goes_on_and_becomes_readable_for_clickhouse(
    world: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its table has not changed, and its history has a gap. Fields keep their IDs, and running queries their files."""
    monkeypatch.chdir(world.root)
    with tarfile.open(_OLD_LAKE) as archive:
        for member in (it for it in archive if it.isfile()):
            Path(member.name).parent.mkdir(parents=True, exist_ok=True)
            Path(member.name).write_bytes(archive.extractfile(member).read())  # pyright: ignore[reportOptionalMemberAccess]  # It is a file.
    world.store = FaultyStore("file:///proc/self/cwd/lake")
    world.catalog, world.keep_ms = VersionFiles(world.store), 100 * 365 * 86_400_000
    world.run("""create table old as select id, array[id] as list, 'row ' || id as note from generate_series(1, 100) id;
                 alter table old add day date; delete from old where id < 15""")
    old = str(world.metadata("old"))
    _pass_off_as_mirror_of(world, Path(old))
    assert _unreserved_ids(old) == {2147483000, 2147483001, 2147483002}
    world.restart()

    world.check_readers("old")

    assert _unreserved_ids(world.report("old").metadata) == set()
    before, after = StaticTable.from_metadata(old), _table(world, "old")
    assert (after.metadata.table_uuid, after.schema()) == (before.metadata.table_uuid, before.schema())
    assert in_lake(old)[1].total() == 86
    in_gap_ms = before.snapshots()[1].timestamp_ms - 1
    assert _counts_as_of(world.report("old").metadata, in_gap_ms) == [None] * 3
    world.run("delete from old where id = 20")
    files = set(world.directory("old").glob("data/*"))
    world.restart()
    world.check_readers("old")
    assert ["deletes" in it.name for it in set(world.directory("old").glob("data/*")) - files] == [True]


def _unreserved_ids(metadata: str) -> set[int]:
    """Returns the IDs in data files that are neither in the schema nor reserved by Iceberg: ClickHouse 26.11 refuses them."""
    table = StaticTable.from_metadata(metadata)
    files = (task.file.file_path.removeprefix("file://") for task in table.scan().plan_files())
    found = {field_id_of(field) for file in files for field in pq.ParquetFile(file).schema_arrow}
    return {it for it in found if table.schema().highest_field_id < it < _RESERVED_IDS_FROM}


def _pass_off_as_mirror_of(world: Scene, metadata: Path) -> None:
    """Gives the state this database's OIDs and position. Otherwise the mirror would copy the table for that reason."""
    ((database, oid, file, position),) = world.connection.execute("""
        select d.oid, c.oid, relfilenode, (pg_current_wal_flush_lsn() - '0/0')::int8
        from pg_database d, pg_class c where datname = current_database() and relname = 'old'""").fetchall()
    document = json.loads(metadata.read_text())
    state = json.loads(document["properties"]["lakebase.state"])
    state["shape"] |= {"origin": f"{BRANCH}/{database}", "oid": oid, "heaps": {file: 0}}
    state["cursor"] |= {"position": position, "resume": position}
    text = json.dumps(state)
    document["properties"] |= {"lakebase.state": text, "lakebase.state-crc32": str(crc32(text.encode()))}
    metadata.write_text(json.dumps(document))
