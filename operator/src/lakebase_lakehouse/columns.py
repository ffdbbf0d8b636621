"""How a column of PostgreSQL becomes one of Iceberg: its type, the SQL that reads it, and the values that do not fit.

Pure. The SQL calls only built-in functions and the types' output functions: a cast could be a user's function.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from zlib import crc32

import pyarrow as pa
from pyiceberg import types as iceberg

_DECIMAL_DIGITS_MAX = 38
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


@dataclass(frozen=True)
class Mapped:
    """The mapping of a type that is no array. In SQL, `{0}` stands for the value."""

    iceberg: iceberg.PrimitiveType
    arrow: pa.DataType
    sql: str = "{0}"
    misfit: str = ""
    """The condition under which Iceberg cannot hold a value."""
    misfit_words: str = ""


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

    @property
    def kind(self) -> str:
        """The name of the type in Iceberg."""
        return f"list<{self.mapped.iceberg}>" if self.is_list else str(self.mapped.iceberg)

    def value_sql(self) -> str:
        """Returns the expression for the value, which is NULL for a misfit."""
        name, sql = quoted(self.name), self.mapped.sql
        if not self.is_list:
            value = sql.format(name)
        else:
            value = (
                f"CASE WHEN {name} IS DISTINCT FROM NULL THEN ARRAY(SELECT {sql.format('e')} FROM {_each(name)}) END"
            )
        return f"CASE WHEN {misfit} THEN NULL ELSE {value} END" if (misfit := self.misfit_sql()) else value

    def misfit_sql(self) -> str:
        """Returns the condition under which Iceberg cannot hold the value; empty if it holds all."""
        name, misfit = quoted(self.name), self.mapped.misfit
        if not self.is_list:
            return misfit.format(name)
        shape = f"array_ndims({name}) > 1 OR array_lower({name}, 1) <> 1"
        return f"{shape} OR EXISTS (SELECT FROM {_each(name)} WHERE {misfit.format('e')})" if misfit else shape

    def misfit_words(self) -> str:
        """Says which values Iceberg cannot hold."""
        shape = "an array with several dimensions or a first index other than 1" if self.is_list else ""
        return ", or ".join(filter(None, (self.mapped.misfit_words, shape)))


_STRING = Mapped(iceberg.StringType(), pa.string(), "{0}::text")
_OUTPUT = Mapped(iceberg.StringType(), pa.string(), "CASE WHEN num_nulls({0}) = 0 THEN format('%s', {0}) END")
_OBJECT_ID = Mapped(iceberg.LongType(), pa.int64(), "{0}::oid::int8")
_FAR = f"NOT isfinite({{0}}) OR {{0}} >= '{_LAST_TIMESTAMP}'", "infinity or a year after 294246"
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
    "date": Mapped(iceberg.DateType(), pa.date32(), "{0}::date", "NOT isfinite({0})", "infinity"),
    "time": Mapped(iceberg.TimeType(), pa.time64("us"), "{0}::time", "{0} = '24:00'", "24:00:00"),
    "timestamp": Mapped(iceberg.TimestampType(), pa.timestamp("us"), "{0}::timestamp", *_FAR),
    "timestamptz": Mapped(iceberg.TimestamptzType(), pa.timestamp("us", "UTC"), "{0}::timestamptz", *_FAR),
}


def column(
    number: int,
    name: str,
    type_id: int,
    modifier: int,
    types: Mapping[int, PostgresType],
    *,
    expression: str,
    has_missing_value: bool,
    as_text: bool,
) -> Column:
    """Maps a column. expression: identifies that of a virtual generated column, else empty."""
    outer_id, modifier = _without_domains(type_id, modifier, types)
    inner_id, modifier = _without_domains(types[outer_id].element or outer_id, modifier, types)
    is_list = bool(types[outer_id].element) and not types[inner_id].element and not as_text
    mapped = _OUTPUT if as_text or types[inner_id].element else _scalar(types[inner_id].name, modifier)
    # Other types are told apart, because a change between two of them need not rewrite the table: cidr and inet, say.
    facts = {f"type {0 if mapped is _STRING else inner_id}", f"expression {expression}", *_facts(type_id, types)}
    checksums = frozenset(crc32(fact.encode()) for fact in facts)
    return Column(number, name, mapped, is_list, checksums, has_missing_value or bool(expression))


def quoted(*names: str) -> str:
    """Returns a qualified identifier of SQL."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def _each(array: str) -> str:
    # In FROM, `unnest` would split a composite element into its fields.
    return f"(SELECT unnest({array}) AS e) AS elements"


def _without_domains(type_id: int, modifier: int, types: Mapping[int, PostgresType]) -> tuple[int, int]:
    while (found := types[type_id]).base:
        type_id, modifier = found.base, modifier if modifier >= 0 else found.modifier
    return type_id, modifier


def _scalar(name: str, modifier: int) -> Mapped:
    if name == "numeric" and modifier >= 0:
        # `make_numeric_typmod` in numeric.c. A negative scale has the bit 1024.
        precision, scale = (modifier - 4) >> 16, (modifier - 4) & 0x7FF
        if scale <= precision <= _DECIMAL_DIGITS_MAX:
            types = iceberg.DecimalType(precision, scale), pa.decimal128(precision, scale)
            return Mapped(*types, "{0}::numeric::text", "{0} = 'NaN'", "NaN")
    # The text of `regclass` and its kin changes when the object is renamed.
    return _OBJECT_ID if name == "oid" or name.startswith("reg") else _BUILT_IN.get(name, _OUTPUT)


def _facts(type_id: int, types: Mapping[int, PostgresType]) -> Iterator[str]:
    yield from types[type_id].facts
    for part in types[type_id].parts:
        yield from _facts(part, types)
