"""The manifest's rules for columns: which are left out of the lake, and which types the others have there. Erasure."""

import shutil
import uuid
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow.parquet as pq
import pytest
from pyiceberg.avro.file import AvroFile
from pyiceberg.manifest import ManifestEntry

from lakebase_lakehouse import mirror
from lakebase_lakehouse.iceberg_table import now_ms
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.left_out import ColumnName, Remembered, find_left_out
from lakebase_lakehouse.source import Source
from lakebase_lakehouse.store import StoreFailed
from lakebase_operator.api.lakehouse import ColumnType, OutOfRange, Selection, TableState
from lakebase_operator.plan.roles_model import LeftOutNote
from lakebase_operator.postgres.declare.declared_roles import note_left_out
from lakebase_testing.lake import check_readers, in_lake, in_postgres, in_pyiceberg
from lakebase_testing.mirror_scene import Scene, Servers, scene, servers

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A mirror that is dropped closes no files.

_SECRET = "hush@"
"""Begins each personal value. It is shorter than the bounds in manifests."""
_KINDS = (
    "true a, 1::int8 b, 1::float4 c, 1::float8 d, 1.5::numeric(5,2) e, 1::numeric(30,2) f, date '2026-01-01' g, time '1:02' h, "
    "localtimestamp i, now() j, 'x'::bytea k, gen_random_uuid() l, array['x'] m, array[1] n"
)
"""A column of each type of Iceberg."""
_LAST = datetime(9999, 12, 31, 23, 59, 59, 999999)
_MISFITS = [
    ("date", "infinity", _LAST.date()),
    ("date", "-infinity", date(1, 1, 1)),
    ("timestamp", "294250-01-01", _LAST),
    ("timestamptz", "infinity", _LAST.replace(tzinfo=UTC)),
    ("timestamptz", "-infinity", datetime(1, 1, 1, tzinfo=UTC)),
    ("time", "24:00", time(23, 59, 59, 999999)),
    ("numeric", "NaN", None),
    ("numeric", "-Infinity", Decimal("-999.99")),
    ("numeric", "999.995", Decimal("999.99")),
    ("numeric", "1e9999", Decimal("999.99")),
    ("money", "-1000", Decimal("-999.99")),
]


@pytest.fixture(scope="module")
def pair() -> Iterator[Servers]:
    """The servers of all tests."""
    with servers() as found:
        yield found


@pytest.fixture
def world(pair: Servers) -> Iterator[Scene]:
    """A database with the table users, which is yet to be mirrored."""
    with scene(pair) as found:
        found.run(
            f"create table users as select id, 'pt' as land, '{_SECRET}' || id as email from generate_series(1, 99) id"
        )
        yield found
    with pair.primary.connect() as connection:
        connection.execute("comment on extension pg_walinspect is null")


def _leaks(world: Scene) -> list[str]:
    """Returns the files of the lake that have a personal value, in rows or in statistics, and the reports that do."""
    found = [str(it) for it in world.mirror.reports() if _SECRET in str(it)]
    for file in (it for it in (world.root / "lake").rglob("*") if it.is_file()):
        text = str(file.read_bytes())
        if file.suffix == ".parquet":
            text += str(pq.ParquetFile(file).read().to_pydict())  # pyright: ignore[reportUnknownMemberType]  # The stubs lack types.
        elif file.suffix == ".avro":
            with AvroFile[ManifestEntry](world.store.new_input(file.as_uri())) as records:
                text += str(list(records))
        found += [file.suffix] if _SECRET in text else []
    return found


def _columns(world: Scene, table: str) -> tuple[str, ...]:
    world.settle()
    assert world.report(table).state is TableState.CURRENT, world.report(table)
    return in_lake(str(world.directory(table)))[0]


@pytest.mark.promise("A column that is left out never reaches the lake, whatever is renamed")
@pytest.mark.parametrize("entry", ["public.users.email", "*.users.*mail"])
def test_excluded_column_stays_out_whatever_is_renamed(world: Scene, entry: str) -> None:
    """Each change happens while no mirror runs. The last one exchanges two names."""
    world.select(exclude_columns=(entry,))
    assert (_columns(world, "users"), world.report("users").left_out) == (("id", "land"), ("email",))

    for change, table, wanted in (
        ("alter table users rename email to before; alter table users add email text", "users", ("id", "land")),
        ("alter table users drop email; alter table users add n int default 1", "users", ("id", "land", "n")),
        ("alter table users rename to people", "people", ("id", "land", "n")),
        ("alter table people rename land to x; alter table people rename before to land", "people", ("id", "x", "n")),
    ):
        world.run(change)
        world.restart()
        assert _columns(world, table) == wanted

    assert (_leaks(world), world.verdicts()) == ([], {})


def test_only_listed_columns_are_mirrored(world: Scene) -> None:
    """A new column needs no change of the manifest to stay out. One that is listed later arrives with its old values."""
    world.run("create table other as select 1 as id, 2 as n")
    world.select(only_columns={"public.users": ("id", "created_*")})
    assert _columns(world, "users") == ("id",)

    world.run(f"alter table users add phone text default '{_SECRET}'")
    world.run("alter table users add created_hash text generated always as (md5(email)) stored")

    assert (_columns(world, "users"), _columns(world, "other")) == (("id", "created_hash"), ("id", "n"))
    world.select(only_columns={"public.users": ("id", "land")})
    world.settle()
    assert (_leaks(world), world.verdicts()) == ([], {})
    assert (1, "pt") in in_lake(str(world.directory("users")))[1]


def test_list_of_columns_follows_a_renamed_table_and_reaches_partitions(world: Scene) -> None:
    """The pattern no longer matches, and nothing was left out before. A partition has the listed generated column, too."""
    world.run("""create table members as select 1 as id;
                 create table p (id int, email text, h text generated always as (md5(email)) stored) partition by list (id);
                 create table p1 partition of p default""")
    world.select(only_columns={"*.members": ("id",), "public.p": ("id", "h")})
    assert _columns(world, "p") == ("id", "h")

    world.run("alter table members rename to people; alter table people add phone text")
    world.run("alter table p detach partition p1; alter table p1 add phone text")
    world.restart()

    assert (_columns(world, "people"), _columns(world, "p1")) == (("id",), ("id", "h"))


def test_renamed_column_stays_out_when_a_restore_brings_its_table_back() -> None:
    """The snapshot between has no such table."""
    selection = Selection(("*.*",), exclude_columns=("*.*.email",))
    remembered: Remembered = {}
    for names in (["email"], ["contact"], [], ["contact"]):
        found = find_left_out(selection, [ColumnName(7, 1, "public.users", it, ()) for it in names], {}, remembered)
        remembered = found.remembered

        assert found.names.get(7, set[str]()) == set(names)


@pytest.mark.promise("A column that is left out later leaves all files of the lake")
def test_column_that_is_left_out_later_leaves_all_files(world: Scene) -> None:
    """That takes `keepFor`, and no further change. Manifests have the least and the greatest value of each file."""
    world.settle()
    assert {".parquet", ".avro"} <= set(_leaks(world))

    world.keep_ms = 1
    world.select(exclude_columns=("public.users.email",))
    world.settle()
    world.settle()

    assert (_columns(world, "users"), _leaks(world)) == (("id", "land"), [])


def _let_a_day_pass(world: Scene, *, restarts: bool = True) -> None:
    """Shortens the times in place of a wait. The second round sweeps the files that the first has replaced."""
    world.keep_ms, world.limits = 0, replace(world.limits, erase_ms=0)
    if restarts:
        world.restart()
    world.settle()
    world.settle()


@pytest.mark.promise("Deleted values leave all files of the lake, also if nothing else is written")
@pytest.mark.parametrize("afterwards", ["nothing", "drop", "stop", "running"])
def test_deleted_values_leave_all_files(world: Scene, afterwards: str) -> None:
    """Regression: they stayed until a merge, which need never come. Each table gets rid of its value in another way."""
    changes = {
        "deleted": "delete from deleted where id = 1",
        "updated": "update updated set note = '' where id = 1",
        "narrowed": "alter table narrowed drop note",
        "listed": "alter table listed drop note",
    }
    world.run("drop table users")
    for table in changes:
        note = f"case id when 1 then '{_SECRET}' else 'kept' end"
        world.run(
            f"create table {table} as select id, {f'array[{note}]' if table == 'listed' else note} as note, {_KINDS} "
            "from generate_series(1, 99) id"
        )
    if afterwards == "running":
        _let_a_day_pass(world)
    world.settle()
    world.run("; ".join(changes.values()))
    world.settle()
    wanted = {it: in_postgres(world.connection, "public", it) for it in changes}
    if afterwards != "running":
        assert _leaks(world).count(".parquet") == len(changes), "a young file is not written anew"
        assert 0 < (world.mirror.erase_ms or 0) - now_ms() <= world.limits.erase_ms
    for table in changes if afterwards in ("drop", "stop") else ():
        world.run(f"drop table {table}" if afterwards == "drop" else f"alter table {table} set unlogged")

    _let_a_day_pass(world, restarts=afterwards != "running")

    assert (_leaks(world), world.mirror.erase_ms) == ([], None)
    assert {it: world.lake(it) for it in changes} == wanted
    if afterwards in ("nothing", "running"):
        world.run("delete from narrowed where id = 2")
        assert in_pyiceberg(str(world.metadata("deleted"))) == wanted["deleted"]
        assert not world.verdicts()


@pytest.mark.parametrize("has_first_copy", [False, True])
def test_files_of_a_copy_that_never_ends_are_deleted(pair: Servers, has_first_copy: bool) -> None:
    """Regression: only the table's next commit made them garbage."""
    with scene(pair, Limits(chunk_blocks=1)) as world:
        world.run("create table t (note text, day date)")
        if has_first_copy:
            world.settle()
        world.run(
            f"insert into t select '{_SECRET}' from generate_series(1, 999); insert into t values ('', 'infinity')"
        )
        world.settle()
        assert _leaks(world) == [".parquet"]
        world.run("drop table t")

        _let_a_day_pass(world)

        assert (_leaks(world), world.mirror.erase_ms) == ([], None)


def test_values_do_not_arrive_by_way_of_other_columns_or_tables(world: Scene) -> None:
    """A generated column, a child, a detached partition and a materialized view all have them, too.

    Regression: a view was mirrored if PostgreSQL knew no dependency on the table.
    """
    world.run(f"""
        alter table users add search text generated always as (lower(email)) stored;
        create table admins (level int) inherits (users); insert into admins values (0, 'pt', '{_SECRET}');
        create table p (id int, email text) partition by list (id); create table p1 partition of p default;
        insert into p values (1, '{_SECRET}');
        create table q (id int, note text); create table q1 () inherits (q); insert into q1 values (1, '{_SECRET}');
        create view between_them as select id, users::text as whole from users;
        create materialized view report as table between_them;
        create function addresses() returns setof text language sql as 'select email from public.users';
        create materialized view by_function as select addresses();
        create materialized view by_text as select query_to_xml('table public.users', true, true, '')::text;
        create view changed as select email from users; create materialized view stale as table changed;
        create or replace view changed as select '' as email""")
    views = "report", "by_function", "by_text", "stale"
    entries = "public.users.email", "public.p.email", "public.q1.note"
    world.select(tables=("public.*", *(f"public.{it}" for it in views)), exclude_columns=entries)
    world.settle()
    world.run("alter table p detach partition p1; alter table users alter search drop expression")

    found = [_columns(world, it) for it in ("users", "admins", "p1", "q")]

    assert found == [("id", "land"), ("id", "land", "level"), ("id",), ("id",)]
    assert _leaks(world) == []
    assert {world.report(it).problem.partition(":")[0] for it in views} == {"it may show columns that are left out"}
    world.select(only_columns={"public.report": ("id",)})
    assert (_columns(world, "report"), _leaks(world)) == (("id",), [])


@pytest.mark.promise("A column that is left out never reaches the lake, whatever is renamed")
def test_renamed_column_stays_out_of_another_lake(world: Scene) -> None:
    """Regression: the earlier name was only in the first lake, which a lakebase that is restored from a backup does not read."""
    world.select(exclude_columns=("*.*.email",))
    world.settle()
    with world.servers.primary.connect() as connection:
        note_left_out(LeftOutNote(world.mirror.unsaved_left_out), connection)
    world.run("alter table users rename email to contact")
    world.settle()
    assert not world.mirror.unsaved_left_out

    shutil.rmtree(world.root / "lake")
    world.mirror.close()
    world.mirror = world.new_mirror(lakebase=str(uuid.uuid4()))

    assert (_columns(world, "users"), _leaks(world)) == (("id", "land"), [])


def test_no_new_column_is_mirrored_while_an_entry_finds_nothing(world: Scene) -> None:
    """The entry may have a typing mistake, or a name from before the mirror saw the table. Other tables go on."""
    world.run("create table other as select 1 as id")
    world.select(tables=("public.other",))
    world.settle()
    world.run("update other set id = 2")

    world.select(tables=("public.*",), exclude_columns=("public.user.email",))

    world.check("other")
    assert "while public.user.email does not exist" in world.report("users").problem
    assert (world.report("user.email").state, _leaks(world)) == (TableState.STOPPED, [])


def test_nothing_is_mirrored_unless_the_left_out_columns_are_noted(world: Scene) -> None:
    """First the note cannot be written, then it has a wrong digit. Its loss holds the renamed column back."""
    world.select(exclude_columns=("public.users.email",))
    world.store.writes_left = 0
    with pytest.raises(StoreFailed, match="cut off"):
        world.settle()
    world.store.writes_left = None
    world.settle()
    world.run("alter table users rename email to mail; update users set id = 0 where id = 1")
    (note,) = world.root.glob("lake/_lakebase/*.left-out.json")
    note.write_bytes(note.read_bytes().replace(b'"3"', b'"4"'))
    world.restart()
    with pytest.raises(StoreFailed, match="is damaged"):
        world.settle()

    note.unlink()
    world.settle()

    assert (world.report("users").problem[:27], _leaks(world)) == ("column mail is not mirrored", [])


def test_numeric_and_money_become_decimals(world: Scene) -> None:
    """Values are rounded as PostgreSQL's cast does it. A pattern leaves other types alone, and a name does not."""
    world.run("""create table prices (n numeric, m money, wide numeric(50,30), list numeric[], word text);
                 insert into prices values (1.005, -1234567.89, -0.001, '{2.5,null}', 'x'), (null, null, null, null, null)""")
    world.settle()
    pattern = ColumnType(column="public.prices.*", type="decimal(12,2)")

    world.select(column_types=(ColumnType(column="public.prices.m", type="decimal(38,4)"), pattern))
    world.settle()

    row = Decimal("1.01"), Decimal("-1234567.89"), Decimal(0), (Decimal("2.5"), None), "x"
    check_readers(world.report("prices").metadata, (("n", "m", "wide", "list", "word"), Counter([row, (None,) * 5])))
    assert not world.verdicts()
    world.run("insert into prices values (1e10)")
    world.settle()
    assert world.report("prices").problem.startswith("column n has NaN, infinity or more than 10 digits")
    world.select(column_types=(ColumnType(column="public.prices.word", type="decimal(12,2)"),))
    world.settle()
    assert "neither numeric nor money" in world.report("prices").problem


def test_money_has_the_digits_of_the_databases_currency(world: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """PostgreSQL stores a whole number: 150 is $1.50, or 150 yen. A machine need not have a locale for yen."""
    world.run("create table prices as select money '1.50' as m")
    world.select(column_types=(ColumnType(column="*.*.m", type="decimal(9,2)"),))
    world.settle()

    def in_yen(session: str) -> Source:
        source = Source(session)
        source.money_digits = 0
        return source

    monkeypatch.setattr(mirror, "Source", in_yen)
    world.restart()

    assert not world.verdicts()
    assert in_lake(str(world.directory("prices")))[1] == {(Decimal(150),): 1}


def test_rule_replaces_the_values_that_do_not_fit(world: Scene) -> None:
    """Also in arrays. Another rule applies to the rows that are in the lake already."""
    values = ", ".join(
        f"'{text}'::{kind} c{n}, '{{{text}}}'::{kind}[] a{n}" for n, (kind, text, _) in enumerate(_MISFITS)
    )
    world.run(f"create table odd as select {values}, '{{{{1}}}}'::int[] as square, 999.994 as fits")
    decimals = ColumnType(column="*.odd.*", type="decimal(5,2)")

    for rule in (OutOfRange.CLAMP, OutOfRange.SET_NULL):
        world.select(column_types=(decimals, ColumnType(column="*.*.*", out_of_range=rule)))
        assert not world.verdicts()

        bounds = [bound if rule is OutOfRange.CLAMP else None for _, _, bound in _MISFITS]
        row = *(part for it in bounds for part in (it, (it,))), None, Decimal("999.99")
        assert in_pyiceberg(world.report("odd").metadata)[1] == {row: 1}


def test_verify_reads_each_text_that_postgres_prints(world: Scene) -> None:
    """It has a parser of its own, which must not report a difference where there is none."""
    world.run(r"""create table rare as select
        date '4713-01-01 BC' a, date '5874897-12-31' b, timestamptz '0001-02-29 01:02:03.5+00 BC' c,
        timestamp '294246-12-31 23:59:59.999999' d, array[timestamp '0044-03-15 12:00 BC'] e, '7.038531e-26'::float4 f,
        '{7.038531e-26,NaN,-0}'::float4[] g, '-0'::float8 h, 'NaN'::float8 i, '5e-324'::float8 j, '{}'::int[] k,
        array['', 'NULL', null, ' a,"b"\ ', E'{\n}'] l, array[box '1,1,0,0', box '2,2,0,0'] m, ''::bytea n, '' o,
        0::numeric(9,9) p, '{pg_class}'::regclass[] q, '1 2'::int2vector r, '{"{1}"}'::text[] s, '1e-45'::float4 t""")

    assert not world.verdicts()
