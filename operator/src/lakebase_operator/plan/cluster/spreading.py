"""Decides when a safekeeper moves to a better node or zone, and reports what the lakebase survives.

A *move* is a change of membership (`membership.py`): a new safekeeper starts under a limit that the scheduler enforces, and joins
only once it is seen in a better place. Each move takes one safekeeper from a place that has too many to one that keeps within the
limit, so the moves end. Replacements of lost safekeepers have no such limit: a badly placed vote is better than none.
"""

from collections.abc import Iterator

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import Condition, SafekeeperGrant
from lakebase_operator.api.survival import FAULT_TOLERANT, Apart, MoveAttempts, Survives
from lakebase_operator.plan.cluster.survival import (
    confined_role,
    crowds,
    most_crowded,
    most_per_place,
    place_in,
    place_of,
    survived,
    voters,
)
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log, are_safekeepers_on_demand
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.resources.site import Role

START_MS_MAX = 300_000
"""A move is given up if it has not joined by then. That is enough to provision a volume and to pull the image."""
PAUSE_MS = 900_000
PAUSE_MS_MAX = 86_400_000
"""From one attempt to the next; each failure makes it four times as long. Only the scheduler knows whether a node is full."""

_TOGETHER = "SafekeepersTogether"


def demanded(spec: ClusterSpec, count: int) -> Apart | None:
    """The limit for each of the `count` first safekeepers of a new lakebase."""
    if spec.must_survive is None or spec.must_survive is Survives.NOTHING:
        return None
    return Apart(across=spec.must_survive, most=most_per_place(count))


def follow_demand(draft: Draft, _log: Log) -> None:
    """Gives a first safekeeper that still waits for a node the limit that is declared now, and so a new pod."""
    stored = draft.stored
    if stored.membership is not None:
        return
    wanted = demanded(draft.spec, len(stored.safekeepers))
    grants = tuple(
        grant.but(apart=wanted, restarts=grant.restarts + 1)
        if grant.apart not in (None, wanted) and not place_of(draft, grant.name, Survives.NODE)
        else grant
        for grant in stored.safekeepers
    )
    if grants != stored.safekeepers:
        draft.grant(safekeepers=grants)


def begin_move(draft: Draft, log: Log, new: SafekeeperGrant) -> None:
    """Grants the safekeeper `new` if a move is due, and all else is calm. Called while the members are as declared."""
    stored = draft.stored
    if any(grant.is_moving for grant in stored.safekeepers):
        settled = tuple(grant.but(is_moving=False, apart=None) for grant in stored.safekeepers)
        draft.grant(safekeepers=settled, move_attempts=None)
        return
    is_calm = len(log.acceptors) == len(stored.safekeepers) and not held_by(draft, Work.MOVE_SAFEKEEPER)
    if not is_calm or _is_pausing(draft) or not (possible := list(_possible_moves(draft))):
        return
    last = _attempts(draft)
    # If the other zones are full, another node is still a gain.
    across = next((it for it in possible if last is None or it is not last.across), possible[0])
    count, observed = last.count + 1 if last else 1, draft.observed
    draft.grant(
        safekeepers=(*stored.safekeepers, new.but(is_moving=True, apart=_limit(draft, across, new))),
        move_attempts=MoveAttempts(
            count=count, across=across, generation=observed.generation, started_ms=observed.now_ms
        ),
    )
    draft.event("MoveStarted", f"{_together(draft, across)}: {new.name} starts in another {across.noun}")


def makes_way(draft: Draft, log: Log, new: SafekeeperGrant, *, is_in_the_way: bool) -> SafekeeperGrant | None:
    """Returns the member that leaves now for the moving safekeeper `new`. Otherwise waits, or gives the move up.

    is_in_the_way: another change of the members is due, which must not wait for the scheduler.
    """
    members, attempts = voters(draft), draft.stored.move_attempts
    assert new.apart is not None, "a move is granted with its limit"
    across, most = new.apart.across, new.apart.most
    crowd, place = crowds(draft, members, across), place_of(draft, new.name, across)
    is_needless = across not in _goals(draft) or max(crowd.values()) <= most
    if attempts is None or is_in_the_way or (is_needless and "" not in crowd):
        _give_up(draft, new, "the safekeepers or the manifest have changed")
    elif place and crowd[place] >= most:
        _give_up(draft, new, f"{new.name} was put in {across.noun} {place}, which is no better")
    elif place and "" not in crowd and draft.safekeeper(new.name) and len(log.acceptors) == len(members):
        return most_crowded(draft, members, across)
    elif refusal := draft.start_refusal(new.name):
        _give_up(draft, new, f"{new.name} was refused: {refusal}")
    elif draft.since_ms(attempts.started_ms) >= START_MS_MAX:
        member = draft.observed.members.get(new.name)
        why = f": {member.start_problem}" if member is not None and member.start_problem else ""
        _give_up(draft, new, f"{new.name} did not join within {format_duration(START_MS_MAX)}{why}")
    else:
        draft.wait(f"safekeepers: {new.name} joins when it runs in another {across.noun}, and all others answer")
    return None


def moving(draft: Draft) -> set[str]:
    """The names of safekeepers that move, or whose move was given up. The lakebase lacks nothing without them."""
    stored = draft.stored
    needed = {grant.name for grant in stored.safekeepers if not grant.is_moving} | {it.name for it in voters(draft)}
    present = {name for name, member in draft.observed.members.items() if member.role is Role.SAFEKEEPER}
    return (present | {grant.name for grant in stored.safekeepers}) - needed if stored.move_attempts else set()


def _goals(draft: Draft) -> tuple[Survives, ...]:
    """What moves may aim at, the most first."""
    # A move restarts the page servers, which an upgrade of the operator must not do.
    wanted = draft.spec.must_survive or (Survives.ZONE if draft.stored.spreads else Survives.NOTHING)
    return tuple(across for across in (Survives.ZONE, Survives.NODE) if wanted.covers(across))


def _possible_moves(draft: Draft) -> Iterator[Survives]:
    """Yields each goal that the safekeepers miss, and that moves to the nodes which admit them would reach."""
    room, members = draft.observed.room, voters(draft)
    if room is None:
        return
    most = most_per_place(len(members))
    for across in _goals(draft):
        crowd = crowds(draft, members, across)
        excess = sum(max(0, count - most) for count in crowd.values())
        free = {place_in(location, across) for location in room[Role.SAFEKEEPER]} - {""}
        if "" not in crowd and 0 < excess <= sum(max(0, most - crowd[place]) for place in free):
            yield across


def _limit(draft: Draft, across: Survives, new: SafekeeperGrant) -> Apart:
    names = [grant.name for grant in voters(draft)]
    return Apart(across=across, most=most_per_place(len(names)), among=(*names, new.name))


def _attempts(draft: Draft) -> MoveAttempts | None:
    """The failed attempts that still count: a changed manifest may have removed their cause."""
    last = draft.stored.move_attempts
    return last if last is not None and last.generation == draft.observed.generation else None


def _pause_ms(last: MoveAttempts) -> int:
    return min(PAUSE_MS << 2 * min(last.count - 1, 8), PAUSE_MS_MAX)


def _is_pausing(draft: Draft) -> bool:
    last = _attempts(draft)
    return last is not None and draft.since_ms(last.started_ms) < _pause_ms(last)


def _give_up(draft: Draft, new: SafekeeperGrant, why: str) -> None:
    stored, why = draft.stored, why[:MESSAGE_CHARACTERS]
    draft.grant(
        safekeepers=tuple(grant for grant in stored.safekeepers if grant != new),
        move_attempts=stored.move_attempts and stored.move_attempts.but(problem=why),
    )
    draft.event("MoveGivenUp", why, warning=True)


def _together(draft: Draft, across: Survives) -> str:
    """Names the safekeepers of a place that has too many; empty if there is none."""
    members = voters(draft)
    for place, count in crowds(draft, members, across).most_common():
        if place and count > most_per_place(len(members)):
            names = ", ".join(grant.name for grant in members if place_of(draft, grant.name, across) == place)
            return f"{names} share {across.noun} {place}"
    return ""


def _outlook(draft: Draft, across: Survives) -> str:
    """What the operator does about safekeepers that share a place, or what a person can do."""
    last = _attempts(draft)
    if any(grant.is_moving for grant in draft.stored.safekeepers):
        return "one is being moved"
    if across not in _goals(draft):
        return "set spec.mustSurvive to have them moved"
    if draft.observed.room is None:
        return "none is moved while the operator cannot read nodes"
    if not any(_possible_moves(draft)):
        return f"one moves when three {across.noun}s admit safekeepers"
    if last is not None and _is_pausing(draft):
        why = last.problem or "the new safekeeper was lost"
        return f"the next attempt follows {format_duration(_pause_ms(last))} after the last: {why}"
    return "one moves when all members are well and as declared"


def _shortfall(draft: Draft, log: Log, wanted: Survives, reached: str) -> Condition:
    """The condition of a lakebase that survives less than `wanted`; reached: what it survives, in words."""
    members = voters(draft)
    if not draft.stored.bootstrap.log_created:
        need = f", which needs three {wanted.noun}s" if draft.spec.must_survive else ""
        return Condition.of(FAULT_TOLERANT, False, "NoLog", f"the safekeepers are yet to get the log{need}")
    for across in (Survives.NODE, wanted):
        if together := _together(draft, across):
            text = f"{reached}: {together}; {_outlook(draft, across)}"[:REASON_CHARACTERS]
            return Condition.of(FAULT_TOLERANT, False, "SafekeepersTogether", text)
    placed = [
        grant.name for grant in members if grant.disk in log.acceptors and place_of(draft, grant.name, Survives.NODE)
    ]
    if len(placed) == len(members) and (bare := [name for name in placed if not place_of(draft, name, wanted)]):
        if draft.observed.room is None:
            text = f"{reached}; zones are unknown while the operator cannot read nodes"
            return Condition.of(FAULT_TOLERANT, False, "ZonesUnknown", text).but(status="Unknown")
        return Condition.of(FAULT_TOLERANT, False, "NoZones", f"{reached}: the node of {bare[0]} has no zone label")
    if role := confined_role(draft, wanted):
        text = f"{reached}: {role} can run in only one {wanted.noun}"
        return Condition.of(FAULT_TOLERANT, False, "NowhereElse", text)
    return Condition.of(FAULT_TOLERANT, False, "SafekeeperAway", f"{reached} until all safekeepers answer and vote")


def _condition(draft: Draft, log: Log, survives: Survives) -> Condition:
    declared = draft.spec.must_survive
    reached = (
        "survives no loss of a node" if survives is Survives.NOTHING else f"survives the loss of a {survives.noun}"
    )
    if draft.site.local_proxy:
        is_enough = declared in (None, Survives.NOTHING)
        return Condition.of(FAULT_TOLERANT, is_enough, "OneMachine", f"{reached}: all members run on this machine")
    if not survives.covers(declared or Survives.NODE):
        return _shortfall(draft, log, declared or Survives.NODE, reached)
    if survives is Survives.NOTHING:
        return Condition.of(FAULT_TOLERANT, True, "NotDemanded", reached)
    across = survives if declared is None or declared is Survives.NOTHING else declared
    places = [place_of(draft, grant.name, across) for grant in draft.stored.computes]
    if len(set(places)) == 1 and places[0]:
        reached += f"; but all computes are in {across.noun} {places[0]}, whose loss stops writes for minutes"
        if len(places) > 1 and across is declared:
            return Condition.of(FAULT_TOLERANT, False, "ComputesTogether", reached)
    return Condition.of(FAULT_TOLERANT, True, "SurvivesZone" if survives is Survives.ZONE else "SurvivesNode", reached)


def _report(draft: Draft, log: Log) -> list[Condition]:
    """Notes `status.survives`, and returns the condition. A branch has neither: its safekeepers are its lakebase's."""
    if draft.borrows:
        return []
    if are_safekeepers_on_demand(draft.observed):
        # Their disks are where they were.
        return [it for it in draft.stored.conditions if it.type == FAULT_TOLERANT]
    survives = survived(draft, log)
    condition = _condition(draft, log, survives)
    draft.note(survives=survives)
    if condition.reason == _TOGETHER and not draft.stored.reason(_TOGETHER):
        draft.event("SafekeepersTogether", condition.message, warning=True)
    return [condition]


SPREADING = Reporter(conditions=_report)
