"""The first import of a lakebase: what happens when it fails, is interrupted, or cannot start."""

from dataclasses import replace

from control_plane.clusters import demo
from control_plane.scenes import acts, conditions, look, status_of
from control_plane.world import World
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.branch.bootstrap import IMPORT_ATTEMPTS_MAX
from lakebase_operator.plan.model import (
    DeclareDatabase,
    ImportJob,
    JobState,
    Observed,
    ObservedJob,
    Plan,
    PointEndpoints,
    RemoveJob,
    StoreAnswer,
    Stored,
)
from lakebase_operator.plan.planner import plan

WHY = "/source/pgdata: a server runs on it: stop it"
INTERRUPTED = "it was interrupted"
DENIED = "object store denies to create x: AccessDenied"


def importing() -> tuple[Observed, ImportJob]:
    """The observation at the start of the first import, and the step that starts it."""
    world = World(demo())
    for _ in range(10):
        observed = look(world)
        steps = [step for step in acts(plan(world.cluster, observed)) if isinstance(step, ImportJob)]
        if steps:
            return observed, steps[0]
        world.round(world.operators[0])
    raise AssertionError("no import begins")


def with_job(observed: Observed, step: ImportJob, state: JobState, message: str = "", ended_ms: int = 0) -> Observed:
    """The same observation, but the import has this state."""
    job = ObservedJob("import", step.key, state, message, ended_ms=ended_ms, is_denied=message == DENIED)
    return replace(observed, jobs={"import": replace(job, is_interrupted=message == INTERRUPTED)})


def carried_out(observed: Observed, decided: Plan) -> Observed:
    """The same observation after the plan's status was written."""
    return replace(observed, stored=Stored(decided.status, "later"))


def test_an_import_that_failed_is_begun_again_under_the_name_of_another_branch() -> None:
    """The failed import may have left objects, or may still write: two imports must not use the same place."""
    observed, first = importing()

    granted = plan(demo(), with_job(observed, first, JobState.FAILED, WHY))
    again = plan(demo(), with_job(carried_out(observed, granted), first, JobState.FAILED, WHY))

    second = next(step for step in acts(again) if isinstance(step, ImportJob))
    assert second.identity.cluster == first.identity.cluster
    assert second.identity.branch != first.identity.branch
    assert not acts(granted)


def test_an_import_that_fails_again_and_again_is_a_condition_that_says_what_to_do() -> None:
    """People do not look for the log of a deleted pod, so the condition needs the reason."""
    observed, step = importing()
    for _ in range(IMPORT_ATTEMPTS_MAX - 1):
        observed = carried_out(observed, plan(demo(), with_job(observed, step, JobState.FAILED, WHY)))
        step = next(step for step in acts(plan(demo(), observed)) if isinstance(step, ImportJob))
        assert conditions(plan(demo(), observed))["Degraded"].status == "False"

    decided = plan(demo(), with_job(observed, step, JobState.FAILED, WHY))

    degraded = conditions(decided)["Degraded"]
    assert (degraded.status, degraded.reason) == ("True", "ImportFailed")
    assert WHY in degraded.message
    assert "apply its manifest again" in degraded.message
    assert not [step for step in acts(decided) if isinstance(step, ImportJob)]


def test_an_import_without_write_access_is_repeated_until_it_works() -> None:
    """A bucket without write access looks healthy at first. A person who corrects its permissions does not change the manifest.
    Without more attempts, the lakebase would have to be deleted and applied again.
    """
    observed, step = importing()
    decided = plan(demo(), observed)
    for _ in range(IMPORT_ATTEMPTS_MAX + 2):
        denied = with_job(observed, step, JobState.FAILED, DENIED, ended_ms=60_000)
        decided = plan(demo(), denied)
        found = conditions(decided)
        assert (found["Degraded"].reason, found["ObjectStorage"].reason) == ("ObjectStorageFails", "NoAccess")
        assert found["ObjectStorage"].message == f"the import: {DENIED}"

        observed = carried_out(denied, decided)
        step = next(step for step in acts(plan(demo(), observed)) if isinstance(step, ImportJob))
        trying = plan(demo(), with_job(observed, step, JobState.RUNNING))
        assert conditions(trying)["ObjectStorage"] == found["ObjectStorage"], "it flaps"

    soon = plan(demo(), with_job(observed, step, JobState.FAILED, DENIED, ended_ms=59_000))
    assert soon.status.bootstrap == decided.status.bootstrap, "it is tried again at once"


def test_an_import_that_is_interrupted_is_begun_again_however_often() -> None:
    """A large import takes hours, and on a single machine it ends with its operator: after the third `down`, no `up` could once
    create the lakebase.
    """
    observed, step = importing()
    for _ in range(IMPORT_ATTEMPTS_MAX + 2):
        interrupted = with_job(observed, step, JobState.FAILED, INTERRUPTED)

        decided = plan(demo(), interrupted)

        assert conditions(decided)["Degraded"].status == "False"
        observed = carried_out(interrupted, decided)
        step = next(step for step in acts(plan(demo(), observed)) if isinstance(step, ImportJob))


def test_an_import_that_cannot_begin_says_what_it_waits_for() -> None:
    """For example, a volume claim does not exist, or no node has room."""
    observed, step = importing()

    decided = plan(demo(), with_job(observed, step, JobState.RUNNING, "Unschedulable: no claim old"))

    degraded = conditions(decided)["Degraded"]
    assert (degraded.status, degraded.reason) == ("True", "CannotStart")
    assert "bootstrap: the import waits: Unschedulable: no claim old" in decided.waiting


def test_an_import_that_cannot_begin_is_asked_for_again() -> None:
    """The missing part may have been corrected meanwhile, also in the operator's settings, which do not change the manifest. A
    running import is not started again.
    """
    observed, step = importing()

    for message, expected in (("ErrImagePull: no such image", [step]), ("", [])):
        decided = plan(demo(), with_job(observed, step, JobState.RUNNING, message))
        assert [asked for asked in acts(decided) if isinstance(asked, ImportJob)] == expected


def test_an_import_that_runs_says_how_far_it_is() -> None:
    """A large import takes hours, and its user can only look at the status."""
    observed, step = importing()
    progress = "import: 1.00 of 4.00 GiB (25 %), 102 MiB/s, 30 s left"
    running = replace(observed, jobs={"import": ObservedJob("import", step.key, JobState.RUNNING, progress=progress)})

    decided = plan(demo(), running)

    assert f"bootstrap: {progress}" in decided.waiting
    assert conditions(decided)["Progressing"].message == f"bootstrap: {progress}"
    assert conditions(decided)["Degraded"].status == "False"


def test_the_lakebase_is_what_the_first_import_to_end_has_made() -> None:
    """An import that the operator has given up may still finish: then the pages are in its branch."""
    world = World(demo())
    for _ in range(10):
        if world.storage.imported is None:
            world.round(world.operators[0])
    observed = look(world)
    assert observed.description is not None
    found = Identity(cluster=observed.description.identity.cluster, branch="another")
    assert observed.store is StoreAnswer.FOUND

    decided = plan(demo(), replace(observed, description=replace(observed.description, identity=found)))

    assert decided.status.identity == found
    assert not acts(decided)


def test_a_job_that_has_ended_is_removed_when_the_lakebase_is_there() -> None:
    """The job's pod keeps its volume, and appears in every list of pods."""
    world = World(demo())
    world.settle()
    assert not world.jobs.by_name
    world.jobs.by_name["import"] = ObservedJob("import", "any", JobState.SUCCEEDED)

    decided = plan(world.cluster, look(world))

    assert acts(decided) == [RemoveJob("import")]
    assert status_of(world) == decided.status


def test_the_operator_creates_its_role_in_an_imported_database_once() -> None:
    """The operator first connects as the database's existing superuser. Once its own role exists, it uses only that one. An event
    lists what the import has left out, once.
    """
    source = {"import": {"from": {"path": "/srv/pgdata"}}}
    world = World(demo(bootstrap=source))
    plans: list[Plan] = []
    for _ in range(80):
        decided = world.round(world.operators[0])
        assert decided is not None
        plans.append(decided)
        world.tick()
        world.jobs.by_name = {name: replace(job, message="left out: slots") for name, job in world.jobs.by_name.items()}

    told = [step for decided in plans for step in acts(decided) if isinstance(step, DeclareDatabase)]
    assert [step.lacks_operator for step in told] == [True]
    assert (told[0].database, told[0].owner) == ("", "")
    events = [event.message for decided in plans for event in decided.events if event.reason == "Imported"]
    assert events == ["left out: slots"]
    # Imported users have their passwords at once, but the indexes are rebuilt only by that step.
    steps = [step for decided in plans for step in acts(decided)]
    opened = [n for n, step in enumerate(steps) if isinstance(step, PointEndpoints) and step.endpoints.read_write]
    assert steps.index(told[0]) < opened[0]
