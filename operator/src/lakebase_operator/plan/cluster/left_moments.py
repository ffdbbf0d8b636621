"""Finds the moments that a restore or an undo has cut out of the serving state's history.

Page servers would answer for such a moment with the rows of another one, so restores, branches and exports ask here first.
"""

from collections.abc import Iterable

from lakebase_operator.api.branch_status import RestoreKind, RestoreRecord
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log

RECORDS_MAX = 100
"""With this many records of restores, earlier ones may be missing, and a time before the oldest is refused."""


def why_time_is_left(status: ClusterStatus, unix_ms: int) -> str:
    """Why the serving state lacks this time, or may lack it, and what to do. Empty if the state has it.

    An empty answer means nothing while `status.lacks_restores` is set.
    """
    named, records = format_time(unix_ms), done(status.restores)
    if any(it.lacks_earlier and unix_ms < it.left_ms for it in records):
        return f"{named} may have been left by a restore whose record was lost with the status: name an LSN"
    if (record := _restore_that_left(status, unix_ms)) is not None:
        return _advice(status, named, record, f"a time up to {format_time(record.at_ms)}" if record.at_ms else "")
    if len(records) >= RECORDS_MAX and unix_ms < records[-1].left_ms and all(it.at_ms != unix_ms for it in records):
        return f"{named} is before the last {RECORDS_MAX} restores, and an earlier one may have left it: name an LSN"
    return ""


def why_position_is_left(draft: Draft, log: Log, lsn: Lsn) -> str:
    """Like `why_time_is_left`, for a position."""
    record = _restore_that_skipped(draft, log, lsn)
    return "" if record is None else _advice(draft.stored, format_lsn(lsn), record)


def done(records: Iterable[RestoreRecord]) -> tuple[RestoreRecord, ...]:
    """The records of the restores and undos that have taken effect."""
    return tuple(record for record in records if not record.problem)


def _advice(status: ClusterStatus, named: str, record: RestoreRecord, last: str = "") -> str:
    kind = record.word
    text = f"{named} belongs to a state that was left by the {kind} of {format_time(record.finished_ms)}"
    if any(state.branch == record.from_branch for state in status.kept):
        return f"{text}: go back to that state with restore --undo first"
    last = last or f"an LSN up to {record.lsn}"
    return f"{text}, and is not kept any more: name {last}, or a moment after that {kind}"


def _restore_that_skipped(draft: Draft, log: Log, lsn: Lsn) -> RestoreRecord | None:
    """The restore that went back to before this position, and whose new log begins behind it."""
    branch, description = draft.identity.branch, draft.observed.description
    segment_bytes = max(acceptor.log.segment_bytes for acceptor in log.acceptors.values())
    for record in draft.stored.restores:
        if record.problem or record.kind is not RestoreKind.RESTORE or record.branch != branch:
            continue
        at, branch = parse_lsn(record.lsn), record.from_branch
        if lsn <= at:
            continue
        if description is not None and description.identity.branch == record.branch:
            return record if lsn < description.start_lsn else None
        # The log of an earlier state began with the next segment at the earliest.
        return record if lsn // segment_bytes == at // segment_bytes else None
    return None


def _restore_that_left(status: ClusterStatus, time_ms: int) -> RestoreRecord | None:
    """The restore or undo that has cut this time out of the present state's history. Clients saw another state then."""
    branch = status.identity.branch if status.identity else ""
    for record in status.restores:
        if record.problem or record.branch != branch:
            continue
        # Nothing was committed during an upgrade.
        if record.at_ms < time_ms < record.left_ms and not record.upgraded_to:
            return record
        if record.kind is RestoreKind.RESTORE:
            branch = record.from_branch
    return None
