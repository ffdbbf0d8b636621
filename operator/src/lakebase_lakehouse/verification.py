"""Compares a table of the lake with what a user's `SELECT` returns.

It shares neither the mirror's list of heaps nor its SQL for values: PostgreSQL finds the rows and prints the values, and this
module parses that text. So a mistake in `postgres_tables.py` or `columns.py` shows as a difference.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date, time
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import lru_cache
from typing import Any, cast

import pyarrow as pa

from lakebase_lakehouse.columns import OBJECT_ID, Column, quoted
from lakebase_lakehouse.parquet_files import plain_type
from lakebase_lakehouse.postgres_tables import SourceTable
from lakebase_lakehouse.source import Source
from lakebase_operator.api.lakehouse import OutOfRange, matches

_PART_ROWS = 8192
"""So many rows are Python's objects at a time."""
_FAMILY = """
WITH RECURSIVE family(id, parent) AS (
    SELECT {oid}::oid, 0::oid
    UNION SELECT inhrelid, id FROM family JOIN pg_inherits ON inhparent = id AND NOT inhdetachpending)
SELECT id::int8, parent::int8, nspname::text, relname::text
FROM family JOIN pg_class c ON c.oid = id AND relpersistence <> 't' JOIN pg_namespace n ON n.oid = relnamespace
"""
_DAY = 86_400_000_000
"""In microseconds, like all times here."""
_FIRST_DAY, _LAST_DAY = -719_162, 2_932_896
"""0001-01-01 and 9999-12-31, as days since 1970."""
_DAYS_OF_400_YEARS, _DAY_OF_1970 = 146_097, date(1970, 1, 1).toordinal()
_END_OF_TIMESTAMPS = "294247-01-01"
_EXACT = Context(prec=200_000, rounding=ROUND_HALF_UP)
"""Has more digits than a `numeric`."""


@dataclass(frozen=True)
class Checksum:
    """The count of some rows, and the sum of their hashes. Two of them compare only within one process."""

    rows: int
    total: int


class _Misfit(Exception):
    """The lake's type cannot hold a value. `bound` stands for it under `Clamp`."""

    def __init__(self, bound: object = None) -> None:
        self.bound = bound


def checksum_of_lake(batches: Iterable[pa.RecordBatch]) -> Checksum:
    """Returns the checksum of rows from data files."""
    return _checksum([_values(it, plain_type(it.type)) for it in part.columns] for part in _parts(batches))


def checksum_of_select(source: Source, table: SourceTable, exclude: Sequence[str]) -> Checksum:
    """Returns the checksum that the lake should have in the session's snapshot. exclude: the manifest's list of tables."""
    parsers = [_parser(it, source.money_digits) for it in table.columns]
    parts = (part for sql in _selects(source, table, exclude) for part in _parts(source.whole(sql)))
    return _checksum([parse(texts) for parse, texts in zip(parsers, part.columns, strict=True)] for part in parts)


def _selects(source: Source, table: SourceTable, exclude: Sequence[str]) -> list[str]:
    family = source.ask(_FAMILY.format(oid=table.oid))
    select = f"SELECT {', '.join(f'{_printed(it)} AS c{it.number}' for it in table.columns)} FROM"
    if not any(matches(exclude, schema, name) for _, _, schema, name in family):
        # PostgreSQL would also read a child that was attached after the snapshot.
        ids = ",".join(str(row[0]) for row in family)
        return [f"{select} {quoted(*table.key)} WHERE tableoid = ANY ('{{{ids}}}'::oid[])"]
    # An excluded child may be one that a replica cannot read.
    names, parents = dict[int, str](), {0}
    while found := {row[0]: quoted(*row[2:]) for row in family if row[1] in parents and not matches(exclude, *row[2:])}:
        names, parents = names | found, set(found)
    return [f"{select} ONLY {name}" for name in names.values()]


def _printed(column: Column) -> str:
    name = quoted(column.name)
    value = f"{name}::oid{'[]' * column.is_list}" if column.mapped is OBJECT_ID else name
    return f"CASE WHEN num_nonnulls({name}) = 1 THEN concat({value}) END"


def _parts(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    return (batch.slice(start, _PART_ROWS) for batch in batches for start in range(0, len(batch), _PART_ROWS))


def _values(array: Any, kind: pa.DataType) -> list[object]:
    return array.cast(kind).to_pylist()


def _checksum(parts: Iterable[Sequence[Sequence[object]]]) -> Checksum:
    rows = total = 0
    for columns in parts:
        rows += len(columns[0])
        # Not the hashes of the values: that of NaN varies, and -1 has that of -2.
        total += sum(map(hash, map(repr, zip(*columns, strict=True))))
    return Checksum(rows, total)


# --- From PostgreSQL's text to what `plain_type` makes of the lake's value ------------------------------------------------------


def _parser(column: Column, money_digits: int) -> Callable[[pa.Array[Any]], Sequence[object]]:
    kind = column.mapped.arrow
    if not column.is_list and (pa.types.is_integer(kind) or pa.types.is_floating(kind) or kind == pa.string()):
        return lambda texts: _values(texts, kind)
    parse = _value_parser(column, money_digits)
    return lambda texts: [None if it is None else parse(it) for it in cast("list[str | None]", texts.to_pylist())]


def _value_parser(column: Column, money_digits: int) -> Callable[[str], object]:
    scalar = _scalar_parser(column, money_digits)

    def ruled(text: str) -> object:
        try:
            return scalar(text)
        except _Misfit as misfit:
            return {OutOfRange.CLAMP: misfit.bound, OutOfRange.SET_NULL: None}.get(column.out_of_range, text)

    if not column.is_list:
        return ruled
    element = re.compile(rf'"((?:[^"\\]|\\.)*)"|([^{re.escape(column.scalar.delimiter)}]+)', re.DOTALL)

    def elements(text: str) -> object:
        if text.startswith(("[", "{{")):
            return text if column.out_of_range is OutOfRange.STOP else None
        return [
            None if plain == "NULL" else ruled(plain or re.sub(r"\\(.)", r"\1", escaped, flags=re.DOTALL))
            for escaped, plain in element.findall(text[1:-1])
        ]

    return elements


def _scalar_parser(column: Column, money_digits: int) -> Callable[[str], object]:
    kind: Any = column.mapped.arrow
    if pa.types.is_decimal(kind):
        largest = Decimal(10**kind.precision - 1).scaleb(-kind.scale, _EXACT)
        if column.scalar.name == "money":
            return lambda text: _decimal(Decimal(re.sub(r"[$,.]", "", text)).scaleb(-money_digits), largest)
        return lambda text: _decimal(Decimal(text), largest)
    return _PARSERS[str(column.mapped.iceberg)]


def _decimal(number: Decimal, largest: Decimal) -> Decimal:
    if number.is_nan():
        raise _Misfit
    if number.is_infinite() or (number := _EXACT.quantize(number, largest)).copy_abs() > largest:
        raise _Misfit(largest.copy_sign(number))
    return number or number.copy_abs()


@lru_cache(maxsize=1 << 16)
def _days(text: str) -> int:
    if text.endswith("infinity"):
        raise _Misfit(_FIRST_DAY if text.startswith("-") else _LAST_DAY)
    year, month, day = map(int, text.removesuffix(" BC").split("-"))
    # Python has only the years 1 to 9999, but the calendar repeats.
    cycles, rest = divmod((1 - year if text.endswith("BC") else year) - 1, 400)
    return date(rest + 1, month, day).toordinal() + cycles * _DAYS_OF_400_YEARS - _DAY_OF_1970


def _time(text: str) -> int:
    if text == "24:00:00":
        raise _Misfit(_DAY - 1)
    found = time.fromisoformat(text)
    return ((found.hour * 60 + found.minute) * 60 + found.second) * 1_000_000 + found.microsecond


def _timestamp(text: str) -> int:
    if text == "-infinity":
        raise _Misfit(_FIRST_DAY * _DAY)
    day, *rest = text.split(" ")
    if not rest or (days := _days(" ".join((day, *rest[1:])))) >= _days(_END_OF_TIMESTAMPS):
        raise _Misfit((_LAST_DAY + 1) * _DAY - 1)
    return days * _DAY + _time(rest[0].removesuffix("+00"))


_PARSERS: dict[str, Callable[[str], object]] = {
    "boolean": lambda text: text == "t",
    "int": int,
    "long": int,
    # By way of a double, a few numbers would be rounded to the wrong neighbour.
    "float": lambda text: pa.scalar(text).cast(pa.float32()).as_py(),
    "double": float,
    "string": str,
    "binary": lambda text: bytes.fromhex(text[2:]),
    "uuid": lambda text: bytes.fromhex(text.replace("-", "")),
    "date": _days,
    "time": _time,
    "timestamp": _timestamp,
    "timestamptz": _timestamp,
}
