"""Reads from PostgreSQL's catalogs which tables are mirrored, and what they look like in the session's snapshot."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from lakebase_lakehouse.columns import Column, PostgresType, Wishes, column, quoted
from lakebase_lakehouse.left_out import ColumnName, LeftOut, Remembered, find_left_out
from lakebase_operator.api.lakehouse import OutOfRange, Selection, decimal_digits, is_pattern, label, matches

OWN_PREFIX = "_lakebase_"
"""The names of the columns that data files have beside those of the table."""

Ask = Callable[[str], Sequence[Sequence[Any]]]

# None of these queries takes a lock on a user's table, or reads past the snapshot.
_RELATIONS = r"""
SELECT c.oid::int8, nspname::text, relname::text, relkind::text, relpersistence::text, relfilenode::int8,
       coalesce(amname::text, 'heap'), relispopulated, coalesce(inhparent::int8, 0), relispartition,
       coalesce(i.xmin::text::int8, 0), nspowner = 10 AND nspname ~ '^(recovered_|lakebase_migration$)'
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN pg_am ON pg_am.oid = relam
LEFT JOIN pg_inherits i ON inhrelid = c.oid AND NOT inhdetachpending
WHERE relkind IN ('r', 'p', 'f', 'm', 'v') AND nspname !~ '^pg_' AND nspname <> 'information_schema' ORDER BY c.oid, inhparent
"""
_ATTRIBUTES = """
SELECT attrelid::int8, attnum, attname::text, atttypid::int8, atttypmod, atthasmissing, coalesce(md5(adbin::text), '')
FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum, attgenerated) = (attrelid, attnum, 'v')
WHERE attrelid = ANY ({ids}) AND attnum > 0 AND NOT attisdropped
  AND (atthasmissing OR attgenerated = 'v' OR attrelid = ANY ({roots}))
ORDER BY attnum
"""
_COLUMN_NAMES = """
SELECT attrelid::int8, attnum, attname::text,
       CASE WHEN attgenerated <> '' THEN ARRAY(
           SELECT refobjsubid FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = ('pg_attrdef'::regclass, d.oid)
           WHERE (adrelid, adnum, refclassid, refobjid) = (attrelid, attnum, 'pg_class'::regclass, attrelid)) END
FROM pg_attribute WHERE attrelid = ANY ({ids}) AND attnum > 0 AND NOT attisdropped
"""
_TYPES = """
SELECT t.oid::int8, CASE typnamespace WHEN 11 THEN typname::text ELSE '' END, typbasetype::int8, typtypmod,
       CASE typoutput WHEN 'array_out'::regproc THEN typelem::int8 ELSE 0 END,
       ARRAY(SELECT atttypid::int8 FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped
             UNION SELECT rngsubtype::int8 FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)),
       ARRAY(SELECT format('label %s %s', e.oid, enumlabel) FROM pg_enum e WHERE enumtypid = t.oid
             UNION SELECT format('fields %s %s', t.oid, array_agg(attnum ORDER BY attnum))
                   FROM pg_attribute WHERE attrelid = typrelid AND NOT attisdropped HAVING count(*) > 0),
       typdelim::text
FROM pg_type t WHERE t.oid = ANY ({ids})
"""


@dataclass(frozen=True)
class Heap:
    """A table, a partition or a child with rows of its own."""

    oid: int
    sql_name: str
    file: int
    """`relfilenode`, which changes with each `TRUNCATE` and each rewrite."""
    attachment: int
    """Changes when it is attached anew. Its columns may have been exchanged meanwhile, without a changed block."""


@dataclass(frozen=True)
class SourceTable:
    """A table of PostgreSQL that is to be mirrored."""

    oid: int
    schema: str
    name: str
    heaps: tuple[Heap, ...]
    columns: tuple[Column, ...]
    refusal: str
    """Why the table cannot be mirrored, and what to do; empty if it can."""
    is_materialized_view: bool
    left_out: Mapping[int, str]
    """The names of the columns that `columns` lacks, by `attnum`."""

    @property
    def key(self) -> tuple[str, str]:
        """The namespace and the name in Iceberg."""
        return self.schema, self.name

    @property
    def relations(self) -> dict[int, str]:
        """The names in SQL of the table and its children, by OID."""
        return {self.oid: quoted(*self.key), **{heap.oid: heap.sql_name for heap in self.heaps}}


@dataclass(frozen=True)
class Listing:
    """What a snapshot has of the manifest's selection."""

    tables: list[SourceTable]
    missing: list[str]
    """The entries without `*` that find nothing."""
    left_out: LeftOut
    unnamed_views: tuple[str, ...]
    """The materialized views that only a pattern of `tables` matches."""


@dataclass(frozen=True)
class _Relation:
    """A relation as the child of one parent, or of none."""

    oid: int
    schema: str
    name: str
    kind: str
    persistence: str
    file: int
    method: str
    is_populated: bool
    parent: int
    is_partition: bool
    attached_by: int
    is_of_command: bool
    """It is in a schema that `recover`, `revert` or `migrate` has created, as the superuser `postgres` (OID 10)."""

    @property
    def label(self) -> str:
        return label(self.schema, self.name)

    def is_among(self, entries: Sequence[str]) -> bool:
        """A copy from `recover` has the columns that `excludeColumns` hides in its original, so an entry must name its schema."""
        naming = [it for it in entries if it.startswith(f"{self.schema}.")] if self.is_of_command else entries
        return matches(naming, self.label)


def read_tables(ask: Ask, selection: Selection, remembered: Remembered, money_digits: int) -> Listing:
    """Returns the selected tables. Each has the rows that a `SELECT` of it returns, but for those of excluded children."""
    listed = [_Relation(*row) for row in ask(_RELATIONS)]
    relations = {it.oid: it for it in listed}
    children: dict[int, list[_Relation]] = defaultdict(list)
    for relation in listed:
        children[relation.parent].append(relation)

    def family(relation: _Relation, seen: set[int]) -> Iterator[_Relation]:
        seen.add(relation.oid)
        yield relation
        for child in children[relation.oid]:
            # A table can inherit from two children of the same parent.
            if child.oid not in seen and not matches(selection.exclude, child.label):
                yield from family(replace(child, attached_by=child.attached_by + relation.attached_by), seen)

    def topmost(among: Iterable[_Relation]) -> Iterator[_Relation]:
        """A partition is mirrored on its own only if its parent is not. No pattern stands for a view, which may show anything."""
        for relation in (it for it in among if not matches(selection.exclude, it.label)):
            if relation.label in selection.tables or (
                relation.kind not in "mv" and relation.is_among(selection.tables)
            ):
                yield relation
            elif relation.kind == "p":
                yield from topmost(children[relation.oid])

    # A child by inheritance may have more columns than its parent, so it is also a table of its own.
    roots = (it if it.is_partition else replace(it, parent=0, attached_by=0) for it in relations.values())
    families = {root: list(family(root, set())) for root in topmost(it for it in roots if not it.parent)}
    ids = _ids(it.oid for members in families.values() for it in members)
    attributes: dict[int, list[Sequence[Any]]] = defaultdict(list)
    for row in ask(_ATTRIBUTES.format(ids=ids, roots=_ids(root.oid for root in families))):
        attributes[row[0]].append(row[1:])
    types = _read_types(ask, {row[2] for rows in attributes.values() for row in rows})
    left_out = find_left_out(
        selection,
        _read_column_names(ask, relations) if selection.leaves_out_columns else [],
        {oid: [it.oid for it in found] for oid, found in children.items() if oid},
        remembered,
    )

    def table(root: _Relation, members: list[_Relation]) -> SourceTable:
        rows = [row for member in members for row in attributes[member.oid]]
        filled = {row[1] for row in rows if row[4]}
        hidden = {name for member in members for name in left_out.names.get(member.oid, ())}
        columns = tuple(
            column(
                number,
                name,
                type_id,
                modifier,
                types,
                expression=expression and " ".join(sorted({row[5] for row in rows if row[1] == name})),
                # A child's own column becomes the parent's when that gets one of the same name.
                fills_old_rows=name in filled or (root.kind == "r" and len(members) > 1),
                wishes=_wishes(selection, label(root.label, name)),
                money_digits=money_digits,
            )
            for number, name, type_id, modifier, _, expression in attributes[root.oid]
            if name not in hidden
        )
        heaps = (Heap(it.oid, quoted(it.schema, it.name), it.file, it.attached_by) for it in members if it.kind in "rm")
        refusal = _obstacle(members, columns) or _wrong_type(selection, root, columns)
        # Dependencies cannot tell: a function has none on what it reads, and a view may have changed since the last refresh.
        if root.kind == "m" and selection.leaves_out_columns and not matches(selection.only_columns, root.label):
            refusal = (
                "it may show columns that are left out: list its own in spec.lakehouse.onlyColumns, "
                "or remove it from spec.lakehouse.tables"
            )
        return SourceTable(
            root.oid,
            root.schema,
            root.name,
            tuple(sorted(heaps, key=lambda heap: heap.oid)),
            columns,
            refusal,
            root.kind == "m",
            {row[0]: row[1] for row in attributes[root.oid] if row[1] in hidden},
        )

    found = {it.label for it in listed} | {label(it.label, row[1]) for it in families for row in attributes[it.oid]}
    named = {*selection.tables, *selection.as_text, *(it.column for it in selection.column_types)}
    missing = sorted({it for it in named - found if not is_pattern(it)}.union(left_out.missing))
    unnamed = (it.label for it in listed if it.kind == "m" and it.label not in selection.tables)
    matching = tuple(
        sorted(it for it in unnamed if matches(selection.tables, it) and not matches(selection.exclude, it))
    )
    return Listing([table(root, members) for root, members in families.items()], missing, left_out, matching)


def _read_column_names(ask: Ask, relations: Mapping[int, _Relation]) -> list[ColumnName]:
    rows = ask(_COLUMN_NAMES.format(ids=_ids(relations)))
    return [
        ColumnName(oid, number, relations[oid].label, name, tuple(inputs or ())) for oid, number, name, inputs in rows
    ]


def _wishes(selection: Selection, name: str) -> Wishes:
    entries = [it for it in selection.column_types if matches([it.column], name)]
    return Wishes(
        matches(selection.as_text, name),
        next((decimal_digits(it.type) for it in entries if it.type), None),
        next((it.out_of_range for it in entries if it.out_of_range), OutOfRange.STOP),
    )


def _read_types(ask: Ask, wanted: set[int]) -> dict[int, PostgresType]:
    types: dict[int, PostgresType] = {}
    while wanted:
        for oid, name, base, modifier, element, fields, facts, delimiter in ask(_TYPES.format(ids=_ids(wanted))):
            types[oid] = PostgresType(
                name, base, modifier, element, (*filter(None, (base, element)), *fields), tuple(facts), delimiter
            )
        wanted = {part for oid in wanted for part in types[oid].parts} - types.keys()
    return types


def _obstacle(members: Sequence[_Relation], columns: Sequence[Column]) -> str:
    if members[0].kind == "v":
        return (
            "it is a view, which has no rows of its own: name a table or a materialized view in spec.lakehouse.tables"
        )
    if not members[0].is_populated:
        return "it is a materialized view without data: refresh it, or remove it from spec.lakehouse.tables"
    advice = "name it in spec.lakehouse.exclude"
    for member in members:
        name = "it" if member is members[0] else f"its {'partition' if member.is_partition else 'child'} {member.label}"
        if member.kind == "f":
            return f"{name} is a foreign table: {advice}"
        if member.kind == "r" and member.persistence != "p":
            return f"{name} is unlogged: {advice}"
        if member.method != "heap":
            return f"{name} uses the access method {member.method}: {advice}"
    if own := [it.name for it in columns if it.name.startswith(OWN_PREFIX)]:
        return f"the name of its column {own[0]} is reserved: name the column in spec.lakehouse.excludeColumns"
    return "" if columns else f"it has no columns: {advice}"


def _wrong_type(selection: Selection, root: _Relation, columns: Sequence[Column]) -> str:
    """A pattern stands only for the columns that can be decimals."""
    named = {it.column for it in selection.column_types if it.type}
    for own in columns:
        if label(root.label, own.name) in named and "decimal" not in own.kind:
            return f"column {own.name} is in asText, or neither numeric nor money: remove its type in spec.lakehouse.columnTypes"
    return ""


def _ids(oids: Iterable[int]) -> str:
    return "'{" + ",".join(map(str, oids)) + "}'::oid[]"
