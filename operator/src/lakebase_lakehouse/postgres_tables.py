"""Reads from PostgreSQL's catalogs which tables are mirrored, and what they look like in the session's snapshot."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from lakebase_lakehouse.columns import Column, PostgresType, column, quoted
from lakebase_operator.api.lakehouse import Selection, is_pattern, label, matches

OWN_PREFIX = "_lakebase_"
"""The names of the columns that data files have beside those of the table."""

Ask = Callable[[str], Sequence[Sequence[Any]]]

# None of these queries takes a lock on a user's table, or reads past the snapshot.
_RELATIONS = r"""
SELECT c.oid::int8, nspname::text, relname::text, relkind::text, relpersistence::text, relfilenode::int8,
       coalesce(amname::text, 'heap'), coalesce(inhparent::int8, 0), coalesce(i.xmin::text::int8, 0)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN pg_am ON pg_am.oid = relam
LEFT JOIN pg_inherits i ON inhrelid = c.oid AND relispartition AND NOT inhdetachpending
WHERE relkind IN ('r', 'p', 'f') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
"""
_ATTRIBUTES = """
SELECT attrelid::int8, attnum, attname::text, atttypid::int8, atttypmod, atthasmissing, coalesce(md5(adbin::text), '')
FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum, attgenerated) = (attrelid, attnum, 'v')
WHERE attrelid = ANY ({ids}) AND attnum > 0 AND NOT attisdropped AND (atthasmissing OR attrelid = ANY ({roots}))
ORDER BY attnum
"""
_TYPES = """
SELECT t.oid::int8, CASE typnamespace WHEN 11 THEN typname::text ELSE '' END, typbasetype::int8, typtypmod,
       CASE typoutput WHEN 'array_out'::regproc THEN typelem::int8 ELSE 0 END,
       ARRAY(SELECT atttypid::int8 FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped
             UNION SELECT rngsubtype::int8 FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)),
       ARRAY(SELECT format('label %s %s', e.oid, enumlabel) FROM pg_enum e WHERE enumtypid = t.oid
             UNION SELECT format('fields %s %s', t.oid, array_agg(attnum ORDER BY attnum))
                   FROM pg_attribute WHERE attrelid = typrelid AND NOT attisdropped HAVING count(*) > 0)
FROM pg_type t WHERE t.oid = ANY ({ids})
"""


@dataclass(frozen=True)
class Heap:
    """A table or a partition with rows of its own."""

    oid: int
    sql_name: str
    file: int
    """`relfilenode`, which changes with each `TRUNCATE` and each rewrite."""
    attachment: int
    """Changes when a partition is attached anew. Its columns may have been exchanged meanwhile, without a changed block."""


@dataclass(frozen=True)
class SourceTable:
    """A table of PostgreSQL that is to be mirrored."""

    oid: int
    schema: str
    name: str
    heaps: tuple[Heap, ...]
    columns: tuple[Column, ...]
    refusal: str
    """Why the table cannot be mirrored; empty if it can."""

    @property
    def key(self) -> tuple[str, str]:
        """The namespace and the name in Iceberg."""
        return self.schema, self.name

    @property
    def relations(self) -> dict[int, str]:
        """The names in SQL of the table and its partitions, by OID."""
        return {self.oid: quoted(*self.key), **{heap.oid: heap.sql_name for heap in self.heaps}}


@dataclass(frozen=True)
class _Relation:
    oid: int
    schema: str
    name: str
    kind: str
    persistence: str
    file: int
    method: str
    parent: int
    attached_by: int


def read_tables(ask: Ask, selection: Selection) -> tuple[list[SourceTable], list[str]]:
    """Returns the selected tables, and the entries of `tables` and `asText` without `*` that find nothing."""
    relations = {row[0]: _Relation(*row) for row in ask(_RELATIONS)}
    children: dict[int, list[_Relation]] = defaultdict(list)
    for relation in relations.values():
        children[relation.parent].append(relation)

    def family(relation: _Relation) -> Iterator[_Relation]:
        yield relation
        for child in children[relation.oid]:
            if not matches(selection.exclude, child.schema, child.name):
                yield from family(replace(child, attached_by=child.attached_by + relation.attached_by))

    def topmost(among: Iterable[_Relation]) -> Iterator[_Relation]:
        """A partition is mirrored on its own only if its parent is not."""
        for relation in among:
            if not matches(selection.exclude, relation.schema, relation.name):
                is_selected = matches(selection.tables, relation.schema, relation.name)
                yield from [relation] if is_selected else topmost(children[relation.oid])

    families = {root: list(family(root)) for root in topmost(children[0])}
    ids = _ids(it.oid for members in families.values() for it in members)
    attributes: dict[int, list[Sequence[Any]]] = defaultdict(list)
    for row in ask(_ATTRIBUTES.format(ids=ids, roots=_ids(root.oid for root in families))):
        attributes[row[0]].append(row[1:])
    types = _read_types(ask, {row[2] for rows in attributes.values() for row in rows})

    def table(root: _Relation, members: list[_Relation]) -> SourceTable:
        filled = {row[1] for member in members for row in attributes[member.oid] if row[4]}
        columns = tuple(
            column(
                number,
                name,
                type_id,
                modifier,
                types,
                expression=expression,
                has_missing_value=name in filled,
                as_text=matches(selection.as_text, root.schema, root.name, name),
            )
            for number, name, type_id, modifier, _, expression in attributes[root.oid]
        )
        heaps = (Heap(it.oid, quoted(it.schema, it.name), it.file, it.attached_by) for it in members if it.kind == "r")
        ordered = tuple(sorted(heaps, key=lambda heap: heap.oid))
        return SourceTable(root.oid, root.schema, root.name, ordered, columns, _refusal(members, columns))

    exact = (entry for entry in selection.tables if not is_pattern(entry))
    missing = [entry for entry in exact if not any(matches([entry], it.schema, it.name) for it in relations.values())]
    tables = [table(root, members) for root, members in families.items()]
    if named := {entry for entry in selection.as_text if not is_pattern(entry)}:
        missing += named - {label(*it.key, own.name) for it in tables for own in it.columns}
    return tables, missing


def _read_types(ask: Ask, wanted: set[int]) -> dict[int, PostgresType]:
    types: dict[int, PostgresType] = {}
    while wanted:
        for oid, name, base, modifier, element, fields, facts in ask(_TYPES.format(ids=_ids(wanted))):
            types[oid] = PostgresType(
                name, base, modifier, element, (*filter(None, (base, element)), *fields), tuple(facts)
            )
        wanted = {part for oid in wanted for part in types[oid].parts} - types.keys()
    return types


def _refusal(members: Sequence[_Relation], columns: Sequence[Column]) -> str:
    for member in members:
        name = "it" if member is members[0] else f"its partition {member.schema}.{member.name}"
        if member.kind == "f":
            return f"{name} is a foreign table"
        if member.kind == "r" and member.persistence != "p":
            return f"{name} is unlogged"
        if member.method != "heap":
            return f"{name} uses the access method {member.method}"
    if own := [it.name for it in columns if it.name.startswith(OWN_PREFIX)]:
        return f"the name of its column {own[0]} is reserved"
    return "" if columns else "it has no columns"


def _ids(oids: Iterable[int]) -> str:
    return "'{" + ",".join(map(str, oids)) + "}'::oid[]"
