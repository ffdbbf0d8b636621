"""Writes and reads the Parquet files of a table, with the field IDs and the column bounds that Iceberg wants."""

import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, cast

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyiceberg import types as iceberg
from pyiceberg.conversions import to_bytes
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.schema import Schema
from pyiceberg.typedef import Record

from lakebase_lakehouse.store import RangeReader, Store, StoreFailed

GROUP_ROWS = 1 << 17
_GROUP_BYTES = 32 << 20
"""Rows wait in memory until they have this many bytes, or are `GROUP_ROWS`."""
_DICTIONARY_BYTES = 64 << 10
"""A column with more distinct values is written plainly. The default of 1 MiB makes a key twice as slow to write, and larger."""
_ENCODER = ThreadPoolExecutor(1, "parquet")
"""Encodes one group of rows while the next one arrives."""
_BOUND_CHARACTERS = 16
_FIELD_ID = b"PARQUET:field_id"


def arrow_field(name: str, kind: pa.DataType, field_id: int, *, nullable: bool = True) -> pa.Field[Any]:
    """Returns a field that has this ID in Parquet."""
    return pa.field(name, kind, nullable, {_FIELD_ID: str(field_id).encode()})


def field_id_of(field: pa.Field[Any]) -> int:
    """Returns the ID of a field."""
    return int((field.metadata or {})[_FIELD_ID])


class FileWriter:
    """Writes one file to the local disk, and uploads it at the end."""

    def __init__(self, scratch: Path, schema: pa.Schema, described: Sequence[iceberg.NestedField]) -> None:
        """described: the first fields of `schema`, which get bounds."""
        self._file = tempfile.TemporaryFile(dir=scratch)  # noqa: SIM115  # `finish` closes it.
        self._schema, self._described = schema, described
        # Numbers that mostly rise, as keys, times and positions do, take a few bits each as differences.
        rising = {it.name: "DELTA_BINARY_PACKED" for it in list(schema)[len(described) :] if pa.types.is_int64(it.type)}
        # Aggregates read numbers, and DuckDB spends a quarter of such a query on zstd. Text has most of the bytes.
        numbers = {it.name for it in schema if pa.types.is_primitive(it.type) or pa.types.is_decimal(it.type)}
        quick = numbers - rising.keys()
        codecs = {_path_of(it): "snappy" if it.name in quick else "zstd" for it in schema}
        self._writer = pq.ParquetWriter(
            self._file,
            schema,
            compression=codecs,  # pyright: ignore[reportArgumentType]  # A mapping works.
            use_dictionary=[it.name for it in schema if it.name not in rising],  # pyright: ignore[reportArgumentType]  # A list works.
            dictionary_pagesize_limit=_DICTIONARY_BYTES,
            column_encoding=rising,
            # Readers would skip groups that match: Spark compares UUIDs with a sign, and statistics leave out NaN.
            write_statistics=[it.name for it in schema if it.type != pa.uuid() and not pa.types.is_floating(it.type)],
            write_page_checksum=True,
            store_schema=False,
            store_decimal_as_integer=True,
        )
        self._waiting: list[pa.RecordBatch] = []
        self._waiting_bytes = 0
        self._written_rows = 0
        self._nulls = dict.fromkeys((it.field_id for it in described), 0)
        self._extremes: dict[int, list[Any]] = {}
        self._encoding: Future[None] | None = None
        self.rows = 0
        self.bytes = 0
        """The size so far, without the rows that are still in memory."""

    def add(self, arrays: Sequence[pa.Array[Any]]) -> None:
        """Appends rows."""
        self._waiting.append(pa.RecordBatch.from_arrays(arrays, schema=self._schema))
        self._waiting_bytes += self._waiting[-1].nbytes
        self.rows += len(arrays[0])
        if self.rows - self._written_rows >= GROUP_ROWS or self._waiting_bytes >= _GROUP_BYTES:
            self._write_group()

    def finish(self, store: Store, location: str, content: DataFileContent) -> DataFile:
        """Uploads the file, and returns its entry for a manifest. Raises: StoreFailed."""
        with self._file:
            self._write_group()
            self._await_group()
            self._writer.close()
            size = self._file.tell()
            store.put(location, self._file)
        lower, upper = {}, {}
        for field in (it for it in self._described if it.field_id in self._extremes):
            least, most = min(self._extremes[field.field_id]), max(self._extremes[field.field_id])
            if isinstance(least, str) and content == DataFileContent.DATA:
                least, most = least[:_BOUND_CHARACTERS], _above(most)
            lower[field.field_id] = to_bytes(field.field_type, least)
            if most is not None:
                upper[field.field_id] = to_bytes(field.field_type, most)
        scalars = [it.field_id for it in self._described if it.field_type.is_primitive]
        return DataFile.from_args(
            content=content,
            file_path=location,
            file_format=FileFormat.PARQUET,
            partition=Record(),
            record_count=self.rows,
            file_size_in_bytes=size,
            value_counts=dict.fromkeys(scalars, self.rows),
            null_value_counts={it: self._nulls[it] for it in scalars},
            lower_bounds=lower,
            upper_bounds=upper,
        )

    def _write_group(self) -> None:
        if not self._waiting:
            return
        self._await_group()
        self._encoding = _ENCODER.submit(self._encode, pa.Table.from_batches(self._waiting))
        self._waiting, self._waiting_bytes, self._written_rows = [], 0, self.rows

    def _await_group(self) -> None:
        if self._encoding is not None:
            self._encoding.result()
            self.bytes = self._file.tell()

    def _encode(self, group: pa.Table) -> None:
        self._writer.write_table(group, row_group_size=len(group))
        for field, values in zip(self._described, group.columns, strict=False):
            self._nulls[field.field_id] += values.null_count
            if _has_bounds(field.field_type) and values.null_count < len(values):
                extremes: Any = pc.min_max(values.cast(plain_type(values.type))).as_py()
                self._extremes.setdefault(field.field_id, []).extend(extremes.values())


def read_file(store: Store, file: DataFile, schema: pa.Schema, *, by_name: bool = False) -> Iterator[pa.RecordBatch]:
    """Yields the rows of a file in their order, with the fields of `schema`. A field that is younger than the file is NULL.

    by_name: fetches only these columns, whose names must never have changed.
    Raises: FileNotFoundError; ArrowInvalid if the file is damaged; StoreFailed.
    """
    try:
        yield from _read_groups(store, file, schema, by_name=by_name)
    except StoreFailed as error:
        # A store refuses a range behind the end like any other bad request.
        if (size := store.size(file.file_path)) == file.file_size_in_bytes:
            raise
        raise pa.ArrowInvalid(f"{file.file_path} has {size} bytes instead of {file.file_size_in_bytes}") from error
    except FileNotFoundError:
        raise
    except OSError as error:
        # pyarrow's error for a page that it cannot decode. Those of the store are StoreFailed.
        raise pa.ArrowInvalid(f"{file.file_path}: {error}") from error


def field_ids_in(store: Store, file: DataFile) -> set[int]:
    """Returns the IDs of a file's columns. Raises: as `read_file`."""
    source: Any = RangeReader(store, file.file_path, file.file_size_in_bytes)
    with pq.ParquetFile(source, pre_buffer=False) as parquet:
        return set(map(field_id_of, parquet.schema_arrow))


def arrow_schema(schema: Schema) -> pa.Schema:
    """Returns the columns of the data files of a table with this schema."""

    def kind_of(kind: iceberg.IcebergType) -> pa.DataType:
        if isinstance(kind, iceberg.ListType):
            return pa.list_(arrow_field("element", kind_of(kind.element_type), kind.element_id))
        # The annotation says `Schema` for any type.
        return cast("pa.DataType", schema_to_pyarrow(kind))

    return pa.schema(arrow_field(it.name, kind_of(it.field_type), it.field_id) for it in schema.fields)


def _read_groups(store: Store, file: DataFile, schema: pa.Schema, *, by_name: bool) -> Iterator[pa.RecordBatch]:
    source: Any = RangeReader(store, file.file_path, file.file_size_in_bytes)
    with pq.ParquetFile(source, pre_buffer=False, page_checksum_verification=True) as parquet:
        for number in range(parquet.num_row_groups):
            group = parquet.read_row_group(number, schema.names if by_name else None, use_threads=False)
            found = {field_id_of(field): values for field, values in zip(group.schema, group.columns, strict=True)}
            arrays = [found[key] if (key := field_id_of(it)) in found else _nulls(len(group), it.type) for it in schema]
            yield from pa.Table.from_arrays(arrays, schema=schema).to_batches()


def plain_type(kind: pa.DataType) -> pa.DataType:
    """Returns the type with numbers in place of dates and times, of which Python's own types hold only a part."""
    if isinstance(kind, pa.ListType):
        return pa.list_(plain_type(kind.value_type))
    if pa.types.is_temporal(kind):
        return pa.int32() if kind.bit_width == 32 else pa.int64()
    return pa.binary(16) if kind == pa.uuid() else kind


def _path_of(field: pa.Field[Any]) -> str:
    """Returns the name of the Parquet column that has a field's values."""
    return f"{field.name}.list.element" if isinstance(field.type, pa.ListType) else field.name


def _has_bounds(kind: iceberg.IcebergType) -> bool:
    """Engines disagree on the order of NaN and of UUIDs, and would skip files by mistake."""
    return not isinstance(
        kind, iceberg.FloatType | iceberg.DoubleType | iceberg.UUIDType | iceberg.BinaryType | iceberg.ListType
    )


def _above(text: str) -> str | None:
    """Returns a short text that is not below `text`; None if there is none."""
    if len(text) <= _BOUND_CHARACTERS:
        return text
    for place in reversed(range(_BOUND_CHARACTERS)):
        # Above this lie the surrogates, which UTF-8 lacks, and which Java sorts in another way.
        if ord(text[place]) < 0xD7FF:
            return text[:place] + chr(ord(text[place]) + 1)
    return None


def _nulls(count: int, kind: pa.DataType) -> pa.Array[Any]:
    # The stubs have an overload for each type, and none for their base class.
    return pa.nulls(count, cast("Any", kind))
