"""Says when sleeping page servers have to run so that deleted data is erased in time (`docs/internals/erasure.md`).

Page servers erase by themselves, but only while they run, and not in their first ten minutes. So the status records their last
pass, and from that follows the earliest time at which the history can pass another write.
"""

from lakebase_operator.api.client_status import Erasure
from lakebase_operator.api.cluster import HISTORY_MS_DEFAULT, HISTORY_SIZE_MS_MAX
from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.draft import Draft

ERASE_AFTER_MS = 43_200_000
"""Half the deadline. Page servers start this long after their last pass, or after the history has passed a write."""
UPKEEP_MS = 2_700_000
"""A run counts once it has lasted this long. Page servers give up history and remove garbage only after ten minutes, and the
scratch objects of a killed compute after forty."""
PASS_MS_MAX = 3 * 3_600_000
"""Page servers that have not finished their pass after this long may sleep, and try again after `ERASE_AFTER_MS`."""
_LAST_COMMIT_MS = 300_000
"""The primary's last commit is at most this much later than the beginning of the sleep, by the primary's clock."""


def is_erasure_due(draft: Draft) -> bool:
    """Whether the page servers of a sleeping lakebase have to run."""
    due_ms = _due_ms(draft)
    return due_ms is not None and draft.observed.now_ms >= due_ms


def note_erasure(draft: Draft) -> None:
    """Records the page servers' passes, also while computes run: a sleep may begin at any time."""
    stored = draft.stored
    if draft.spec.compute.storage_sleep_after is None:
        draft.note(erasure=None)
    elif stored.erasure is None or stored.restore is not None:
        # Nothing is known yet of the state that a restore or an undo leads to.
        draft.note(erasure=Erasure(tried_ms=stored.erasure.tried_ms if stored.erasure else draft.observed.now_ms))
    elif not stored.is_storage_asleep:
        _note_pass(draft, stored.erasure)


def note_wake(draft: Draft) -> None:
    """If all earlier writes are erased, notes that the next ones begin now. Call it when a compute is woken."""
    if draft.stored.erasure is not None and _due_ms(draft) is None:
        draft.note(erasure=draft.stored.erasure.but(since_ms=draft.observed.now_ms))


def page_servers_running_ms(draft: Draft) -> int:
    """How long all page servers have been running."""
    members = (draft.observed.members.get(page_server(draft.name, grant.shard)) for grant in draft.stored.shards)
    return min((member.running_ms if member is not None else 0 for member in members), default=0)


def _due_ms(draft: Draft) -> int | None:
    """When the next pass is due; None while computes run, and once all that was written before the sleep is erased."""
    state, sleep = draft.stored.erasure, draft.stored.sleep
    if state is None or sleep is None or not draft.stored.is_asleep:
        return None
    if state.is_behind:
        return state.tried_ms + ERASE_AFTER_MS
    if state.since_ms > sleep.since_ms + _LAST_COMMIT_MS:
        return None
    wal_bytes = max(parse_lsn(draft.stored.commit_lsn), parse_lsn(sleep.commit_lsn)) - parse_lsn(state.lsn)
    keeps_ms = _kept_ms(draft, by_size=wal_bytes <= draft.spec.retention.history_size)
    return max(state.tried_ms, state.since_ms + keeps_ms) + ERASE_AFTER_MS


def _kept_ms(draft: Draft, *, by_size: bool) -> int:
    """The age at which the history passes a write. by_size: the write is within `historySize` of the end of the WAL."""
    return max(draft.spec.retention.history or HISTORY_MS_DEFAULT, HISTORY_SIZE_MS_MAX if by_size else 0)


def _note_pass(draft: Draft, state: Erasure) -> None:
    reports = [report for grant in draft.stored.shards if (report := draft.owner_of(grant).report)]
    if not reports or len(reports) < len(draft.stored.shards):
        return
    first, now_ms, running_ms = reports[0], draft.observed.now_ms, page_servers_running_ms(draft)
    horizon, erased = first.horizon_lsn or 0, min(report.erased_lsn or 0 for report in reports)
    has_advanced, is_due = erased > parse_lsn(state.lsn), is_erasure_due(draft)
    # The horizon may move on during a long pass. The other shards have caught up once they are where the first one got.
    has_caught_up = erased >= horizon or (has_advanced and erased >= (first.erased_lsn or 0))
    if running_ms >= UPKEEP_MS and (has_caught_up if is_due else has_advanced):
        since_ms = state.since_ms
        if erased >= horizon:
            passed_ms = now_ms - PASS_MS_MAX - _kept_ms(draft, by_size=True) if is_due else 0
            since_ms = max(since_ms, first.history_begins_ms, passed_ms)
        draft.note(
            erasure=Erasure(tried_ms=now_ms, lsn=format_lsn(erased), since_ms=since_ms, is_behind=erased < horizon)
        )
        return
    # Those of an older engine do not erase.
    cannot = any(report.lost_layers or report.erased_lsn is None for report in reports)
    if is_due and (cannot or min(running_ms, now_ms - (_due_ms(draft) or 0)) >= PASS_MS_MAX):
        state = state.but(tried_ms=now_ms)
        text = "the page servers have not erased all deleted data, and try again in 12 hours"
        draft.event("ErasureIncomplete", text, warning=True)
    draft.note(erasure=state.but(is_behind=True) if horizon > parse_lsn(state.lsn) else state)
