"""Answers requests for a preview, a restore, an undo or an upgrade. `phases.py` goes on with the last three."""

from lakebase_operator.api.branch_status import RestoreAnswer, RestoreKind
from lakebase_operator.api.point_in_time import format_time, parse_moment
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import Bootstrap, Grants, RestorePhase, RestoreState, Topic
from lakebase_operator.naming import shard_of
from lakebase_operator.plan.branch.migrations import await_migrations
from lakebase_operator.plan.branch.shard_maps import next_free_shard
from lakebase_operator.plan.branch_model import FoundMoment
from lakebase_operator.plan.cluster.branch_point import Impossible, NotYet, find_moment, obstacle, time_of
from lakebase_operator.plan.cluster.membership import lent_safekeepers
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import next_compute
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import REQUEST_MS_MAX, refuse
from lakebase_operator.plan.model import RESTORE_REQUESTS, Request, RequestKind
from lakebase_operator.plan.operations.restore.kept_states import log_of
from lakebase_operator.plan.operations.restore.saved_restores import last_left_ms
from lakebase_operator.plan.operations.restore.upgrade import begin_upgrade
from lakebase_operator.resources.site import Role

KEPT_MAX = 50
"""Most kept states. Each has a log on the safekeepers."""


def take_up_request(draft: Draft, log: Log) -> None:
    """Answers, begins, refuses or postpones the pending request, if it is about a restore."""
    request = draft.observed.request
    if request is None or request.kind not in RESTORE_REQUESTS:
        return
    if request.id == draft.stored.last_request:
        _answer_skipped(draft, request)
        return
    result = _refusal(draft, request) or obstacle(draft, log) or await_migrations(draft, request)
    if result is None and request.kind is RequestKind.UPGRADE:
        result = begin_upgrade(draft, log, request, _first_free_shard(draft))
    elif result is None:
        result = _undo(draft, request) if request.kind is RequestKind.UNDO else _restore(draft, log, request)
    if isinstance(result, Impossible):
        refuse(draft, request, result.why)
    elif isinstance(result, NotYet):
        draft.wait(f"waits for {result.why or 'the page server to find the moment'}", Topic.RESTORE, result.failed_call)


def new_successor(draft: Draft, branch: str) -> Grants:
    """The first grants of a state that is to serve: the lakebase's safekeepers, and one compute."""
    identity = draft.identity.but(branch=branch)
    return Grants(identity=identity, safekeepers=lent_safekeepers(draft), computes=(next_compute(draft),))


def _answer_skipped(draft: Draft, request: Request) -> None:
    """Answers a request that was skipped when the status was rebuilt (`rebuild_status.py`): the requester still waits."""
    stored = draft.stored
    if all(
        known is None or known.request != request.id
        for known in (stored.restore_answer, stored.restore, *stored.restores)
    ):
        why = (
            "the status was lost meanwhile, and does not say whether it was done: look at the data before you ask again"
        )
        refuse(draft, request, why)


def _refusal(draft: Draft, request: Request) -> Impossible | None:
    stored = draft.stored
    if request.mistake:
        return Impossible(request.mistake)
    if draft.kind is Kind.NAMED:
        return Impossible("a branch is not restored in place: make a branch of it at that moment")
    if why := held_by(draft, Work.BEGIN_RESTORE):
        return Impossible(why)
    if request.from_branch not in ("", draft.identity.branch):
        return Impossible("another restore has taken effect meanwhile: look at the data before you ask again")
    if 0 < request.asked_ms < draft.observed.now_ms - REQUEST_MS_MAX:
        asked, now = format_time(request.asked_ms), format_time(draft.observed.now_ms)
        return Impossible(f"it was asked at {asked} and has not begun by {now}: ask again, and check the clocks")
    if request.kind is not RequestKind.UNDO and len(stored.kept) >= KEPT_MAX:
        return Impossible(
            f"{KEPT_MAX} earlier states are kept, which is the most: wait until one expires, or make a branch"
        )
    return None


def _restore(draft: Draft, log: Log, request: Request) -> Impossible | NotYet | None:
    try:
        moment = parse_moment(request.to)
    except ValueError as error:
        return Impossible(str(error))
    found = find_moment(draft, log, moment, request.id)
    if not isinstance(found, FoundMoment):
        return found
    if request.kind is RequestKind.PREVIEW:
        draft.note(last_request=request.id, restore_answer=_preview(draft, request, found))
        return None
    first = _first_free_shard(draft)
    restore = RestoreState(
        kind=RestoreKind.RESTORE,
        phase=RestorePhase.BRANCH,
        request=request.id,
        from_branch=draft.identity.branch,
        branch=draft.observed.fresh_ids[0],
        lsn=format_lsn(found.lsn),
        at_ms=time_of(moment, found),
        first_shard=first,
        started_ms=draft.observed.now_ms,
        phase_started_ms=draft.observed.now_ms,
    )
    draft.grant(last_request=request.id, restore=restore, first_free_shard=first + len(draft.stored.shards))
    draft.event("RestoreStarted", f"to {restore.lsn}; clients go on with the present state until that one is ready")
    return None


def _first_free_shard(draft: Draft) -> int:
    """Page servers are named by their shards' numbers, and those of both states run side by side."""
    servers = [name for name, member in draft.whole.members.items() if member.role is Role.PAGE_SERVER]
    return max([next_free_shard(draft.stored), *(shard_of(name) + 1 for name in servers)])


def _preview(draft: Draft, request: Request, found: FoundMoment) -> RestoreAnswer:
    return RestoreAnswer(
        request=request.id,
        branch=draft.identity.branch,
        lsn=format_lsn(found.lsn),
        commit_ms=found.commit_ms,
        newest_lsn=format_lsn(found.newest_lsn),
        newest_commit_ms=found.newest_commit_ms,
        commits_after=found.commits_after,
    )


def _undo(draft: Draft, request: Request) -> Impossible | NotYet | None:
    stored = draft.stored
    state = next((state for state in stored.kept if request.to in ("", state.branch)), None)
    if state is None:
        which = f"the state {request.to} is not kept" if request.to else "no earlier state is kept"
        return Impossible(f"{which}: a restore can be undone only for retention.undoFor")
    if not log_of(draft, state.branch).majority_answers():
        return NotYet("a majority of the safekeepers that have the WAL of the kept state")
    leaving = [name for name in draft.whole.members if name not in draft.observed.members]
    if leaving or not state.end_of_log:
        return NotYet("the processes from before the last restore to be removed")
    successor = new_successor(draft, state.branch).but(bootstrap=Bootstrap(log_created=True))
    restore = RestoreState(
        kind=RestoreKind.UNDO,
        phase=RestorePhase.START,
        request=request.id,
        from_branch=draft.identity.branch,
        branch=state.branch,
        lsn=state.end_of_log,
        at_ms=max(state.left_ms, last_left_ms(stored.restores, state.branch)),
        successor=successor.but(term=state.term, fenced_term=state.term),
        started_ms=draft.observed.now_ms,
        phase_started_ms=draft.observed.now_ms,
    )
    draft.grant(last_request=request.id, restore=restore)
    draft.event(
        "UndoStarted", f"to the state {state.branch}; clients go on with the present state until that one is ready"
    )
    return None
