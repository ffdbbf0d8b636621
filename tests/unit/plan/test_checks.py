"""Rules for every plan: a final check refuses a plan that breaks one, whichever recipe made it."""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, look, ready, with_status
from lakebase_operator.plan.checks import PlanRefused, check
from lakebase_operator.plan.model import (
    EnsureMember,
    Fence,
    Observed,
    ObservedMember,
    Plan,
    PushShardMap,
    SetMembership,
    Step,
    WriteStatus,
)
from lakebase_operator.plan.operations.failover.step_types import Grant
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, ForgetShard, MapStep
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.site import Role

OBSERVED = look(ready())
assert OBSERVED.stored is not None
STATUS = OBSERVED.stored.status
assert STATUS.identity is not None
assert STATUS.membership is not None
IDENTITY, MEMBERSHIP = STATUS.identity, STATUS.membership
NEXT = STATUS.model_copy(update={"term": 2})
RESTARTS = [EnsureMember(safekeeper("demo", IDENTITY, it, OBSERVED.site), restarts=True) for it in STATUS.safekeepers]


def outdated(observed: Observed) -> Observed:
    """All safekeepers run with an old manifest."""
    members = {name: replace(member, revision="old") for name, member in observed.members.items()}
    return replace(observed, members=members)


@pytest.mark.parametrize(
    ("steps", "text"),
    [
        ((WriteStatus("1", STATUS), WriteStatus("1", STATUS)), "written twice"),
        ((WriteStatus("1", NEXT), PushShardMap("demo-0", 1, ())), "in the plan that grants it"),
        ((WriteStatus("1", STATUS.model_copy(update={"term": 0})),), "the term falls from 1 to 0"),
        ((WriteStatus("1", STATUS.model_copy(update={"shards": ()})),), "a shard's generation falls"),
        ((WriteStatus("1", STATUS.model_copy(update={"membership": None})),), "the membership's generation falls"),
        ((Fence("demo-sk-0", IDENTITY, 2, "w"),), "demo-sk-0 is fenced to a term that was not granted"),
        ((Grant("demo-1", 1, "w", predecessor_ended=False),), "demo-1 is given a term that was not granted to it"),
        (
            (SetMembership("demo-sk-0", IDENTITY, MEMBERSHIP.model_copy(update={"generation": 2})),),
            "members that were not",
        ),
        ((PushShardMap("demo-0", 9, ()),), "a shard map that was not granted"),
        ((ChangeShardMap("demo-ps-0", 0, MapStep.SWITCH),), "a step of the shard map that was not granted"),
        ((ForgetShard("demo-sk-0", IDENTITY, 0),), "a shard that is not retired"),
        (tuple(RESTARTS[:2]), "demo-sk-0 and demo-sk-1 restart at once"),
    ],
)
def test_a_plan_that_breaks_a_rule_is_refused(steps: tuple[Step, ...], text: str) -> None:
    """Such a plan is a bug of the operator, and no step of it is carried out."""
    with pytest.raises(PlanRefused, match=text):
        check(outdated(OBSERVED), Plan(STATUS, steps))


def test_a_term_is_not_given_away_before_a_majority_is_fenced_to_it() -> None:
    """The phase in the status shows whether a majority has accepted the fence."""
    world = ready()
    world.agents["demo-0"].kill(world.now)
    for _ in range(3):
        world.round(world.operators[0])
        status = world.host.stored.status if world.host.stored else None
        if status is not None and status.failover is not None:
            break
    observed = look(world)
    assert observed.stored is not None
    failover = observed.stored.status.failover
    assert failover is not None

    with pytest.raises(PlanRefused, match="before a majority was fenced to it"):
        check(observed, Plan(observed.stored.status, (Grant(failover.target, failover.term, failover.writer, False),)))


def test_plans_that_keep_the_rules_pass() -> None:
    """One restart, and a step that the stored status permits."""
    steps = (RESTARTS[0], PushShardMap("demo-0", STATUS.shard_map_version, ()))
    decided = Plan(STATUS, steps)

    assert check(outdated(with_status(OBSERVED)), decided) is decided


UNREPORTED = ObservedMember("", Role.SAFEKEEPER, running=True, sighted=False)


@pytest.mark.parametrize(
    "seen",
    [
        pytest.param(UNREPORTED, id="without a supervisor"),
        pytest.param(replace(UNREPORTED, sighted=True), id="without a report"),
        pytest.param(replace(UNREPORTED, sighted=True, running=False), id="without a pod"),
        pytest.param(
            replace(UNREPORTED, sighted=True, instance="1", revision="old", gives_way=True), id="without a node"
        ),
    ],
)
def test_safekeepers_that_vanish_together_are_started_together(seen: ObservedMember) -> None:
    """Regression: a member without a report may be running, so these steps were refused as restarts, which ended the operator."""
    names = [grant.name for grant in STATUS.safekeepers]
    gone = {name: replace(seen, name=name, disk=OBSERVED.members[name].disk) for name in names}

    steps = acts(plan(cluster(), replace(OBSERVED, members={**OBSERVED.members, **gone})))

    started = [(step.manifest.name, step.restarts) for step in steps if isinstance(step, EnsureMember)]
    assert started == [(name, False) for name in names]
