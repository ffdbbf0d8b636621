"""Reports the logical replication slots. The engine keeps them, so there is nothing to decide."""

from lakebase_operator.api.quantities import format_size
from lakebase_operator.api.slot_status import SLOTS_VALID, SlotStatus
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.core.storage_costs import steady_size

_LISTED_MAX = 20
"""The status lists this many slots: the invalid ones, then those that hold the most WAL. The metrics have more."""
_STEP_BYTES = 16 << 20
"""Sizes are rounded down to this, so that a consumer that keeps up causes no writes of the status."""
_AHEAD_OF_WAL = "ahead_of_wal"
"""PostgreSQL lets a consumer confirm any position, such as one from before a restore, and sends it nothing up to there."""
_CAUSES = {
    "wal_removed": "has lost its WAL, of which it kept more than max_slot_wal_keep_size",
    "idle_timeout": "had no consumer for longer than idle_replication_slot_timeout",
    "rows_removed": "has lost rows of the catalogs while it was on a replica",
    "wal_level_insufficient": "was on a replica while wal_level was below logical",
    _AHEAD_OF_WAL: "skips changes, since its consumer has confirmed a position beyond the end of the WAL",
}


def note_slots(draft: Draft, _log: Log) -> None:
    """Notes the primary's slots. Without a primary, as in a sleep, the last ones stay."""
    report = draft.compute(draft.stored.primary)
    if report is None or report.slots is None or not is_primary(report, draft.stored.term):
        return
    known = {slot.name: slot for slot in draft.stored.slots or ()}

    def behind(lsn: int, before: int) -> int:
        return steady_size(before, max(0, report.commit_lsn - lsn) // _STEP_BYTES * _STEP_BYTES) or 0

    found: list[SlotStatus] = []
    for slot in report.slots:
        before = known.get(slot.name, SlotStatus(name=slot.name))
        if slot.restart_lsn is None or slot.confirmed_lsn > report.commit_lsn > 0:
            reason = slot.invalidation_reason if slot.restart_lsn is None else _AHEAD_OF_WAL
            found.append(SlotStatus(name=slot.name, is_valid=False, invalidation_reason=reason))
            if before.is_valid:
                draft.event("SlotInvalid", f"the replication {_text(found[-1])}", warning=True)
        else:
            lag, held = behind(slot.confirmed_lsn, before.lag_bytes), behind(slot.restart_lsn, before.held_bytes)
            found.append(SlotStatus(name=slot.name, lag_bytes=lag, held_bytes=held))
    found.sort(key=lambda slot: (slot.is_valid, -slot.held_bytes, slot.name))
    draft.note(slots=tuple(found[:_LISTED_MAX]) or None)


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    """The condition `SlotsValid`; none without slots."""
    if not (slots := draft.status.slots):
        return []
    is_valid = all(slot.is_valid for slot in slots)
    return [Condition.of(SLOTS_VALID, is_valid, "Valid" if is_valid else "SlotInvalid", "; ".join(map(_text, slots)))]


def _text(slot: SlotStatus) -> str:
    if not slot.is_valid:
        cause = _CAUSES.get(slot.invalidation_reason or "", "cannot be read any more")
        return f"slot {slot.name} {cause}: drop it, and start its consumer from a new copy"
    lag, held = (
        format_size(size) if size else f"under {format_size(_STEP_BYTES)}" for size in (slot.lag_bytes, slot.held_bytes)
    )
    return f"slot {slot.name} is {lag} behind and keeps {held} of WAL"


SLOTS = Reporter(conditions=_conditions)
