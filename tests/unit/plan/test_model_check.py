"""The model check: the real planner in a simulated world, with random faults in any order, and rules that must never break.

`tests/control_plane` is the simulated world. When a walk finds a fault, the faulty recipe gets a test of its own. LAKEBASE_WALKS
and LAKEBASE_WALK_SEED select other walks.
"""

import os
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import cast

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from control_plane.acts import ACTS, SLEEPY
from control_plane.clusters import demo
from control_plane.walk import (
    BRANCHES,
    EVERYTHING,
    FAILOVERS,
    MIXES,
    RESHARDING,
    SIZES,
    SLEEP,
    SPARES,
    STORAGE_SLEEP,
    SURROUNDINGS,
    UPGRADES,
    WINDOWS,
    Act,
    Mix,
    run,
    walk,
)
from control_plane.world import World
from lakebase_operator.api.cluster import Declared, HostedBranch
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.plan.branch import rollout
from lakebase_operator.plan.model import Observed, Plan
from lakebase_operator.plan.operations.failover import detection
from lakebase_operator.plan.operations.reshard.step_types import MapStep
from lakebase_operator.plan.planner import plan
from lakebase_testing.environment import IS_SOAK

WALKS = int(os.environ.get("LAKEBASE_WALKS", "120" if IS_SOAK else "20"))
FIRST_SEED = int(os.environ.get("LAKEBASE_WALK_SEED", "0"))

_ACT: st.SearchStrategy[Act] = st.tuples(
    st.sampled_from(sorted(ACTS)), st.integers(0, 1 << 16), st.integers(0, 1 << 16)
)


OVERLAPS = [
    {"restore asked", "wake"},
    {"restore", "pause"},
    {"restore", "backup"},
    {"restore", "failover"},
    {"restore", "new safekeepers"},
    {"restore", "sleeping branch"},
    {"kept state", "sleep"},
    {"kept state", "reshard"},
    {"new branch", "sleep"},
    {"branch", "pause"},
    {"branch", "backup"},
    {"new branch", "reshard"},
    {"backup", "sleep"},
    {"backup", "reshard"},
    {"reshard", "wake"},
]
"""What the walks through everything must have had under way at the same time."""


def seeds(count: int) -> range:
    """The seeds of this many walks, and of at least one."""
    return range(FIRST_SEED, FIRST_SEED + max(count, 1))


def walks(mix: Mix, count: int) -> Iterator[World]:
    """The world after each walk."""
    return (walk(mix, seed) for seed in seeds(count))


@pytest.mark.promise("No order of faults makes the operator lose a commit, or keeps it from healing the lakebase")
@pytest.mark.parametrize(
    "name", ["failovers", "resharding", "sleep", "branches", "spares", "sizes", "windows", "everything"]
)
def test_one_walk_breaks_no_rule(name: str) -> None:
    """The short form of the tests below, with a seed that they do not take."""
    assert walk(MIXES[name], FIRST_SEED + WALKS).acknowledged


@pytest.mark.long
def test_restores_and_branches_combine_with_everything_else() -> None:
    """Sleep, poolers, backups and changes of the shards move the same terms and endpoints, and every fault happens meanwhile."""
    overlaps = {overlap for world in walks(EVERYTHING, WALKS // 2) for overlap in world.overlaps}
    if WALKS >= 20:
        assert [wanted for wanted in OVERLAPS if not any(wanted <= overlap for overlap in overlaps)] == []


@pytest.mark.promise("No order of faults makes the operator lose a commit, or keeps it from healing the lakebase")
@pytest.mark.long
def test_no_walk_breaks_a_rule_and_all_of_them_end() -> None:
    """Walks with two operators, late and lost calls, dead and frozen members, cut links, lost disks, and restored status."""
    causes: Counter[FailoverCause] = Counter()
    committed = 0
    for world in walks(FAILOVERS, WALKS):
        committed += len(world.acknowledged)
        causes.update(record.cause for record in world.status.failovers)
    # These figures show that the walks tested the rules: every cause of a failover occurred, and there were commits to lose.
    assert committed > WALKS
    if WALKS >= 100:
        assert set(causes) >= set(FailoverCause) - {FailoverCause.TERM_UNKNOWN, FailoverCause.WAKE}, causes


@pytest.mark.long
def test_changes_of_the_shards_break_no_rule_and_end_as_declared() -> None:
    """The same faults, while the user keeps changing the number of page servers and single page servers are lost."""
    steps: Counter[MapStep] = Counter()
    for world in walks(RESHARDING, WALKS // 2):
        steps.update(world.shard_maps.steps)
    if WALKS >= 100:
        assert steps[MapStep.SWITCH] > WALKS // 2, steps
        assert steps[MapStep.GIVE_UP] > WALKS // 20, steps


@pytest.mark.long
def test_no_walk_through_sleep_loses_a_commit_or_gets_stuck() -> None:
    """Two operators, late calls, restored statuses and failing members meet every phase of sleep and of a pause."""
    sleeps = [len({it.term for it in world.host.history if it.is_asleep}) for world in walks(SLEEP, WALKS // 3)]
    if WALKS >= 20:
        # One sleep of each walk is after the faults.
        assert sum(sleeps) > len(sleeps)


@pytest.mark.long
def test_no_walk_through_the_sleep_of_page_servers_loses_a_commit_or_gets_stuck() -> None:
    """Branches, restores, backups, splits and all faults meet page servers that upload, are gone, or start again."""
    events = Counter(event.reason for world in walks(STORAGE_SLEEP, WALKS // 5) for event in world.events)
    if WALKS >= 20:
        assert events["StorageAsleep"] > WALKS // 2
        assert events["StorageWaking"] > 0


@pytest.mark.long
def test_no_walk_with_branches_and_restores_breaks_a_rule() -> None:
    """Faults of operators, members and statuses, while people branch, restore, undo and change the manifest."""
    events = {event.reason for world in walks(BRANCHES, WALKS // 2) for event in world.events}
    if WALKS >= 20:
        assert {"BranchMade", "BranchDeleted", "RestoreFinished", "UndoFinished", "MembershipChanged"} <= events


@pytest.mark.long
def test_sizes_follow_the_load_beside_everything_else() -> None:
    """Loads and full nodes come and go among all operations and faults. Each walk ends with one size on all computes."""
    overlaps = {overlap for world in walks(SIZES, WALKS // 4) for overlap in world.overlaps if "resize" in overlap}
    if WALKS >= 100:
        assert {"restore", "branch", "backup", "failover"} <= {name for overlap in overlaps for name in overlap}


@pytest.mark.long
def test_no_upgrade_loses_a_commit_or_gets_stuck() -> None:
    """Faults of operators, members, jobs and statuses in every phase, between rehearsals, undos and restores."""
    events = {event.reason for world in walks(UPGRADES, WALKS // 2) for event in world.events}
    if WALKS >= 20:
        assert {"UpgradeFinished", "UpgradeFailed", "UndoFinished"} <= events


@pytest.mark.long
def test_no_walk_stops_a_page_server_without_its_store_or_breaks_a_migration() -> None:
    """Outages of object storage and migrations come and go between rollouts, sleep, restores, upgrades and faults."""
    worlds = list(walks(SURROUNDINGS, WALKS // 5))
    if WALKS >= 20:
        assert any("a migration" in event.message for world in worlds for event in world.events)
        assert any(status.awaits_store_for for world in worlds for status in world.host.history)


@pytest.mark.soak
@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_no_walk_restarts_outside_the_window_or_is_held_up_by_it() -> None:
    """New images, parameters and requested restarts wait and roll out beside all other operations and faults."""
    overlaps = {overlap for world in walks(WINDOWS, WALKS // 5) for overlap in world.overlaps}
    if WALKS >= 100:
        for other in ("failover", "restore", "sleep", "wake", "branch", "backup", "reshard"):
            assert any({"waiting restarts", other} <= overlap for overlap in overlaps), other
        assert any({"rollout", "failover"} <= overlap for overlap in overlaps)


@pytest.mark.long
@pytest.mark.parametrize("replicas", [0, 1])
def test_spares_take_over_and_are_replaced_whatever_else_happens(replicas: int) -> None:
    """Each walk ends with the declared numbers of replicas and spares, also beside sleep, restores and changes of the shards."""
    counts = {"replicas": replicas, "spares": 1}
    worlds = [
        *walks(replace(SPARES, spec={"compute": counts}), WALKS // 4),
        *walks(replace(EVERYTHING, spec={**EVERYTHING.spec, "compute": {**SLEEPY, **counts}}), WALKS // 10),
    ]
    statuses = [status for world in worlds for status in world.host.history]
    causes = {it.failover.cause for it in statuses if it.failover and it.failover.target in it.spares}
    if WALKS >= 20:
        assert causes >= {FailoverCause.PRIMARY_UNREACHABLE, FailoverCause.SWITCHOVER}


@pytest.mark.long
@pytest.mark.promise("A majority of the safekeepers and one replica are enough for a failover, whatever came before")
def test_a_failover_ends_with_a_majority_and_one_replica() -> None:
    """After the walk, a minority of the safekeepers stays down, and so do the primary and all computes but one."""
    replaced = 0
    for seed in seeds(WALKS // 4):
        world = walk(FAILOVERS, seed, heal=World.heal_barely)
        replaced += not world.members.held.isdisjoint(world.agents)
    # In the other walks, there was no second compute at the end.
    assert replaced > WALKS // 8


@settings(
    max_examples=max(WALKS // 4, 1), deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
@given(st.lists(_ACT, max_size=40))
def test_no_short_walk_breaks_a_rule(acts: list[Act]) -> None:
    """Like the tests above, but Hypothesis shrinks a failing walk to the acts that matter."""
    run(World(demo()), acts)


@pytest.mark.long
def test_short_timeouts_break_no_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silent replicas and safekeepers, and targets without a quorum, are normally replaced after times that no walk reaches. With
    short times they are replaced all the time, and still no rule breaks.
    """
    monkeypatch.setattr(rollout, "REPLICA_SILENT_MS_MAX", 500)
    monkeypatch.setattr(detection, "STARTING_MS_MAX", 500)
    events: list[str] = []

    def listening(cluster: Declared, observed: Observed) -> Plan:
        safekeepers = cluster.spec.safekeepers.model_copy(update={"replace_after": 500})
        spec = cluster.spec.model_copy(update={"safekeepers": safekeepers})
        decided = plan(HostedBranch(cluster.metadata, spec), observed)
        events.extend(event.message for event in decided.events)
        return decided

    for seed in range(25):
        walk(FAILOVERS, seed, listening)
    assert any("its agent does not answer" in message for message in events)
    assert any("has not answered for 500ms" in message for message in events)
    assert any("TargetUnreachable (NoQuorum)" in message for message in events)


@pytest.mark.long
@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("replicas", [0, 1, 3])
def test_walks_end_with_other_numbers_of_members(count: int, replicas: int) -> None:
    """Without replicas, a failover starts a compute from storage; with five safekeepers, two may be down."""
    for seed in seeds(WALKS // 20):
        walk(replace(FAILOVERS, spec={"safekeepers": {"count": count}, "compute": {"replicas": replicas}}), seed)


@pytest.mark.long
@pytest.mark.promise("A first start goes on where it was when its operator was killed")
def test_the_beginning_survives_every_crash_of_the_operator() -> None:
    """The operator dies after each call in turn, and the other calls of its plan are lost; the next operator continues."""
    for survived in range(40):
        world = World(demo())
        for _ in range(survived + 1):
            operator = world.operators[0]
            world.read_status(operator)
            world.read_facts(operator)
            world.decide(operator)
            if world.calls:
                world.deliver(world.calls[survived % len(world.calls)])
            world.calls.clear()
            operator.crash()
            world.tick()
        world.settle()
        assert cast("object", world.storage.imported) is not None
