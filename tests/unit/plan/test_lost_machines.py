"""Computes on lost or cordoned machines: other computes replace them, and silence does not count as proof of their end."""

from dataclasses import replace

import pytest

from control_plane.agent import Agent
from control_plane.scenes import (
    acts,
    cluster,
    look,
    ready,
    silent,
    status_of,
    with_commit,
    with_compute,
    with_status,
    writer_silent,
)
from control_plane.world import World
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus, FailoverCause, FailoverEnd, FailoverPhase
from lakebase_operator.plan.model import EnsureMember, Stored
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeReport, LastReport


def names_of(world: World) -> list[str]:
    """The names of the granted computes."""
    return [grant.name for grant in status_of(world).computes]


def test_a_replica_on_a_lost_machine_is_replaced_under_another_name() -> None:
    """With the same name, an answer of the new compute would look like proof that the old one has ended."""
    world = ready()
    world.agents["demo-1"].lost = True

    world.settle()

    assert names_of(world) == ["demo-0", "demo-2", "demo-3"]
    assert [ghost.name for ghost in world.members.ghosts] == ["demo-1"]


@pytest.mark.promise("A replica whose agent hangs is reported, and replaced after two minutes")
@pytest.mark.parametrize(
    ("silences", "left"),
    [
        ({"demo-2": 119_000}, ["demo-0", "demo-1", "demo-2"]),
        ({"demo-2": 120_000}, ["demo-0", "demo-1"]),
        ({"demo-0": 120_000, "demo-2": 120_000}, ["demo-0", "demo-1", "demo-2"]),
    ],
    ids=["it may come back", "it hangs", "the operator is cut off"],
)
def test_a_replica_whose_agent_hangs_is_replaced_as_well(silences: dict[str, int], left: list[str]) -> None:
    """The process of the replica runs, so the platform sees no fault; but each restart of another member would wait for this
    replica.
    """
    observed = look(ready())
    for name, silent_ms in silences.items():
        observed = silent(observed, name, silent_ms)

    assert [grant.name for grant in plan(cluster(), observed).status.computes] == left


def test_a_primary_on_a_lost_machine_is_replaced_by_a_replica_and_then_by_another_compute() -> None:
    """The old primary may still answer reads: the new one waits for its lease, and no other compute gets its name."""
    world = ready()
    world.agents["demo-0"].lost = True
    for acceptor in world.acceptors:
        world.members.links_cut.add(("demo-0", acceptor))

    world.settle()

    assert status_of(world).primary in {"demo-1", "demo-2"}
    assert "demo-0" not in names_of(world)
    assert len(names_of(world)) == 3


@pytest.mark.long
def test_a_lost_primary_without_replicas_is_replaced_by_one_compute() -> None:
    """Once, three computes were created, since the first one had no process yet when the next plan was made: three times the
    memory, during an outage.
    """
    world = ready(compute={"replicas": 0})
    world.agents["demo-0"].lost = True
    for acceptor in world.acceptors:
        world.members.links_cut.add(("demo-0", acceptor))

    most = 0
    for _ in range(200):
        world.round(world.operators[0])
        world.tick()
        most = max(most, len(names_of(world)))

    assert status_of(world).primary == "demo-1"
    assert most == 2


@pytest.mark.parametrize(("asked_ms", "made"), [(60_000, 0), (120_000, 1)])
def test_a_compute_that_never_begins_is_not_waited_for_for_ever(asked_ms: int, made: int) -> None:
    """The network of the compute's node was not ready. The primary was lost, and no compute could write, although other nodes
    were free.
    """
    observed = look(ready(compute={"replicas": 1}))
    observed = writer_silent(silent(observed, "demo-0", 30_000), 30_000)
    begins = replace(observed.members["demo-1"], running_ms=1)
    never = LastReport[ComputeReport](None, 0, asked_ms, 900)
    observed = replace(
        observed,
        members={**observed.members, "demo-1": begins},
        computes={**observed.computes, "demo-1": never},
    )

    granted = plan(cluster(compute={"replicas": 1}), observed).status.computes

    assert len(granted) == 2 + made


@pytest.mark.parametrize(("silent_ms", "made"), [(60_000, 0), (120_000, 1)])
def test_a_target_that_hangs_is_not_waited_for_for_ever(silent_ms: int, made: int) -> None:
    """The target's process runs, so the platform sees no fault, and the old primary is gone."""
    world = ready(compute={"replicas": 1})
    world.agents["demo-0"].lost = True
    for acceptor in world.acceptors:
        world.members.links_cut.add(("demo-0", acceptor))
    while (change := status_of(world).failover) is None or change.phase is not FailoverPhase.PROMOTE:
        world.round(world.operators[0])
        world.tick()
    before = names_of(world)
    observed = writer_silent(silent(look(world), change.target, silent_ms), silent_ms)

    granted = plan(world.cluster, observed).status.computes

    assert len(granted) == len(before) + made


def test_a_lakebase_that_is_taken_over_gets_a_writer_although_its_computes_are_lost() -> None:
    """The lakebase was deleted and applied again. A quota refused its pods, and the operator restarted, so that it did not know
    that they had never run. It started no compute, even long after the quota was raised.
    """
    world = ready()
    committed = len(world.acknowledged)
    for name in [*world.agents]:
        world.agents.pop(name).kill(world.now)
        del world.members.manifests[name]
    world.host.stored = Stored(ClusterStatus(), "applied again")
    while status_of(world).term == 0:
        world.round(world.operators[0])
    assert (status_of(world).primary, status_of(world).bootstrap.declared) == ("", False)
    world.agents |= {
        grant.name: Agent(grant.name, grant.writer, world.id(), lost=True, branch=world.storage.list.main)
        for grant in status_of(world).computes
    }

    world.settle()

    assert names_of(world) == ["demo-3", "demo-4", "demo-5"]
    assert len(world.acknowledged) > committed


def test_a_lost_compute_is_never_started_again_by_its_name() -> None:
    """The platform would start a second process for the same writer."""
    observed = look(ready())
    lost = replace(observed.members["demo-1"], lost=True, sighted=False, instance="", revision="")

    decided = plan(cluster(), replace(observed, members={**observed.members, "demo-1": lost}))

    assert not [step for step in acts(decided) if isinstance(step, EnsureMember)]


def test_a_primary_that_is_asked_to_end_hands_over_first() -> None:
    """A node is drained for maintenance: clients should see a switchover of about a second, not a failure with its detection
    time.
    """
    world = ready()
    world.agents["demo-0"].leaves_at_ms = world.now + 5000

    for _ in range(60):
        world.round(world.operators[0])
        world.tick()

    record = status_of(world).failovers[0]
    assert (record.cause, record.source.primary) == (FailoverCause.SWITCHOVER, "demo-0")
    assert world.agents["demo-0"].running


def test_a_primary_that_the_platform_cannot_reach_is_replaced() -> None:
    """Only the platform is cut off from the primary's machine. The primary can write, but could not be restarted."""
    world = ready()
    world.agents["demo-0"].lost = True

    world.settle()

    assert status_of(world).primary != "demo-0"
    assert "demo-0" not in names_of(world)


@pytest.mark.parametrize(
    ("cordoned", "primary"),
    [
        (["demo-0"], "demo-1"),
        (["demo-0", "demo-1"], "demo-2"),
        (["demo-1", "demo-2"], "demo-0"),
        # All nodes are cordoned: without this rule, the primary would move from one to the next for ever.
        (["demo-0", "demo-1", "demo-2"], "demo-0"),
    ],
)
@pytest.mark.long
def test_a_primary_on_a_cordoned_machine_moves_where_it_can_stay(cordoned: list[str], primary: str) -> None:
    """The node can then be drained without a failover."""
    world = ready()
    for name in cordoned:
        world.agents[name].is_cordoned = True

    for _ in range(60):
        world.round(world.operators[0])
        world.tick()

    status = status_of(world)
    assert (status.primary, status.failover) == (primary, None)
    changes = [record.cause for record in status.failovers[:-1]]
    assert changes == ([FailoverCause.SWITCHOVER] if primary != "demo-0" else [])


@pytest.mark.parametrize(
    ("neighbours", "target"), [(["demo-1"], "demo-2"), (["demo-2"], "demo-1"), (["demo-1", "demo-2"], "demo-1")]
)
def test_an_evicted_primary_prefers_a_replica_on_another_node(neighbours: list[str], target: str) -> None:
    """Regression: a drain evicted the primary, then the replica beside it during its promotion, and a failover followed."""
    observed = look(ready())
    members = {name: replace(member, machine=name) for name, member in observed.members.items()}
    members |= {name: replace(members[name], machine="demo-0") for name in neighbours}
    members["demo-0"] = replace(members["demo-0"], leaving=True)

    change = plan(cluster(), replace(observed, members=members)).status.failover

    assert change is not None
    assert (change.cause, change.target) == (FailoverCause.SWITCHOVER, target)


def test_a_deleted_primary_prefers_its_own_node_to_a_cordoned_one() -> None:
    """The drain of the primary's node is only a guess, and the primary would have to leave the cordoned node again."""
    observed = look(ready())
    members = dict(observed.members)
    members["demo-0"] = replace(members["demo-0"], machine="healthy", leaving=True)
    members["demo-1"] = replace(members["demo-1"], machine="cordoned", cordoned=True)
    members["demo-2"] = replace(members["demo-2"], machine="healthy")

    change = plan(cluster(), replace(observed, members=members)).status.failover

    assert change is not None
    assert (change.cause, change.target) == (FailoverCause.SWITCHOVER, "demo-2")


@pytest.mark.long
def test_a_primary_is_moved_off_a_cordoned_machine_once_where_that_fails() -> None:
    """Only the safekeepers are cut off from the replica, which shows only when it should write. Each further attempt would make
    clients wait again.
    """
    world = ready(compute={"replicas": 1})
    world.agents["demo-0"].is_cordoned = True
    world.members.links_cut |= {("demo-1", name) for name in world.acceptors}
    before = status_of(world).term

    for _ in range(600):
        world.round(world.operators[0])
        world.tick()

    assert (status_of(world).primary, status_of(world).term) == ("demo-0", before + 2)


def test_a_primary_stays_on_a_cordoned_machine_after_a_change_whose_target_failed() -> None:
    """Two of three nodes are cordoned, and the compute on the third one cannot write. The primary once moved back and forth
    between the two for ever, each time after an attempt on the third node.
    """
    observed = look(ready())
    cordoned = {name: replace(observed.members[name], cordoned=True) for name in ("demo-0", "demo-2")}
    observed = replace(observed, members={**observed.members, **cordoned})
    assert observed.stored is not None
    last = observed.stored.status.failovers[0]
    source = FailoverEnd(primary="demo-2", term=1)

    def is_moved(cause: FailoverCause) -> bool:
        record = last.model_copy(update={"cause": cause, "source": source})
        return plan(cluster(), with_status(observed, failovers=(record,))).status.failover is not None

    assert is_moved(FailoverCause.SWITCHOVER)
    assert not is_moved(FailoverCause.TARGET_UNREACHABLE)


def test_a_restart_waits_for_a_replica_on_a_node_that_is_not_cordoned() -> None:
    """The primary moved to the replica so that its own compute could restart, and moved back before that happened, for ever."""
    world = ready(compute={"replicas": 1})
    world.agents["demo-1"].is_cordoned = True
    world.cluster = cluster(compute={"replicas": 1}, postgres={"parameters": {"shared_buffers": "64MB"}})

    world.settle()

    assert status_of(world).primary == "demo-0"
    assert "demo-0: restart waits for a replica on a node that is not cordoned" in status_of(world).waiting
    world.agents["demo-1"].is_cordoned = False
    world.settle()
    assert status_of(world).primary == "demo-1"


def test_a_primary_leaves_a_cordoned_node_only_for_a_replica_that_is_close() -> None:
    """The node may be drained hours later. Writes would wait for all WAL that the replica still has to replay."""
    observed = look(ready())
    cordoned = replace(observed.members["demo-0"], cordoned=True)
    observed = replace(observed, members={**observed.members, "demo-0": cordoned})
    for name in ("demo-1", "demo-2"):
        observed = with_compute(observed, name, replay_lsn=Lsn(1 << 30), replay_lag_ms=5000)

    assert plan(cluster(), with_commit(observed, (1 << 30) + (1 << 20))).status.failover is not None
    assert plan(cluster(), with_commit(observed, (1 << 30) + (3 << 20))).status.failover is None
