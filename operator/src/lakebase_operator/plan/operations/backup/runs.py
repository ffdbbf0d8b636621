"""Runs backups and verifications when they are due, and records their results in `status.backup`.

A run is first stored in the status, then gets its job, and ends when that job's result is recorded. A job without a run is
removed. The engine allows any number of jobs at once, so a lost or stale status costs only work. Nothing here grants anything or
counts as waiting, so neither a failover nor a command waits for a backup. When runs are due: `due_times.py`.
"""

from pydantic import BaseModel, Field, ValidationError

from lakebase_operator.api.backup import DAY_MS, FULL, Backup, parse_keep_hours
from lakebase_operator.api.backup_status import BackupStatus, LastBackup, LastVerification, Run, Runs
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.majors import MAJORS
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import NO_LSN, Lsn, format_lsn, parse_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.from_backup import reads_backup
from lakebase_operator.plan.branch_model import FlushLayers
from lakebase_operator.plan.cluster.extensions import wanted_preloads
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import pending_request, refuse
from lakebase_operator.plan.core.storage_costs import PROGRESS_MS
from lakebase_operator.plan.model import BACKUP_REQUESTS, JobState, ObservedJob, RemoveJob, RequestKind, Result
from lakebase_operator.plan.operations.backup.due_times import time_limit_ms, with_times
from lakebase_operator.plan.operations.backup.step_types import BackupJob, LookupJob, ProofJob
from lakebase_operator.resources.backup import BACKUP_JOB, VERIFICATION_JOB
from lakebase_operator.resources.preloads import start_settings

FLUSH_MS_MAX = 30_000
"""After this wait for the page servers, a backup takes what object storage has."""
REFUSED_MS_MAX = 5_000
"""A run this old fails if its job cannot be created. Earlier, a refusal may only mean that the observation lags."""
START_MS_MAX = 600_000
"""A run fails if its job has not begun by then. It may have to wait for a node and an image."""
EVICTIONS_MAX = 2
"""A further eviction without a success between is a failure: the job itself may be what fills the node."""
VANISHED_WARNING_MS = 7 * DAY_MS
"""For this long, each backup repeats the warning that earlier ones have vanished. Kubernetes keeps an event for an hour."""
LOOKUP_MS = 300_000
"""Between backups, the store is asked this often whether it still has the newest one. A lookup also gets at most this long."""
REQUESTED_HOURS = 72
"""Without `keep.last`, the day's next backup would replace a requested one. Even one request a minute stays below the engine's
5,000 backups.
"""


class _Report(BaseModel, defer_build=True):
    number: int
    newest_commit: str | None = Field(max_length=40)
    warning: str = ""

    def facts(self) -> dict[str, object]:
        """The fields that the status takes over under the same names."""
        return self.model_dump(exclude={"warning"}, exclude_none=True)


class _BackupReport(_Report):
    lsn: str = Field(pattern="^[0-9A-F]{1,8}/[0-9A-F]{1,8}$")
    bytes: int
    copied_bytes: int
    kept: int
    kept_until: str | None = Field(default=None, max_length=40)


class _VerificationReport(_Report):
    relations: int
    layers: int
    layer_bytes: int = 0
    table_bytes: int = 0
    scope: str = Field(default="", max_length=REASON_CHARACTERS)
    resume: str = Field(default="", pattern="^[0-9a-f-]{0,128}$")
    took_ms: int


def keep_backups(draft: Draft, log: Log) -> None:
    """Takes up a request, follows the running jobs, and begins the runs that are due."""
    stored, declared, now_ms = draft.stored, draft.spec.backup, draft.observed.now_ms
    _remove_jobs(draft)
    requested, keep_hours = _take_up_request(draft)
    if declared is None:
        draft.note(backup=None)
        return
    state = stored.backup
    if state is None or (state.url, state.endpoint) != (declared.to.url, declared.to.endpoint):
        state = BackupStatus(url=declared.to.url, endpoint=declared.to.endpoint, since_ms=now_ms)
    state = _of_branch(state, draft.identity.branch, now_ms)
    if requested is RequestKind.BACKUP:
        keep_hours = max(keep_hours, state.keep_hours)
        state = state.but(backups=state.backups.but(is_requested=True), keep_hours=keep_hours)
    elif requested is RequestKind.VERIFY:
        is_full = state.is_full_requested or (draft.observed.request is not None and draft.observed.request.to == FULL)
        state = state.but(proofs=state.proofs.but(is_requested=True), is_full_requested=is_full)
    if (run := state.backups.running) is not None:
        committed = (run.lsn, run.lsn_ms) if run.lsn_ms else None
        job = BackupJob(declared, draft.identity.cluster, run.key, run.keep_hours, committed)
        state = _follow_backup(draft, state, run, job)
    if (run := state.proofs.running) is not None:
        resume = None if run.is_full else state.last_proven.resume if state.last_proven else ""
        preloaded = start_settings(wanted_preloads(draft))
        step = ProofJob(declared, draft.identity.cluster, run.key, resume, _majors(draft), preloaded)
        state = _follow_verification(draft, state, run, step)
    state = _begin_due(draft, log, declared, with_times(declared, state))
    if state.last is not None and (key := _lookup_key(state, now_ms)):
        state = _follow_lookup(draft, state, LookupJob(declared, draft.identity.cluster, key, state.last.number))
    draft.note(backup=state)


def backup_obstacle(draft: Draft) -> str:
    """What every backup waits for; empty if nothing."""
    return held_by(draft, Work.BEGIN_BACKUP) or ("the restore to copy all data" if reads_backup(draft) else "")


def _of_branch(state: BackupStatus, branch: str, now_ms: int) -> BackupStatus:
    """Makes a backup due after a restore or an undo: the newest one has the state that the user has just rejected."""
    if state.branch in ("", branch):
        # The clock may have been set back since the restore.
        return state.but(branch=branch, restored_ms=min(state.restored_ms, now_ms))
    return state.but(branch=branch, restored_ms=now_ms, backups=state.backups.but(is_requested=True))


def _remove_jobs(draft: Draft) -> None:
    state = draft.stored.backup
    for name, run in (
        (BACKUP_JOB, state and state.backups.running),
        (VERIFICATION_JOB, state and state.proofs.running),
    ):
        job = draft.observed.jobs.get(name)
        wanted = run.key if run is not None else _lookup_key(state, draft.observed.now_ms)
        if job is not None and job.key != wanted:
            draft.do(RemoveJob(name))


def _lookup_key(state: BackupStatus | None, now_ms: int) -> str | None:
    """The key of the lookup that is due, if one is. It changes with each period, which replaces a lookup that hangs."""
    if state is None or state.last is None or state.backups.running is not None or state.backups.failures:
        return None
    age_ms = min(abs(now_ms - state.looked_up_ms), abs(now_ms - state.last.at_ms))
    return f"lookup-{state.looked_up_ms}-{age_ms // LOOKUP_MS}" if age_ms >= LOOKUP_MS else None


def _follow_lookup(draft: Draft, state: BackupStatus, step: LookupJob) -> BackupStatus:
    """Makes a backup due if the newest one is not found. That backup names the cause, and replaces what is gone."""
    job, now_ms = draft.observed.jobs.get(BACKUP_JOB), draft.observed.now_ms
    if job is None:
        if any(outcome.result is not Result.DONE for _, outcome in draft.outcomes(LookupJob)):
            # The next backup's job meets the same refusal, and reports it.
            return state.but(looked_up_ms=now_ms)
        draft.do(step)
    if job is None or job.key != step.key or job.state is JobState.RUNNING:
        return state
    if job.is_interrupted or job.is_evicted:
        return state.but(looked_up_ms=now_ms)
    has_failed = job.state is JobState.FAILED
    # If lookups kept failing while backups succeed, a backup after each would push the older ones out of `keep.last`.
    if has_failed and not state.has_lookup_failed:
        state = state.but(backups=state.backups.but(is_requested=True))
    return state.but(looked_up_ms=now_ms, has_lookup_failed=has_failed)


def _take_up_request(draft: Draft) -> tuple[RequestKind | None, int]:
    """Returns the kind of a new request, and for how many hours its backup is kept."""
    request = pending_request(draft, *BACKUP_REQUESTS)
    if request is None:
        return None, 0
    if draft.spec.backup is None:
        refuse(draft, request, "branches are not backed up" if draft.borrows else "declare spec.backup first")
        return None, 0
    counts = draft.spec.backup.keep.model_dump(exclude_none=True)
    default_hours = REQUESTED_HOURS if counts and "last" not in counts else 0
    try:
        keep_hours = parse_keep_hours(request.to) if request.to not in ("", FULL) else default_hours
    except ValueError as error:
        refuse(draft, request, str(error))
        return None, 0
    draft.note(last_request=request.id)
    return request.kind, keep_hours


# ---- the beginning of a run ----


def _begin_due(draft: Draft, log: Log, declared: Backup, state: BackupStatus) -> BackupStatus:
    # Recipes that grant take their UUIDs from the front.
    *_, backup_key, verification_key = draft.observed.fresh_ids
    if _is_due(draft, state.backups) and not backup_obstacle(draft):
        # Sleeping page servers have uploaded everything.
        shards = () if draft.stored.is_storage_asleep else draft.stored.serving_shards
        servers = tuple(page_server(draft.name, shard.shard) for shard in shards)
        lsn, is_newest = _committed(draft, log)
        lsn_ms = draft.observed.now_ms - draft.observed.took_ms if is_newest and lsn > NO_LSN else 0
        run = Run(key=backup_key, lsn=format_lsn(lsn), lsn_ms=lsn_ms, unflushed=servers, keep_hours=state.keep_hours)
        state = state.but(backups=_begun(draft, state.backups, run), keep_hours=0)
    if state.last is not None and _is_due(draft, state.proofs) and not _is_being_repaired(state, state.last):
        run = Run(key=verification_key, is_full=state.is_full_requested)
        state = state.but(proofs=_begun(draft, state.proofs, run), is_full_requested=False)
    return with_times(declared, state)


def _is_due(draft: Draft, runs: Runs) -> bool:
    now_ms = draft.observed.now_ms
    may_be_corrected = runs.failures > 0 and runs.generation != draft.observed.generation
    # A clock that was once far ahead must not put off all runs until that time.
    was_clock_ahead = runs.started_ms > now_ms + START_MS_MAX
    is_planned = runs.next_ms > 0 and (runs.next_ms <= now_ms or may_be_corrected or was_clock_ahead)
    return runs.running is None and (runs.is_requested or is_planned)


def _is_being_repaired(state: BackupStatus, last: LastBackup) -> bool:
    """Whether the backup that follows a failed verification is still running. It copies the damaged layers again."""
    is_older = last.at_ms - last.took_ms < state.proofs.ended_ms
    return state.proofs.failures > 0 and is_older and state.backups.running is not None


def _committed(draft: Draft, log: Log) -> tuple[Lsn, bool]:
    """The position of the newest commit that the primary or the safekeepers know; 0 if too few of them answer.

    Also whether no later one can have been acknowledged: safekeepers learn of a commit after its client.
    """
    report = draft.compute(draft.stored.primary)
    if report is not None and is_primary(report, draft.stored.term):
        return max(report.commit_lsn, log.commit_lsn), True
    sleep = draft.stored.sleep
    if sleep is not None and sleep.storage is not None and sleep.storage.without_safekeepers:
        return parse_lsn(sleep.storage.lsn), True
    if sleep is not None and (draft.stored.is_waking or log.commit_lsn < parse_lsn(sleep.commit_lsn)):
        # Safekeepers that restarted during the sleep may have forgotten the last commits, until a writer confirms them.
        return NO_LSN, False
    return (log.commit_lsn, draft.stored.is_asleep) if log.majority_answers() else (NO_LSN, False)


def _begun(draft: Draft, runs: Runs, run: Run) -> Runs:
    observed = draft.observed
    return runs.but(running=run, is_requested=False, started_ms=observed.now_ms, generation=observed.generation)


# ---- a run in progress ----


def _follow_backup(draft: Draft, state: BackupStatus, run: Run, step: BackupJob) -> BackupStatus:
    before = state.backups
    if run.unflushed:
        return state.but(backups=before.but(running=run.but(unflushed=_flush(draft, before, run))))
    limit_ms = time_limit_ms(step.backup, state, before, state.last)
    runs, report = _follow(draft, before, run, step, _BackupReport, limit_ms)
    if runs.failures > before.failures:
        draft.event("BackupFailed", runs.problem, warning=True)
    if report is None:
        # The run that replaces a failed or interrupted one is kept in its place.
        return state.but(backups=runs, keep_hours=max(state.keep_hours, 0 if runs.running else run.keep_hours))
    if report.warning and (state.last is None or state.last.warning in ("", _vanished_text(state))):
        draft.event("BackupWarning", report.warning[:REASON_CHARACTERS], warning=True)
    state = _notice_vanished(draft, state, report)
    has_vanished = state.vanished_ms > 0 and runs.ended_ms - state.vanished_ms < VANISHED_WARNING_MS
    warnings = (_vanished_text(state) if has_vanished else "", report.warning)
    last = LastBackup(number=report.number, at_ms=runs.ended_ms, took_ms=max(0, runs.ended_ms - runs.started_ms))
    last = last.but(**report.facts(), warning="; ".join(filter(None, warnings))[:REASON_CHARACTERS])
    # An event for each backup would be one a minute.
    if state.last is None or before.failures:
        draft.event("BackedUp", f"backup {last.number} reaches to {last.lsn}")
    is_complete = NO_LSN < parse_lsn(run.lsn) <= parse_lsn(last.lsn)
    return state.but(backups=runs, last=last, complete_ms=runs.started_ms if is_complete else state.complete_ms)


def _notice_vanished(draft: Draft, state: BackupStatus, report: _BackupReport) -> BackupStatus:
    """Warns and makes a verification due if the new backup did not find the last one in the store."""
    last, verifications = state.last, state.proofs
    if last is None or report.number > last.number:
        return state
    # An unchanged backup keeps its number, and copies only what a verification has found damaged.
    is_copied_anew = report.copied_bytes >= report.bytes and not verifications.failures
    if (report.number, report.lsn) == (last.number, last.lsn) and not is_copied_anew:
        return state
    # Earlier verifications, and one that is running, say nothing about the new copies.
    verifications = Runs(
        ended=verifications.ended, is_requested=verifications.is_requested or verifications.running is not None
    )
    state = state.but(
        vanished_ms=draft.observed.now_ms, has_lookup_failed=False, last_proven=None, proofs=verifications
    )
    numbers = f"The last backup had the number {last.number}, and the new one has {report.number}"
    draft.event("BackupsVanished", f"{_vanished_text(state)}. {numbers}", warning=True)
    return state


def _vanished_text(state: BackupStatus) -> str:
    return (
        f"backups from before {format_time(state.vanished_ms)} have vanished from {state.url}: "
        "look for a disk that is not mounted, a lifecycle rule, or another holder of the keys"
    )


def _flush(draft: Draft, runs: Runs, run: Run) -> tuple[str, ...]:
    """Has each page server flush once it has ingested the run's position. Returns those that the backup still waits for."""
    if abs(draft.observed.now_ms - runs.started_ms) >= FLUSH_MS_MAX:
        return ()
    left = tuple(name for name in run.unflushed if not draft.is_done(FlushLayers(name, run.key)))
    for name in left:
        if (report := draft.page_server(name).now) and report.ingested_lsn >= parse_lsn(run.lsn):
            draft.do(FlushLayers(name, run.key))
    return left


def _majors(draft: Draft) -> tuple[int, ...]:
    """The newest backup may be from before an upgrade or its undo. An image that never ran a later major may lack it."""
    is_single = draft.stored.postgres_major == POSTGRES_MAJOR and not any(
        it.upgraded_to and not it.problem for it in draft.stored.restores
    )
    return (POSTGRES_MAJOR,) if is_single else MAJORS


def _follow_verification(draft: Draft, state: BackupStatus, run: Run, step: ProofJob) -> BackupStatus:
    limit_ms = time_limit_ms(step.backup, state, state.proofs, state.last_proven)
    runs, report = _follow(draft, state.proofs, run, step, _VerificationReport, limit_ms)
    if runs.failures > state.proofs.failures:
        draft.event("ProofFailed", runs.problem, warning=True)
        # The verification has marked any damaged copies. They can be replaced only while the first store still has those layers.
        state = state.but(backups=state.backups.but(is_requested=True))
    if report is None:
        # The run that replaces a failed or interrupted full one has to look at the same damage.
        return state.but(proofs=runs, is_full_requested=state.is_full_requested or (run.is_full and not runs.running))
    verification = LastVerification(number=report.number, at_ms=runs.ended_ms)
    verification = verification.but(**report.facts(), warning=report.warning[:REASON_CHARACTERS])
    text = (
        f"backup {verification.number}: {verification.layers} layers and {verification.relations} relations are sound"
    )
    draft.event("BackupProven", f"{text} ({verification.scope})" if verification.scope else text)
    if verification.warning:
        draft.event("BackupWarning", verification.warning, warning=True)
    return state.but(proofs=runs, last_proven=verification)


def _follow[R: _Report](
    draft: Draft, runs: Runs, run: Run, step: BackupJob | ProofJob, kind: type[R], limit_ms: int
) -> tuple[Runs, R | None]:
    """Starts the run's job, or notes how far it is. Returns the job's report, too, if it has just succeeded."""
    now_ms = draft.observed.now_ms
    job = draft.observed.jobs.get(BACKUP_JOB if isinstance(step, BackupJob) else VERIFICATION_JOB)
    age_ms = abs(now_ms - runs.started_ms)
    if job is None:
        failed = [outcome for outcome in draft.outcomes_of(step) if outcome.result is not Result.DONE]
        if failed and age_ms >= REFUSED_MS_MAX:
            return _ended(runs, now_ms, f"the job cannot be started: {failed[-1].message}"), None
        draft.do(step)
        return runs, None
    if job.key != run.key:
        return (_ended(runs, now_ms, "the job before it does not end") if age_ms >= START_MS_MAX else runs), None
    waits = job.message if job.state is JobState.RUNNING else ""
    if job.is_interrupted or (waits and runs.generation != draft.observed.generation):
        # Neither is a failure. A changed manifest may have what the waiting job lacks.
        return runs.but(running=None, is_requested=True), None
    if job.is_evicted and runs.evictions < EVICTIONS_MAX:
        return runs.but(running=None, is_requested=True, evictions=runs.evictions + 1), None
    if waits and age_ms >= START_MS_MAX:
        return _ended(runs, now_ms, f"the job does not begin: {waits}"), None
    if job.state is JobState.RUNNING and min(age_ms, draft.since_ms(run.progress_ms)) >= limit_ms:
        problem = (
            f"the job did not end within {limit_ms // 3_600_000} hours, and was stopped: the next gets twice as long"
        )
        return _ended(runs.but(timeouts=runs.timeouts + 1), now_ms, problem), None
    if job.state is JobState.RUNNING:
        progress = (f"waits: {waits}" if waits else job.progress)[:REASON_CHARACTERS]
        is_news = progress != run.progress and abs(now_ms - run.progress_ms) >= PROGRESS_MS
        return (runs.but(running=run.but(progress=progress, progress_ms=now_ms)) if is_news else runs), None
    ended_ms = now_ms - job.ended_ms
    if job.state is JobState.FAILED:
        return _ended(runs, ended_ms, _why_failed(draft, step.backup, job)), None
    try:
        return _ended(runs, ended_ms, ""), kind.model_validate_json(job.message)
    except ValidationError:
        return _ended(runs, ended_ms, f"the job's report is unreadable: {job.message!r}"), None


def _why_failed(draft: Draft, declared: Backup, job: ObservedJob) -> str:
    message, to = job.message or "the job failed without a message", declared.to
    lacks_role = to.credentials and not to.service_account_name and draft.spec.object_storage.service_account_name
    if job.name == VERIFICATION_JOB and lacks_role and (job.is_denied or to.url in message):
        advice = (
            ". If the Secret of backup.to has no keys, set backup.to.serviceAccountName, or verifications have no role"
        )
        return message[: REASON_CHARACTERS - len(advice)] + advice
    return message


def _ended(runs: Runs, ended_ms: int, problem: str) -> Runs:
    failures, problem = runs.failures + 1 if problem else 0, problem[:REASON_CHARACTERS]
    runs = runs if problem else runs.but(timeouts=0, evictions=0)
    return runs.but(running=None, ended=runs.ended + 1, ended_ms=ended_ms, failures=failures, problem=problem)
