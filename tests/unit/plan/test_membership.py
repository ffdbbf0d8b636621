"""Safekeepers that are lost, added and removed: one at a time, through a joint configuration, and never without a quorum."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, look, ready, status_of, with_commit, with_status, without_safekeepers
from control_plane.world import World
from lakebase_operator.api.status import SafekeeperGrant
from lakebase_operator.plan.model import EnsureMember, Plan, RemoveMember, SetMembership
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, SafekeeperReport


def lose_disk(world: World, name: str) -> None:
    """A safekeeper loses its process and its disk."""
    world.safekeepers[name].lose_disk()


def begin_replacement(world: World) -> None:
    """One safekeeper loses its disk, and all others get the joint configuration with its replacement."""
    lose_disk(world, "demo-sk-1")
    for _ in range(20):
        world.round(world.operators[0])
        if all(a.configuration and a.configuration.new_members for a in world.acceptors.values() if a.disk):
            return
    raise AssertionError("nobody joins")


def go_away(world: World, name: str, away_ms: int) -> None:
    """The operator has not reached the safekeeper's machine for `away_ms`."""
    world.safekeepers[name].lost = True
    world.round(world.operators[0])
    world.now += away_ms
    # The primary has written all the time.
    for agent in world.agents.values():
        agent.step(list(world.acceptors.values()), world.now, world.draw)


def caught_up(said: SafekeeperReport | None) -> SafekeeperReport | None:
    """The same answer, but the safekeeper has all committed WAL."""
    return said and replace(said, logs=tuple(replace(log, flush_lsn=log.commit_lsn) for log in said.logs))


def members_of(world: World) -> list[int]:
    """The numbers of the members in the granted configuration."""
    membership = status_of(world).membership
    assert membership is not None
    return [member.member for member in membership.members]


def test_a_lost_disk_is_replaced_by_a_safekeeper_of_another_name_and_number() -> None:
    """An empty disk has no votes, so it must not count as the member that has voted."""
    world = ready()
    lose_disk(world, "demo-sk-1")

    world.settle()

    membership = status_of(world).membership
    assert membership is not None
    assert (members_of(world), membership.generation, membership.new_members) == ([1, 3, 4], 3, None)
    assert sorted(world.acceptors) == ["demo-sk-0", "demo-sk-2", "demo-sk-3"]
    newest = {entry.id for entry in world.acceptors["demo-sk-3"].entries}
    assert set(world.acknowledged) <= newest


def test_the_new_safekeeper_is_granted_before_it_is_started() -> None:
    """A member's number is used only once, also when the operator dies."""
    world = ready()
    lose_disk(world, "demo-sk-1")

    granting = plan(cluster(), look(world))

    assert acts(granting) == []
    assert [grant.name for grant in granting.status.safekeepers] == [f"demo-sk-{n}" for n in range(4)]
    assert [event.reason for event in granting.events] == ["SafekeeperLost"]
    world.round(world.operators[0])
    started = [step.manifest.name for step in acts(plan(cluster(), look(world))) if isinstance(step, EnsureMember)]
    assert started == ["demo-sk-3"]


def test_nothing_is_replaced_while_the_others_are_no_quorum() -> None:
    """The joint configuration would also need a majority of the old members. The status says what the operator waits for."""
    world = ready()
    lose_disk(world, "demo-sk-1")
    world.safekeepers["demo-sk-2"].stop()

    decided = plan(cluster(), look(world))

    assert decided.status.safekeepers == status_of(world).safekeepers
    assert any("waits until a majority" in text for text in decided.waiting)


def test_the_old_set_is_left_only_when_the_new_member_has_caught_up() -> None:
    """A majority of the new members must have all committed WAL before the old members stop counting."""
    world = ready()
    begin_replacement(world)
    observed = with_commit(look(world), 1 << 30)
    changed = {name: replace(heard, report=caught_up(heard.report)) for name, heard in observed.safekeepers.items()}
    changed["demo-sk-3"] = observed.safekeepers["demo-sk-3"]

    decided = plan(cluster(), replace(observed, safekeepers=changed))

    assert decided.status.membership is not None
    assert decided.status.membership.new_members is not None
    assert "safekeepers: a new one (member 4) is copying the WAL, before an old one can go" in decided.waiting


@pytest.mark.promise("A new safekeeper that loses its disk before it has joined is replaced")
def test_a_new_safekeeper_that_is_lost_before_the_others_know_of_it_is_replaced() -> None:
    """The other safekeepers refuse to go back to the old configuration before they have the joint one. Without this rule, no
    member would ever be replaced again.
    """
    world = ready()
    lose_disk(world, "demo-sk-1")
    for _ in range(20):
        world.round(world.operators[0])
        membership = status_of(world).membership
        if membership is not None and membership.new_members is not None:
            break
    assert {a.configuration.generation for a in world.acceptors.values() if a.configuration} == {1}
    lose_disk(world, "demo-sk-3")

    world.settle()

    assert members_of(world) == [1, 3, 5]
    assert sorted(world.acceptors) == ["demo-sk-0", "demo-sk-2", "demo-sk-4"]


def test_a_new_safekeeper_that_loses_its_log_before_it_counts_is_replaced() -> None:
    """The new safekeeper has acknowledged commits, so its disk must not get an empty log."""
    world = ready()
    begin_replacement(world)
    joining = world.acceptors["demo-sk-3"]
    joining.has_log, joining.configuration, joining.entries = False, None, []

    world.settle()

    assert members_of(world) == [1, 3, 5]


def test_growing_is_given_up_when_the_new_disk_and_an_old_one_are_lost() -> None:
    """Two of three old members are a quorum, but two of the four in the joint configuration are not: the operator must go back to
    the old configuration.
    """
    world = ready()
    world.cluster = cluster(safekeepers={"count": 5})
    for _ in range(50):
        world.round(world.operators[0])
        world.tick()
        if all(a.configuration and a.configuration.generation == 2 for a in world.acceptors.values()):
            break
    assert len(world.acceptors) == 4
    for lost in ("demo-sk-1", "demo-sk-3"):
        lose_disk(world, lost)

    world.settle()

    assert members_of(world) == [1, 3, 5, 6, 7]


def test_a_lagging_member_is_given_the_granted_configuration_again() -> None:
    """This safekeeper was down when the others got the configuration."""
    world = ready()
    lose_disk(world, "demo-sk-1")
    world.settle()
    observed = look(world)
    heard = observed.safekeepers["demo-sk-2"]
    assert heard.report is not None
    log = heard.report.logs[0]
    old = replace(log, configuration=log.configuration.model_copy(update={"generation": 2}))
    changed = {**observed.safekeepers, "demo-sk-2": replace(heard, report=replace(heard.report, logs=(old,)))}

    decided = plan(cluster(), replace(observed, safekeepers=changed))

    assert [step.member for step in acts(decided) if isinstance(step, SetMembership)] == ["demo-sk-2"]


def test_a_safekeeper_that_only_does_not_answer_is_kept() -> None:
    """Silence does not prove a loss: the safekeeper's disk may have the only copy of votes and WAL."""
    world = ready()

    decided = plan(cluster(), without_safekeepers(look(world), 1))

    assert decided.status.safekeepers == status_of(world).safekeepers
    assert not [step for step in acts(decided) if isinstance(step, RemoveMember)]


@pytest.mark.parametrize(("away_ms", "granted"), [(599_000, 3), (600_000, 4)])
def test_a_safekeeper_that_stays_away_is_replaced_after_a_time(away_ms: int, granted: int) -> None:
    """The restart of a node takes minutes. For a node that does not come back, no person should be needed."""
    world = ready()
    go_away(world, "demo-sk-1", away_ms)

    decided = plan(world.cluster, look(world))

    assert len(decided.status.safekeepers) == granted
    assert [event.message for event in decided.events] == [
        "demo-sk-1 has not answered for 10min: demo-sk-3 takes its place"
    ] * (granted - 3)


def test_a_safekeeper_that_was_replaced_does_no_harm_where_it_still_runs() -> None:
    """Only the operator is cut off from the safekeeper's machine: the safekeeper still has its votes and WAL, and writers reach
    it.
    """
    world = ready()
    go_away(world, "demo-sk-1", 600_000)

    world.settle()

    assert members_of(world) == [1, 3, 4]
    assert [acceptor.name for acceptor in world.members.forgotten] == ["demo-sk-1"]
    world.agents["demo-0"].kill(world.now)
    world.settle()


def test_a_safekeeper_that_is_back_before_another_has_joined_stays() -> None:
    """There was no free machine for the replacement. It is no longer needed, and would otherwise occupy the next free machine."""
    world = ready()
    world.members.held.add("demo-sk-3")
    go_away(world, "demo-sk-1", 600_000)
    world.round(world.operators[0])
    assert status_of(world).safekeepers[-1] == SafekeeperGrant(name="demo-sk-3", member=4, is_stand_in=True)

    world.safekeepers["demo-sk-1"].lost = False
    world.settle()

    assert [grant.name for grant in status_of(world).safekeepers] == ["demo-sk-0", "demo-sk-1", "demo-sk-2"]
    assert members_of(world) == [1, 2, 3]


def test_a_silent_safekeeper_is_removed_when_fewer_are_declared() -> None:
    """The operator once wanted to replace it first. There was no machine for the replacement, so the count never changed."""
    world = ready(safekeepers={"count": 5})
    world.members.held.add("demo-sk-5")
    go_away(world, "demo-sk-1", 600_000)
    world.round(world.operators[0])
    assert len(status_of(world).safekeepers) == 6

    world.cluster = cluster(safekeepers={"count": 3})
    for _ in range(60):
        world.round(world.operators[0])
        world.tick()

    assert members_of(world) == [1, 3, 4]
    assert [grant.name for grant in status_of(world).safekeepers] == ["demo-sk-0", "demo-sk-2", "demo-sk-3"]


def test_a_replacement_may_use_any_machine_once_the_old_disk_is_lost() -> None:
    """A person deletes the volume that will not come back: from then on, the replacement may run on any machine."""
    world = ready()
    world.members.held.add("demo-sk-3")
    go_away(world, "demo-sk-1", 600_000)
    world.round(world.operators[0])

    world.safekeepers["demo-sk-1"].lost = False
    lose_disk(world, "demo-sk-1")
    for _ in range(2):
        world.round(world.operators[0])

    assert status_of(world).safekeepers[-1] == SafekeeperGrant(name="demo-sk-3", member=4)


@pytest.mark.parametrize("disk_is_lost", [False, True])
def test_a_joining_safekeeper_stays_when_a_member_has_a_later_configuration(disk_is_lost: bool) -> None:
    """The status is from a backup. One member already has the configuration with the new safekeeper. If the operator went back,
    the old members would be a quorum, and so would these two when the new safekeeper returns: two writers could commit. If the
    new safekeeper's disk is lost, the old members may lack commits of these two.
    """
    world = ready()
    begin_replacement(world)
    observed = look(world)
    joining = observed.safekeepers["demo-sk-3"].report
    assert joining is not None
    away = LastReport(joining, 600_000, 600_000, 100)
    lost = LastReport(replace(joining, disk="another", logs=()))
    without = {**observed.safekeepers, "demo-sk-3": lost if disk_is_lost else away}
    said = without["demo-sk-0"].now
    assert said is not None
    final = said.logs[0].configuration.model_copy(update={"generation": 3})
    ahead = LastReport(replace(said, logs=(replace(said.logs[0], configuration=final),)))

    def events(safekeepers: Mapping[str, LastReport[SafekeeperReport]]) -> list[str]:
        return [event.reason for event in plan(cluster(), replace(observed, safekeepers=safekeepers)).events]

    assert events(without) == ["MembershipGivenUp"]
    assert events({**without, "demo-sk-0": ahead}) == []


def test_a_joining_safekeeper_stays_when_silent_members_may_have_a_later_configuration() -> None:
    """As above, but no reachable member has the later configuration. The safekeeper that was to be replaced is back: with it, the
    old members would be a quorum.
    """
    world = ready()
    go_away(world, "demo-sk-1", 600_000)
    while (membership := status_of(world).membership) is None or membership.new_members is None:
        world.round(world.operators[0])
    world.round(world.operators[0])
    # The writer has sent it the joint configuration.
    back = world.acceptors["demo-sk-1"]
    world.safekeepers[back.name].lost, back.configuration = False, membership
    observed = look(world)

    def decided(*away: str) -> Plan:
        silent = {name: LastReport(observed.safekeepers[name].report, 600_000, 600_000, 100) for name in away}
        return plan(cluster(), replace(observed, safekeepers={**observed.safekeepers, **silent}))

    assert [event.reason for event in decided("demo-sk-3").events] == ["MembershipGivenUp"]
    waiting = decided("demo-sk-2", "demo-sk-3")
    assert waiting.status.membership == status_of(world).membership
    assert any("reverting the change waits for more of the new set to answer" in text for text in waiting.waiting)


def test_an_operator_that_begins_anew_keeps_a_safekeeper_that_was_made_for_a_silent_one() -> None:
    """The new operator does not know how long the safekeeper has been silent, and has to wait for the whole time again."""
    world = ready()
    go_away(world, "demo-sk-1", 600_000)
    for _ in range(2):
        world.round(world.operators[0])
    world.operators[0].crash()

    decided = plan(world.cluster, look(world))

    assert [grant.name for grant in decided.status.safekeepers] == [f"demo-sk-{n}" for n in range(4)]
    assert "safekeepers: demo-sk-3 joins if the one that does not answer stays away" in decided.waiting


@pytest.mark.long
def test_the_count_grows_and_shrinks_one_member_at_a_time() -> None:
    """The change from 3 to 5 goes through 4 members. On the way back, the highest number leaves first."""
    world = ready()
    generations: list[tuple[int, int]] = []
    for count in (5, 3):
        world.cluster = cluster(safekeepers={"count": count})
        for _ in range(60):
            world.round(world.operators[0])
            world.tick()
            membership = status_of(world).membership
            assert membership is not None
            step = (membership.generation, len(membership.new_members or membership.members))
            if not generations or generations[-1] != step:
                generations.append(step)
        world.settle()

    sizes = [size for _, size in generations]
    assert sizes == [3, 4, 4, 5, 5, 4, 4, 3, 3]
    assert members_of(world) == [1, 2, 3]
    assert sorted(world.acceptors) == ["demo-sk-0", "demo-sk-1", "demo-sk-2"]


def test_a_member_of_the_log_is_not_removed_whatever_the_status_calls_it() -> None:
    """The safekeeper's disk has votes and WAL. The status may be wrong, so the log's configuration decides."""
    world = ready()
    observed = look(world)
    renamed = tuple(
        grant.model_copy(update={"name": "demo-sk-9"}) if grant.member == 2 else grant
        for grant in status_of(world).safekeepers
    )

    decided = plan(cluster(), with_status(observed, safekeepers=renamed))

    assert not [step for step in acts(decided) if isinstance(step, RemoveMember)]


def test_a_new_safekeeper_that_loses_its_disk_before_it_joins_gets_another() -> None:
    """Regression: it was neither started again nor replaced, and the change waited for ever for its answer."""
    world = ready()
    world.cluster = cluster(safekeepers={"count": 5})
    for _ in range(10):
        if "demo-sk-3" not in world.acceptors:
            world.round(world.operators[0])
    world.safekeepers["demo-sk-3"].lose_disk()
    world.settle()
    assert sum(acceptor.serves for acceptor in world.acceptors.values()) == 5
