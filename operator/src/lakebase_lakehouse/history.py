"""Which snapshots of a table readers see, and which older ones only keep their files from being removed. Pure.

Readers see the newest snapshots, without a gap. A query that runs may still read an older one, so a few of those are noted in a
property until `keepFor` is over.
"""

import json
import re
from contextlib import suppress
from dataclasses import dataclass

from pydantic import TypeAdapter, ValidationError
from pyiceberg.table import update
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot, SnapshotLogEntry, Summary

from lakebase_lakehouse.upkeep import expired, first_shown

_PROPERTY = "lakebase.retired"
_RETIRED = TypeAdapter(dict[str, int])
"""The times of snapshots, by the name of their list of manifests."""
_NAME = re.compile(r"[0-9a-f]{12}-(\d+)-[0-9a-f]+\.avro")
_EXPIRED = "/manifests/the-snapshot-of-this-time-has-expired.avro"
"""Does not exist. Readers put the name into their error."""


@dataclass(frozen=True)
class Mark:
    """A snapshot whose files, and those of all later ones, stay."""

    sequence: int
    made_ms: int
    manifest_list: str
    snapshot_id: int | None
    """None if readers do not see it any more."""


class History:
    """The snapshots of one version of the metadata."""

    def __init__(self, metadata: TableMetadata | None) -> None:
        self._current = metadata and metadata.current_snapshot_id
        self._retired: dict[str, int] = {}
        self._tagged: list[Mark] = []
        self.marks: list[Mark] = []
        """The snapshots that may expire, and the current one, oldest first."""
        if metadata is None:
            return
        # After damage, files go early, as with a shorter `keepFor`.
        with suppress(ValidationError):
            self._retired = _RETIRED.validate_json(metadata.properties.get(_PROPERTY, "{}"))
        for name, made_ms in self._retired.items():
            if found := _NAME.fullmatch(name):
                self.marks.append(Mark(int(found[1]), made_ms, f"{metadata.location}/manifests/{name}", None))
        tagged = {ref.snapshot_id for ref in metadata.refs.values()} - {self._current}
        for it in metadata.snapshots:
            mark = Mark(it.sequence_number or 0, it.timestamp_ms, it.manifest_list, it.snapshot_id)
            (self._tagged if it.snapshot_id in tagged else self.marks).append(mark)
        self.marks.sort(key=lambda it: it.sequence)

    @property
    def protecting(self) -> set[str]:
        """The lists of manifests of the oldest snapshot, and of those that somebody has tagged."""
        return {it.manifest_list for it in (*self.marks[:1], *self._tagged)}

    def expiry(self, now_ms: int, keep_ms: int) -> list[update.TableUpdate]:
        """Returns the updates that remove snapshots; none if all stay."""
        gone = expired([it.made_ms for it in self.marks], now_ms, keep_ms)
        left = [
            it for place, it in enumerate(self.marks) if place not in gone or (it.snapshot_id or 0) == self._current
        ]
        shown = {it.sequence for it in (*left, *self._tagged) if it.snapshot_id is not None}
        if not shown:
            return []
        first = first_shown(shown)
        stays = {self._current, *(it.snapshot_id for it in left if it.sequence >= first)}
        # One for each: older servers refuse a list.
        updates: list[update.TableUpdate] = [
            update.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": [it.snapshot_id]})
            for it in self.marks
            if it.snapshot_id is not None and it.snapshot_id not in stays
        ]
        names = {it.manifest_list.rpartition("/")[2]: it.made_ms for it in left if it.sequence < first}
        if (retired := {name: made_ms for name, made_ms in names.items() if _NAME.fullmatch(name)}) != self._retired:
            updates.append(update.SetPropertiesUpdate(updates={_PROPERTY: json.dumps(retired)}))
        return updates


def with_stand_ins(metadata: TableMetadata) -> TableMetadata:
    """Adds a snapshot that cannot be read where expired ones were.

    For a time before all snapshots, DuckDB would return no rows. For one behind an old tag, readers would return the tag's.
    """
    made_ms = {0: 0} | {it.sequence_number or 0: it.timestamp_ms for it in metadata.snapshots}
    stand_ins = [
        Snapshot.model_validate(
            {
                "snapshot-id": sequence + 1,
                "sequence-number": sequence + 1,
                "timestamp-ms": made + 1,
                "manifest-list": metadata.location + _EXPIRED,
                "schema-id": metadata.current_schema_id,
                "summary": Summary(Operation.REPLACE),
            }
        )
        for sequence, made in made_ms.items()
        if sequence + 1 not in made_ms and sequence < max(made_ms)
    ]
    entries = [SnapshotLogEntry.model_validate(it.model_dump()) for it in stand_ins]
    log = sorted([*entries, *metadata.snapshot_log], key=lambda it: it.timestamp_ms)
    return metadata.model_copy(update={"snapshots": [*stand_ins, *metadata.snapshots], "snapshot_log": log})


def without_stand_ins(metadata: TableMetadata) -> TableMetadata:
    """Undoes `with_stand_ins`."""
    real = [it for it in metadata.snapshots if not it.manifest_list.endswith(_EXPIRED)]
    log = [it for it in metadata.snapshot_log if any(it.snapshot_id == snapshot.snapshot_id for snapshot in real)]
    return metadata.model_copy(update={"snapshots": real, "snapshot_log": log})
