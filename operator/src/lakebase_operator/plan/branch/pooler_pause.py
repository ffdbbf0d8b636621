"""Pauses the poolers around a planned change of the primary, so that their clients wait between transactions instead of failing.

A recipe calls `pause_poolers` in each round until it may go on. `keep_pause` runs after all recipes, and plans the calls.
"""

from lakebase_operator.api.client_status import PauseState
from lakebase_operator.api.pooler import PoolMode
from lakebase_operator.api.proxy import PoolerState
from lakebase_operator.api.status import FailoverPhase, RestorePhase
from lakebase_operator.plan.client_model import PausePooler, ProxyReport, ResumePooler
from lakebase_operator.plan.core.computes import is_leaving, is_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import EnsureMember
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import Role

WAIT_MS_MAX = 5000
"""A change waits this long for open transactions, and then breaks them. The pod of an evicted primary waits 8 s."""
PAUSE_MS_MAX = 30_000
"""The poolers are resumed after this long, even if the change is stuck. Their proxies then tell clients why. An upgrade
adds its own limit.
"""
RENEW_MS = 3000
"""The key of a pause changes this often, which repeats the call. A pooler resumes by itself after 10 s without one."""

_HOLDING = (PoolerState.PAUSING, PoolerState.PAUSED)


def pause_poolers(draft: Draft) -> bool:
    """Asks for a pause. Returns whether the change may go on: no pooler has an open transaction, or the wait is over."""
    if not _can_pause(draft):
        return True
    pause, poolers = draft.stored.pause, _poolers(draft)
    draft.wants_pause = True
    if pause is None or _has_lapsed(draft, pause):
        draft.note(pause=PauseState(started_ms=draft.observed.now_ms, is_repeated=pause is not None))
    elif draft.since_ms(pause.started_ms) >= WAIT_MS_MAX or all(_is_paused(it, pause) for it in poolers.values()):
        return True
    draft.wait("the change of the primary waits for the poolers' transactions to end")
    return False


def pause_for_restart(draft: Draft, primary: Manifest) -> bool:
    """`pause_poolers`, once the platform has accepted the primary's next process: clients must not wait for a refusal."""
    pause = draft.stored.pause
    if pause is not None and not _key(draft, pause) and _serving(draft):
        # The pause has expired and the primary still serves: let `keep_pause` drop it, and begin anew.
        return False
    if pause is None and _can_pause(draft):
        trial = EnsureMember(primary, draft.observed.members[primary.name].instance)
        if not draft.is_done(trial):
            draft.do(trial)
            draft.wait(f"{primary.name}: restart waits for a check that it can start again")
            return False
    return pause_poolers(draft)


def keep_pause(draft: Draft) -> None:
    """Keeps the poolers paused while a change is wanted or under way, and resumes them after it."""
    pause, serving = draft.stored.pause, _serving(draft)
    stays_fenced = draft.stored.is_fenced and (draft.spec.fenced or draft.stored.sleep is not None)
    if pause is not None and not draft.wants_pause and (serving or stays_fenced):
        draft.note(pause=None)
        pause = None
    key = _key(draft, pause)
    for name, last in _poolers(draft).items():
        report = last.now
        if report is None or report.pooler is None:
            continue
        if key and report.pooler.pause != key:
            draft.do(PausePooler(name, key))
        elif not key and report.pooler.state in _HOLDING:
            # A proxy without a target holds the pooler's connections, but one with an old target would let them fail.
            target = (report.route or draft.observed.endpoints).read_write
            # Until the switch, readers would connect to the promoted replica, and then be reset.
            if not serving or target == serving or not (target or draft.spec.has_read_pooler):
                draft.do(ResumePooler(name))


def _can_pause(draft: Draft) -> bool:
    declared = draft.spec.pooler
    # In session mode a pause would wait for all clients to disconnect.
    if declared is None or declared.mode is PoolMode.SESSION:
        return False
    return draft.has_clients and bool(_poolers(draft))


def _has_lapsed(draft: Draft, pause: PauseState) -> bool:
    """Whether the wait of a first pause is over while a pooler is not known to hold its clients."""
    is_held = all(
        it.report and it.report.pooler and it.report.pooler.state in _HOLDING for it in _poolers(draft).values()
    )
    return not is_held and not pause.is_repeated and draft.since_ms(pause.started_ms) >= WAIT_MS_MAX


def _key(draft: Draft, pause: PauseState | None) -> str:
    """The key that the poolers are to have now; empty if they are to serve."""
    restore = draft.stored.restore
    limit_ms = PAUSE_MS_MAX + (restore.upgrade.limit_ms if restore and restore.upgrade else 0)
    if pause is None or draft.since_ms(pause.started_ms) >= limit_ms:
        return ""
    return f"{pause.started_ms}-{draft.since_ms(pause.started_ms) // RENEW_MS}"


def _is_paused(last: LastReport[ProxyReport], pause: PauseState) -> bool:
    pooler = last.now.pooler if last.now else None
    return pooler is not None and pooler.state is PoolerState.PAUSED and pooler.pause.startswith(f"{pause.started_ms}-")


def _serving(draft: Draft) -> str:
    """The compute that takes writes after this plan; empty while a change is under way."""
    status = draft.status
    if status.restore is not None and status.restore.phase in (RestorePhase.COMMIT, RestorePhase.FENCE):
        return ""
    if status.failover is not None:
        return status.failover.target if status.failover.phase is FailoverPhase.SWITCH else ""
    serves = is_primary(draft.compute(status.primary), status.term) and not is_leaving(draft, status.primary)
    return status.primary if serves else ""


def _poolers(draft: Draft) -> dict[str, LastReport[ProxyReport]]:
    """The poolers that may have clients. One that has been silent for long would only keep the others' clients waiting."""
    found: dict[str, LastReport[ProxyReport]] = {}
    for name, member in sorted(draft.observed.members.items()):
        if member.role is not Role.POOLER or not member.running or member.start_problem:
            continue
        last = draft.observed.proxies.get(name) or LastReport[ProxyReport]()
        pooler = last.report.pooler if last.report else None
        # An operator that has just started has no report yet.
        may_serve = pooler is None or pooler.state in (PoolerState.SERVING, *_HOLDING)
        if may_serve and last.silent_ms < draft.spec.failover.detection:
            found[name] = last
    return found
