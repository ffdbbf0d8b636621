"""Notes what history and branches cost. Such figures change all the time, and each change would be a write of the status."""

from lakebase_operator.api.branch_status import History
from lakebase_operator.naming import page_server
from lakebase_operator.plan.draft import Draft

PROGRESS_MS = 5_000
"""The progress of a copy is written to the status at most this often."""
_SIZE_STEP_BYTES_MIN = 1 << 20
_BEGIN_STEP_MS = 3_600_000


def steady_size(known: int | None, found: int | None) -> int | None:
    """The size for the status: the known one, until the one that was found differs by a quarter and by a MiB."""
    if known is None or found is None:
        return found if known is None else known
    return found if abs(found - known) > max(known // 4, _SIZE_STEP_BYTES_MIN) else known


def note_history(draft: Draft) -> None:
    """Notes how far a history that is declared by time reaches, and its size, once all page servers have reported."""
    declared = draft.spec.retention.history
    if declared is None:
        draft.note(history=None)
        return
    polled = [draft.observed.page_servers.get(page_server(draft.name, shard.shard)) for shard in draft.stored.shards]
    reports = [last.report for last in polled if last is not None and last.report is not None]
    if not reports or len(reports) < len(polled):
        return
    known, size = draft.stored.history, sum(report.history_bytes for report in reports)
    begins_ms = reports[0].history_begins_ms
    if known is not None:
        size = steady_size(known.size_bytes, size) or 0
        begins_ms = begins_ms if abs(begins_ms - known.begins_ms) >= _BEGIN_STEP_MS else known.begins_ms
    draft.note(history=History(begins_ms=begins_ms, size_bytes=size))
