"""Notes that work which grows with the data is advancing. Time limits of such work count from `status.progressMs`."""

from lakebase_operator.plan.core.draft import Draft

NOTE_MS = 30_000
"""Progress is written to the status at most this often."""


def note_progress(draft: Draft) -> None:
    """Moves `status.progressMs` while a page server loads or fetches layers."""
    is_advancing = any(it.is_advancing and it.still_ms < NOTE_MS for it in draft.whole.progress.values())
    if is_advancing and draft.since_ms(draft.stored.progress_ms) >= NOTE_MS:
        draft.note(progress_ms=draft.observed.now_ms)


def last_progress_ms(draft: Draft, began_ms: int) -> int:
    """When work that began at this time was last seen to advance. A time from a clock that was ahead does not count."""
    progress_ms = draft.status.progress_ms
    return max(began_ms, progress_ms) if progress_ms <= draft.observed.now_ms else began_ms
