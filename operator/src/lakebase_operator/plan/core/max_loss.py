"""The order in which `spec.backup.maxLoss` takes effect: first all computes obey it, then the stream promises it to a standby.

The engine makes a change of the value safe (`engine/crates/backup-stream/src/lease.rs`). A removal frees the computes at once,
since it is the way out while the stream cannot be written.
"""

from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.seal import SILENT_MS_MAX, has_stream


def obeyed_limit_ms(draft: Draft) -> int:
    """The limit that computes get; 0 if there is none."""
    state, backup = draft.stored.stream, draft.spec.backup
    if state is not None and state.sealed_by:
        # The spec in effect has no backup any more, but commits that are held must not be released before the fence stands.
        return state.max_loss_ms
    return (backup.max_loss or 0) if backup is not None and has_stream(draft) else 0


def promised_limit_ms(draft: Draft, before_ms: int) -> int:
    """The limit that the shipper gets. It stays `before_ms` until every compute that could be the primary has the new one."""
    limit_ms, stored, members = obeyed_limit_ms(draft), draft.stored, draft.observed.members
    # A compute that is yet to start reads the limit first.
    running = [it.name for it in stored.computes if it.name in members and members[it.name].running]
    reports = [draft.compute(name) for name in {*running, stored.primary}]
    if not limit_ms or any(it is not None and not it.max_loss_ms for it in reports):
        return 0
    return limit_ms if all(it is not None and it.max_loss_ms == limit_ms for it in reports) else before_ms


def why_commits_wait(draft: Draft) -> str:
    """Why the primary holds commits back because of the limit; empty if it does not."""
    last = draft.observed.computes.get(draft.stored.primary)
    return last.report.commits_held if last and last.report and last.silent_ms < SILENT_MS_MAX else ""
