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
"""By the OID of a table, and `attnum`."""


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

    # `onlyColumns` may let in a generated column, such as a hash, of one that is left out.
    wanted = {it for it in columns if it.inputs and _is_listed(selection, it.table, it.name)}
    for column in columns:
        earlier = None if column in wanted else remembered.get(column.oid, {}).get(column.number)
        for reason in filter(None, (earlier, (column.table, column.name))):
            if _is_left_out(selection, *reason):
                leave_out(column, reason)
    for column in (it for it in columns if it.inputs and it not in wanted):
        for reason in filter(None, map(reasons.get(column.oid, {}).get, column.inputs)):
            leave_out(column, reason)
    found = {label(*reason) for table in reasons.values() for reason in table.values()}
    found |= {name for it in columns for name in (it.table, label(it.table, it.name))}
    names: dict[int, set[str]] = defaultdict(set)
    for column in (it for it in columns if it.number in reasons.get(it.oid, {})):
        names[column.oid].add(column.name)
    entries = (*selection.exclude_columns, *selection.only_columns)
    return LeftOut(dict(names), dict(reasons), [it for it in entries if not is_pattern(it) and it not in found])


def _is_left_out(selection: Selection, table: str, column: str) -> bool:
    if matches(selection.exclude_columns, table, column):
        return True
    return matches(selection.only_columns, table) and not _is_listed(selection, table, column)


def _is_listed(selection: Selection, table: str, column: str) -> bool:
    return any(matches([entry], table) and matches(names, column) for entry, names in selection.only_columns.items())
