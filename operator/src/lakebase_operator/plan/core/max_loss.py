"""The order in which `spec.backup.maxLoss` takes effect: first all computes obey it, then the stream promises it to a standby.

The engine makes a change of the value safe (`engine/crates/backup-stream/src/lease.rs`). A removal frees the computes at once,
since it is the way out while the stream cannot be written.
"""

from lakebase_operator.api.status import RestorePhase
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.seal import SILENT_MS_MAX, has_stream


def obeyed_limit_ms(draft: Draft) -> int:
    """The limit that computes get; 0 if there is none."""
    state, backup = draft.stored.stream, draft.spec.backup
    if state is not None and state.sealed_by:
        # The spec in effect has no backup any more, but commits that are held must not be released before the fence stands.
        return state.max_loss_ms
    return (backup.max_loss or 0) if backup is not None and has_stream(draft) and not is_limit_deferred(draft) else 0


def is_limit_deferred(draft: Draft) -> bool:
    """Whether this is a promoted standby whose own stream has never been current, and so has promised nothing."""
    return draft.stored.standby is not None and draft.stored.standby.is_limit_deferred


def successor_lacks_limit(draft: Draft) -> bool:
    """Whether the primary that a restore has just made main is yet to obey a limit that the stream may promise.

    It got none earlier, since the shipper lends only to its own log. With an engine that lacks the field, nothing is promised.
    """
    stored, limit_ms = draft.stored, obeyed_limit_ms(draft)
    if stored.restore is None or stored.restore.phase is not RestorePhase.FENCE or not stored.primary:
        return False
    report, is_promised = draft.compute(stored.primary), stored.stream is not None and stored.stream.may_promise
    return bool(limit_ms) and is_promised and (report is None or report.max_loss_ms != limit_ms)


def promised_limit_ms(draft: Draft, before_ms: int) -> int:
    """The limit that the shipper gets. It stays `before_ms` until every compute that could be the primary has the new one."""
    limit_ms, stored, members = obeyed_limit_ms(draft), draft.stored, draft.observed.members
    if successor_lacks_limit(draft):
        # It has no clients yet.
        return before_ms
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


def holds_for_removed_limit(draft: Draft) -> bool:
    """Whether the primary holds commits back for a limit that is no longer declared."""
    return bool(why_commits_wait(draft)) and not obeyed_limit_ms(draft)
