"""The order in which `backup.maxLoss` reaches computes and shipper, and a promotion's wait, in the simulated world."""

import pytest

from control_plane.clusters import demo
from control_plane.scenes import serving
from control_plane.world import World
from lakebase_operator.api.allowed_changes import check_change
from lakebase_operator.api.backup import MAX_LOSS_GOES_FIRST
from lakebase_operator.api.bootstrap import Standby
from lakebase_operator.api.stream import SealedState
from lakebase_operator.plan.model import EnsureMember, ImportJob, RequestKind
from lakebase_operator.plan.operations.standby.identity import promoted_uuid
from lakebase_operator.plan.operations.standby.step_types import SealJob
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.backup import restore_arguments

STREAM = {"to": {"url": "s3://west/demo"}, "prove": "never", "stream": True}
LIMITED = {**STREAM, "maxLoss": "10s"}
SHIPPER = "demo-shipper"


def streaming(backup: object) -> World:
    """A lakebase with a replica, whose stream is current."""
    world = serving(plan, has_local_proxy=False, backup=backup)
    world.until("current", lambda: world.status.holds("Streaming"))
    return world


def limits(world: World) -> tuple[set[int], int]:
    """What the computes obey, and what the stream promises."""
    return {world.agents[it.name].max_loss_ms for it in world.status.computes}, world.members.stream.max_loss_ms


def test_limit_is_promised_only_once_every_compute_obeys_it_and_restarts_nothing() -> None:
    """A replica without the limit could become the primary."""
    world = streaming(STREAM)
    replica = next(world.agents[it.name] for it in world.status.computes if it.name != world.status.primary)
    before = dict(world.members.revisions)
    replica.knows_max_loss = False

    world.declare(backup=LIMITED)
    world.rounds(20)
    assert limits(world) == ({0, 10_000}, 0)
    assert world.status.reason("MaxLossPending")

    replica.knows_max_loss = True
    world.until("in force", lambda: world.status.holds("Streaming"))
    assert limits(world) == ({10_000}, 10_000)

    world.declare(backup=STREAM)
    world.rounds(20)
    assert (limits(world), world.members.revisions, world.status.holds("Streaming")) == (({0}, 0), before, True)


def test_promise_outlasts_a_failover_and_a_new_operator() -> None:
    """The shipper's file stays as it is."""
    world = streaming(LIMITED)
    term = world.status.term
    world.agents[world.status.primary].kill(world.now, lose_disk=False)
    world.operators[0].crash()
    steps = world.rounds(40, ticks=4)

    assert world.status.term > term
    assert not [it for it in steps if isinstance(it, EnsureMember) and it.manifest.name == SHIPPER]
    assert limits(world) == ({10_000}, 10_000)


def test_seal_does_not_take_the_limit_from_a_primary_that_is_yet_to_be_fenced() -> None:
    """Its waiting commits would be acknowledged after the promotion."""
    world = streaming(LIMITED)
    world.members.stream.sealed_by = "00000000-0000-4000-8000-00000000beef"
    steps = world.rounds(20)

    assert world.status.holds("Fenced")
    assert all(
        "max-loss.toml" in it.manifest.files
        for it in steps
        if isinstance(it, EnsureMember) and "compute.toml" in it.manifest.files
    )
    assert {it.max_loss_ms for it in world.agents.values()} == {10_000}


def test_promotion_whose_seal_is_only_found_by_a_look_still_waits_and_restores_what_is_sealed() -> None:
    """The status was lost while the seal's job waited."""
    world = World(demo(standby={"from": "s3://west/demo", "prove": "never"}))
    world.ask(RequestKind.PROMOTE)
    declared, stream = world.cluster.spec.standby, world.members.stream
    assert isinstance(declared, Standby)
    assert world.request is not None
    stream.sealed_by, stream.max_loss_ms = promoted_uuid(declared, world.cluster.metadata.uid, world.request.id), 10_000

    first, *_, restore = (it for it in world.rounds(20) if isinstance(it, SealJob | ImportJob))

    assert isinstance(first, SealJob)
    assert isinstance(restore, ImportJob)
    assert (restore.sealed, world.status.refusal) == (SealedState(backup=1, last_object=7), None)
    arguments = restore_arguments(declared.restore, restore.identity, 1, "s3://own", restore.sealed)
    assert {"--number=1", "--stream-through=7"} <= set(arguments)


@pytest.mark.parametrize("after", [None, {"to": STREAM["to"]}, {**LIMITED, "to": {"url": "s3://north/demo"}}])
def test_stream_with_a_limit_neither_stops_nor_moves(after: object) -> None:
    """Its last object would go on promising the limit to the standby."""
    assert check_change(demo(backup=LIMITED).spec, demo(backup=after).spec) == [MAX_LOSS_GOES_FIRST]
    assert not check_change(demo(backup=STREAM).spec, demo(backup=after).spec)
