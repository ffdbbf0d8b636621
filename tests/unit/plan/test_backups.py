"""When backups and verifications run, what the status says of them, and the command that asks for one; in simulated time."""

import json
from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.scenes import acts, conditions, ended, look, ready, silent, with_status, writer_silent
from lakebase_operator.api.backup import DAY_MS
from lakebase_operator.api.backup_status import BackupStatus
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.backup import back_up
from lakebase_operator.plan.branch_model import FlushLayers
from lakebase_operator.plan.core.admission import FAILOVER_MS_MAX
from lakebase_operator.plan.model import (
    Applied,
    JobState,
    ObservedJob,
    Outcome,
    RemoveJob,
    Request,
    RequestKind,
    Result,
    Step,
    Stored,
)
from lakebase_operator.plan.operations.backup.due_times import (
    BACKUP_GRACE_MS,
    BACKUP_RETRY_MS_MAX,
    RUN_MS_MIN,
    VERIFICATION_RETRY_MS,
)
from lakebase_operator.plan.operations.backup.runs import (
    EVICTIONS_MAX,
    FLUSH_MS_MAX,
    LOOKUP_MS,
    REFUSED_MS_MAX,
    START_MS_MAX,
    VANISHED_WARNING_MS,
)
from lakebase_operator.plan.operations.backup.step_types import BackupJob, LookupJob, ProofJob
from lakebase_operator.plan.planner import plan
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.scripted_target import scripted

HOUR_MS = 3_600_000
MIDNIGHT_MS = 20_000 * DAY_MS
INTERRUPTED = "it was interrupted"
EVICTED = "its pod was evicted: low on disk"
NEWEST = "2026-12-27T05:00:01.123456Z"
READY = look(ready())


class Scene:
    """A ready lakebase whose members stay as they are. Jobs run until the test ends them."""

    def __init__(self, **backup: object) -> None:
        self.observed = replace(READY, now_ms=MIDNIGHT_MS)
        self.jobs: dict[str, ObservedJob] = {}
        self.steps: list[Step] = []
        self.events: list[str] = []
        self.refusal = ""
        self.lookup = JobState.SUCCEEDED
        self._rounds = 0
        self.ingest(1 << 40)
        self.declare(**backup)

    def declare(self, spec: dict[str, object] | None = None, /, **backup: object) -> None:
        self.cluster = demo(**{"backup": {"to": {"url": "s3://second/demo"}, **backup}, **(spec or {})})
        self.observed = replace(self.observed, generation=self.observed.generation + 1)

    def ingest(self, lsn: int) -> None:
        last = self.observed.page_servers["demo-ps-0"]
        assert last.report is not None
        last = replace(last, report=replace(last.report, ingested_lsn=Lsn(lsn)))
        self.observed = replace(self.observed, page_servers={"demo-ps-0": last})

    def request(self, request: Request) -> None:
        self.observed = replace(self.observed, request=request)

    def run(self, after_ms: int = 0) -> Scene:
        """Lets time pass, and then runs enough rounds for a due job to start."""
        self.observed = replace(self.observed, now_ms=self.observed.now_ms + after_ms)
        for _ in range(6):
            self._rounds += 1
            ids = tuple(f"{self._rounds}-{n}" for n in range(32))
            decided = plan(self.cluster, replace(self.observed, jobs=dict(self.jobs), fresh_ids=ids))
            outcomes = tuple(Applied(step, self._apply(step)) for step in acts(decided))
            self.observed = replace(self.observed, stored=Stored(decided.status, "later"), outcomes=outcomes)
            self.events += [event.reason for event in decided.events]
        return self

    def end(self, name: str, state: JobState, message: str) -> Scene:
        self.jobs[name] = replace(
            self.jobs[name],
            state=state,
            message=message,
            is_interrupted=message == INTERRUPTED,
            is_evicted=message == EVICTED,
        )
        return self.run(1)

    def succeed(self, name: str, lsn: str = "FF/0", **report: object) -> Scene:
        sizes = dict.fromkeys(("copied_bytes", "kept", "relations", "layers", "took_ms"), 1) | {"bytes": 2}
        return self.end(
            name, JobState.SUCCEEDED, json.dumps({"number": 7, "newest_commit": NEWEST, "lsn": lsn, **sizes, **report})
        )

    @property
    def status(self) -> ClusterStatus:
        assert self.observed.stored is not None
        return self.observed.stored.status

    @property
    def state(self) -> BackupStatus:
        assert self.status.backup is not None
        return self.status.backup

    @property
    def reasons(self) -> list[str]:
        return [it.reason for it in self.status.conditions if it.type.startswith("Back")]

    def _apply(self, step: Step) -> Outcome:
        self.steps.append(step)
        if isinstance(step, RemoveJob):
            del self.jobs[step.name]
        elif isinstance(step, LookupJob):
            self.jobs["backup"] = ObservedJob("backup", step.key, self.lookup)
        elif isinstance(step, BackupJob | ProofJob):
            if self.refusal:
                return Outcome(Result.REFUSED, message=self.refusal)
            name = "backup" if isinstance(step, BackupJob) else "proof"
            assert name not in self.jobs
            self.jobs[name] = ObservedJob(name, step.key, JobState.RUNNING)
        return Outcome(Result.DONE)


def verified(**backup: object) -> Scene:
    """A lakebase just after its first backup and verification."""
    return Scene(**backup).run().succeed("backup").succeed("proof")


def test_first_backup_and_verification_run_at_once_and_then_nothing_is_written() -> None:
    """A mistake in the keys should show while somebody still looks."""
    scene = Scene().run()
    assert (scene.reasons, scene.status.phase, scene.status.waiting) == (["NoBackupYet", "NoProofYet"], "Ready", ())

    scene.succeed("backup").succeed("proof")

    assert [type(step) for step in scene.steps] == [FlushLayers, BackupJob, RemoveJob, ProofJob, RemoveJob]
    assert scene.reasons == ["BackupIsRecent", "ProofIsRecent"]
    assert scene.state.last is not None
    assert scene.state.last.newest_commit == NEWEST
    assert not plan(scene.cluster, replace(scene.observed, now_ms=MIDNIGHT_MS + LOOKUP_MS - 1)).steps


@pytest.mark.parametrize(("schedule", "due_ms"), [("0 */6 * * *", 6 * HOUR_MS), ("continuous", 60_000)])
def test_backups_follow_the_schedule_and_missed_ones_count_once(schedule: str, due_ms: int) -> None:
    """The first verification never ends here, and must not hold them up."""
    large = 10 << 40
    scene = Scene(schedule=schedule).run().succeed("backup", bytes=large)

    assert "backup" not in scene.run(due_ms - 2).jobs
    scene.run(1).succeed("backup", bytes=large).run(10 * due_ms).succeed("backup", bytes=large)

    assert (list(scene.jobs), scene.state.backups.ended, scene.events) == (["proof"], 3, ["BackedUp"])


def test_backups_of_stuck_page_servers_are_made_but_count_as_old() -> None:
    """They succeed, and have no new commit."""
    scene = verified()
    scene.ingest(0)

    assert not scene.run(HOUR_MS + BACKUP_GRACE_MS).jobs
    scene.run(FLUSH_MS_MAX).succeed("backup", lsn="0/0", number=8)
    assert scene.run(2 * FLUSH_MS_MAX).reasons[0] == "BackupOld"

    scene.ingest(1 << 40)
    assert scene.run(BACKUP_RETRY_MS_MAX).succeed("backup", number=9).reasons[0] == "BackupIsRecent"


@pytest.mark.parametrize("primary_answers", [True, False])
def test_backup_is_told_until_when_its_position_had_all_commits(primary_answers: bool) -> None:
    """A commit may be acknowledged while the observation waits for other members, or be known to the primary alone."""
    scene = Scene()
    scene.observed = replace(scene.observed, took_ms=300, computes=READY.computes if primary_answers else {})
    run = scene.run().state.backups.running
    assert run is not None
    told = [step.committed for step in scene.steps if isinstance(step, BackupJob)]
    assert told == [(run.lsn, MIDNIGHT_MS - 300) if primary_answers else None]


@pytest.mark.long
def test_failed_backups_are_repeated_after_growing_pauses_or_a_changed_manifest() -> None:
    """A daily schedule must not turn one failure into a day without a backup."""
    scene = Scene(schedule="0 0 * * *").run()
    for seconds in (10, 20, 40, 80, 160, 320, 600, 600):
        assert not scene.end("backup", JobState.FAILED, "denied").run(seconds * 1000 - 1).jobs
        assert (scene.run(1).reasons[0], scene.status.phase) == ("BackupFailed", "Ready")

    scene.end("backup", JobState.FAILED, "denied").declare(prune=False)

    assert scene.run().succeed("backup").reasons[0] == "BackupIsRecent"


@pytest.mark.parametrize("report", ["", "{}", '{"number": 7'])
def test_unreadable_report_is_a_failure(report: str) -> None:
    """An exception in the planner would stop failovers."""
    assert Scene().run().end("backup", JobState.SUCCEEDED, report).reasons[0] == "BackupFailed"


def test_interrupted_or_vanished_job_runs_again_and_is_no_failure() -> None:
    """Operators restart, and nodes are drained."""
    scene = Scene().run().end("backup", JobState.FAILED, INTERRUPTED)
    del scene.jobs["backup"]

    assert scene.run().succeed("backup").events == ["BackedUp"]


def test_job_that_is_refused_or_does_not_begin_fails_with_the_reason() -> None:
    """Neither leaves a log."""
    scene = Scene()
    scene.refusal = "exceeded quota"
    assert "exceeded quota" in scene.run().run(REFUSED_MS_MAX).state.backups.problem

    scene = Scene().run().end("backup", JobState.RUNNING, "no such Secret")
    assert (
        "no such Secret"
        in conditions(plan(scene.cluster, replace(scene.observed, jobs=scene.jobs)))["BackedUp"].message
    )
    assert "no such Secret" in scene.run(START_MS_MAX).state.backups.problem
    assert not scene.jobs


def resumed(scene: Scene) -> list[str | None]:
    """Where each verification was told to go on; None for one without a budget."""
    return [step.resume for step in scene.steps if isinstance(step, ProofJob)]


@pytest.mark.long
@pytest.mark.parametrize(("prove", "days"), [("daily", 1), ("weekly", 7), ("monthly", 28)])
def test_each_verification_goes_on_where_the_last_has_stopped(prove: str, days: int) -> None:
    """The status says what the budget has let it check."""
    scene = verified(prove=prove)
    for number in (1, 2):
        scene.run(days * DAY_MS).succeed("proof", resume=f"{number}-a-b-c", scope="3 new layers")

    assert resumed(scene) == ["", "", "1-a-b-c"]
    assert scene.state.last_proven is not None
    assert scene.state.last_proven.scope == "3 new layers"


def test_full_verification_has_no_budget_until_it_has_succeeded() -> None:
    """A verification within the budget might miss the damage that the full one has found, and clear its alarm."""
    scene = verified()
    scene.request(Request("full", RequestKind.VERIFY, "full", asked_ms=scene.observed.now_ms))
    scene.run().end("proof", JobState.FAILED, "checksum mismatch").run(VERIFICATION_RETRY_MS).succeed("backup")
    scene.succeed("proof", resume="7-0-0-0").run(7 * DAY_MS)

    assert resumed(scene) == ["", None, None, "7-0-0-0"]


def test_failed_verification_is_repeated_for_the_same_tables_after_a_backup() -> None:
    """That backup replaces the copies that the verification found damaged."""
    scene = Scene().run().succeed("backup").succeed("proof", resume="7-a-b-c").run(7 * DAY_MS)
    scene.succeed("backup").end("proof", JobState.FAILED, "checksum mismatch")
    assert (list(scene.run(VERIFICATION_RETRY_MS).jobs), scene.reasons[1]) == (["backup"], "ProofFailed")

    scene.succeed("backup").succeed("proof")

    assert resumed(scene) == ["", "7-a-b-c", "7-a-b-c"]
    assert scene.reasons[1] == "ProofIsRecent"


def test_another_url_starts_afresh_and_none_ends_all_jobs() -> None:
    """A job for the former store must not count for the new one."""
    scene = verified().run(HOUR_MS)
    former = scene.jobs["backup"].key

    scene.declare(to={"url": "s3://third/demo"})
    assert scene.run().jobs["backup"].key != former
    assert scene.reasons == ["NoBackupYet", "NoProofYet"]

    scene.declare({"backup": None})
    assert (scene.run().jobs, scene.status.backup, scene.reasons) == ({}, None, [])


def test_conditions_age_while_the_lakebase_is_paused() -> None:
    """A forgotten pause stops backups."""
    scene = verified()
    scene.declare({"paused": True})

    assert (scene.run(9 * DAY_MS).reasons, scene.jobs) == (["BackupOld", "ProofOld"], {})


def test_clock_that_was_ahead_does_not_put_backups_off() -> None:
    """The next one would be due in a year."""
    assert "backup" in verified().run(-365 * DAY_MS).jobs


def test_failover_goes_first_but_a_stuck_one_does_not_stop_backups() -> None:
    """A backup needs no primary."""
    scene = Scene()
    scene.observed = ended(writer_silent(silent(scene.observed, "demo-0", 5000), 5000), "demo-0")

    assert not scene.run().jobs
    assert "backup" in scene.run(FAILOVER_MS_MAX).run().jobs
    assert scene.status.failover is not None


def test_fenced_lakebase_takes_up_a_request_for_a_backup() -> None:
    """People fence a lakebase before they move it elsewhere."""
    scene = verified()
    scene.declare({"fenced": True})
    scene.run().request(Request("r", RequestKind.BACKUP))

    assert "backup" in scene.run().jobs


def test_lost_status_costs_one_backup() -> None:
    """The job of the lost run is replaced."""
    scene = verified().run(HOUR_MS)
    scene.observed = with_status(scene.observed, backup=None)

    assert scene.run().succeed("backup").reasons == ["BackupIsRecent", "NoProofYet"]


@pytest.mark.parametrize(("number", "lsn", "copied_bytes"), [(1, "FF/0", 1), (7, "FF/8", 1), (7, "FF/0", 2)])
@pytest.mark.long
def test_vanished_backups_are_named_for_a_week_and_a_verification_is_due(
    number: int, lsn: str, copied_bytes: int
) -> None:
    """Regression: without its disk, the directory was made anew, and the status had backup 1 above a verified backup 4."""
    scene = verified().run(3 * DAY_MS).succeed("backup", lsn, number=number, copied_bytes=copied_bytes)

    assert (scene.events[-1], scene.reasons[1], list(scene.jobs)) == ("BackupsVanished", "NoProofYet", ["proof"])
    assert scene.state.proofs.overdue_ms > scene.observed.now_ms
    scene.succeed("proof").run(HOUR_MS).succeed("backup", number=8, warning="not pruned")
    assert "have vanished from s3://second/demo" in str(scene.status.reason("BackupIsRecent"))
    assert scene.events[-2:] == ["BackupProven", "BackupWarning"]
    assert "vanished" not in str(scene.run(VANISHED_WARNING_MS).succeed("backup", number=9).status.conditions)


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.long
def test_restore_or_undo_makes_a_backup_due(is_running: bool) -> None:
    """Regression: the newest backup had the rejected state for a day, and counted as recent. So may one that is running."""
    scene = verified(schedule="0 0 * * *").run(DAY_MS if is_running else 0)
    scene.observed = with_status(scene.observed, backup=scene.state.model_copy(update={"branch": "the former state"}))
    scene.run(1)
    if is_running:
        scene.succeed("backup")

    assert (scene.reasons[0], scene.run(HOUR_MS).reasons[0]) == ("NoBackupYet", "BackupOld")
    assert (scene.succeed("backup").reasons[0], scene.jobs) == ("BackupIsRecent", {})


def test_jobs_that_hang_are_stopped() -> None:
    """Regression: one of them blocked all later ones."""
    scene = verified().run(7 * DAY_MS)
    assert len(scene.run(RUN_MS_MIN - 1).jobs) == 2

    assert scene.run(1000).reasons == ["BackupFailed", "ProofFailed"]
    assert "did not end within 3 hours" in scene.state.proofs.problem
    assert scene.run(VERIFICATION_RETRY_MS).succeed("backup").succeed("proof").reasons == [
        "BackupIsRecent",
        "ProofIsRecent",
    ]


def test_time_limit_doubles_until_a_long_backup_succeeds() -> None:
    """The size of the first backup is unknown."""
    scene = Scene().run()
    for days in (1, 2, 4):
        assert scene.run(days * DAY_MS - 1).jobs
        assert not scene.run(1).jobs
        scene.run(BACKUP_RETRY_MS_MAX)

    assert scene.run(7 * DAY_MS).succeed("backup").state.backups.timeouts == 0


def test_evicted_verification_is_repeated_and_fails_only_if_that_goes_on() -> None:
    """A drain says nothing about the backup, but a verification that fills every node must be named."""
    scene = Scene().run().succeed("backup")
    for _ in range(EVICTIONS_MAX):
        assert scene.end("proof", JobState.FAILED, EVICTED).reasons[1] == "NoProofYet"

    assert "low on disk" in scene.end("proof", JobState.FAILED, EVICTED).state.proofs.problem


@pytest.mark.parametrize(
    ("message", "is_advised"), [("s3://second/demo: " + "x" * 600, True), ("damaged", False)], ids=["store", "data"]
)
def test_verification_without_the_role_that_backups_have_names_the_field(message: str, is_advised: bool) -> None:
    """The operator does not read the Secret, which may have only a region."""
    scene, first = Scene(), {"url": "s3://first/demo", "serviceAccountName": "role"}
    scene.declare({"objectStorage": first}, to={"url": "s3://second/demo", "credentials": {"secretName": "region"}})

    scene.run().succeed("backup").end("proof", JobState.FAILED, message)

    assert ("backup.to.serviceAccountName" in scene.state.proofs.problem) == is_advised


class Waiting(Person):
    """A person in whose every pause a second passes, and the next job ends as the test says."""

    def __init__(self, scene: Scene, *ends: str) -> None:
        self._scene, self.ends = scene, list(ends)
        super().__init__(0)

    def seconds(self) -> float:
        return self._scene.observed.now_ms / 1000

    def pause(self) -> None:
        name = next(iter(self._scene.run(1000).jobs), "")
        if name and self.ends:
            end = self.ends.pop(0)
            _ = self._scene.succeed(name, end) if "/" in end else self._scene.end(name, JobState.FAILED, end)

    def back_up(self, *, prove: bool = False, keep: str | None = None) -> None:
        scene = self._scene
        target = scripted(lambda: scene.status, lambda: scene.observed.request, scene.request)
        back_up(target, self, prove=prove, keep=keep, timeout=5)


@pytest.mark.parametrize("end", ["FF/0", "denied", INTERRUPTED])
@pytest.mark.long
def test_command_waits_for_a_backup_that_began_after_it(end: str, capsys: pytest.CaptureFixture[str]) -> None:
    """The one that runs already lacks the commits since. A verification on request works with `prove: never`, too."""
    person = Waiting(Scene(prove="never").run(), end, "FF/0", "FF/0")

    person.back_up(prove=True)

    said = capsys.readouterr().out
    assert not person.ends
    assert f"up to the commit of {NEWEST}" in said
    assert "backup 7 was verified" in said


@pytest.mark.parametrize(
    ("spec", "ends", "message"),
    [
        ({}, ["denied"], "the backup failed: denied"),
        ({}, ["FF/0", "damaged"], "the verification failed: damaged"),
        ({}, ["0/0"], "may lack the newest commits"),
        ({}, [], "but the backup continues"),
        ({"paused": True}, [], "is paused"),
        ({"backup": None}, [], "no backup destination"),
    ],
)
@pytest.mark.long
def test_command_says_why_it_fails(spec: dict[str, object], ends: list[str], message: str) -> None:
    """Scripts go on to change the database if it succeeds."""
    scene = verified()
    scene.declare(spec)

    with pytest.raises(CommandFailed, match=message):
        Waiting(scene.run(), *ends).back_up(prove=True)


@pytest.mark.parametrize(
    ("keep", "asked", "hours"),
    [({"daily": 7}, "", 72), ({"last": 1}, "", 0), ({}, "", 0), ({"last": 1}, "4w", 672), ({"daily": 7}, "90min", 2)],
)
@pytest.mark.long
def test_requested_backup_is_kept_and_no_other(keep: dict[str, int], asked: str, hours: int) -> None:
    """Regression: with `daily` alone, the next backup of the day removed the one from before a migration."""
    scene = verified(keep=keep).run(HOUR_MS)
    scene.request(Request("before the migration", RequestKind.BACKUP, asked))

    scene.run().succeed("backup").end("backup", JobState.FAILED, INTERRUPTED).succeed("backup").run(HOUR_MS)

    assert [step.keep_hours for step in scene.steps if isinstance(step, BackupJob)] == [0, 0, hours, hours, 0]


def test_keep_that_is_not_carried_out_is_not_passed_over() -> None:
    """`6m` may be meant as months, and an older operator ignores the duration."""
    scene = verified()
    scene.request(Request("half a year", RequestKind.BACKUP, "6m"))
    assert not scene.run().jobs
    assert scene.events[-1].endswith("Refused")
    with pytest.raises(CommandFailed, match="has not confirmed --keep"):
        Waiting(scene, "FF/0").back_up(keep="30d")


def test_warning_of_a_verification_is_shown_and_fails_nothing() -> None:
    """An index that was checked only in part must not keep the other tables from their turn."""
    scene = Scene().run().succeed("backup").succeed("proof", warning="i was not compared")

    condition = scene.status.reason("ProofIsRecent")
    assert condition is not None
    assert (condition.message, scene.events[-1]) == ("i was not compared", "BackupWarning")


def test_vanished_backups_are_named_before_the_next_scheduled_one() -> None:
    """Regression: with daily backups, an empty store counted as `BackupIsRecent` for a day."""
    scene = verified(schedule="@daily").run(LOOKUP_MS)
    assert ([it.number for it in scene.steps if isinstance(it, LookupJob)], scene.jobs) == ([7], {})

    scene.lookup = JobState.FAILED
    assert scene.run(LOOKUP_MS).run().succeed("backup", number=1).events[-1] == "BackupsVanished"


def test_lookups_that_fail_or_hang_neither_multiply_nor_block_backups() -> None:
    """A backup every few minutes would push the older ones out of `keep.last`."""
    scene = verified(schedule="@daily")
    scene.lookup = JobState.FAILED
    scene.run(LOOKUP_MS).run().succeed("backup", number=8)
    assert not scene.run(LOOKUP_MS).run().jobs

    scene.lookup = JobState.RUNNING
    hung = scene.run(LOOKUP_MS).jobs["backup"]
    assert scene.run(LOOKUP_MS).jobs["backup"] != hung
    assert scene.run(DAY_MS).succeed("backup", number=9).state.backups.ended == 3
