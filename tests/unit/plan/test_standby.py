"""A standby that waits, and its promotion, in the simulated world."""

from dataclasses import replace
from functools import partial

import pytest

from control_plane.clusters import demo
from control_plane.scenes import look, with_status
from control_plane.shipper import SOURCE
from control_plane.site import SimulatedSite
from control_plane.world import World
from lakebase_operator.api.bootstrap import Standby
from lakebase_operator.api.manifest import ManifestError, parse_cluster
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import BEFORE_MISSING, PLANNED, SealedState
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.branch.bootstrap import IMPORT_ATTEMPTS_MAX
from lakebase_operator.plan.branch.roles import RETRY_MS
from lakebase_operator.plan.branch_model import StartKind
from lakebase_operator.plan.core.requests import REQUEST_MS_MAX
from lakebase_operator.plan.model import (
    DeclareDatabase,
    EnsureMember,
    ImportJob,
    JobState,
    Observed,
    ObservedJob,
    RequestKind,
    Step,
    StoreAnswer,
    Stored,
)
from lakebase_operator.plan.operations.standby.identity import is_promoted_from, promoted_uuid
from lakebase_operator.plan.operations.standby.step_types import (
    STANDBY_JOB,
    LoginsReply,
    SealJob,
    StandbyVerificationJob,
    StreamLookJob,
)
from lakebase_operator.plan.operations.standby.waiting import FIRST_LOOK_MS_MAX, LOOK_MS, VERIFICATION_RETRY_MS
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles
from lakebase_operator.resources.site import Role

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


def test_standby_of_an_import_must_name_its_user() -> None:
    """Regression: an imported role that happened to be named `app` got a new password."""
    with pytest.raises(ManifestError, match="name its database and owner"):
        demo(standby=STANDBY, bootstrap={"import": {"from": {"path": "/srv/pgdata"}}})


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


@pytest.mark.parametrize(
    ("message", "problem"),
    [
        ("/bin/lakebase backup list: lakebase: /typo: No such file", "spec.standby.from: /typo: No such file"),
        ("lakebase: s3://west/demo: access denied", "spec.standby.from: s3://west/demo: access denied"),
        ("its pod was evicted: drain", "its pod was evicted: drain"),
    ],
)
def test_failed_look_names_the_field_and_no_command(message: str, problem: str) -> None:
    """The user has never typed `backup list`."""
    world = World(demo(standby=STANDBY))
    seen = Observed("demo", 1, world.site, None, now_ms=world.now)
    seen = replace(seen, stored=Stored(plan(world.cluster, seen).status, "1"))
    [step] = [step for step in plan(world.cluster, seen).steps if isinstance(step, StreamLookJob)]
    job = ObservedJob(STANDBY_JOB, step.key, JobState.FAILED, message)

    status = plan(world.cluster, replace(seen, jobs={STANDBY_JOB: job})).status

    assert status.summary == f"StreamUnreadable: {problem}"


def test_failed_verification_is_reported_and_repeated() -> None:
    """It costs much, so it is not repeated at once."""
    world = World(demo(standby=STANDBY))
    world.members.stream.is_damaged = True
    assert sum(isinstance(step, StandbyVerificationJob) for step in world.rounds(30)) == 1
    assert world.status.reason("StreamUnsound")

    world.members.stream.is_damaged = False
    world.now += VERIFICATION_RETRY_MS
    world.rounds(10)

    assert world.status.holds("Ready")


def test_logins_that_differ_are_named_until_they_are_corrected() -> None:
    """The source may have had the same change, so a new difference is verified at once, but only once."""
    world = waiting()
    assert world.status.holds("LoginsMatch")

    world.members.stream.logins = LoginsReply(missing=("postgres",), differing=("clerk",), has_other_authority=True)
    steps: list[Step] = []
    for _ in range(3):
        world.now += LOOK_MS
        steps += world.rounds(15)

    assert [step.resume for step in steps if isinstance(step, StandbyVerificationJob)] == ["1"]
    found = world.status.reason("LoginsDiffer")
    assert found is not None
    assert all(word in found.message for word in ("postgres", "clerk", "certificateAuthority"))
    assert world.status.holds("Ready")

    world.members.stream.logins = LoginsReply()
    world.now += LOOK_MS
    assert not any(isinstance(step, StandbyVerificationJob) for step in world.rounds(15))
    assert world.status.holds("LoginsMatch")


def test_outdated_secret_of_a_role_replaces_no_password_until_it_is_changed() -> None:
    """Neither a retry nor a new operator may apply it."""
    world = World(demo(standby=STANDBY, roles=[{"name": "clerk", "passwordSecret": {"name": "clerk"}}]))
    world.members.stream.complete_ms, world.members.stream.logins = world.now, LoginsReply(differing=("clerk",))
    world.rounds(10)
    world.ask(RequestKind.PROMOTE)
    world.until("serving", lambda: world.status.holds("Available"))
    world.operators[0].crash()
    world.now += RETRY_MS[-1]

    again = [step.keeps_passwords for step in world.rounds(20) if isinstance(step, DeclareRoles)]

    assert set(again) == {frozenset({"clerk"})}
    assert world.status.reason("EntryFailed")
    seen, record = look(world), next(iter(world.status.entries or ()))
    stored = Stored(world.status.but(entries=(record.but(password_version="1"),)), "1")
    steps = plan(world.cluster, replace(seen, stored=stored, outcomes=(), password_versions={"clerk": "2"})).steps
    assert [step.keeps_passwords for step in steps if isinstance(step, DeclareRoles)] == [frozenset()]


@pytest.mark.parametrize("is_planned", [False, True])
@pytest.mark.long
def test_only_a_promotion_that_may_have_lost_commits_stops_subscriptions_and_restarts(is_planned: bool) -> None:
    """A subscription would skip what the source has confirmed. Stopping it first costs a restart, for which writes wait."""
    world = World(demo(standby=STANDBY, compute={"replicas": 0}))
    world.members.stream.is_ended = is_planned
    world.rounds(10)
    world.ask(RequestKind.PROMOTE, PLANNED if is_planned else "")

    steps = world.rounds(100)

    starts = [it.first_start for it in steps if isinstance(it, DeclareDatabase)]
    assert {start and start.keeps_subscriptions for start in starts} == {is_planned}
    computes = {
        it.manifest.revision for it in steps if isinstance(it, EnsureMember) and it.manifest.role is Role.COMPUTE
    }
    assert (len(computes), world.status.holds("Available")) == (1 if is_planned else 2, True)
    assert world.status.reason("NoBackupYet")


def test_promotion_seals_before_anything_starts_and_keeps_passwords_and_jobs() -> None:
    """A restore that began earlier would miss the commits up to the seal."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    world.until("sealed", lambda: world.members.stream.sealed_by)
    assert (world.members.by_name, world.storage.imported) == ({}, None)

    starts = [step.first_start for step in world.rounds(100) if isinstance(step, DeclareDatabase)]

    assert {start and (start.kind, start.without_password) for start in starts} == {(StartKind.PROMOTION, ())}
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


@pytest.mark.parametrize(
    ("fault", "reason", "is_ready"),
    [
        ({"missing": 5}, "TakeoverBlocked", False),
        ({"is_read_only": True}, "TakeoverBlocked", False),
        ({"is_echoed": False}, "ProbeUnanswered", True),
        ({"sealed_by": OTHER, "is_provisional": True}, "SealUnconfirmed", True),
    ],
)
def test_regular_look_reports_what_would_spoil_a_takeover(
    fault: dict[str, object], reason: str, is_ready: bool
) -> None:
    """Before the disaster, while the source can still mend it."""
    world = waiting()
    world.now += LOOK_MS
    vars(world.members.stream).update(fault, complete_ms=world.now)

    world.rounds(10)

    assert world.status.reason(reason)
    assert (world.status.holds("Streaming"), world.status.holds("Ready")) == (False, is_ready)


def test_recreated_standby_replaces_a_provisional_seal_and_restores_what_was_accepted() -> None:
    """Regression: it said that another standby had taken over. All jobs name the source that the look has found."""
    world = World(demo(standby=STANDBY))
    vars(world.members.stream).update(sealed_by=OTHER, is_provisional=True, missing=5, handover=2)
    steps = world.rounds(10)

    world.ask(RequestKind.PROMOTE, f"{BEFORE_MISSING}5")
    steps += world.rounds(100)

    assert {it.standby.of for it in steps if isinstance(it, SealJob | StandbyVerificationJob)} == {SOURCE}
    restored = next(it.sealed for it in steps if isinstance(it, ImportJob))
    assert restored == SealedState(backup=1, last_object=7, of=SOURCE, missing=5)
    assert_promoted(world)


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


@pytest.mark.parametrize("has_looked", [False, True])
def test_one_request_promotes_only_one_of_two_standbys(has_looked: bool) -> None:
    """Regression: a copy of the resource has the request, too, and took the seal for its own."""
    first, second = waiting(), waiting()
    metadata = second.cluster.metadata.model_copy(update={"uid": OTHER})
    second.cluster = second.cluster.model_copy(update={"metadata": metadata})
    second.request = first.ask(RequestKind.PROMOTE)
    assert_promoted(first)
    second.members.stream.sealed_by = first.members.stream.sealed_by
    if has_looked:
        second.reset_status(second.host, ClusterStatus())

    assert ("taken over" if has_looked else "could not be sealed") in refusal(second)
    assert not second.members.by_name


@pytest.mark.parametrize("is_away", [False, True])
def test_standby_does_not_adopt_the_running_members_of_the_old_primary(is_away: bool) -> None:
    """Regression: on the way back under the same name, pods that were not deleted yet made the old log writable again."""
    world = World(demo())
    world.settle()
    world.cluster, world.members.stream.is_away = demo(standby=STANDBY), is_away

    world.reset_status(world.host, ClusterStatus())
    world.rounds(10)
    world.now += LOOK_MS
    world.rounds(10)

    assert (world.status.phase, world.status.identity) == ("Standby", None)


def promoted() -> World:
    """A standby that serves, and whose request to promote it is gone."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    assert_promoted(world)
    world.request = None
    return world


def test_standby_does_not_adopt_an_earlier_standby_of_a_stream_that_is_open_again() -> None:
    """After a move there and back, the third move has the manifest of the first."""
    world = promoted()
    world.members.stream.sealed_by = None

    world.reset_status(world.host, ClusterStatus())
    world.rounds(10)
    world.members.stream.is_away = True
    world.now += LOOK_MS
    world.rounds(10)

    assert (world.status.phase, world.status.identity) == ("Standby", None)


@pytest.mark.parametrize("does_look_hang", [False, True])
def test_promoted_standby_needs_neither_members_nor_the_stream_after_a_lost_status(does_look_hang: bool) -> None:
    """Regression: it was a standby for good once the old bucket or its keys were gone. Without their Secret, no look starts."""
    world = promoted()
    seen = Observed("demo", 1, world.site, None, identity_hint=world.storage.cluster, now_ms=world.now)
    first = plan(world.cluster, seen).status
    seen = replace(seen, stored=Stored(first, "1"))
    [look] = [step for step in plan(world.cluster, seen).steps if isinstance(step, StreamLookJob)]
    job = ObservedJob(STANDBY_JOB, look.key, JobState.RUNNING if does_look_hang else JobState.FAILED, "no keys")

    later = replace(seen, jobs={STANDBY_JOB: job}, now_ms=world.now + FIRST_LOOK_MS_MAX * does_look_hang)
    state = plan(world.cluster, later).status.standby

    assert state is not None
    assert (bool(state.seal), state.cluster) == (True, world.storage.cluster)


def test_new_resource_waits_for_the_stream_before_it_adopts_the_data_of_a_promotion() -> None:
    """Regression: the third move has the manifest of the first, and started that one's data if its first look failed."""
    world = promoted()
    metadata = world.cluster.metadata.model_copy(update={"uid": OTHER})
    world.cluster, world.members.stream.is_away = world.cluster.model_copy(update={"metadata": metadata}), True

    world.reset_status(world.host, ClusterStatus())
    world.rounds(10)

    assert (world.status.phase, world.status.identity) == ("Standby", None)


def test_uuid_of_a_promotion_names_its_stream() -> None:
    """Promoted lakebases rely on the mark, so it must never change."""
    declared = Standby.model_validate(STANDBY)
    cluster = promoted_uuid(declared, "resource", "request")

    assert cluster == "5de95319-323a-8ced-8bbc-3b7d0d0933e9"
    assert is_promoted_from(declared, cluster)
    assert not is_promoted_from(declared.model_copy(update={"of": OTHER}), cluster)


def test_promotion_that_fails_after_its_seal_names_the_way_without_a_loss_first() -> None:
    """Regression: the way that loses commits came first, with an option that only the engine has."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    world.until("importing", lambda: world.status.bootstrap.import_attempts)
    observed = look(world)
    observed = with_status(observed, bootstrap=world.status.bootstrap.but(import_attempts=IMPORT_ATTEMPTS_MAX))
    observed = replace(observed, store=StoreAnswer.ABSENT, description=None, jobs={})
    [step] = [it for it in plan(world.cluster, observed).steps if isinstance(it, ImportJob)]
    job = ObservedJob("import", step.key, JobState.FAILED, "damaged; for the commits before that, give --at 0/C0")

    status = plan(world.cluster, replace(observed, jobs={"import": job})).status

    cause, first, second, last = status.promotion_failure.splitlines()
    assert cause == "the restore has failed: damaged"
    assert ("`revive`" in first, "`lakebase promote` again" in second, "with at: 0/C0, which loses" in last) == (
        True,
    ) * 3
    assert "--at" not in status.model_dump_json()
    assert status.is_being_promoted


def test_seal_before_a_missing_object_says_where_the_later_commits_are() -> None:
    """Regression: it advised a new backup, and then spoke of creating the application's database."""
    world = waiting()
    world.ask(RequestKind.PROMOTE)
    world.until("sealing", lambda: world.members.stream.sealed_by)
    said = "object 5 of the stream is missing, so later commits need a new backup; it is sealed with object 7"
    world.jobs.by_name[STANDBY_JOB] = replace(world.jobs.by_name[STANDBY_JOB], message=said)

    world.until("starting", lambda: "bootstrap: waits for PostgreSQL to start" in world.status.waiting)

    assert world.status.standby is not None
    assert world.status.standby.seal.endswith("later commits can be read only in a branch of the old source")


def test_standby_without_a_declared_library_does_not_seal(monkeypatch: pytest.MonkeyPatch) -> None:
    """The source would stop for a lakebase that cannot read its tables."""

    def has_library(_site: SimulatedSite, name: str, _major: int) -> bool:
        return name != "rum"

    monkeypatch.setattr(SimulatedSite, "has_library", has_library)
    monkeypatch.setattr("control_plane.world.Observed", partial(Observed, command=Commands(directory="/west")))
    world = waiting()
    world.declare(databases=[{"name": "shop", "owner": "app", "extensions": [{"name": "rum"}]}])
    world.rounds(10)

    world.ask(RequestKind.PROMOTE)

    assert 'lacks the extension "rum": run `lakebase extension add rum --dir /west`' in refusal(world)
    assert not world.members.stream.sealed_by
