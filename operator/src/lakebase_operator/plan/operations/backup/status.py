"""The conditions `BackedUp` and `BackupProven`. They do not affect `Ready` or the phase: clients are served without backups."""

from lakebase_operator.api.backup import VerificationInterval
from lakebase_operator.api.backup_status import BackupStatus, Runs
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.model import JobState
from lakebase_operator.plan.operations.backup.runs import backup_obstacle
from lakebase_operator.resources.backup import BACKUP_JOB, VERIFICATION_JOB


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    """Returns the conditions that the manifest asks for. They age also while the lakebase is paused."""
    declared = draft.spec.backup
    if declared is None:
        return []
    state = draft.status.backup or BackupStatus(url=declared.to.url)
    found = {"BackedUp": _backed_up(draft, state)}
    if declared.prove is not VerificationInterval.NEVER:
        found["BackupProven"] = _verified(draft, state)
    return [
        Condition(type=kind, status=str(is_true), reason=reason, message=message[:REASON_CHARACTERS])
        for kind, (is_true, reason, message) in found.items()
    ]


def _backed_up(draft: Draft, state: BackupStatus) -> tuple[bool, str, str]:
    if state.backups.failures:
        return False, "BackupFailed", state.backups.problem
    if state.last is None:
        obstacle = backup_obstacle(draft)
        doing = f"waits for {obstacle}" if obstacle else _doing(draft, BACKUP_JOB)
        return False, "NoBackupYet", f"the first backup {doing}"
    if _is_old(draft, state.backups):
        since = format_time(state.complete_ms or state.since_ms)
        text = f"commits since {since} may be in no backup: look at the backup job and the page servers"
        return False, "BackupOld", text
    if state.complete_ms < state.restored_ms:
        return False, "NoBackupYet", f"the first backup since the restore or undo {_doing(draft, BACKUP_JOB)}"
    return True, "BackupIsRecent", state.last.warning


def _verified(draft: Draft, state: BackupStatus) -> tuple[bool, str, str]:
    if state.proofs.failures:
        return False, "ProofFailed", state.proofs.problem
    if state.last_proven is None:
        doing = _doing(draft, VERIFICATION_JOB) if state.last else "waits for a backup"
        return False, "NoProofYet", f"the first verification {doing}"
    if _is_old(draft, state.proofs):
        since = format_time(state.last_proven.at_ms)
        return False, "ProofOld", f"no backup was verified since {since}: look at the verification job"
    return True, "ProofIsRecent", state.last_proven.warning


def _is_old(draft: Draft, runs: Runs) -> bool:
    return 0 < runs.overdue_ms <= draft.observed.now_ms


def _doing(draft: Draft, name: str) -> str:
    job = draft.observed.jobs.get(name)
    return f"waits: {job.message}" if job and job.state is JobState.RUNNING and job.message else "is not done yet"


BACKUP = Reporter(
    conditions=_conditions,
    is_busy=lambda status: bool(status.backup and (run := status.backup.backups.running) and run.unflushed),
)
