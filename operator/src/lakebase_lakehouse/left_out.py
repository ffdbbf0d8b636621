"""Decides which columns `excludeColumns` and `onlyColumns` keep from the lake. Pure.

The manifest has names, and names change. So a column is remembered with the name for which it was left out, and stays out as long
as the manifest leaves out that name.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.api.lakehouse import Selection, is_pattern, label, matches

Reason = tuple[str, str]
"""The names of a table and of a column that the manifest leaves out."""
Remembered = Mapping[int, Mapping[int, Reason]]
"""By the OID of a table, and `attnum`. Under 0 is the name for which `onlyColumns` applies to the table."""

_TABLE = 0
_ABSENT_TABLES_MAX = 10_000
"""A restore may bring back a dropped table or column. Beyond this number, the oldest such tables are forgotten."""


@dataclass(frozen=True)
class ColumnName:
    """A column of any table."""

    oid: int
    number: int
    table: str
    name: str
    inputs: tuple[int, ...]
    """For a generated column: the `attnum` of the columns that it is computed from."""


@dataclass(frozen=True)
class LeftOut:
    """The columns that are left out in one snapshot."""

    names: Mapping[int, set[str]]
    """By the OID of a table that has some."""
    remembered: Remembered
    """What to pass for the next snapshot."""
    missing: Sequence[str]
    """The entries without `*` that find nothing. Their columns may have other names now, which nobody has remembered."""


def find_left_out(
    selection: Selection, columns: Sequence[ColumnName], children: Mapping[int, Sequence[int]], remembered: Remembered
) -> LeftOut:
    """columns: all of the database. children: the OIDs of a table's partitions and children."""
    by_name = {(it.oid, it.name): it for it in columns}
    reasons: dict[int, dict[int, Reason]] = defaultdict(dict)

    def leave_out(column: ColumnName, reason: Reason) -> None:
        """A child's column has the same values, and keeps them when it is detached."""
        if column.number not in reasons[column.oid]:
            reasons[column.oid][column.number] = reason
            for child in filter(None, (by_name.get((oid, column.name)) for oid in children.get(column.oid, ()))):
                leave_out(child, reason)

    def limit(oid: int, table: str) -> None:
        if _TABLE not in reasons[oid]:
            reasons[oid][_TABLE] = table, ""
            for child in children.get(oid, ()):
                limit(child, table)

    def table_names(column: ColumnName) -> tuple[str, ...]:
        return column.table, *reasons.get(column.oid, {}).get(_TABLE, ())[:1]

    tables = {it.oid: it.table for it in columns}
    earlier_names = [(oid, it[_TABLE][0]) for oid, it in remembered.items() if _TABLE in it and oid in tables]
    for oid, table in (*earlier_names, *tables.items()):
        if matches(selection.only_columns, table):
            limit(oid, table)
    # `onlyColumns` may let in a generated column, such as a hash, of one that is left out.
    wanted = {
        it for it in columns if it.inputs and any(_is_listed(selection, name, it.name) for name in table_names(it))
    }
    for column in columns:
        earlier = None if column in wanted else remembered.get(column.oid, {}).get(column.number)
        for reason in filter(None, (earlier, *((name, column.name) for name in table_names(column)))):
            if _is_left_out(selection, *reason):
                leave_out(column, reason)
    for column in (it for it in columns if it.inputs and it not in wanted):
        for reason in filter(None, map(reasons.get(column.oid, {}).get, column.inputs)):
            leave_out(column, reason)
    found = {label(*filter(None, reason)) for table in reasons.values() for reason in table.values()}
    found |= {name for it in columns for name in (it.table, label(it.table, it.name))}
    names: dict[int, set[str]] = defaultdict(set)
    for column in (it for it in columns if it.number in reasons.get(it.oid, {})):
        names[column.oid].add(column.name)
    entries = (*selection.exclude_columns, *selection.only_columns)
    missing = [it for it in entries if not is_pattern(it) and it not in found]
    return LeftOut(dict(names), _with_absent(reasons, remembered, columns), missing)


def _with_absent(present: Remembered, remembered: Remembered, columns: Sequence[ColumnName]) -> Remembered:
    existing = {(it.oid, number) for it in columns for number in (it.number, _TABLE)}
    absent = {
        oid: gone
        for oid, table in remembered.items()
        if (gone := {number: reason for number, reason in table.items() if (oid, number) not in existing})
    }
    return {**present, **{oid: {**absent[oid], **present.get(oid, {})} for oid in sorted(absent)[-_ABSENT_TABLES_MAX:]}}


def _is_left_out(selection: Selection, table: str, column: str) -> bool:
    if matches(selection.exclude_columns, table, column):
        return True
    return matches(selection.only_columns, table) and not _is_listed(selection, table, column)


def _is_listed(selection: Selection, table: str, column: str) -> bool:
    return any(matches([entry], table) and matches(names, column) for entry, names in selection.only_columns.items())
