"""Names, for people, what keeps data that was deleted in the database (`docs/operations/copies-and-deletion.md`)."""

from collections.abc import Iterable, Iterator

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.cluster import HISTORY_MS_DEFAULT, HISTORY_SIZE_MS_MAX
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import format_size, spell_duration
from lakebase_operator.plan.core.draft import Draft

_NAMED_MAX = 5
"""This many holders of one kind are named, and the others counted."""
_WITH_DATA = (BranchState.MAKING, BranchState.MADE, BranchState.UNCLAIMED)


def note_holders(draft: Draft) -> None:
    """Notes the holders of deleted data. Call it after the rest of the status is decided."""
    if (history := draft.status.history) is None:
        return
    retention, keeps = draft.spec.retention, history.keeps
    if (retention.history or HISTORY_MS_DEFAULT) < HISTORY_SIZE_MS_MAX:
        longest, size = spell_duration(HISTORY_SIZE_MS_MAX), format_size(retention.history_size)
        keeps += f", or up to {longest} until {size} of WAL has followed"
    draft.note(deleted_data_in=(f"the history ({keeps})", *_holders(draft)))


def _holders(draft: Draft) -> Iterator[str]:
    """Yields all but the history."""
    status = draft.status
    if status.origin is not None:
        yield f"what this branch got from {status.origin.parent}, until the branch is deleted"
    # The oldest first: they keep what has been deleted for the longest time.
    branches = sorted((it for it in status.branches if it.state in _WITH_DATA), key=lambda it: it.at_ms)
    yield from _some((f"branch {it.name}{_period(it.at_ms, it.expires_ms)}" for it in branches), "branches")
    yield from _some((f"a kept state{_period(it.left_ms, it.until_ms)}" for it in status.kept), "kept states")
    if status.backup is not None:
        yield f"the backups in {status.backup.url}"
    if status.stream is not None:
        yield "their stream, and any standby"
    yield from _some((f"slot {it.name}" for it in status.slots or () if it.is_valid), "slots")
    if draft.spec.lakehouse is not None and status.origin is None:
        yield "the lakehouse"
    for name, last in sorted(draft.observed.page_servers.items()):
        if last.report is not None and last.report.lost_layers:
            yield f"{name}, which cannot erase while it lacks data files"


def _period(at_ms: int, until_ms: int) -> str:
    parts = [f"{word} {format_time(unix_ms)}" for word, unix_ms in (("as of", at_ms), ("until", until_ms)) if unix_ms]
    return f" ({', '.join(parts)})" if parts else ""


def _some(holders: Iterable[str], plural: str) -> list[str]:
    named = list(holders)
    return named if len(named) <= _NAMED_MAX + 1 else [*named[:_NAMED_MAX], f"{len(named) - _NAMED_MAX} more {plural}"]
