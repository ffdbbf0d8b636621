"""Follows a lakebase that was restored from a backup until it has copied all layers, and needs the backup no longer."""

from lakebase_operator.api.backup_status import Borrowing
from lakebase_operator.plan.cluster.branch_list import metadata_server
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.storage_costs import PROGRESS_MS


def note_borrowing(draft: Draft, _log: Log) -> None:
    """Notes how much is left to copy. Call it before `roll_out`."""
    known, now_ms = draft.stored.borrowing, draft.observed.now_ms
    if draft.spec.bootstrap.restore is None or (known is not None and known.bytes == 0):
        return
    last = draft.observed.page_servers.get(metadata_server(draft))
    if last is None or last.now is None:
        return
    left = last.now.borrowed_bytes
    problem = last.now.borrowing_trouble[:REASON_CHARACTERS] if left else ""
    # The end restarts the page servers, which must not hold up the first start of PostgreSQL.
    if left is None or (left == 0 and draft.is_unprepared):
        return
    is_news = known is None or (
        (left, problem) != (known.bytes, known.problem) and abs(now_ms - known.at_ms) >= PROGRESS_MS
    )
    if is_news or left == 0:
        draft.note(borrowing=Borrowing(bytes=left, at_ms=now_ms, problem=problem))
    if left == 0:
        draft.event("RestoreCopied", "all data is copied: the lakebase needs neither the backup nor its keys any more")


def reads_backup(draft: Draft) -> bool:
    """Whether page servers may have to read layers from the backup. Those of branches and successors share these layers."""
    restore, known = draft.spec.bootstrap.restore, (draft.lender if draft.borrows else draft.status).borrowing
    if restore is None:
        return False
    return not restore.copy_first if known is None else known.bytes > 0
