"""Keeps the states that restores have left: each is fenced, so that it never acknowledges another commit, until it expires."""

from lakebase_operator.api.branch_status import KeptState
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.plan.branch_model import BranchList
from lakebase_operator.plan.cluster.branch_list import current_list
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log, observe_log
from lakebase_operator.plan.core.storage_costs import steady_size
from lakebase_operator.plan.model import Fence


def keep_states(draft: Draft, _log: Log) -> None:
    """Brings `status.kept` in line with the branch list and the time, and fences the kept logs."""
    stored, found = draft.stored, current_list(draft)
    restore = stored.restore
    if found is not None:
        _follow_list(draft, found)
    if found is not None and not draft.granted:
        _expire(draft)
    if draft.granted:
        return
    starting = restore.branch if restore is not None else ""
    kept = tuple(state if state.branch == starting else _fence(draft, state, found) for state in stored.kept)
    is_new_term = [state.term for state in kept] != [state.term for state in stored.kept]
    (draft.grant if is_new_term else draft.note)(kept=kept)


def log_of(draft: Draft, branch: str) -> Log:
    """The log of another state of this lakebase."""
    return observe_log(draft.observed, draft.identity.but(branch=branch), None)


def _follow_list(draft: Draft, found: BranchList) -> None:
    """Takes up the states that a lost status did not know, and removes those of restores that never took effect."""
    stored = draft.stored
    known = {found.main, *stored.removing, *(state.branch for state in stored.kept)}
    known |= {stored.restore.branch} if stored.restore is not None else set()
    unknown = [listed for listed in found.branches if not listed.name and listed.branch not in known]
    # A state gets its time of expiry when it is left, so one without has never served.
    left = sorted((listed for listed in unknown if listed.expires_ms), key=lambda listed: -listed.expires_ms)
    # A status from a backup does not know that a state has served again since, and is kept for longer.
    staying = tuple(
        state.but(until_ms=max(state.until_ms, listed.expires_ms))
        for state in stored.kept
        if (listed := found.get(state.branch)) is not None
    )
    if unknown or staying != stored.kept:
        draft.grant(
            kept=(*staying, *(KeptState(branch=listed.branch, until_ms=listed.expires_ms) for listed in left)),
            removing=(*stored.removing, *(listed.branch for listed in unknown if not listed.expires_ms)),
        )


def _expire(draft: Draft) -> None:
    stored, restore = draft.stored, draft.stored.restore
    busy = (restore.branch, restore.from_branch) if restore is not None else ()
    expired = [it for it in stored.kept if it.until_ms <= draft.observed.now_ms and it.branch not in busy]
    if expired:
        draft.grant(
            kept=tuple(state for state in stored.kept if state not in expired),
            removing=(*stored.removing, *(state.branch for state in expired)),
        )
    for state in expired:
        draft.event("KeptStateExpired", f"{state.branch} is removed: no undo can return to it any more")


def _fence(draft: Draft, state: KeptState, found: BranchList | None) -> KeptState:
    """Fences a kept log. Returns the state with a new term if its own lets a writer in, or else with the log's end."""
    listed, log = found.get(state.branch) if found is not None else None, log_of(draft, state.branch)
    state = state.but(alone_bytes=steady_size(state.alone_bytes, listed.alone_bytes if listed else None))
    if not log.majority_answers():
        return state
    reports = [acceptor.log for acceptor in log.acceptors.values()]
    if log.term > state.term or any(it.term == state.term and it.writer != NOBODY for it in reports):
        return state.but(term=log.term + 1, end_of_log="", has_subscriptions=True)
    for acceptor in log.acceptors.values():
        if acceptor.log.term < state.term:
            draft.do(Fence(acceptor.name, acceptor.log.identity, state.term, NOBODY))
    if state.end_of_log or not log.is_fenced(state.term, NOBODY):
        return state
    # An acknowledged commit is on a majority, and so on one of the fenced safekeepers.
    end = max(report.flush_lsn for report in reports if report.term == state.term)
    return state.but(end_of_log=format_lsn(end))
