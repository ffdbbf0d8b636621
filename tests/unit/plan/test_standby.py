"""A standby that waits, and its promotion, in the simulated world."""

import pytest

from control_plane.clusters import demo
from control_plane.world import World
from lakebase_operator.api.manifest import parse_cluster
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import PLANNED
from lakebase_operator.plan.branch_model import StartKind
from lakebase_operator.plan.core.requests import REQUEST_MS_MAX
from lakebase_operator.plan.model import DeclareDatabase, RequestKind
from lakebase_operator.plan.operations.standby.step_types import SealJob, StandbyVerificationJob, StreamLookJob
from lakebase_operator.plan.operations.standby.waiting import LOOK_MS, VERIFICATION_RETRY_MS

STANDBY = {"from": "s3://west/demo"}
OTHER = "00000000-0000-4000-8000-00000000beef"


def waiting() -> World:
    """A standby that has read and verified a current stream."""
    world = World(demo(standby=STANDBY))
    world.members.stream.complete_ms = world.now
    world.rounds(10)
    return world


def refusal(world: World) -> str:
    """Why the last request was refused, after some rounds."""
    world.rounds(10)
    assert world.request is not None
    assert world.status.refusal is not None
    assert (world.status.refusal.request, world.status.phase) == (world.request.id, "Standby")
    return world.status.refusal.problem


def assert_promoted(world: World) -> None:
    """It serves under the UUID that is in the seal, and has no job left."""
    world.settle()
    assert world.status.identity is not None
    assert (world.status.identity.cluster, world.jobs.by_name) == (world.members.stream.sealed_by, {})
    assert world.status.refusal is None


def test_standby_takes_only_the_login_from_the_bootstrap_of_its_source() -> None:
    """Its manifest is a copy of the source's, and the local platform stores it with the restore."""
    cluster = demo(standby=STANDBY, bootstrap={"initdb": {"database": "shop", "owner": "clerk"}})

    assert (cluster.spec.bootstrap.initdb, cluster.spec.bootstrap.login) == (None, ("shop", "clerk"))
    assert parse_cluster(cluster.model_dump(mode="json", by_alias=True)) == cluster


def test_standby_has_no_member_and_looks_once_a_minute() -> None:
    """A source that stops is reported, and is never a reason to take over."""
    world = waiting()
    assert (world.status.holds("Ready"), world.status.holds("Streaming")) == (True, True)
    assert not world.rounds(10)

    world.now += LOOK_MS
    steps = world.rounds(10)

    assert sum(isinstance(step, StreamLookJob) for step in steps) == 1
    assert world.status.reason("SourceSilent")
    assert (world.members.by_name, world.jobs.by_name, world.status.identity) == ({}, {}, None)


def test_failed_verification_is_reported_and_repeated() -> None:
    """It reads the whole backup, so it is not repeated at once."""
    world = World(demo(standby=STANDBY))
    world.members.stream.is_damaged = True
    assert sum(isinstance(step, StandbyVerificationJob) for step in world.rounds(30)) == 1
    assert world.status.reason("StreamUnsound")

    world.members.stream.is_damaged = False
    world.now += VERIFICATION_RETRY_MS
    world.rounds(10)

    assert world.status.holds("Ready")


def test_promotion_seals_before_anything_starts_and_keeps_passwords_and_jobs() -> None:
    """A restore that began earlier would miss the commits up to the seal."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    world.until("sealed", lambda: world.members.stream.sealed_by)
    assert (world.members.by_name, world.storage.imported) == ({}, None)

    starts = [step.first_start for step in world.rounds(100) if isinstance(step, DeclareDatabase)]

    assert {start and (start.kind, start.without_password) for start in starts} == {(StartKind.RESTORE, ())}
    assert_promoted(world)


@pytest.mark.parametrize("has_looked", [False, True])
def test_second_standby_is_refused(has_looked: bool) -> None:
    """Whether or not it has seen the first one's seal."""
    world = waiting()
    world.members.stream.sealed_by = OTHER
    world.now += LOOK_MS * has_looked
    world.rounds(10)

    world.ask(RequestKind.PROMOTE)

    assert ("taken over" if has_looked else "could not be sealed") in refusal(world)
    assert world.status.reason("OtherStandbyPromoted")
    assert not world.members.by_name


def test_planned_promotion_fails_if_the_handover_was_cancelled() -> None:
    """The person was told that nothing is lost."""
    world = waiting()

    world.ask(RequestKind.PROMOTE, PLANNED)

    assert "has not ended" in refusal(world)


def test_failed_or_old_promotion_is_not_carried_out_later() -> None:
    """Nobody would expect the source to be fenced then. A lost status must not revive the request either."""
    world = waiting()
    world.members.stream.is_read_only = True
    world.ask(RequestKind.PROMOTE)
    assert "could not be sealed" in refusal(world)

    world.members.stream.is_read_only = False
    world.now += 2 * REQUEST_MS_MAX
    assert not any(isinstance(step, SealJob) for step in world.rounds(10))
    world.reset_status(world.host, ClusterStatus())

    assert "older" in refusal(world)


@pytest.mark.parametrize("is_serving", [False, True])
def test_promotion_outlives_its_status(is_serving: bool) -> None:
    """The source has fenced itself, so nobody would write otherwise."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    world.until("far enough", lambda: world.status.holds("Available") if is_serving else world.members.stream.sealed_by)
    world.members.stream.is_away = is_serving

    world.reset_status(world.host, ClusterStatus())

    assert_promoted(world)


def test_standby_does_not_start_the_data_of_an_earlier_lakebase() -> None:
    """On the way back, the fenced source may have been deleted without its data."""
    world = waiting()
    world.storage.cluster = OTHER

    world.ask(RequestKind.PROMOTE)

    assert "earlier lakebase" in refusal(world)
    assert world.members.stream.sealed_by is None
