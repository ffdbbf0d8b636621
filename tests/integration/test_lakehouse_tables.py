"""The rules of the lakehouse's mirror, one by one, on a stock primary and its standby. DuckDB and pyiceberg are the readers."""

import math
import shutil
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from itertools import combinations

import pyarrow.parquet as pq
import pytest
from pyiceberg.table import StaticTable
from pyroaring import BitMap

from lakebase_lakehouse import columns as columns_module
from lakebase_lakehouse import postgres_tables
from lakebase_lakehouse.catalogs import Rest
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.mirror import ReplicaFailed
from lakebase_lakehouse.postgres_tables import Heap, SourceTable
from lakebase_lakehouse.source import Source
from lakebase_operator.api.lakehouse import Selection, TableState
from lakebase_testing.catalog_front import TOKEN, catalog_front
from lakebase_testing.harmful_settings import set_all, worst_values
from lakebase_testing.lake import in_lake, reader
from lakebase_testing.mirror_scene import LAKEBASE, Scene, Servers, scene, servers
from lakebase_testing.postgres import value

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A mirror that is dropped closes no files.

_OTHER = "33333333-0000-0000-0000-000000000000"
_UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
_TYPES = {
    "bool": ("true", True),
    "int2": ("-32768", -32768),
    "int8": ("9223372036854775807", 2**63 - 1),
    "float4": ("-Infinity", -math.inf),
    "float8": ("0.1", 0.1),
    "numeric(38,10)": ("-1234567890123456789012345678.0123456789", Decimal("-1234567890123456789012345678.0123456789")),
    "numeric(5,2)": ("1.5", Decimal("1.50")),
    "numeric": ("NaN", "NaN"),
    "numeric(50,1)": ("1e45", f"1{'0' * 45}.0"),
    "numeric(3,-2)": ("1234", "1200"),
    "varchar(9)": ("it's 𝄞", "it's 𝄞"),
    "char(4)": ("a", "a   "),
    '"char"': ("x", "x"),
    "bytea": (r"\x00ff", b"\0\xff"),
    "uuid": (_UUID, _UUID),
    "date": ("1969-12-31", date(1969, 12, 31)),
    "time": ("23:59:59.999999", time(23, 59, 59, 999999)),
    "timestamp": ("1900-01-01 01:02:03.000004", datetime(1900, 1, 1, 1, 2, 3, 4)),
    "timestamptz": ("2026-01-01 00:00+02", datetime(2025, 12, 31, 22, tzinfo=UTC)),
    "timetz": ("10:00+02", "10:00:00+02"),
    "interval": ("1 month 2 days", "1 mon 2 days"),
    "json": ('{"b": 1,  "a": 2}', '{"b": 1,  "a": 2}'),
    "inet": ("10.0.0.1", "10.0.0.1"),
    "money": ("1.5", "$1.50"),
    "tstzrange": ("[2026-01-01 00:00+00,)", '["2026-01-01 00:00:00+00",)'),
    "regclass": ("pg_class", 1259),
    "positive": ("7.5", Decimal("7.5")),
    "pair": ("(,)", "(,)"),
    "mood": ("fine", "fine"),
}
_MISFITS = [
    ("date", "infinity"),
    ("timestamp", "-infinity"),
    ("timestamptz", "294250-01-01 00:00:00+00"),
    ("time", "24:00:00"),
    ("numeric(5,2)", "NaN"),
    ("int[]", "{{1,2},{3,4}}"),
    ("int[]", "[0:1]={1,2}"),
    ("date[]", "{2026-01-01,infinity}"),
]


@pytest.fixture(scope="module")
def pair() -> Iterator[Servers]:
    """The servers of all tests."""
    with servers() as found:
        yield found


@pytest.fixture
def world(pair: Servers) -> Iterator[Scene]:
    """A database with the table t, which is yet to be mirrored."""
    with scene(pair) as found:
        found.run("create table t as select id, 0 as n from generate_series(1, 2000) id")
        yield found


@pytest.fixture
def blocks_read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Gets the blocks whose row versions are compared."""
    versions, seen = Source.versions, list[int]()

    def counting(source: Source, heap: Heap, blocks: BitMap) -> object:
        seen.extend(blocks)
        return versions(source, heap, blocks)

    monkeypatch.setattr(Source, "versions", counting)
    return seen


@pytest.mark.promise("Values of every type arrive in the lake unchanged")
def test_each_type_arrives_unchanged_also_in_an_array(world: Scene) -> None:
    """The database's own settings do not change the text of a value. All values also outlast a merge of their files."""
    world.run(f"alter database {world.database} set intervalstyle = 'iso_8601'")
    world.run(f"alter database {world.database} set timezone = 'Asia/Tokyo'")
    world.run("create domain positive as numeric(4,1) check (value > 0); create type pair as (a int, b text)")
    world.run("create type mood as enum ('fine')")
    columns = ", ".join(f"c{n} {kind}, a{n} {kind}[]" for n, kind in enumerate(_TYPES))
    values = ", ".join(f"$${text}$$, array[$${text}$$, null]::{kind}[]" for kind, (text, _) in _TYPES.items())
    world.run(f"create table typed ({columns}); insert into typed values ({values}); insert into typed default values")
    world.run("insert into typed (c0) values (false)")
    world.settle()
    world.run("delete from typed where not c0")
    world.settle()

    full = tuple(part for _, wanted in _TYPES.values() for part in (wanted, (wanted, None)))
    assert set(in_lake(str(world.directory("typed")))[1]) == {full, (None,) * len(full)}
    assert len(StaticTable.from_metadata(world.report("typed").metadata).scan().to_arrow()) == 2
    assert [it.problem for it in world.mirror.verify()] == ["", ""]


@pytest.mark.promise("A value that Iceberg cannot hold stops only its table, and the message names the column")
def test_value_that_does_not_fit_stops_only_its_table(world: Scene) -> None:
    """The message names the column, readers keep the last state, and both ways out that it names work."""
    misfits = {f"odd{n}": it for n, it in enumerate(_MISFITS)}
    for name, (kind, _) in misfits.items():
        world.run(f"create table {name} (id int, due {kind}); insert into {name} values (1, null)")
    world.settle()

    for name, (_, text) in misfits.items():
        world.run(f"insert into {name} values (2, null), (3, '{text}')")
    world.run("update t set n = 1 where id = 1")
    world.check("t")

    for name in misfits:
        report = world.report(name)
        assert (report.state, report.problem[:15]) == (TableState.STOPPED, "column due has "), report
        assert world.lake(name) == (("id", "due"), {(1, None): 1}), name
        world.run(f"delete from {name} where id = 3")
    world.settle()
    for name, (_, text) in misfits.items():
        assert world.lake(name) == (("id", "due"), {(1, None): 1, (2, None): 1}), name
        world.run(f"insert into {name} values (3, '{text}')")
    world.select(as_text=tuple(f"public.{name}.due" for name in misfits))
    world.settle()
    for name, (_, text) in misfits.items():
        assert (3, text) in in_lake(str(world.directory(name)))[1]


def test_bytes_that_are_no_utf8_name_their_column(pair: Servers) -> None:
    """Only a database in SQL_ASCII can have them."""
    with scene(pair, encoding="sql_ascii") as world:
        world.run(r"create table t as select 'fine' as a, E'\xff' as b")
        world.settle()

        assert world.report("t").problem.startswith("column b: invalid byte sequence")


def test_any_name_is_mirrored(world: Scene) -> None:
    """Names reach SQL, paths and Parquet."""
    world.run('create schema "a/../b"')
    world.run("""create table "a/../b"."it's ""ü"" %20 {0}" ("x.y" int, "e" int[], "t" text, "{0}%s" date)""")
    world.run("""insert into "a/../b"."it's ""ü"" %20 {0}" values (1, '{2}', 'v', '2026-01-01')""")

    world.check('it\'s "ü" %20 {0}', "a/../b")


def test_schemas_of_our_commands_are_mirrored_only_by_name(world: Scene) -> None:
    """Regression: under `*.*`, a copy from `recover` brought the left-out columns of its original into the lake."""
    schemas = ("recovered_7", "recovered_8", "lakebase_migration", "recovered_cars")
    world.run("; ".join(f"create schema {it}; create table {it}.t as select 1 as n" for it in schemas))
    world.run("alter schema recovered_cars owner to pg_database_owner")
    world.select(tables=("*.*", "recovered_8.*"))

    world.settle()

    assert [it for it in schemas if world.metadata("t", it)] == ["recovered_8", "recovered_cars"]


def test_tables_that_cannot_be_mirrored_say_why(world: Scene) -> None:
    """None of them is left out in silence, and one that is excluded is not reported."""
    world.run("create unlogged table loose (id int); create table bare (); create unlogged table ignored (id int)")
    world.run("create view named as table t; create view unnamed as table t")
    world.run("create materialized view empty as table t with no data")
    world.run("create table parent (id int); create unlogged table ignored_not () inherits (parent)")
    world.selection = Selection(("public.*", "public.Typo", "public.named", "public.empty"), exclude=("*.ign*d",))
    world.restart()
    world.check("t")

    assert {it.table: it.problem.partition(":")[0] for it in world.mirror.reports()} == {
        "public.Typo": "there is no such table or column",
        "public.bare": "it has no columns",
        "public.empty": "it is a materialized view without data",
        "public.ignored_not": "it is unlogged",
        "public.loose": "it is unlogged",
        "public.named": "it is a view, which has no rows of its own",
        "public.parent": "its child public.ignored_not is unlogged",
        "public.t": "",
    }


def test_round_reads_only_changed_blocks_also_after_a_restart(world: Scene, blocks_read: list[int]) -> None:
    """Changes of the schema that touch no row write no data either."""
    world.run("create type mood as enum ('sad'); alter table t add m mood")
    world.check("t")
    files = set(world.directory("t").glob("data/*"))
    world.run("alter table t rename n to k; alter table t add extra text; alter type mood add value 'fine'")
    world.check("t")
    assert set(world.directory("t").glob("data/*")) == files

    world.run("delete from t where id = 1")
    world.restart()
    world.check("t")

    assert set(blocks_read) == {0}


def test_new_replica_needs_no_scan_if_nothing_was_written_meanwhile(world: Scene, blocks_read: list[int]) -> None:
    """So a wake costs no scan. The table's last commit is older than other transactions."""
    world.check("t")
    world.run("create table other (id int)")
    world.settle()
    world.servers.replace_standby()
    world.restart()

    world.run("delete from t where id = 1")
    world.check("t")

    assert set(blocks_read) == {0}


def test_first_copy_waits_for_a_transaction_that_is_older_than_the_mirror(world: Scene) -> None:
    """Its blocks may lie before the WAL that the replica has."""
    older = world.connect()
    older.execute("begin; delete from t where id < 100")
    world.settle()
    assert (world.report("t").state, world.lake("t")) == (TableState.WAITING, None)
    query = world.report("t").problem.split("`")[1]
    assert world.connection.execute(query.encode()).fetchall() == [(world.database, older.info.backend_pid)]

    older.execute("commit")

    world.check("t")


def test_locked_table_does_not_hold_up_the_others(world: Scene) -> None:
    """The primary's exclusive locks reach the replica."""
    world.run("create table busy as select 1 as id")
    world.check("busy")
    world.run("update busy set id = 2; update t set n = 1 where id = 1")
    migration = world.connect()
    migration.execute("begin; lock busy")

    world.check("t")

    assert world.report("busy").state is TableState.WAITING
    migration.execute("commit")
    world.check("busy")


@pytest.mark.promise("Only one mirror writes to a table of the lake")
def test_second_writer_is_refused(world: Scene) -> None:
    """The later process takes the table over. Another lakebase never does."""
    world.check("t")
    first, world.mirror = world.mirror, world.new_mirror()
    world.run("update t set n = 1 where id < 10")
    world.check("t")
    metadata, foreign = world.report("t").metadata, world.new_mirror(lakebase=_OTHER)

    for mirror in (first, foreign):
        mirror.run_round()

    assert "another writer" in first.reports()[0].problem
    assert "is a table of the lakebase 1111" in foreign.reports()[0].problem
    assert max(world.directory("t").glob("metadata/v*.json")).as_uri() == metadata


def test_writer_that_stood_still_cannot_create_a_removed_version_again(world: Scene) -> None:
    """A conditional write alone would let it."""
    world.check("t")
    world.keep_ms = 1
    first, world.mirror = world.mirror, world.new_mirror()
    for n in range(25):
        world.run(f"delete from t where id = {n}")
        world.settle()
    assert not (world.directory("t") / "metadata/v2.metadata.json").exists()

    first.run_round()

    assert "another writer" in first.reports()[0].problem
    world.check("t")


def test_database_that_takes_the_name_is_copied_again(world: Scene) -> None:
    """A copy by `TEMPLATE` has the same OIDs and files, and no record of heaps in the WAL."""
    name = world.database
    world.connection.close()
    with world.servers.primary.connect() as admin:
        admin.execute(f"create database {name}_copy template {name}".encode())
        world.connection = world.connect()
        world.run("delete from t where id > 5")
        world.check("t")
        world.connection.close()
        admin.execute(
            f"alter database {name} rename to {name}_old; alter database {name}_copy rename to {name}".encode()
        )
    world.connection = world.connect()

    with pytest.raises(ReplicaFailed, match="was renamed"):
        world.settle()

    world.check("t")


def test_replica_of_another_state_is_not_read(world: Scene) -> None:
    """After a restore, the mirror may restart before its replica."""
    world.await_standby()
    with pytest.raises(ReplicaFailed, match="from before a restore"):
        world.new_mirror(branch=_OTHER).run_round()


def test_partitions_that_are_excluded_or_attached_anew(world: Scene) -> None:
    """The columns of a detached partition can be exchanged without a changed block."""
    world.run("create table p (k int, a int, b int) partition by list (k)")
    world.run(
        "; ".join(
            f"create table p{k} partition of p for values in ({k}); insert into p values ({k}, 1, 2)" for k in "123"
        )
    )
    world.selection = Selection(("public.p*",), exclude=("public.p3",))
    world.restart()
    world.settle()

    world.run("""alter table p detach partition p1; alter table p1 rename a to c; alter table p1 rename b to a;
                 alter table p1 rename c to b; alter table p attach partition p1 for values in (1)""")
    world.settle()

    assert set(in_lake(str(world.directory("p")))[1]) == {(1, 2, 1), (2, 1, 2)}


def test_table_has_the_rows_of_its_children(world: Scene) -> None:
    """Regression: they were missing, also for `verify`. A child is in another schema, and one inherits twice."""
    world.run("""create table pay (id int); create schema chunks; create table chunks.one (own int) inherits (pay);
                 create table pay_2026 () inherits (pay); create table chunks.both () inherits (chunks.one, pay_2026);
                 create table chunks.secret () inherits (pay); insert into pay values (0); insert into pay_2026 values (1);
                 insert into chunks.one values (2, 7); insert into chunks.both values (3, 8)""")
    world.select(tables=("public.pay*",))
    world.check("pay")
    world.check("pay_2026")
    world.run("alter table pay add own int")
    world.check("pay")
    assert not world.verdicts()

    world.run("insert into chunks.secret values (4)")
    world.select(exclude=("*.secret",))

    assert not world.verdicts()
    assert in_lake(str(world.directory("pay")))[1] == {(0, None): 1, (1, None): 1, (2, 7): 1, (3, 8): 1}


@pytest.mark.parametrize("mistake", ["a child is missed", "a value is converted wrongly"])
def test_verify_does_not_share_the_mirrors_mistakes(
    world: Scene, mistake: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: it read PostgreSQL with the mirror's own query."""
    world.run("create table child () inherits (t); insert into child values (0, 0)")
    world.select(tables=("public.t",))
    if mistake == "a child is missed":
        relations = postgres_tables._RELATIONS  # pyright: ignore[reportPrivateUsage]  # The bug is planted there.
        monkeypatch.setattr(postgres_tables, "_RELATIONS", relations.replace("AND NOT inh", "AND false AND NOT inh"))
    else:
        built_in = columns_module._BUILT_IN  # pyright: ignore[reportPrivateUsage]  # The bug is planted there.
        monkeypatch.setitem(built_in, "int4", replace(built_in["int4"], sql="{0} + 1"))
    world.settle()

    assert world.verdicts()["t"].endswith("it is copied again")


def test_materialized_view_follows_each_refresh(world: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """It cannot be locked before the snapshot, so one refresh comes just behind that."""
    world.run("create materialized view few as select * from t where id < 9; create unique index on few (id)")
    world.settle()
    assert (world.lake("few"), world.mirror.unnamed_views) == (None, ("public.few",)), "it may have what is excluded"
    world.select(tables=("public.*", "public.few"))
    world.check("few")
    world.run("update t set n = 1 where id = 1; refresh materialized view concurrently few")
    world.check("few")
    world.run("update t set n = 2 where id = 1; refresh materialized view few")
    is_unchanged, blocks, seen = Source.is_unchanged, Source.blocks, list[bool]()

    def refresh_first(source: Source, heap: Heap) -> int:
        monkeypatch.setattr(Source, "blocks", blocks)
        world.run("update t set n = 3 where id = 1; refresh materialized view few")
        world.await_standby()
        return blocks(source, heap)

    def noting(source: Source, table: SourceTable) -> bool:
        seen.append(is_unchanged(source, table))
        return seen[-1]

    monkeypatch.setattr(Source, "blocks", refresh_first)
    monkeypatch.setattr(Source, "is_unchanged", noting)
    world.select(tables=("public.few",))

    world.check("few")

    assert (seen[0], world.verdicts()) == (False, {})


def test_no_setting_of_the_database_stops_the_mirror(world: Scene) -> None:
    """Regression: a replica refuses serializable transactions, and no table was mirrored."""
    set_all(world.connection, f"DATABASE {world.database}", worst_values(world.connection, "postgres"))

    world.check("t")


def test_sync_waits_for_the_commit_that_repairs_a_table(world: Scene) -> None:
    """Regression: it tried the table before the replica had that commit, and reported the old problem."""
    world.run("create table odd as select date 'infinity' as due")
    world.settle()
    world.run("update odd set due = null")
    position = int(str(value(world.connection, "select pg_current_wal_flush_lsn() - '0/0'")))
    world.await_standby()
    world.mirror.run_round()
    early = world.mirror.reports_at(position)

    world.mirror.run_round()

    assert early is None or early[0].state is TableState.CURRENT
    assert [it.state for it in world.mirror.reports_at(position) or ()] == [TableState.CURRENT] * 2


def test_locked_index_does_not_stop_replay(world: Scene) -> None:
    """Replay holds that lock, and may wait for the mirror's snapshot."""
    world.run("create index i on t (id)")
    world.check("t")
    world.run("delete from t where id = 1")
    reindex = world.connect()
    reindex.execute("begin; reindex index i")

    world.settle()

    assert world.report("t").state is TableState.WAITING
    reindex.execute("commit")
    world.check("t")


@pytest.mark.parametrize(
    ("old", "new"), [pytest.param(b"{", b"", marks=pytest.mark.soak), (b'"', b"\xff"), (b'"resume":', b'"resume":9')]
)
def test_damaged_progress_file_is_written_again(world: Scene, old: bytes, new: bytes) -> None:
    """Regression: it stopped all tables until somebody deleted it, and with a wrong digit the mirror skipped changes."""
    world.check("t")
    progress = world.root / f"lake/_lakebase/{LAKEBASE}.json"
    assert old in progress.read_bytes()
    progress.write_bytes(damaged := progress.read_bytes().replace(old, new))
    world.run("delete from t where id = 1")
    world.await_standby()
    world.restart()

    world.check("t")

    assert progress.read_bytes() != damaged


def test_wrong_digit_in_a_tables_cursor_skips_no_change(world: Scene) -> None:
    """Without the progress file, the cursor in the table's properties counts."""
    world.check("t")
    shutil.rmtree(world.root / "lake/_lakebase")
    (metadata,) = world.directory("t").glob("metadata/*.json")
    before, key, after = metadata.read_text().partition(r"\"resume\":")
    metadata.write_text(f"{before}{key}9{after}")
    world.run("delete from t where id = 1")
    world.await_standby()
    world.restart()

    world.check("t")


@pytest.mark.parametrize("damage", [pytest.param("emptied", marks=pytest.mark.soak), "cut short", "a wrong bit"])
def test_damaged_data_file_is_replaced_by_the_next_process(world: Scene, damage: str) -> None:
    """Regression: a short file counted as an outage of the store, and stopped its table for ever."""
    world.check("t")
    (file,) = world.directory("t").glob("data/*")
    content, group = bytearray(file.read_bytes()), pq.ParquetFile(file).metadata.row_group(0)
    xmins = group.column(group.num_columns - 1)
    content[xmins.data_page_offset + xmins.total_compressed_size - 1] ^= 1
    file.write_bytes({"emptied": b"", "cut short": content[:100], "a wrong bit": content}[damage])
    world.run("delete from t where id = 1")
    world.restart()

    world.check("t")

    tasks = StaticTable.from_metadata(world.report("t").metadata).scan().plan_files()
    assert file.as_uri() not in [it.file.file_path for it in tasks]


def test_damage_that_a_merge_finds_is_repaired_also_after_a_restart(world: Scene) -> None:
    """Regression: the merge failed in each round, and files piled up."""
    world.check("t")
    (file,) = world.directory("t").glob("data/*")
    content = bytearray(file.read_bytes())
    content[100] ^= 1  # In the first column, which the index does not need.
    file.write_bytes(content)
    world.run("delete from t where id % 2 = 0")

    world.settle()

    assert (world.report("t").state, world.report("t").position) == (TableState.COPYING, 0)
    world.restart()
    world.check("t")


def test_lost_manifests_are_replaced_by_the_next_process(world: Scene) -> None:
    """No snapshot can name the old files any more."""
    world.check("t")
    shutil.rmtree(world.directory("t") / "manifests")
    world.run("delete from t where id = 1")
    world.restart()

    world.check("t")

    assert world.report("t").state is TableState.CURRENT, world.report("t")


def test_nothing_is_uploaded_for_a_table_that_the_catalog_will_not_create(world: Scene) -> None:
    """Regression: each attempt left a whole copy in the bucket."""
    with catalog_front() as front:
        world.catalog = Rest(world.store, {"uri": front.url, "token": TOKEN})
        world.restart()
        world.settle()

    assert "the catalog answers HTTP 404" in world.report("t").problem
    assert not world.directory("t").exists()


@pytest.mark.parametrize("damage", [b"\xff", b"(/"])
def test_damaged_note_of_a_first_copy_is_replaced(world: Scene, damage: bytes) -> None:
    """Its text begins the names of the table's files."""
    world.directory("t").mkdir(parents=True)
    (world.directory("t") / "first-copy").write_bytes(damage)

    world.check("t")

    assert {it.name.partition("-")[0].isalnum() for it in world.directory("t").glob("data/*")} == {True}


def test_lost_file_is_repaired_by_the_next_process(world: Scene) -> None:
    """It cannot build its index. What a killed first copy has left goes, too."""
    world.keep_ms, world.store.writes_left = 1, 2
    world.settle()
    (orphan,) = world.directory("t").glob("data/*")
    world.store.writes_left = None
    world.restart()
    world.check("t")
    (file,) = world.directory("t").glob("data/*")
    assert file != orphan

    file.unlink()
    world.run("delete from t where id = 1")
    world.restart()

    world.check("t")


@pytest.mark.parametrize("statement", ["select 1", "delete from t where id = 1"])
def test_table_that_was_deleted_in_the_lake_comes_back(world: Scene, statement: str) -> None:
    """Regression: without a change it stayed `current`, and with one, another writer was blamed."""
    world.check("t")
    shutil.rmtree(world.directory("t"))
    world.run(statement)

    world.settle()

    assert world.report("t").state is not TableState.CURRENT
    assert "another writer" not in world.report("t").problem
    world.check("t")


@pytest.mark.promise("`lakehouse verify` finds a damaged table, which is then copied again")
def test_verify_finds_damage_and_repairs_it(world: Scene) -> None:
    """First a data file gets the contents of another with the same size and row count, then it is lost."""
    names = "abcde"
    world.run("; ".join(f"create table {name} as select {n} as id" for n, name in enumerate(names)))
    world.settle()
    files = {name: next(world.directory(name).glob("data/*")) for name in names}
    # The checksums of pages are stored with a variable length, so not any two of these files have one size.
    a, b = next((a, b) for a, b in combinations(names, 2) if files[a].stat().st_size == files[b].stat().st_size)
    shutil.copy(files[b], files[a])
    assert world.verdicts() == {a: "values differ; it is copied again"}
    assert (world.report(a).state, world.report(a).position) == (TableState.COPYING, 0)
    files[b].unlink()

    assert {name: problem[:23] for name, problem in world.verdicts().items()} == {b: "the lake cannot be read"}

    world.check(a)
    world.check(b)


def test_verify_reports_damage_that_a_new_process_meets_first(world: Scene) -> None:
    """Regression: after a wake, `verify` repaired the table and called it equal."""
    world.check("t")
    (file,) = world.directory("t").glob("data/*")
    file.write_bytes(b"")
    world.restart()

    (verdict,) = world.mirror.verify()

    assert f"{file.name} has 0 bytes" in verdict.problem
    world.check("t")


def test_bounds_let_readers_skip_files_and_hide_no_row(pair: Servers) -> None:
    """Long texts are cut, and NaN is larger than all numbers in DuckDB."""
    with scene(pair, Limits(chunk_blocks=5, file_rows=100)) as world:
        world.run("""create table t as select id, repeat('z', 20) || id as name, id::numeric(9,2) as price,
                     date '2026-01-01' + id as day, case id when 7 then 'NaN' else 1::float8 end as x
                     from generate_series(1, 2000) id""")
        world.check("t")
        table = StaticTable.from_metadata(world.report("t").metadata)

        assert len(list(table.scan().plan_files())) > 3
        for condition in ("id = 1999", "price = 1999.00", "day = '2026-01-02'"):
            assert len(list(table.scan(row_filter=condition).plan_files())) == 1
        for condition in ("id = 1999", "price = 1999", "day = '2026-01-02'", f"name = '{'z' * 20}9'", "x > 5"):
            assert in_lake(str(world.directory("t")), condition)[1].total() == 1, condition


def test_each_column_is_compressed(world: Scene) -> None:
    """pyarrow silently leaves a column uncompressed whose path it was not given."""
    world.run("""create table kinds as select 1 as "a.b", 'x' as word, array[1] as list""")
    world.check("kinds")

    (file,) = world.directory("kinds").glob("data/*")
    group = pq.ParquetFile(file).metadata.row_group(0)
    assert [group.column(it).compression for it in range(group.num_columns)] == ["SNAPPY", *["ZSTD"] * 5]


@pytest.mark.promise("The mirror merges small files, and deletes those that it has replaced")
def test_files_stay_few_and_replaced_ones_go(world: Scene) -> None:
    """An object of another table in the same directory stays."""
    world.keep_ms = 1
    world.restart()
    world.check("t")
    (foreign := world.directory("t") / "data/0123456789ab-0000000001-x.parquet").touch()

    for n in range(30):
        world.run(f"update t set n = n + 1 where id % 200 = {n}; insert into t values (-1, {n})")
        world.settle()

    world.check("t")
    assert foreign.exists()
    assert len(list(world.directory("t").rglob("*.*"))) < 50


@pytest.mark.promise("A query of the lake keeps its files for the time of `keepFor`")
def test_query_that_has_begun_keeps_its_files(world: Scene) -> None:
    """Its snapshot is thinned out of the metadata long before `keepFor` is over."""
    world.check("t")
    world.run("delete from t where id = 1")
    world.check("t")
    copy = world.root / "v1.metadata.json"
    shutil.copy(world.report("t").metadata.removeprefix("file://"), copy)

    for _ in range(15):
        world.run("update t set n = n + 1 where id < 400")
        world.settle()
    world.restart()
    world.settle()

    assert len(StaticTable.from_metadata(world.report("t").metadata).snapshots()) < 15
    assert reader().execute("select count(*), sum(n) from iceberg_scan(?)", [str(copy)]).fetchall() == [(1999, 0)]
