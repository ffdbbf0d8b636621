"""The rows of one table in the lake, with the changes since its last commit: data files, position deletes, and the index.

Each data file names its rows' versions in three columns outside the table's schema. Knows nothing about snapshots.
"""

import itertools
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray
from pyiceberg import types as iceberg
from pyiceberg.manifest import DataFile, DataFileContent
from pyiceberg.schema import Schema
from pyroaring import BitMap

from lakebase_lakehouse.iceberg_table import IcebergTable
from lakebase_lakehouse.parquet_files import GROUP_ROWS, FileWriter, arrow_field, field_ids_in, read_file
from lakebase_lakehouse.postgres_tables import OWN_PREFIX
from lakebase_lakehouse.row_index import ENTRY, Entries, HeapIndex, IndexFile, chunks, places_in
from lakebase_lakehouse.source import Rows, Tids
from lakebase_lakehouse.upkeep import Size, next_data_merge, next_delete_merge, spare_data_merge

Positions = dict[int, BitMap]
"""Positions of rows, by the number of their data file."""

# Iceberg reserves the IDs from 2147483448 on, and uses the upper half. ClickHouse refuses other IDs that the schema lacks.
_VERSION = pa.schema(
    arrow_field(OWN_PREFIX + name, pa.int64(), 2147483450 + place, nullable=False)
    for place, name in enumerate(("heap", "tid", "xmin"))
)
_PATH_ID, _POSITION_ID = 2147483546, 2147483545
_DELETES = pa.schema(
    [
        arrow_field("file_path", pa.string(), _PATH_ID, nullable=False),
        arrow_field("pos", pa.int64(), _POSITION_ID, nullable=False),
    ]
)
_DELETED_PATH = [iceberg.NestedField(_PATH_ID, "file_path", iceberg.StringType(), required=True)]


@dataclass(frozen=True)
class Limits:
    """Sizes of the pieces of work. Tests make them small."""

    chunk_blocks: int = 4096
    """So many blocks are compared at once. Their versions are held in memory: at most 291 for each."""
    file_rows: int = 1 << 20
    file_bytes: int = 128 << 20
    pass_seconds: float = 5.0
    """After this time a round leaves the rest of a large change, or of its upkeep, to the next round."""
    erase_ms: int = 86_400_000
    """A data file with deleted values is written anew at this age: at most once in this time, and at most this late."""


class LakeFiles:
    """The files of a table, and which of their rows are deleted."""

    def __init__(self, table: IcebergTable, files: Iterable[DataFile]) -> None:
        """Reads the delete files."""
        self._table, self._numbers, files = table, itertools.count(), list(files)
        self._data = {next(self._numbers): file for file in files if file.content == DataFileContent.DATA}
        self._deleted: Positions = defaultdict(BitMap)
        self._deletes: dict[str, tuple[DataFile, Positions]] = {}
        numbers = {file.file_path: number for number, file in self._data.items()}
        for file in (it for it in files if it.content != DataFileContent.DATA):
            found: Positions = defaultdict(BitMap)
            for batch in read_file(table.store, file, _DELETES):
                paths, positions = batch.column(0).dictionary_encode(), batch.column(1).to_numpy()
                for place, path in enumerate(paths.dictionary.to_pylist()):
                    if path in numbers:
                        found[numbers[path]].update(positions[paths.indices.to_numpy() == place].tolist())
            self._deletes[file.file_path] = file, found
            for number, deleted in found.items():
                self._deleted[number] |= deleted

    def scan(self, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """Yields all rows."""
        return (batch for number in self._data for batch, _ in self._live(number, schema))

    def with_deleted_values(self, dropped: Sequence[iceberg.NestedField]) -> dict[int, str]:
        """Returns the locations of the data files that have a deleted row or one of these columns, by their numbers."""
        # Manifests say nothing about lists.
        has_list = not all(it.field_type.is_primitive for it in dropped)

        def has_dropped(file: DataFile) -> bool:
            ids = field_ids_in(self._table.store, file) if has_list else file.value_counts
            return any(it.field_id in ids for it in dropped)

        return {number: it.file_path for number, it in self._data.items() if self._deleted[number] or has_dropped(it)}

    def _live(self, number: int, schema: pa.Schema) -> Iterator[tuple[pa.RecordBatch, NDArray[np.intp]]]:
        """Yields the rows of a data file that are not deleted, and their positions."""
        file, start = self._data[number], 0
        is_live = np.ones(file.record_count, bool)
        is_live[np.frombuffer(self._deleted[number].to_array(), np.uint32)] = False
        for batch in read_file(self._table.store, file, schema, by_name=schema is _VERSION):
            part = is_live[start : start + len(batch)]
            if part.any():
                yield batch.filter(pa.array(part, pa.bool_())), start + np.flatnonzero(part)
            start += len(batch)


class LakeRows(LakeFiles):
    """The same for the table's writer. After an error of the store or of the local disk it must be dropped."""

    def __init__(
        self, table: IcebergTable, files: Iterable[DataFile], index: IndexFile | None, scratch: Path, limits: Limits
    ) -> None:
        """Builds the index from the files. Without one, files can only be written anew."""
        super().__init__(table, files)
        self._scratch, self._limits, self._has_index = scratch, limits, index is not None
        self._heaps: dict[int, HeapIndex] = defaultdict(index.new_heap if index else None)
        self._unwritten: Positions = defaultdict(BitMap)
        self._open: tuple[int, FileWriter] | None = None
        self._fields: Sequence[iceberg.NestedField] = ()
        self._schema = _VERSION
        self.is_changed = False
        """Set by each change, and reset by the caller when it has committed."""
        try:
            for number in self._data if self._has_index else ():
                for batch, positions in self._live(number, _VERSION):
                    self._note(batch.columns, number, positions)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Frees the index."""
        for heap in self._heaps.values():
            heap.clear()

    def use_schema(self, schema: Schema, arrow: pa.Schema) -> None:
        """Sets the columns of the rows that follow."""
        self.finish_file()
        self._fields, self._schema = schema.fields, pa.schema([*arrow, *_VERSION])

    def blocks(self, heap: int) -> BitMap:
        """Returns the blocks of a heap from which the lake has rows."""
        return self._heaps[heap].blocks

    def keep_only(self, heap: int, blocks: BitMap, tids: Tids, xmins: NDArray[np.int64]) -> Tids:
        """Deletes the rows of these blocks but the given versions. Returns the versions that the lake lacks."""
        index = self._heaps[heap]
        old = index.get(blocks)
        places = places_in(old["tid"], tids)
        is_known = places >= 0
        is_known[is_known] = old["xmin"][places[is_known]] == xmins[is_known]
        stays = np.zeros(len(old), bool)
        stays[places[is_known]] = True
        self._delete(old.compress(~stays))
        index.put(blocks, old.compress(stays))
        return tids[~is_known]

    def drop_heap(self, heap: int) -> None:
        """Deletes all rows of a heap."""
        for blocks in chunks(self.blocks(heap), self._limits.chunk_blocks):
            self._delete(self._heaps[heap].get(blocks))
        self._heaps.pop(heap).clear()

    def append(self, heap: int, rows: Rows) -> None:
        """Adds rows that the lake lacks."""
        versions = (np.full(len(rows.tids), heap, np.int64), rows.tids, rows.xmins)
        self._append([*rows.values, *map(pa.array, versions)])

    def finish_file(self) -> None:
        """Uploads the data file that is being written."""
        if self._open is not None:
            (number, writer), self._open = self._open, None
            location = self._table.new_location("data", "parquet")
            self._data[number] = writer.finish(self._table.store, location, DataFileContent.DATA)

    def files(self) -> list[DataFile]:
        """Writes what is still in memory, and returns the files for a snapshot."""
        self.finish_file()
        for number in [it for it, file in self._data.items() if len(self._deleted[it]) == file.record_count]:
            self._forget(number)
        # Readers subtract `total-position-deletes` for a count, so no position may name a file that is gone.
        stale = [path for path, (file, found) in self._deletes.items() if file.record_count > _count(found)]
        self._write_deletes([self._unwritten, *(self._deletes.pop(path)[1] for path in stale)])
        self._unwritten = defaultdict(BitMap)
        return [*self._data.values(), *(file for file, _ in self._deletes.values())]

    def tidy(self, deadline: float) -> bool:
        """Merges files, which changes no row. Returns whether more may be due. deadline: monotonic."""
        while self._merge_data(next_data_merge) or self._merge_deletes():
            if time.monotonic() >= deadline:
                return True
        return time.monotonic() >= deadline or self._merge_data(spare_data_merge)

    def rewrite(self, numbers: Sequence[int]) -> None:
        """Replaces data files with one that has only their live rows, and the present columns."""
        for number in numbers:
            for batch, _ in self._live(number, self._schema):
                self._append(batch.columns)
            self._forget(number)
        self.finish_file()

    def _merge_data(self, choose: Callable[[dict[int, Size]], list[int]]) -> bool:
        merged = choose({it: self._size(file, len(self._deleted[it])) for it, file in self._data.items()})
        self.rewrite(merged)
        return bool(merged)

    def _merge_deletes(self) -> bool:
        sizes = {path: self._size(it, it.record_count - _count(found)) for path, (it, found) in self._deletes.items()}
        paths = next_delete_merge(sizes)
        self._write_deletes([self._deletes.pop(path)[1] for path in paths])
        self.is_changed |= bool(paths)
        return bool(paths)

    def _size(self, file: DataFile, dead: int) -> Size:
        share = max(file.record_count / self._limits.file_rows, file.file_size_in_bytes / self._limits.file_bytes)
        return Size(file.record_count, dead, file.file_size_in_bytes, is_full=share >= 0.5)

    def _append(self, arrays: Sequence[pa.Array[Any]]) -> None:
        if self._open is None:
            self._open = next(self._numbers), FileWriter(self._scratch, self._schema, self._fields)
        (number, writer), self.is_changed = self._open, True
        if self._has_index:
            self._note(arrays[-len(_VERSION) :], number, np.arange(writer.rows, writer.rows + len(arrays[0])))
        writer.add(arrays)
        if writer.rows >= self._limits.file_rows or writer.bytes >= self._limits.file_bytes:
            self.finish_file()

    def _note(self, versions: Sequence[pa.Array[Any]], number: int, positions: NDArray[np.intp]) -> None:
        heaps, tids, xmins = (array.to_numpy() for array in versions)
        entries = np.empty(len(tids), ENTRY)
        entries["tid"], entries["xmin"], entries["file"], entries["position"] = tids, xmins, number, positions
        for heap in set(heaps[np.diff(heaps, prepend=-1) != 0].tolist()):
            self._heaps[heap].add(entries.compress(heaps == heap), self._limits.chunk_blocks)

    def _delete(self, entries: Entries) -> None:
        for number in np.unique(entries["file"]).tolist():
            positions = BitMap(entries["position"][entries["file"] == number].tolist())
            self._deleted[number] |= positions
            self._unwritten[number] |= positions
            self.is_changed = True

    def _forget(self, number: int) -> None:
        del self._data[number]
        for positions in (self._deleted, self._unwritten, *(found for _, found in self._deletes.values())):
            positions.pop(number, None)

    def _write_deletes(self, parts: Sequence[Positions]) -> None:
        merged: Positions = defaultdict(BitMap)
        for part in parts:
            for number, positions in part.items():
                merged[number] |= positions
        if not merged:
            return
        writer = FileWriter(self._scratch, _DELETES, _DELETED_PATH)
        # The specification wants them in the order of path and position.
        for path, number in sorted((self._data[number].file_path, number) for number in merged):
            for chunk in chunks(merged[number], GROUP_ROWS):
                positions = np.frombuffer(chunk.to_array(), np.uint32).astype(np.int64)
                writer.add([pa.repeat(path, len(positions)), pa.array(positions)])
        location = self._table.new_location("data", "deletes.parquet")
        self._deletes[location] = writer.finish(self._table.store, location, DataFileContent.POSITION_DELETES), merged


def _count(positions: Positions) -> int:
    return sum(map(len, positions.values()))
