"""The order in which `backup.maxLoss` reaches computes and shipper, and a promotion's wait, in the simulated world."""

from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.loop import TICK_MS
from control_plane.scenes import look, serving
from control_plane.shipper import SOURCE, limit_in
from control_plane.world import World
from lakebase_operator.api.allowed_changes import check_change, check_settings
from lakebase_operator.api.asynchronous_commits import UNBOUNDED
from lakebase_operator.api.backup import MAX_LOSS_GOES_FIRST
from lakebase_operator.api.bootstrap import Standby
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus, RestorePhase
from lakebase_operator.api.stream import LIMIT_DEFERRED, SealedState
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.max_loss import obeyed_limit_ms
from lakebase_operator.plan.model import EnsureMember, ImportJob, RemoveMember, RequestKind
from lakebase_operator.plan.operations.standby.identity import promoted_uuid
from lakebase_operator.plan.operations.standby.sealed import in_effect
from lakebase_operator.plan.operations.standby.shipping import REPLACE_PAUSE_MS, WITHDRAWAL_MS_MAX
from lakebase_operator.plan.operations.standby.step_types import SealJob
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.backup import restore_arguments

STREAM = {"to": {"url": "s3://west/demo"}, "prove": "never", "stream": True}
LIMITED = {**STREAM, "maxLoss": "10s"}
ELSEWHERE = ({"url": "s3://north/demo"}, {"url": "s3://west/demo", "endpoint": "http://north:9000"})
SHIPPER = "demo-shipper"


def streaming(backup: object) -> World:
    """A lakebase with a replica, whose stream is current."""
    world = serving(plan, has_local_proxy=False, backup=backup)
    world.until("current", lambda: world.status.holds("Streaming"))
    return world


def limits(world: World) -> tuple[set[int], int]:
    """What the computes obey, and what the stream promises."""
    return {world.agents[it.name].max_loss_ms for it in world.status.computes}, world.members.stream.max_loss_ms


@pytest.mark.parametrize("name", ["synchronous_commit", "Synchronous_COMMIT"])
def test_limit_is_refused_together_with_asynchronous_commits(name: str) -> None:
    """Regression: such a source confirmed commits for 55 s after it was cut off, with a limit of 5 s."""

    def spec(value: str, backup: object = LIMITED) -> ClusterSpec:
        return demo(backup=backup, postgres={"parameters": {name: value}}).spec

    for off in ("off", "OFF", "oFf", "false", "False", "no", "NO", "0"):
        for before in (None, spec("on"), spec(off, STREAM)):
            assert check_settings(before, spec(off)) == [f"spec: {UNBOUNDED}"]
        assert check_settings(None, spec(off, STREAM)) == []
    for waiting in ("on", "local", "remote_write", "remote_apply", "true", "yes", "1"):
        assert check_settings(None, spec(waiting)) == []


def test_lakebase_that_has_a_limit_and_asynchronous_commits_is_warned_and_keeps_its_failover() -> None:
    """An earlier release accepted its manifest, and an upgrade of the operator must not take it out of service."""
    world = serving(backup=LIMITED, postgres={"parameters": {"synchronous_commit": "off"}})
    term = world.status.term
    assert check_settings(world.cluster.spec, world.cluster.spec) == []

    world.agents[world.status.primary].kill(world.now)
    world.settle()

    assert (world.status.term > term, bool(world.status.reason("MaxLossEvaded"))) == (True, True)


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
    before = [world.members.manifests[it.name] for it in world.status.computes]
    world.members.stream.sealed_by = "00000000-0000-4000-8000-00000000beef"
    steps = world.rounds(20)

    assert world.status.holds("Fenced")
    given = [it.manifest for it in steps if isinstance(it, EnsureMember) and "compute.toml" in it.manifest.files]
    assert {limit_in(it) for it in (*given, *before)} == {10_000}
    assert obeyed_limit_ms(Draft(in_effect(world.cluster, world.status), look(world))) == 10_000
    assert {it.max_loss_ms for it in world.agents.values()} == {10_000}


def test_promotion_whose_seal_is_only_found_by_a_look_still_waits_and_restores_what_is_sealed() -> None:
    """The status was lost while the seal's job waited."""
    world = World(demo(standby={"from": "s3://west/demo", "prove": "never"}))
    world.ask(RequestKind.PROMOTE)
    declared, stream = world.cluster.spec.standby, world.members.stream
    assert isinstance(declared, Standby)
    assert world.request is not None
    stream.sealed_by, stream.max_loss_ms = promoted_uuid(declared, world.cluster.metadata.uid, world.request.id), 10_000

    world.until("found", lambda: world.status.standby and world.status.standby.promotion)
    assert not world.status.reason("OtherStandbyPromoted")
    first, *_, restore = (it for it in world.rounds(20) if isinstance(it, SealJob | ImportJob))

    assert isinstance(first, SealJob)
    assert isinstance(restore, ImportJob)
    assert (restore.sealed, world.status.refusal) == (SealedState(backup=1, last_object=7, of=SOURCE), None)
    arguments = restore_arguments(declared.restore, restore.identity, 1, "s3://own", restore.sealed)
    assert {"--number=1", "--stream-through=7"} <= set(arguments)


@pytest.mark.parametrize("after", [None, {"to": STREAM["to"]}, *({**LIMITED, "to": to} for to in ELSEWHERE)])
def test_stream_with_a_limit_neither_stops_nor_moves(after: object) -> None:
    """Its last object would go on promising the limit to the standby."""
    assert check_change(demo(backup=LIMITED).spec, demo(backup=after).spec) == [MAX_LOSS_GOES_FIRST]
    assert not check_change(demo(backup=STREAM).spec, demo(backup=after).spec)


def may_stop(world: World) -> bool:
    """Whether the stream may be removed from the manifest."""
    return not check_change(world.cluster.spec, demo().spec, stream=world.status.stream)


def test_stream_stops_only_once_the_bucket_knows_that_the_limit_is_removed() -> None:
    """Regression: two changes in a row left the promise in the last object for ever."""
    world = streaming(LIMITED)
    world.members.stream.is_away = True
    world.declare(backup=STREAM)
    assert not may_stop(world)
    world.rounds(20)
    assert (limits(world), may_stop(world)) == (({0}, 10_000), False)

    world.members.stream.is_away = False
    world.until("withdrawn", lambda: may_stop(world))
    assert limits(world) == ({0}, 0)


def test_stream_may_leave_a_bucket_that_stays_away() -> None:
    """The lakebase would never have backups again."""
    world = streaming(LIMITED)
    world.members.stream.is_away = True
    world.declare(backup=STREAM)
    world.rounds(20)

    world.now += WITHDRAWAL_MS_MAX
    world.rounds(20)

    assert may_stop(world)


@pytest.mark.parametrize("is_old_engine", [False, True])
@pytest.mark.long
def test_restored_state_serves_only_once_it_obeys_the_promised_limit(is_old_engine: bool) -> None:
    """Its file may be late. An engine without the field has promised nothing, and is not waited for."""
    world = streaming(STREAM)
    for agent in world.agents.values():
        agent.knows_max_loss = not is_old_engine
    world.declare(backup=LIMITED)
    world.rounds(20)
    world.ask(RequestKind.RESTORE, world.status.commit_lsn)
    world.until("main", lambda: world.status.restore and world.status.restore.phase is RestorePhase.FENCE)
    primary = world.agents[world.status.primary]
    primary.knows_max_loss = False

    world.rounds(40)
    assert (world.status.restore is None, world.status.stream and world.status.stream.max_loss_ms) == (
        (True, 0) if is_old_engine else (False, 10_000)
    )

    primary.knows_max_loss = True
    world.until("restored", lambda: world.status.restore is None)


def test_promoted_standby_obeys_its_own_limit_once_its_stream_has_been_current() -> None:
    """Regression: with `backup.to` in the lost region it could never commit."""
    world = World(demo(standby={"from": "s3://east/demo", "prove": "never"}, backup=LIMITED))
    stream = world.members.stream
    world.ask(RequestKind.PROMOTE)
    world.until("sealed", lambda: world.status.standby and world.status.standby.seal)
    # From here on, the world's one stream is that of the promoted lakebase.
    stream.sealed_by, stream.is_away = None, True
    world.until("serving", lambda: world.status.holds("Available") and world.status.reason("StreamFailing"))
    assert limits(world) == ({0}, 0)
    assert any(LIMIT_DEFERRED in it.message for it in world.status.conditions)

    assert world.status.identity is not None
    stream.is_away = False
    world.jobs.backups.append((world.status.identity.branch, 0))
    world.until("in force", lambda: limits(world) == ({10_000}, 10_000), ticks=4)
    stream.is_away = True
    world.reset_status(world.host, ClusterStatus())
    world.until("serving again", lambda: world.status.holds("Available"), ticks=4)
    world.rounds(10)
    assert limits(world) == ({10_000}, 10_000)


@pytest.mark.parametrize("backup", [STREAM, LIMITED])
def test_outdated_primary_restarts_out_of_turn_only_to_lose_a_removed_limit(backup: object) -> None:
    """It gets no files, and would wait for the other members with its commits held."""
    world = streaming(LIMITED)
    world.declare(backup=backup)
    seen, name = look(world), world.status.primary
    last = seen.computes[name]
    assert last.report is not None
    members = {key: replace(it, revision="old") for key, it in seen.members.items()}
    computes = {**seen.computes, name: replace(last, report=replace(last.report, commits_held="no lease"))}

    steps = plan(world.cluster, replace(seen, members=members, computes=computes)).steps

    restarted = [it.manifest.name for it in steps if isinstance(it, EnsureMember) and it.restarts]
    assert (name in restarted) is (backup is STREAM)


@pytest.mark.parametrize(("backup", "count"), [(STREAM, 0), (LIMITED, 1)])
def test_silent_shipper_is_replaced_once_if_commits_depend_on_it(backup: object, count: int) -> None:
    """The next one is silent too, and has to be given time."""
    world = streaming(backup)
    world.now += REPLACE_PAUSE_MS
    world.rounds(10)
    world.operators[0].cut_off.add(SHIPPER)
    assert RemoveMember(SHIPPER, volume=False, at_once=True) not in world.rounds(2)
    # The world would drop a step for a member that is cut off, so the test carries it out.
    removals = 0
    for _ in range(8):
        world.tick(1_000 // TICK_MS)
        if RemoveMember(SHIPPER, volume=False, at_once=True) in plan(world.cluster, look(world)).steps:
            removals += 1
            world.members.remove(SHIPPER, world.now)
            world.operators[0].cut_off.clear()
            world.rounds(2)
            world.operators[0].cut_off.add(SHIPPER)

    assert (removals, SHIPPER in world.members.shippers) == (count, True)
