"""Decides when the restarts that wait begin, and says whether they get on. `plan/branch/rollout.py` carries them out.

A rollout begins with the write that makes the status hold the declared values (`held.py`). Until it has ended with healthy
members, further changes do not wait, since one of them may be the cure.
"""

from lakebase_operator import naming
from lakebase_operator.api.maintenance import NOW, Held, MaintenanceStatus, Rollout
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import Refusal
from lakebase_operator.plan.branch.rollout import first_unhealthy
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import cannot_start, has_primary
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.progress import last_progress_ms
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import pending_request, refuse
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.plan.operations.maintenance.held import (
    SIZE,
    changes_between,
    declared_values,
    held_values,
    restarting_parts,
)
from lakebase_operator.resources.member_manifest import digest
from lakebase_operator.resources.site import Role

STALLED_MS_MAX = 900_000
"""A rollout that finishes no member for this long has failed."""
TROUBLE_MS_MAX = 60_000
"""The same while a member cannot start. A pod that waits a moment for its node is no failure."""
_TROUBLES = ("CannotStart", "StartFails", "ComputeFailed", "PostgresCheckFailed")
_MISSING = ("SafekeeperMissing", "AgentUnreachable", "ObjectStorageFails")
"""These two: reasons of `Degraded`. A lakebase with any of them takes no turn, since its rollout would stop all others."""
_RESTART = "the requested restart"
_SECTIONS = {
    Role.COMPUTE: "compute",
    Role.POOLER: "pooler",
    Role.SAFEKEEPER: "safekeepers",
    Role.PAGE_SERVER: "page_servers",
}
"""The key of `HeldSpec.others` that has the memory and disk sizes of each role."""


def begin_rollout(draft: Draft, log: Log) -> None:
    """Takes up or cancels a request for a restart, and lets the changes go ahead that may. Call it after `roll_out`."""
    state, fleet = draft.stored.maintenance or MaintenanceStatus(), draft.observed.fleet
    held = wanted = None
    if draft.kind is Kind.MAIN:
        held = held_values(draft.as_written, draft.stored, fleet)
        wanted = declared_values(draft.as_written, draft.stored, fleet)
        draft.note(started_with=None if draft.spec.maintenance else restarting_parts(draft.as_written, draft.stored))
    requested, is_urgent = state.requested, False
    if request := pending_request(draft, RequestKind.RESTART):
        draft.note(last_request=request.id)
        requested, is_urgent = request.id, request.to == NOW
    elif request := pending_request(draft, RequestKind.CANCEL_RESTART):
        _cancel(draft, request, requested)
        requested = ""
    obstacle, until = ("", "") if is_urgent else _obstacle(draft)
    # A lakebase that is being made has no clients, and may need the change to get through. A rebuilt status has no attempts.
    is_new = draft.is_bootstrapping and draft.stored.bootstrap.import_attempts > 0
    rollout, begun, waiting, wants_turn = state.rollout, list[str](), list[str](), False
    engine_image = rollout.engine_image if rollout else ""
    is_repair = False
    if held is not None and wanted is not None:
        repaired = _with_repairs(draft, held, wanted)
        is_repair, held = repaired != held, _with_harmless_changes(draft, repaired, wanted)
        wants_turn = not obstacle and held.engine_image != wanted.engine_image and _is_well(draft, log)
        has_turn = not fleet.has_turns or (wants_turn and fleet.has_turn) or (is_urgent and not fleet.stopped_by)
        takes_engine = is_new or bool(engine_image) or (has_turn and not obstacle)
        taken = Held(engine_image=wanted.engine_image if takes_engine else held.engine_image, spec=wanted.spec)
        if obstacle and not is_new and rollout is None:
            taken = held
        begun, waiting = list(changes_between(held, taken)), list(changes_between(taken, wanted))
        if taken.engine_image != held.engine_image:
            engine_image = taken.engine_image
        held, wants_turn = taken, wants_turn and not takes_engine
    if draft.postponed:
        is_resized = all(draft.observed.members[name].resize for name in draft.postponed)
        change = SIZE if is_resized else "a change of the computes' pods"
        (waiting if obstacle else begun).extend({change} - {*waiting, *begun})
    if requested:
        (waiting if obstacle else begun).append(_RESTART)
    if begun or is_repair:
        # This plan has compared the members with the former values, and commands must not take its status for the end.
        draft.differences = (*(draft.differences or ()), "restarts are about to begin")
    if (begun and not is_new) or _RESTART in begun:
        mark = digest(requested) if _RESTART in begun else rollout.mark if rollout else ""
        rollout = Rollout(engine_image=engine_image, mark=mark, progress_ms=draft.observed.now_ms)
        draft.event("RolloutStarted", f"members restart for {', '.join(begun)}"[:MESSAGE_CHARACTERS])
    _note(
        draft,
        MaintenanceStatus(
            held=held,
            requested=requested if obstacle else "",
            waiting=tuple(waiting),
            waits_for=(obstacle or _turn(draft, wants_turn=wants_turn)) if waiting else "",
            until=until if waiting else "",
            wants_turn=wants_turn,
            rollout=rollout,
        ),
    )


def follow_rollout(draft: Draft, log: Log) -> None:
    """Ends the rollout, or notes its progress or its failure. Call it after all recipes that restart members."""
    state, stored = draft.status.maintenance, draft.stored
    if state is None or (rollout := state.rollout) is None or draft.differences is None:
        return
    if stored.maintenance is None or (stored.maintenance.held, stored.maintenance.rollout) != (state.held, rollout):
        return
    lines = [line for line in draft.differences if line.partition(" ")[0] in draft.observed.members]
    is_served = stored.failover is None and (stored.is_fenced or has_primary(draft))
    unhealthy = "" if stored.is_without_safekeepers else first_unhealthy(draft, log)
    if not lines and is_served and not unhealthy:
        _note(draft, state.but(rollout=None))
        draft.event("RolloutFinished", "all members run as declared")
    elif rollout.remaining is None or len(lines) < rollout.remaining:
        progress = rollout.but(remaining=len(lines), progress_ms=draft.observed.now_ms, problem="")
        _note(draft, state.but(rollout=progress))
    elif not rollout.problem:
        trouble = next(filter(None, map(stored.reason, _TROUBLES)), None)
        since_ms = rollout.progress_ms if trouble else last_progress_ms(draft, rollout.progress_ms)
        if draft.since_ms(since_ms) >= (TROUBLE_MS_MAX if trouble else STALLED_MS_MAX):
            cause = next(iter((*draft.waiting, *lines)), f"{unhealthy or 'the primary'} is not back")
            problem = (trouble.message if trouble else cause)[:MESSAGE_CHARACTERS]
            _note(draft, state.but(rollout=rollout.but(problem=problem)))
            draft.event("RolloutFailed", problem, warning=True)


def _cancel(draft: Draft, request: Request, requested: str) -> None:
    """Answers both requests: the command that asked for the restart may still wait for it."""
    if requested:
        draft.note(last_request=request.id, refusal=Refusal(request=requested, problem="it was cancelled"))
    else:
        refuse(draft, request, "no restart waits any more")


def _obstacle(draft: Draft) -> tuple[str, str]:
    """What keeps a rollout from beginning, and the time at which the window opens if it is that; both empty if nothing does."""
    window, now_ms = draft.spec.maintenance, draft.observed.now_ms
    if window is not None and (opens_ms := window.opens_ms(now_ms)) > now_ms:
        return f"the maintenance window, which opens at {format_time(opens_ms)}", format_time(opens_ms)
    return held_by(draft, Work.BEGIN_ROLLOUT), ""


def _with_repairs(draft: Draft, held: Held, wanted: Held) -> Held:
    """What is held, with the declared sizes of each role that has a member that cannot start: they may be the cure.

    This begins no rollout, which would take all other changes along. Computes count only while no primary serves.
    """
    if (old := held.spec) is None or (new := wanted.spec) is None:
        return held
    failing = {
        _SECTIONS.get(member.role)
        for name, member in draft.observed.members.items()
        if member.start_problem or member.quick_ends or cannot_start(draft.compute(name))
        if member.role is not Role.COMPUTE or not draft.stored.holds("Available")
    }
    cures = {section: values for section, values in new.others.items() if section in failing}
    return held.but(spec=old.but(others={**old.others, **cures}))


def _with_harmless_changes(draft: Draft, held: Held, wanted: Held) -> Held:
    """What is held, with the declared values that restart nothing: a size that all computes have, and TLS if it is on anyway."""
    if (old := held.spec) is None or (new := wanted.spec) is None:
        return held
    if old.parameters == new.parameters and not draft.has_other_pods:
        old = old.but(compute_resources=new.compute_resources)
    if "ssl" in draft.site.postgres_parameters:
        old = old.but(has_tls=new.has_tls)
    return held.but(spec=old)


def _is_well(draft: Draft, log: Log) -> bool:
    stored = draft.stored
    # A fenced lakebase is never `Ready`, and one that a standby has replaced stays fenced for good.
    is_up = stored.holds("Ready") or (stored.holds("Fenced") and not first_unhealthy(draft, log))
    return is_up and not draft.outdated and not any(map(stored.reason, (*_TROUBLES, *_MISSING)))


def _turn(draft: Draft, *, wants_turn: bool) -> str:
    """What a new engine image waits for while the window is open."""
    fleet = draft.observed.fleet
    if not fleet.stopped_by:
        unwell = f"all members to be healthy. If that image is the cure, `{draft.command('restart --now')}` applies it"
        return "its turn among the operator's lakebases" if wants_turn else unwell
    namespace, _, name = fleet.stopped_by.partition("/")
    return (
        f"the rollout of {fleet.stopped_by}, which has failed or is paused. Repair that lakebase, set another images.engine in "
        f"the chart, or go on without it: kubectl annotate --overwrite --namespace {namespace} lakebase {name} "
        f"{naming.ANNOTATION_IGNORE_ROLLOUT}={fleet.engine_image}"
    )


def _note(draft: Draft, state: MaintenanceStatus) -> None:
    draft.note(maintenance=None if state == MaintenanceStatus() else state)
