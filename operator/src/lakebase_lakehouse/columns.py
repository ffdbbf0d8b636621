"""How a column of PostgreSQL becomes one of Iceberg: its type, the SQL that reads it, and the values that do not fit.

Pure. The SQL calls only built-in functions and the types' output functions: a cast could be a user's function.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from zlib import crc32

import pyarrow as pa
from pyiceberg import types as iceberg

from lakebase_operator.api.lakehouse import DECIMAL_DIGITS_MAX, OutOfRange

MONEY_DIGITS = 2
"""The digits behind the point that `money` has in the mirror's session, whose `lc_monetary` is C."""
_LAST_TIMESTAMP = "294247-01-01"
"""Microseconds since 1970 overflow in this year. PostgreSQL counts from 2000, and so reaches further."""


@dataclass(frozen=True)
class PostgresType:
    """A row of pg_type."""

    name: str
    """Empty unless the type is built in."""
    base: int
    """For a domain: the type that it restricts."""
    modifier: int
    element: int
    """For an array: the type of its elements."""
    parts: tuple[int, ...]
    """All types that this one is made of."""
    facts: tuple[str, ...]
    """What decides the text of a stored value, and can change: an enum's labels, a composite type's fields."""
    delimiter: str
    """What stands between values of this type in the text of an array."""


@dataclass(frozen=True)
class Wishes:
    """What the manifest says about one column."""

    as_text: bool = False
    decimal: tuple[int, int] | None = None
    """The precision and the scale. Only `numeric` and `money` follow it."""
    out_of_range: OutOfRange = OutOfRange.STOP


@dataclass(frozen=True)
class Mapped:
    """The mapping of a type that is no array. In SQL, `{0}` stands for the value."""

    iceberg: iceberg.PrimitiveType
    arrow: pa.DataType
    sql: str = "{0}"
    misfit: str = ""
    """The condition under which Iceberg cannot hold a value."""
    misfit_words: str = ""
    clamped: str = "NULL"
    """The bound that stands for such a value."""


@dataclass(frozen=True)
class Column:
    """A column of a mirrored table."""

    number: int
    """`attnum`, which outlasts a renaming."""
    name: str
    mapped: Mapped
    is_list: bool
    facts: frozenset[int]
    """Checksums of what the mirrored values depend on beside the rows. If one of them ends, those values are out of date."""
    fills_old_rows: bool
    """Whether rows from before the column have a value in it."""
    scalar: PostgresType
    """The type of the values, or of a list's elements, without domains."""
    out_of_range: OutOfRange

    @property
    def kind(self) -> str:
        """The name of the type in Iceberg."""
        return f"list<{self.mapped.iceberg}>" if self.is_list else str(self.mapped.iceberg)

    def value_sql(self) -> str:
        """Returns the expression for the value. For one that stops the table, it is NULL."""
        name, mapped, sql = quoted(self.name), self.mapped, self.mapped.sql
        if mapped.misfit:
            instead = mapped.clamped if self.out_of_range is OutOfRange.CLAMP else "NULL"
            sql = f"CASE WHEN {mapped.misfit} THEN {instead} ELSE {sql} END"
        if not self.is_list:
            return sql.format(name)
        elements = f"ARRAY(SELECT {sql.format('e')} FROM {_each(name)})"
        return f"CASE WHEN {_is_no_list(name)} THEN NULL WHEN {name} IS DISTINCT FROM NULL THEN {elements} END"

    def misfit_sql(self) -> str:
        """Returns the condition under which the value stops the table; empty if none does."""
        name, misfit = quoted(self.name), self.mapped.misfit
        if self.out_of_range is not OutOfRange.STOP:
            return ""
        if not self.is_list:
            return misfit.format(name)
        shape = _is_no_list(name)
        return f"{shape} OR EXISTS (SELECT FROM {_each(name)} WHERE {misfit.format('e')})" if misfit else shape

    def misfit_words(self) -> str:
        """Says which values Iceberg cannot hold."""
        shape = "an array with several dimensions or a first index other than 1" if self.is_list else ""
        return ", or ".join(filter(None, (self.mapped.misfit_words, shape)))


_STRING = Mapped(iceberg.StringType(), pa.string(), "{0}::text")
_OUTPUT = Mapped(iceberg.StringType(), pa.string(), "CASE WHEN num_nulls({0}) = 0 THEN format('%s', {0}) END")
OBJECT_ID = Mapped(iceberg.LongType(), pa.int64(), "{0}::oid::int8")
_FAR = f"NOT isfinite({{0}}) OR {{0}} >= '{_LAST_TIMESTAMP}'", "infinity or a year after 294246"
# The years that SQL's standard and the types of most readers have.
_CLAMPED = "CASE WHEN {{0}} < '2000-01-01' THEN {0} '0001-01-01' ELSE {0} '9999-12-31 23:59:59.999999' END"
_BUILT_IN: Mapping[str, Mapped] = {
    "bool": Mapped(iceberg.BooleanType(), pa.bool_(), "{0}::bool"),
    "int2": Mapped(iceberg.IntegerType(), pa.int32(), "{0}::int2"),
    "int4": Mapped(iceberg.IntegerType(), pa.int32(), "{0}::int4"),
    "int8": Mapped(iceberg.LongType(), pa.int64(), "{0}::int8"),
    "float4": Mapped(iceberg.FloatType(), pa.float32(), "{0}::float4"),
    "float8": Mapped(iceberg.DoubleType(), pa.float64(), "{0}::float8"),
    "text": _STRING,
    "varchar": _STRING,
    # A cast to text would drop the padding.
    "bpchar": Mapped(iceberg.StringType(), pa.string(), "{0}::bpchar"),
    "bytea": Mapped(iceberg.BinaryType(), pa.binary(), "{0}::bytea"),
    "uuid": Mapped(iceberg.UUIDType(), pa.uuid(), "uuid_send({0})"),
    "date": Mapped(
        iceberg.DateType(), pa.date32(), "{0}::date", "NOT isfinite({0})", "infinity", _CLAMPED.format("date")
    ),
    "time": Mapped(
        iceberg.TimeType(), pa.time64("us"), "{0}::time", "{0} = '24:00'", "24:00:00", "time '23:59:59.999999'"
    ),
    "timestamp": Mapped(
        iceberg.TimestampType(), pa.timestamp("us"), "{0}::timestamp", *_FAR, _CLAMPED.format("timestamp")
    ),
    "timestamptz": Mapped(
        iceberg.TimestamptzType(), pa.timestamp("us", "UTC"), "{0}::timestamptz", *_FAR, _CLAMPED.format("timestamptz")
    ),
}


def column(
    number: int,
    name: str,
    type_id: int,
    modifier: int,
    types: Mapping[int, PostgresType],
    *,
    expression: str,
    fills_old_rows: bool,
    wishes: Wishes,
    money_digits: int,
) -> Column:
    """Maps a column.

    expression: identifies that of a virtual generated column, else empty.
    money_digits: the digits behind the point that `money` has for the database's users.
    """
    outer_id, modifier = _without_domains(type_id, modifier, types)
    inner_id, modifier = _without_domains(types[outer_id].element or outer_id, modifier, types)
    inner, facts = types[inner_id], {f"expression {expression}", *_facts(type_id, types)}
    is_list = bool(types[outer_id].element) and not inner.element and not wishes.as_text
    if wishes.as_text or inner.element:
        mapped = _OUTPUT
    elif wishes.decimal and inner.name == "money":
        mapped = _rounded(f"({{0}}::numeric * 1e{MONEY_DIGITS - money_digits})", *wishes.decimal)
        facts.add(f"money digits {money_digits}")
    elif wishes.decimal and inner.name == "numeric":
        mapped = _rounded("{0}::numeric", *wishes.decimal)
    else:
        mapped = _scalar(inner.name, modifier)
    # Other types are told apart, because a change between two of them need not rewrite the table: cidr and inet, say.
    facts.add(f"type {0 if mapped is _STRING else inner_id}")
    if wishes.out_of_range is not OutOfRange.STOP and (mapped.misfit or is_list):
        facts.add(f"out of range {wishes.out_of_range}")
    checksums = frozenset(crc32(fact.encode()) for fact in facts)
    fills_old_rows |= bool(expression)
    return Column(number, name, mapped, is_list, checksums, fills_old_rows, inner, wishes.out_of_range)


def quoted(*names: str) -> str:
    """Returns a qualified identifier of SQL."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def _each(array: str) -> str:
    # In FROM, `unnest` would split a composite element into its fields.
    return f"(SELECT unnest({array}) AS e) AS elements"


def _is_no_list(array: str) -> str:
    return f"array_ndims({array}) > 1 OR array_lower({array}, 1) <> 1"


def _without_domains(type_id: int, modifier: int, types: Mapping[int, PostgresType]) -> tuple[int, int]:
    while (found := types[type_id]).base:
        type_id, modifier = found.base, modifier if modifier >= 0 else found.modifier
    return type_id, modifier


def _scalar(name: str, modifier: int) -> Mapped:
    if name == "numeric" and modifier >= 0:
        # `make_numeric_typmod` in numeric.c. A negative scale has the bit 1024.
        precision, scale = (modifier - 4) >> 16, (modifier - 4) & 0x7FF
        if scale <= precision <= DECIMAL_DIGITS_MAX:
            types = iceberg.DecimalType(precision, scale), pa.decimal128(precision, scale)
            return Mapped(*types, "{0}::numeric::text", "{0} = 'NaN'", "NaN")
    # The text of `regclass` and its kin changes when the object is renamed.
    return OBJECT_ID if name == "oid" or name.startswith("reg") else _BUILT_IN.get(name, _OUTPUT)


def _rounded(number: str, precision: int, scale: int) -> Mapped:
    largest = f"{'9' * (precision - scale)}.{'9' * scale}"
    return Mapped(
        iceberg.DecimalType(precision, scale),
        pa.decimal128(precision, scale),
        f"round({number}, {scale})::text",
        # The limit is the least value that is rounded beyond the largest. NaN is above all numbers.
        f"abs({number}) >= {largest}5",
        f"NaN, infinity or more than {precision - scale} digits before the point",
        f"(sign(nullif({number}, 'NaN')) * {largest})::text",
    )


def _facts(type_id: int, types: Mapping[int, PostgresType]) -> Iterator[str]:
    yield from types[type_id].facts
    for part in types[type_id].parts:
        yield from _facts(part, types)
