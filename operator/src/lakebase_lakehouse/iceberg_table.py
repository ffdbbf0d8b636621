"""One table in Iceberg: its current files, the commit of a snapshot, and the removal of what no snapshot needs.

pyiceberg's own writers replace whole files, so snapshots with position deletes are put together here from its parts. Knows
nothing about PostgreSQL, or about what is in the files.
"""

import io
import logging
import re
import time
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    ManifestContent,
    ManifestEntry,
    ManifestEntryStatus,
    ManifestFile,
    ManifestWriterV2,
    read_manifest_list,
    write_manifest_list,
)
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC
from pyiceberg.schema import Schema
from pyiceberg.table import update
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import Operation, Snapshot, SnapshotSummaryCollector, Summary
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER

from lakebase_lakehouse.catalogs import VERSIONS_KEPT, Catalog, CatalogRefused, Key, Loaded, location_of
from lakebase_lakehouse.history import History
from lakebase_lakehouse.store import Store, StoreFailed

_log = logging.getLogger("lakebase.lakehouse")

_MANIFEST_FILES = 32
"""A manifest with so many files is written again only when one of them goes."""
_OWNER, _OWNER_NOTE = "lakebase.files", "first-copy"
_PROPERTIES = {
    "write.metadata.previous-versions-max": str(VERSIONS_KEPT),
    "write.metadata.delete-after-commit.enabled": "true",
}


class _ManifestWriter(ManifestWriterV2):
    @property
    def _meta(self) -> dict[str, str]:
        """The specification requires `schema-id`, which pyiceberg leaves out."""
        return {**super()._meta, "schema-id": str(self._schema.schema_id), "content": self.content().name.lower()}


class _DeleteManifestWriter(_ManifestWriter):
    def content(self) -> ManifestContent:
        return ManifestContent.DELETES


class IcebergTable:
    """A table as it was loaded, and as this object has changed it. After an error, load it again."""

    def __init__(self, store: Store, catalog: Catalog, key: Key, keep_ms: int) -> None:
        self._catalog, self._key, self._keep_ms = catalog, key, keep_ms
        self.loaded = catalog.load(key)
        """None until `create` or the first commit."""
        self.store = store.of_table(self.loaded.metadata.location) if self.loaded else store
        self._manifests: dict[ManifestFile, list[ManifestEntry]] | None = None
        self._has_lost_files = False
        self._uncommitted: list[str] = []
        # The metadata with which nothing was left for a later sweep.
        self._swept = ""

    @property
    def exists(self) -> bool:
        """Whether the catalog shows the table."""
        return self.loaded is not None and bool(self.loaded.location)

    @property
    def location(self) -> str:
        """The table's directory."""
        return self.loaded.metadata.location if self.loaded else location_of(self.store, self._key)

    @property
    def snapshot(self) -> Snapshot | None:
        """The current snapshot."""
        return self.loaded.metadata.current_snapshot() if self.loaded else None

    def create(self, state: Mapping[str, str]) -> None:
        """Has a REST catalog prepare the table, before anything is uploaded. state: properties for the time until a commit."""
        properties = {**_PROPERTIES, **state, _OWNER: _new_owner()}
        try:
            self.loaded = self._stage(properties)
        except CatalogRefused:
            # Glue and S3 Tables cannot stage. Any other cause is refused once more.
            self.loaded = self._catalog.create(self._key, properties, staged=False)
        self.store = self.store.of_table(self.location)

    def _stage(self, properties: Mapping[str, str]) -> Loaded | None:
        try:
            return self._catalog.create(self._key, properties, staged=True)
        except CatalogRefused:
            if not self.store.new_input(self._note).exists():
                raise
        # Lakekeeper wants an empty directory, and an earlier first copy has not ended.
        for location, _ in self._own_files():
            self.store.delete(location)
        self.store.delete(self._note)
        del self._owner
        return self._catalog.create(self._key, properties, staged=True)

    @property
    def _note(self) -> str:
        return f"{self.location}/{_OWNER_NOTE}"

    @cached_property
    def _owner(self) -> str:
        """Begins the names of this table's files. An earlier table of the same directory may live on under another name."""
        if self.loaded is not None and self.exists:
            if self.store.can_delete:
                self.store.delete(self._note)
            return self.loaded.metadata.properties[_OWNER]
        # All attempts at a first copy share it, so that a sweep finds what they have left.
        fresh = _new_owner().encode()
        self.store.put(self._note, io.BytesIO(fresh), if_absent=True)
        if not re.fullmatch(rb"[0-9a-f]{12}", owner := self.store.get(self._note)):
            self.store.put(self._note, io.BytesIO(owner := fresh))
        return owner.decode()

    def forget_files(self) -> None:
        """Has the next commit begin without files. For a snapshot whose manifests are lost."""
        self._manifests, self._has_lost_files = {}, True

    def files(self) -> dict[str, DataFile]:
        """Returns the data files and delete files of the current snapshot, by location."""
        entries = (entry for entries in self._current().values() for entry in _live(entries))
        return {entry.data_file.file_path: entry.data_file for entry in entries}

    def new_location(self, directory: str, suffix: str) -> str:
        """Names a file for the next commit. The name has that commit's sequence number, and no other commit may add the file."""
        name = f"{self._owner}-{self._next_sequence():010}-{uuid.uuid4().hex}.{suffix}"
        self._uncommitted.append(f"{self.location}/{directory}/{name}")
        return self._uncommitted[-1]

    def operation_to(self, files: Collection[DataFile]) -> Operation:
        """Names a change of rows that leads to these files. Readers of a stream of changes follow only `append`."""
        present, wanted = self.files(), {it.file_path for it in files}
        added = {it.content for it in files if it.file_path not in present}
        if wanted.issuperset(present) and added <= {DataFileContent.DATA} and not self._has_lost_files:
            return Operation.APPEND
        return Operation.OVERWRITE if DataFileContent.DATA in added else Operation.DELETE

    def commit(
        self,
        operation: Operation,
        schema: Schema,
        files: Collection[DataFile],
        notes: Mapping[str, str],
        state: Mapping[str, str],
    ) -> None:
        """Makes a snapshot of exactly these files, unless the table has another one than this object knows.

        notes: for the snapshot's summary. state: for the table's properties, which also get the snapshot's ID.

        Raises: CommitFailedException.
        """
        parent, sequence, snapshot_id = self.snapshot, self._next_sequence(), uuid.uuid4().int >> 65
        parent_id, is_new = parent and parent.snapshot_id, not self.exists
        updates = self._creation() if is_new else []
        known = self.loaded.metadata.schemas if self.loaded else []
        schema_id = next((it.schema_id for it in known if it == schema), None)
        if schema_id is None:
            schema_id = max((it.schema_id for it in known), default=-1) + 1
            added = update.AddSchemaUpdate(schema=Schema(*schema.fields, schema_id=schema_id))
            # A new table needs a schema before its partitions and its order.
            place = len(updates) if known else 2
            updates[place:place] = [added, update.SetCurrentSchemaUpdate()]
        elif self.loaded is not None and schema_id != self.loaded.metadata.current_schema_id:
            updates.append(update.SetCurrentSchemaUpdate.model_validate({"schema-id": schema_id}))
        schema = Schema(*schema.fields, schema_id=schema_id)
        summary = self._summary(schema, files)
        manifests = self._write_manifests(schema, files, snapshot_id, sequence)
        listing = self.store.new_output(self.new_location("manifests", "avro"))
        with write_manifest_list(2, listing, snapshot_id, parent_id, sequence, "deflate") as writer:
            # For an empty table, pyiceberg would write an Avro block without records, which DuckDB 2.0 refuses.
            if manifests:
                writer.add_manifests(list(manifests))
        snapshot = Snapshot.model_validate(
            {
                "snapshot-id": snapshot_id,
                "parent-snapshot-id": parent_id,
                "sequence-number": sequence,
                # Readers refuse a history that goes back in time.
                "timestamp-ms": max(now_ms(), self.loaded.metadata.last_updated_ms if self.loaded else 0),
                "manifest-list": listing.location,
                "schema-id": schema_id,
                "summary": Summary(operation, **summary, **notes),
            }
        )
        main = {"ref-name": MAIN_BRANCH, "type": SnapshotRefType.BRANCH, "snapshot-id": snapshot_id}
        updates += [
            update.AddSnapshotUpdate(snapshot=snapshot),
            update.SetSnapshotRefUpdate.model_validate(main),
            update.SetPropertiesUpdate(updates={**state, "lakebase.snapshot": str(snapshot_id)}),
        ]
        try:
            self._commit([*updates, *self._history().expiry(now_ms(), self._keep_ms)])
        except CatalogRefused:
            # No sweep takes these before a later commit succeeds, and each attempt would add as many.
            for location in self._uncommitted if self.store.can_delete else ():
                self.store.delete(location)
            raise
        self._manifests, self._has_lost_files, self._uncommitted = manifests, False, []
        if is_new:
            self.store.delete(self._note)

    @property
    def is_own(self) -> bool:
        """Whether the current snapshot is the one that the properties describe, and so none that another program has made."""
        noted = self.loaded.metadata.properties.get("lakebase.snapshot") if self.loaded else None
        return self.snapshot is not None and noted == str(self.snapshot.snapshot_id)

    def refresh(self) -> bool:
        """Loads the metadata again, in which somebody may have tagged a snapshot. False if the table has changed, or is gone."""
        newest = self._catalog.load(self._key)
        if newest is None or self.loaded is None or not self.exists:
            return newest is None and not self.exists
        if newest.metadata.current_snapshot_id != self.loaded.metadata.current_snapshot_id:
            return False
        self.loaded = newest
        return True

    def sweep(self) -> None:
        """Expires snapshots, and deletes the files that none needs. Call `refresh` first.

        History is linear, and a file that has left never returns. So a file whose commit is not after the oldest snapshot is
        garbage unless that snapshot has it. No clock is needed, and no writer loses a file that it may yet commit.
        """
        if self.loaded is None or self.snapshot is None or self._swept == self.loaded.location:
            return
        if expiry := self._history().expiry(now_ms(), self._keep_ms):
            self._commit(expiry)
        history = self._history()
        if self.store.can_delete:
            needed = set(self._locations(self.snapshot.manifest_list))
            try:
                for listing in history.protecting - {self.snapshot.manifest_list}:
                    needed.update(self._locations(listing))
            except FileNotFoundError:
                _log.warning("%s: an old snapshot has lost a manifest; no file goes until it expires", self.location)
                return
            for location, sequence in self._own_files():
                if sequence <= history.marks[0].sequence and location not in needed:
                    self.store.delete(location)
        self._catalog.forget_old_versions(self._key)
        self._swept = self.loaded.location if len(history.marks) == 1 else ""

    @property
    def replaced_ms(self) -> int | None:
        """When the oldest snapshot that keeps its files was replaced; None if that is the current one."""
        return next((it.made_ms for it in self._history().marks[1:]), None)

    def uncommitted_files(self) -> list[str]:
        """Returns the locations of the files that were written for the next commit, which no sweep deletes before that."""
        if not self.store.can_delete or not (self.exists or self.store.new_input(self._note).exists()):
            return []
        return [location for location, sequence in self._own_files() if sequence >= self._next_sequence()]

    def _own_files(self) -> Iterator[tuple[str, int]]:
        """Yields the location of each file, and the sequence number that it was written for."""
        own = re.compile(rf"/(?:data|manifests)/{self._owner}-(\d+)-[^/]+$")
        return ((it, int(found[1])) for it in self.store.names(self.location) if (found := own.search(it)))

    def _history(self) -> History:
        return History(self.loaded and self.loaded.metadata)

    def _commit(self, updates: Sequence[update.TableUpdate]) -> None:
        needed: list[update.TableRequirement] = [update.AssertCreate()]
        if self.loaded is not None and self.exists:
            main = {"ref": MAIN_BRANCH, "snapshot-id": self.snapshot and self.snapshot.snapshot_id}
            needed = [update.AssertTableUUID(uuid=self.loaded.metadata.table_uuid)]
            needed.append(update.AssertRefSnapshotId.model_validate(main))
        try:
            self.loaded = self._catalog.commit(self._key, self.loaded, needed, updates)
        except CommitFailedException:
            if self.exists and self._catalog.load(self._key) is None:
                raise StoreFailed(f"{self.location} was removed, and is copied again") from None
            raise

    def _creation(self) -> list[update.TableUpdate]:
        """The updates that make a table, as it was staged if it was. Each `Set` takes what was added last."""
        staged = self.loaded and self.loaded.metadata
        return [
            update.AssignUUIDUpdate(uuid=staged.table_uuid if staged else uuid.uuid4()),
            update.UpgradeFormatVersionUpdate.model_validate({"format-version": 2}),
            *([update.AddSchemaUpdate(schema=staged.schema()), update.SetCurrentSchemaUpdate()] if staged else []),
            update.AddPartitionSpecUpdate(spec=UNPARTITIONED_PARTITION_SPEC),
            update.SetDefaultSpecUpdate(),
            update.AddSortOrderUpdate.model_validate({"sort-order": UNSORTED_SORT_ORDER}),
            update.SetDefaultSortOrderUpdate(),
            update.SetLocationUpdate(location=self.location),
            update.SetPropertiesUpdate(updates={**_PROPERTIES, _OWNER: self._owner}),
        ]

    def _next_sequence(self) -> int:
        return self.loaded.metadata.next_sequence_number() if self.loaded else 1

    def _current(self) -> dict[ManifestFile, list[ManifestEntry]]:
        if self._manifests is None:
            self._manifests = self._read(self.snapshot.manifest_list) if self.snapshot else {}
        return self._manifests

    def _read(self, listing: str) -> dict[ManifestFile, list[ManifestEntry]]:
        manifests = read_manifest_list(self.store.new_input(listing))
        return {manifest: manifest.fetch_manifest_entry(self.store, discard_deleted=False) for manifest in manifests}

    def _locations(self, listing: str) -> Iterator[str]:
        yield listing
        for manifest, entries in self._read(listing).items():
            yield manifest.manifest_path
            yield from (entry.data_file.file_path for entry in _live(entries))

    def _write_manifests(
        self, schema: Schema, files: Collection[DataFile], snapshot_id: int, sequence: int
    ) -> dict[ManifestFile, list[ManifestEntry]]:
        """Keeps the full manifests of which all files stay, so the work follows the changes and not the table."""
        wanted, present = {file.file_path for file in files}, self.files()
        manifests: dict[ManifestFile, list[ManifestEntry]] = {}
        entries: list[ManifestEntry] = []
        for manifest, old in self._current().items():
            if sum(entry.data_file.file_path in wanted for entry in _live(old)) == len(old) >= _MANIFEST_FILES:
                manifests[manifest] = old
                continue
            for entry in _live(old):
                if entry.data_file.file_path in wanted:
                    status, by, file = ManifestEntryStatus.EXISTING, entry.snapshot_id, entry.data_file
                else:
                    status, by, file = ManifestEntryStatus.DELETED, snapshot_id, _without_values(entry.data_file)
                entries.append(_entry(status, by, entry.sequence_number, file))
        entries += [
            _entry(ManifestEntryStatus.ADDED, snapshot_id, sequence, it) for it in files if it.file_path not in present
        ]
        entries.sort(key=lambda entry: entry.status == ManifestEntryStatus.DELETED)
        for is_data, kind in ((True, _ManifestWriter), (False, _DeleteManifestWriter)):
            alike = [entry for entry in entries if (entry.data_file.content == DataFileContent.DATA) == is_data]
            for part in (alike[start : start + _MANIFEST_FILES] for start in range(0, len(alike), _MANIFEST_FILES)):
                output = self.store.new_output(self.new_location("manifests", "avro"))
                with kind(UNPARTITIONED_PARTITION_SPEC, schema, output, snapshot_id, "deflate") as writer:
                    for entry in part:
                        writer.add_entry(entry)
                manifest = writer.to_manifest_file()
                manifest.sequence_number = sequence
                manifest.min_sequence_number = min((it.sequence_number or 0 for it in _live(part)), default=sequence)
                manifests[manifest] = part
        return manifests

    def _summary(self, schema: Schema, files: Collection[DataFile]) -> dict[str, str]:
        """The usual figures, from which planners estimate."""
        collector, present, wanted = SnapshotSummaryCollector(), self.files(), {it.file_path: it for it in files}
        for location in wanted.keys() - present.keys():
            collector.add_file(wanted[location], schema)
        for location in present.keys() - wanted.keys():
            collector.remove_file(present[location], schema)
        data = [it.record_count for it in files if it.content == DataFileContent.DATA]
        totals = {
            "total-data-files": len(data),
            "total-delete-files": len(files) - len(data),
            "total-records": sum(data),
            "total-position-deletes": sum(it.record_count for it in files) - sum(data),
            "total-equality-deletes": 0,
            "total-files-size": sum(it.file_size_in_bytes for it in files),
        }
        return collector.build() | {name: str(count) for name, count in totals.items()}


def _live(entries: Sequence[ManifestEntry]) -> Iterator[ManifestEntry]:
    return (entry for entry in entries if entry.status != ManifestEntryStatus.DELETED)


def _entry(status: ManifestEntryStatus, snapshot_id: int | None, sequence: int | None, file: DataFile) -> ManifestEntry:
    return ManifestEntry.from_args(
        status=status, snapshot_id=snapshot_id, sequence_number=sequence, file_sequence_number=sequence, data_file=file
    )


def _without_values(file: DataFile) -> DataFile:
    """The entry of a removed file stays until the next commit, and its bounds may be those of a column that is now left out."""
    kept = ("content", "file_path", "file_format", "partition", "record_count", "file_size_in_bytes")
    return DataFile.from_args(**{name: getattr(file, name) for name in kept})


def _new_owner() -> str:
    return uuid.uuid4().hex[:12]


def now_ms() -> int:
    """Returns Unix time in milliseconds."""
    return time.time_ns() // 1_000_000
