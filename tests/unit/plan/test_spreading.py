"""What a lakebase survives, and the moves of safekeepers to better nodes. The first letter of a node's name is its zone."""

from dataclasses import replace
from random import Random

import pytest

from control_plane.acts import SLEEPY
from control_plane.clusters import demo
from control_plane.scenes import conditions, look, made_once
from control_plane.walk import BRANCHES, FAILOVERS, SLEEP, Mix, draw, run
from control_plane.world import HOUR_MS, World
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import Condition
from lakebase_operator.api.survival import FAULT_TOLERANT, Survives
from lakebase_operator.plan.cluster.spreading import PAUSE_MS, START_MS_MAX
from lakebase_operator.plan.cluster.survival import most_per_place
from lakebase_operator.plan.model import Applied, EnsureMember, Location, Outcome, Result
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.site import Role
from lakebase_testing.environment import IS_SOAK


@made_once
def born_on(nodes: str, **spec: object) -> World:
    """A lakebase that was made while only these nodes existed."""
    world = World(demo(**spec))
    world.members.nodes.add(*nodes.split())
    world.converge()
    return world


def tolerance(world: World) -> Condition:
    """The stored condition."""
    return next(it for it in world.status.conditions if it.type == FAULT_TOLERANT)


def places(world: World) -> str:
    """The nodes of all safekeepers that exist."""
    return " ".join(sorted(world.members.nodes.location(name).node for name in world.safekeepers))


def events(world: World, reason: str) -> list[str]:
    """The messages of the events with this reason."""
    return [event.message for event in world.events if event.reason == reason]


def wait(world: World, milliseconds: int) -> None:
    """Lets this time pass between two calm rounds."""
    world.now += milliseconds
    world.tick(3)
    world.rounds(6)


@made_once
def pending_move() -> World:
    """A lakebase on one node, whose new safekeeper finds the other zones full."""
    world = born_on("a1")
    world.members.nodes.add("b1", "c1")
    for name in ("b1", "c1"):
        world.members.nodes.by_name[name].is_full = True
    world.until("pending", lambda: world.members.nodes.pending)
    return world


@pytest.mark.parametrize(
    ("nodes", "spec", "survives", "status", "reason"),
    [
        ("a1", {}, "Nothing", "False", "SafekeepersTogether"),
        ("a1 b1", {}, "Nothing", "False", "SafekeepersTogether"),
        ("a1", {"mustSurvive": "Nothing"}, "Nothing", "True", "NotDemanded"),
        ("a1 a2 b1", {}, "Node", "True", "SurvivesNode"),
        ("a1 a2 a3", {"mustSurvive": "Node"}, "Node", "True", "SurvivesNode"),
        ("a1 b1 c1", {}, "Zone", "True", "SurvivesZone"),
        ("a1 b1 c1", {"mustSurvive": "Zone", "safekeepers": {"count": 5}}, "Zone", "True", "SurvivesZone"),
    ],
)
def test_status_says_what_is_survived(
    nodes: str, spec: dict[str, object], survives: str, status: str, reason: str
) -> None:
    """A small cluster is no reason for `Degraded`, or for a move."""
    world = born_on(nodes, **spec)

    assert (world.status.survives, tolerance(world).status, tolerance(world).reason) == (survives, status, reason)
    assert (world.status.phase, world.status.waiting, events(world, "MoveStarted")) == ("Ready", (), [])


@pytest.mark.parametrize(
    ("more", "spec", "after"),
    [
        ("b1 c1", {}, "a1 b1 c1"),
        ("a2 a3", {}, "a1 a2 a3"),
        ("a2 a3 b1 c1", {}, "a1 b1 c1"),
        ("b1 c1", {"safekeepers": {"count": 5}}, "a1 a1 b1 b1 c1"),
        ("b1", {}, "a1 a1 a1"),
        ("b1 c1", {"mustSurvive": "Nothing"}, "a1 a1 a1"),
    ],
)
@pytest.mark.long
def test_a_lakebase_born_on_one_node_spreads_once_that_gains_something(
    more: str, spec: dict[str, object], after: str
) -> None:
    """Regression: all three safekeepers stayed on one node, and the status said only `Well`."""
    world = born_on("a1", **spec)
    count, since, commits = len(world.safekeepers), len(world.host.history), len(world.acknowledged)

    world.members.nodes.add(*more.split())
    world.rounds(80)

    assert places(world) == after
    assert len(events(world, "MoveStarted")) == count - after.count("a1")
    assert max(len(it.safekeepers) for it in [world.status, *world.host.history[since:]]) <= count + 1
    assert not any(it.holds("Degraded") for it in world.host.history[since:])
    assert len(world.acknowledged) > commits
    assert world.status.move_attempts is None
    assert len(events(world, "SafekeepersTogether")) == ("mustSurvive" not in spec)


def test_a_demand_for_nodes_moves_nothing_between_zones() -> None:
    """Its owner may have chosen one zone for the latency of commits."""
    world = born_on("a1 a2 a3", mustSurvive="Node")

    world.members.nodes.add("b1", "c1")
    world.rounds(20)

    assert places(world) == "a1 a2 a3"


@pytest.mark.long
def test_a_lakebase_of_an_earlier_release_moves_only_on_demand() -> None:
    """A move restarts the page servers. The computes stay where they are, which the demand then reports."""
    world = born_on("a1")
    world.reset_status(world.host, world.status.but(spreads=False))
    world.members.nodes.add("b1", "c1")

    assert not [step for step in world.rounds(20) if isinstance(step, EnsureMember)]
    assert tolerance(world).message.endswith("share node a1; set spec.mustSurvive to have them moved")

    world.declare(must_survive="Zone")
    world.rounds(80)
    assert (places(world), world.status.survives, tolerance(world).reason) == ("a1 b1 c1", "Zone", "ComputesTogether")


def test_a_new_lakebase_waits_for_what_it_demands_until_the_demand_is_lowered() -> None:
    """A user tries the production manifest on three nodes in one zone."""
    world = World(demo(mustSurvive="Zone"))
    world.members.nodes.add("a1", "a2", "a3")
    world.rounds(30)
    assert (places(world), world.status.phase) == ("a1", "Bootstrapping")
    assert tolerance(world).message.endswith("needs three zones")

    world.declare(must_survive="Node")
    world.converge()

    assert (places(world), tolerance(world).reason) == ("a1 a2 a3", "SurvivesNode")


@pytest.mark.long
def test_a_move_that_finds_no_room_is_given_up_and_tried_ever_more_rarely() -> None:
    """Only the scheduler knows that a node is full. No log is copied meanwhile, and the lakebase stays `Well`."""
    world = pending_move()
    since = len(world.host.history)

    wait(world, START_MS_MAX)
    assert not world.members.nodes.pending
    assert tolerance(world).message.endswith("did not join within 5min: Unschedulable: no node has room")
    for _ in range(24):
        wait(world, HOUR_MS)

    assert len(events(world, "MoveStarted")) == len(events(world, "MoveGivenUp")) == 5
    assert events(world, "MembershipChanged") == []
    assert not any(it.holds("Degraded") for it in world.host.history[since:])

    world.members.nodes.add("b1", "c1")
    world.generation += 1
    world.rounds(80)
    assert places(world) == "a1 b1 c1"


@pytest.mark.long
def test_other_nodes_are_tried_when_the_other_zones_are_full() -> None:
    """Otherwise the better goal would keep the lakebase on one node."""
    world = pending_move()
    world.members.nodes.add("a2", "a3")

    for _ in range(6):
        wait(world, PAUSE_MS)
        world.rounds(20)

    assert (places(world), world.status.survives) == ("a1 a2 a3", "Node")


def test_a_safekeeper_in_no_better_place_never_joins() -> None:
    """A webhook or an overlay may undo the limit."""
    world = born_on("a1")
    world.members.nodes.keeps_limits = False

    world.members.nodes.add("b1", "c1")
    world.rounds(40)

    assert events(world, "MoveGivenUp") == ["demo-sk-3 was put in zone a, which is no better"]
    assert (places(world), events(world, "MembershipChanged")) == ("a1 a1 a1", [])


def test_a_refused_move_is_given_up_at_once() -> None:
    """A quota may have no room for a fourth safekeeper, which the lakebase does not need."""
    world = pending_move()
    step = EnsureMember(world.members.nodes.pending["demo-sk-3"])
    refused = Applied(step, Outcome(Result.REFUSED, "Forbidden", "exceeded quota"))

    decided = plan(world.cluster, replace(look(world), outcomes=(refused,)))

    assert [event.message for event in decided.events] == ["demo-sk-3 was refused: exceeded quota"]
    assert conditions(decided)["Degraded"].reason == "Well"


def test_a_lost_disk_is_replaced_without_waiting_for_a_move_or_a_zone() -> None:
    """A badly placed vote is better than none."""
    world = pending_move()
    world.declare(must_survive="Zone")

    world.safekeepers["demo-sk-1"].lose_disk()
    world.converge()

    assert places(world) == "a1 a1 a1"
    assert len(events(world, "MembershipChanged")) == 1


@pytest.mark.parametrize("has_begun", [False, True])
@pytest.mark.long
def test_no_safekeeper_moves_while_another_is_silent(has_begun: bool) -> None:
    """The one that left might be needed for the majority."""
    world = pending_move() if has_begun else born_on("a1")
    world.safekeepers["demo-sk-0"].lost = True

    world.members.nodes.add("b1", "c1")
    world.rounds(60)

    assert world.status.membership is not None
    assert (world.status.membership.generation, len(events(world, "MoveStarted"))) == (1, has_begun)


def test_a_silent_safekeeper_does_not_count() -> None:
    """The status is about now, not about the plan."""
    world = born_on("a1 b1 c1")

    world.safekeepers["demo-sk-0"].lost = True
    world.rounds(60)

    assert (world.status.survives, tolerance(world).reason) == ("Nothing", "SafekeeperAway")


@pytest.mark.long
def test_fewer_safekeepers_keep_their_zones() -> None:
    """The highest numbers used to leave, wherever the others were."""
    world = born_on("a1", safekeepers={"count": 5})
    world.members.nodes.add("b1", "c1")
    world.rounds(80)
    moves = len(events(world, "MoveStarted"))

    world.declare(safekeepers={"count": 3})
    world.converge()

    assert (places(world), len(events(world, "MoveStarted"))) == ("a1 b1 c1", moves)


@pytest.mark.long
def test_a_sleeping_lakebase_wakes_to_spread_and_its_branch_follows() -> None:
    """A change of membership needs a writer."""
    world = born_on("a1", compute=SLEEPY)
    world.declare_branch("a")
    world.converge()
    world.until("asleep", lambda: world.status.is_asleep and world.branches["a"].status.is_asleep, ticks=10)

    world.members.nodes.add("b1", "c1")
    world.until("spread", lambda: places(world) == "a1 b1 c1" and world.status.is_asleep, ticks=10)

    assert (world.status.survives, world.branches["a"].status.survives) == ("Zone", None)


@pytest.mark.parametrize("role", [Role.PAGE_SERVER, Role.COMPUTE])
def test_a_role_that_is_confined_to_one_zone_does_not_survive_it(role: Role) -> None:
    """Its overlay may select the nodes of one zone."""
    world = born_on("a1 b1 c1", mustSurvive="Zone", compute={"replicas": 0})
    observed = look(world)
    room = {**(observed.room or {}), role: (Location("a1", "a"), Location("a2", "a"))}

    decided = plan(world.cluster, replace(observed, room=room))

    assert (decided.status.survives, conditions(decided)[FAULT_TOLERANT].reason) == ("Node", "NowhereElse")


def test_an_operator_that_cannot_read_nodes_judges_nodes_and_moves_nothing() -> None:
    """The scheduler keeps the demand without it."""
    spread, together = World(demo(mustSurvive="Zone")), born_on("a1")
    for world in (spread, together):
        world.members.nodes.are_readable = False
        world.members.nodes.add("a1", "a2", "b1", "c1")
        world.converge()

    assert (places(spread), spread.status.survives, tolerance(spread).status) == ("a1 b1 c1", "Node", "Unknown")
    assert (places(together), tolerance(together).status) == ("a1 a1 a1", "False")
    assert "cannot read nodes" in tolerance(together).message


def test_nodes_without_a_zone_label_are_named() -> None:
    """Clusters outside clouds often have none."""
    world = born_on("a1 b1 c1", mustSurvive="Zone")

    world.members.nodes.by_name["b1"].zone = ""
    world.rounds(5)

    assert (world.status.survives, tolerance(world).reason, events(world, "MoveStarted")) == ("Node", "NoZones", [])


@pytest.mark.parametrize(("spec", "status"), [({}, "True"), ({"mustSurvive": "Zone"}, "False")])
def test_one_machine_survives_nothing_and_warns_only_on_demand(spec: dict[str, object], status: str) -> None:
    """A manifest for production still runs there."""
    world = World(demo(**spec), has_local_proxy=True)
    world.converge()

    assert (world.status.survives, tolerance(world).status, tolerance(world).reason) == (
        "Nothing",
        status,
        "OneMachine",
    )


def test_the_demand_is_checked_and_stored_only_if_set() -> None:
    """An earlier release refuses a stored manifest with an unknown key."""
    assert "mustSurvive" not in demo().spec.model_dump(by_alias=True)
    with pytest.raises(ManifestError, match=r"mustSurvive.*Zone"):
        demo(mustSurvive="region")


@pytest.mark.long
@pytest.mark.parametrize("mix", [FAILOVERS, SLEEP, BRANCHES], ids=["failovers", "sleep", "branches"])
def test_moves_break_no_rule_and_end_spread_whatever_else_happens(mix: Mix) -> None:
    """The walks of the model check, with the first acts falling into the moves."""
    for seed in range(40 if IS_SOAK else 2):
        world = born_on("a1", **mix.spec)
        world.members.nodes.add("a2", "b1", "b2", "c1", "c2")
        world.rounds(Random(seed).randrange(1, 12))

        run(world, draw(mix, seed), is_up=True)
        if not world.status.spreads:
            # The walk has emptied the status.
            world.declare(must_survive="Zone")
        for _ in range(3):
            world.generation += 1
            world.connect()
            world.converge()

        zones = [world.members.nodes.location(grant.name).zone for grant in world.status.safekeepers]
        assert max(map(zones.count, zones)) <= most_per_place(len(zones)), seed
        assert world.status.survives is Survives.ZONE, seed
