"""Keeps one table of Iceberg equal to one of PostgreSQL, by comparing the blocks that may differ.

The first copy, a rewrite, a gap in the WAL and an ordinary change differ only in which blocks those are. The work may span many
snapshots of PostgreSQL. It is committed when one of them leaves no block to compare, so readers see only states that
PostgreSQL had.
"""

import logging
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from zlib import crc32

import pyarrow as pa
from pydantic import TypeAdapter, ValidationError
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema
from pyiceberg.table.snapshots import Operation
from pyroaring import BitMap

from lakebase_lakehouse.catalogs import Catalog, Key
from lakebase_lakehouse.changes import Blocks, Cursor, merge
from lakebase_lakehouse.erasure import AT_ONCE
from lakebase_lakehouse.iceberg_table import IcebergTable, now_ms
from lakebase_lakehouse.lake_rows import LakeFiles, LakeRows, Limits
from lakebase_lakehouse.parquet_files import arrow_schema
from lakebase_lakehouse.postgres_tables import OWN_PREFIX, Heap, SourceTable
from lakebase_lakehouse.row_index import IndexFile, chunks
from lakebase_lakehouse.shape import Shape, State, follow, new_columns, schemas
from lakebase_lakehouse.source import Source, TableProblem
from lakebase_lakehouse.store import Store
from lakebase_lakehouse.verification import Checksum, checksum_of_lake
from lakebase_operator.api.lakehouse import label
from lakebase_operator.api.quantities import format_lsn

_log = logging.getLogger("lakebase.lakehouse")

_PROPERTY, _CHECKSUM_PROPERTY = "lakebase.state", "lakebase.state-crc32"
_STATE = TypeAdapter(State)
_DAMAGE = (FileNotFoundError, pa.ArrowInvalid)


@dataclass(frozen=True)
class Lake:
    """What all tables share."""

    lakebase: str
    """Its UUID."""
    store: Store
    catalog: Catalog
    index: IndexFile
    scratch: Path
    keep_ms: int
    limits: Limits

    def load(self, key: Key) -> IcebergTable:
        """Returns a table as it is now."""
        return IcebergTable(self.store, self.catalog, key, self.keep_ms)


class MirroredTable:
    """After a TableProblem or an error of PostgreSQL it can go on. After any other error, close it and make a new one."""

    def __init__(self, lake: Lake, key: Key, origin: str) -> None:
        """Reads the table's metadata, and changes nothing. Raises: TableProblem if the table is not this lakebase's."""
        self._lake, self._key, self._origin = lake, key, origin
        self.iceberg = lake.load(key)
        self._committed = self._read_state()
        self._shape = self._committed.shape if self._committed else Shape()
        if self.iceberg.loaded is not None:
            self._shape = replace(self._shape, last_field_id=self.iceberg.loaded.metadata.last_column_id)
        self.cursor = self._committed.cursor if self._committed and self._shape.origin == origin else None
        """All changes before this are in the lake, or among the blocks to compare. None if that is true of no position."""
        self._rows: LakeRows | None = None
        self._schemas: tuple[Schema, pa.Schema] | None = None
        self._changed = Blocks()
        # The blocks of whole heaps come first, because no change adds to them.
        self._unread = Blocks()
        self._compares_all = False
        self._chunks_min, self._marked, self._compared = 1, 0, 0
        self.has_upkeep = False
        self.damage = ""
        """What was found wrong with the committed rows."""

    def close(self) -> None:
        """Forgets all that is not committed."""
        if self._rows is not None:
            self._rows.close()

    @property
    def backlog(self) -> int:
        """The number of blocks that are left to compare."""
        return sum(map(len, (*self._unread.values(), *self._changed.values())))

    @property
    def is_copying(self) -> bool:
        """Whether whole heaps are being read."""
        return self._compares_all or any(self._unread.values())

    @property
    def has_uncommitted(self) -> bool:
        """Whether the rows or their shape differ from those of the last commit."""
        return (
            self._committed is None
            or self._committed.shape != self._shape
            or bool(self._rows and self._rows.is_changed)
        )

    @property
    def is_writer(self) -> bool:
        """Whether `claim` has succeeded."""
        return self._rows is not None

    @property
    def has_open_work(self) -> bool:
        """Whether files may have been written for a commit that is yet to come."""
        return self.is_writer and self.has_uncommitted

    @property
    def has_first_copy(self) -> bool:
        """Whether readers find the table with its columns."""
        return self._committed is not None and bool(self._committed.shape.fields)

    def mark(self, blocks: Blocks) -> None:
        """Notes the changed blocks that are this table's."""
        own = {heap: blocks[heap] for heap in self._shape.heaps if heap in blocks}
        self._marked += sum(map(len, own.values()))
        merge(self._changed, own)

    def mark_all(self) -> None:
        """Has all blocks compared."""
        self._compares_all = True

    def copy_again(self, why: str | Exception) -> None:
        """Has all rows replaced, also by the next process unless the manifests are lost."""
        assert self._committed is not None, "there are rows to replace"
        self.damage = why if isinstance(why, str) else f"the lake cannot be read: {str(why).splitlines()[0]}"
        _log.error("%s differs from PostgreSQL, and is copied again: %s", label(*self._key), self.damage)
        self._shape, self.has_upkeep = replace(self._shape, oid=0), False
        try:
            self._commit_state(replace(self._committed, shape=self._shape))
        except FileNotFoundError:
            self.iceberg.forget_files()

    def new_columns(self, table: SourceTable) -> list[str]:
        """Returns the names of the columns that the lake does not have yet."""
        return new_columns(self._shape, table)

    def is_due(self, table: SourceTable) -> bool:
        """Whether the lake may differ from this table."""
        shape = follow(self._shape, self._origin, table)[0]
        return bool(self.backlog) or self._compares_all or shape != self._shape or self.has_uncommitted

    def claim(self, table: SourceTable) -> None:
        """Becomes the table's writer: commits a snapshot without changes, which refuses the next commit of any other writer.

        Then reads the index, which may take long. Raises: CommitFailedException.
        """
        assert self._rows is None, "it is not the writer yet"
        stays = follow(self._shape, self._origin, table)[1]
        if self.iceberg.loaded is None:
            self.iceberg.create(_properties(State(self._lake.lakebase, Shape(), Cursor(0, 0, 0))))
        if self.iceberg.loaded is not None:
            self._shape = replace(self._shape, last_field_id=self.iceberg.loaded.metadata.last_column_id)
        try:
            if self._committed is not None:
                self._commit_state(self._committed)
            if stays:
                self._rows = self._new_rows(list(self.iceberg.files().values()))
                return
        except _DAMAGE as error:
            self.copy_again(error)
        self._shape, self._rows = replace(self._shape, oid=0), self._new_rows([])

    def compare(self, source: Source, table: SourceTable, deadline: float) -> bool:
        """Brings the rows nearer to the session's snapshot. Returns whether they have reached it.

        Call `claim` first, and `mark` with all changes up to the snapshot. deadline: monotonic.
        """
        rows = self._follow(source, table)
        # A table that changes nearly as fast as it is compared would never be done.
        if not self.is_copying and 0 < self._compared < 2 * self._marked:
            self._chunks_min *= 2
        self._marked = self._compared = 0
        try:
            for done, (heap, blocks) in enumerate(self._chunks(table)):
                if done >= self._chunks_min and time.monotonic() >= deadline:
                    return False
                self._compare_blocks(source, table, rows, heap, blocks)
                for left in (self._unread, self._changed):
                    left.get(heap.file, BitMap()).difference_update(blocks)
                self._compared += len(blocks)
        finally:
            rows.finish_file()
        self._chunks_min, self._compared = 1, 0
        return True

    def publish(self, cursor: Cursor) -> None:
        """Commits the rows, which have reached the snapshot of this cursor. Raises: CommitFailedException."""
        if self.has_uncommitted:
            self._commit_rows(State(self._lake.lakebase, self._shape, cursor))
            self.has_upkeep, self.damage = True, ""

    def tidy(self, deadline: float) -> None:
        """Merges files until none needs it, or the time is up. Call it only while all rows are committed."""
        assert self._rows is not None, "only a writer has upkeep"
        assert self._committed is not None, "only a commit makes upkeep due"
        try:
            self.has_upkeep = self._rows.tidy(deadline)
        except _DAMAGE as error:
            self.copy_again(error)
            return
        if self._rows.is_changed:
            self._commit_rows(self._committed, Operation.REPLACE)

    def erase(self, deadline: float) -> int | None:
        """Removes the deleted values whose time has come. Needs no PostgreSQL, and no `claim`. Don't call it with open work.

        deadline: monotonic. Returns when to call it again, as Unix time in milliseconds; None if no such value is left.
        """
        table, period_ms = self.iceberg, self._lake.limits.erase_ms
        if not table.refresh():
            return now_ms() + period_ms
        if table.snapshot is not None and not table.is_own:
            return None
        times: list[int] = []
        for location in table.uncommitted_files():
            # A younger file may be that of a mirror that is about to be replaced by this one.
            if (due_ms := table.store.written_ms(location) + period_ms) <= now_ms():
                table.store.delete(location)
            else:
                times.append(due_ms)
        try:
            # Without an OID, all files are to be replaced anyway, and may be unreadable.
            times += self._rewrite_old_files(deadline) if self._shape.oid else []
        except _DAMAGE as error:
            self.copy_again(error)
            return now_ms() + period_ms
        table.sweep()
        if (replaced_ms := table.replaced_ms) is not None:
            # While the lakebase is awake, the sweep comes after `keepFor`. It is not woken as often as that.
            times.append(replaced_ms + max(self._lake.keep_ms, period_ms))
        return min(times, default=None)

    def _rewrite_old_files(self, deadline: float) -> list[int]:
        """Returns the times of the files that still have deleted values. A value is deleted later than its file was written."""
        assert self._committed is not None, "a shape with an OID comes from a commit"
        assert self.iceberg.loaded is not None, "a table with a state exists"
        lake, metadata = self._lake, self.iceberg.loaded.metadata
        schema = metadata.schema()
        fields = (field for it in metadata.schemas for field in it.fields if not field.name.startswith(OWN_PREFIX))
        dropped = [it for it in fields if it.field_id not in schema.field_ids]
        rows = self._rows or LakeRows(self.iceberg, self.iceberg.files().values(), None, lake.scratch, lake.limits)
        if self._schemas is None:
            rows.use_schema(schema, arrow_schema(schema))
        times: list[int] = []
        for number, location in rows.with_deleted_values(dropped).items():
            if rows.is_changed and time.monotonic() >= deadline:
                times.append(AT_ONCE)
            elif (due_ms := self.iceberg.store.written_ms(location) + lake.limits.erase_ms) <= now_ms():
                rows.rewrite([number])
            else:
                times.append(due_ms)
        if rows.is_changed:
            self._commit(Operation.REPLACE, schema, rows.files(), self._committed)
            rows.is_changed = False
        return times

    def checksum_of_lake(self) -> Checksum:
        """Reads all committed rows, without anything that this object remembers of the files."""
        assert self._schemas is not None, "`compare` comes first"
        table = self._lake.load(self._key)
        return checksum_of_lake(LakeFiles(table, table.files().values()).scan(self._schemas[1]))

    def _read_state(self) -> State | None:
        if self.iceberg.loaded is None:
            return None
        properties = self.iceberg.loaded.metadata.properties
        text = properties.get(_PROPERTY, "")
        try:
            state = _STATE.validate_json(text) if text else None
        except ValidationError:
            raise TableProblem(f"{self.iceberg.location} has an unreadable {_PROPERTY}: remove the table") from None
        if state is None or state.lakebase != self._lake.lakebase:
            owner = f"the lakebase {state.lakebase}" if state else "another program"
            raise TableProblem(f"{self.iceberg.location} is a table of {owner}: remove it, or write to another place")
        if properties.get(_CHECKSUM_PROPERTY) != str(crc32(text.encode())):
            # With a wrong digit in the cursor, changes would be skipped.
            _log.warning("%s is copied again: its property %s is damaged", label(*self._key), _PROPERTY)
            return State(state.lakebase, Shape(), state.cursor)
        if state.version == 1:
            _log.info("%s is copied again, since ClickHouse cannot read the files of format 1", label(*self._key))
            return State(state.lakebase, replace(state.shape, oid=0), state.cursor)
        # Files that another program has written do not name their rows' versions.
        return state if self.iceberg.is_own else replace(state, shape=replace(state.shape, oid=0))

    def _follow(self, source: Source, table: SourceTable) -> LakeRows:
        assert self._rows is not None, "`claim` comes first"
        shape, stays = follow(self._shape, self._origin, table)
        kept = {heap for heap, _ in shape.heaps.items() & self._shape.heaps.items()} if stays else set[int]()
        lengths = {it.file: source.blocks(it) for it in table.heaps if self._compares_all or it.file not in kept}
        if not stays:
            self._rows.close()
            self._rows, self._unread, self._changed = self._new_rows([]), {}, {}
            self._rows.is_changed = True
        for heap in self._shape.heaps.keys() - kept if stays else ():
            self._rows.drop_heap(heap)
            self._unread.pop(heap, None)
            self._changed.pop(heap, None)
        for heap, length in lengths.items():
            self._unread[heap] = BitMap(range(length)) | self._rows.blocks(heap)
        self._shape, self._schemas, self._compares_all = shape, schemas(shape, table), False
        self._rows.use_schema(*self._schemas)
        return self._rows

    def _chunks(self, table: SourceTable) -> Iterator[tuple[Heap, BitMap]]:
        for left in (self._unread, self._changed):
            for heap in table.heaps:
                yield from ((heap, it) for it in chunks(left.get(heap.file, BitMap()), self._lake.limits.chunk_blocks))

    def _compare_blocks(self, source: Source, table: SourceTable, rows: LakeRows, heap: Heap, blocks: BitMap) -> None:
        wanted = blocks
        if blocks.intersect(rows.blocks(heap.file)):
            wanted = rows.keep_only(heap.file, blocks, *source.versions(heap, blocks))
        for found in source.rows(heap, table.columns, wanted) if len(wanted) else ():
            rows.append(heap.file, found)

    def _new_rows(self, files: list[DataFile]) -> LakeRows:
        return LakeRows(self.iceberg, files, self._lake.index, self._lake.scratch, self._lake.limits)

    def _commit_state(self, state: State) -> None:
        """Commits a snapshot with the files of the last one."""
        assert self.iceberg.loaded is not None, "a table with a state exists"
        files = list(self.iceberg.files().values())
        self._commit(Operation.REPLACE, self.iceberg.loaded.metadata.schema(), files, state)

    def _commit_rows(self, state: State, operation: Operation | None = None) -> None:
        assert self._rows is not None, "only a writer commits"
        assert self._schemas is not None, "`compare` comes first"
        files = self._rows.files()
        self._commit(operation or self.iceberg.operation_to(files), self._schemas[0], files, state)
        self._rows.is_changed = False

    def _commit(self, operation: Operation, schema: Schema, files: list[DataFile], state: State) -> None:
        notes = {"lakebase.lsn": format_lsn(state.cursor.position)}
        self.iceberg.commit(operation, schema, files, notes, _properties(state))
        self._committed = state


def _properties(state: State) -> dict[str, str]:
    text = _STATE.dump_json(state)
    return {_PROPERTY: text.decode(), _CHECKSUM_PROPERTY: str(crc32(text))}
