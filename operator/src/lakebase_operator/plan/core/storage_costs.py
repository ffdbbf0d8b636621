"""Notes what history and branches cost. Such figures change all the time, and each change would be a write of the status."""

from lakebase_operator.api.branch_status import History
from lakebase_operator.api.quantities import format_size, spell_duration
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.reports import PageServerReport

PROGRESS_MS = 5_000
"""The progress of a copy is written to the status at most this often."""
_SIZE_STEP_BYTES_MIN = 1 << 20
_SEGMENT_BYTES = 16 << 20
_ARCHIVED_BYTES_MAX = 16 << 30
"""The archive has whole segments, and at most this much of the history (`docs/formats/object-store.md`)."""


def steady_size(known: int | None, found: int | None) -> int | None:
    """The size for the status: the known one, until the one that was found differs by a quarter and by a MiB."""
    if known is None or found is None:
        return found if known is None else known
    return found if abs(found - known) > max(known // 4, _SIZE_STEP_BYTES_MIN) else known


def note_history(draft: Draft) -> None:
    """Notes how far the history reaches, and its size, once all page servers have reported."""
    polled = [draft.observed.page_servers.get(page_server(draft.name, shard.shard)) for shard in draft.stored.shards]
    reports = [last.report for last in polled if last is not None and last.report is not None]
    if not reports or len(reports) < len(polled):
        return
    start_lsn = draft.observed.description.start_lsn if draft.observed.description is not None else 0
    size = sum(report.history_bytes for report in reports)
    wal = max(_archived_bytes(report, start_lsn) for report in reports)
    if (known := draft.stored.history) is not None:
        size, wal = steady_size(known.size_bytes, size) or 0, steady_size(known.wal_bytes, wal) or 0
    # Exact and rounded up, since people restore to this time. With a day of history it moves every ten minutes at most.
    begins_ms = -(-max(report.history_begins_ms for report in reports) // 1000) * 1000
    draft.note(history=History(begins_ms=begins_ms, size_bytes=size, wal_bytes=wal, keeps=_keeps(draft, reports)))


def _archived_bytes(report: PageServerReport, start_lsn: int) -> int:
    """start_lsn: where the log begins. After a restore the history begins earlier, in layers alone."""
    if report.horizon_lsn is None:
        return 0
    segments = report.ingested_lsn // _SEGMENT_BYTES - max(report.horizon_lsn, start_lsn) // _SEGMENT_BYTES
    return min(max(segments, 0) * _SEGMENT_BYTES, _ARCHIVED_BYTES_MAX)


def _keeps(draft: Draft, reports: list[PageServerReport]) -> str:
    declared = draft.spec.retention
    period_ms = min(report.history_period_ms or declared.history or 0 for report in reports)
    if period_ms:
        return spell_duration(period_ms)
    return f"only {format_size(declared.history_size)} of WAL, until the engine is upgraded"
