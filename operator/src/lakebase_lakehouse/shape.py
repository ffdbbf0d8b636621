"""What a table's properties say about its source (`docs/formats/lakehouse.md`), and what a change of the source means. Pure."""

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

import pyarrow as pa
from pyiceberg import types as iceberg
from pyiceberg.schema import Schema

from lakebase_lakehouse.changes import Cursor
from lakebase_lakehouse.parquet_files import arrow_field
from lakebase_lakehouse.postgres_tables import SourceTable


@dataclass(frozen=True)
class Field:
    """A column, and the field of Iceberg that has its values. The elements of a list have the next ID."""

    field_id: int
    number: int
    name: str
    kind: str
    facts: tuple[int, ...]


@dataclass(frozen=True)
class Shape:
    """The table of PostgreSQL that the rows are from."""

    origin: str = ""
    """The UUID of the lakebase's state, and the database's OID. The names of row versions repeat in a copy of either."""
    oid: int = 0
    fields: tuple[Field, ...] = ()
    heaps: Mapping[int, int] = field(default_factory=dict[int, int])
    """`Heap.attachment` by the number of the heap's file."""
    last_field_id: int = 0
    left_out: tuple[int, ...] = ()
    """The `attnum` of each column that is kept from the lake."""


@dataclass(frozen=True)
class State:
    """The property `lakebase.state`."""

    lakebase: str
    shape: Shape
    cursor: Cursor
    version: Literal[1, 2] = 2


def follow(old: Shape, origin: str, table: SourceTable) -> tuple[Shape, bool]:
    """Returns the table's present shape, and whether the rows that were mirrored with the old one stay right."""
    is_same = (old.origin, old.oid) == (origin, table.oid)
    # Another table of the same name keeps the fields that fit, so that readers' views go on working.
    known = {(it.number if is_same else it.name, it.kind): it for it in old.fields}
    numbers, fresh = {*old.left_out, *(it.number for it in old.fields)}, itertools.count(old.last_field_id + 1)
    fields: list[Field] = []
    # The values of a column that is left out from now on must not stay in the files.
    stays, last = is_same and not any(it.number in table.left_out for it in old.fields), old.last_field_id
    for column in table.columns:
        if (before := known.get((column.number if is_same else column.name, column.kind))) is not None:
            field_id = before.field_id
            stays &= column.facts.issuperset(before.facts)
        else:
            field_id = next(fresh)
            last = next(fresh) if column.is_list else field_id
            stays &= column.number not in numbers and not column.fills_old_rows
        fields.append(Field(field_id, column.number, column.name, column.kind, tuple(sorted(column.facts))))
    heaps = {heap.file: heap.attachment for heap in table.heaps}
    return Shape(origin, table.oid, tuple(fields), heaps, last, tuple(table.left_out)), stays and (
        heaps == old.heaps or bool(heaps.items() & old.heaps.items())
    )


def new_columns(old: Shape, table: SourceTable) -> list[str]:
    """Returns the names of the columns that the lake does not have yet."""
    numbers = {it.number for it in old.fields} if old.oid == table.oid else set[int]()
    names = {it.name for it in old.fields} if old.oid != table.oid else set[str]()
    return [it.name for it in table.columns if it.number not in numbers and it.name not in names]


def schemas(shape: Shape, table: SourceTable) -> tuple[Schema, pa.Schema]:
    """Returns the table's schema for Iceberg and for Arrow. All fields are optional: a constraint can be dropped."""
    for_iceberg: list[iceberg.NestedField] = []
    for_arrow: list[pa.Field[pa.DataType]] = []
    for own, column in zip(shape.fields, table.columns, strict=True):
        kind, arrow = column.mapped.iceberg, column.mapped.arrow
        if column.is_list:
            kind = iceberg.ListType(own.field_id + 1, kind, element_required=False)
            arrow = pa.list_(arrow_field("element", arrow, own.field_id + 1))
        for_iceberg.append(iceberg.NestedField(own.field_id, own.name, kind))
        for_arrow.append(arrow_field(own.name, arrow, own.field_id))
    return Schema(*for_iceberg), pa.schema(for_arrow)
