"""When backups and verifications are due, how long they may take, and when they are old."""

from lakebase_operator.api.backup import DAY_MS, Backup, VerificationInterval
from lakebase_operator.api.backup_status import BackupStatus, LastBackup, LastVerification, Runs
from lakebase_operator.api.schedule import next_ms

BACKUP_RETRY_MS = 10_000
BACKUP_RETRY_MS_MAX = 600_000
VERIFICATION_RETRY_MS = 300_000
VERIFICATION_RETRY_MS_MAX = DAY_MS
"""The pause after a failure doubles up to these limits. A verification costs more, so it is repeated more rarely."""
BACKUP_GRACE_MS = 1_800_000
VERIFICATION_GRACE_MS = DAY_MS
"""A success counts as old when the next one is overdue by this, plus twice the time that it took."""
FIRST_GRACE_MS = DAY_MS
"""The first backup copies everything."""
RUN_MS_MIN = 3 * 3_600_000
"""The least time limit of a job. A statement of `verify.sql` alone may take an hour."""

_SLOW_RATE_MIB = 10
_VERIFICATION_DAYS = {
    VerificationInterval.DAILY: 1,
    VerificationInterval.WEEKLY: 7,
    VerificationInterval.MONTHLY: 28,
}
_DOUBLINGS_MAX = 20


def with_times(declared: Backup, state: BackupStatus) -> BackupStatus:
    """Returns the state with `next_ms` and `overdue_ms` of both jobs. Runs that were missed are made up for by one."""
    return state.but(backups=_of_backups(declared, state), proofs=_of_verifications(declared, state))


def time_limit_ms(declared: Backup, state: BackupStatus, runs: Runs, last: LastBackup | LastVerification | None) -> int:
    """Returns the time without visible progress after which a job counts as hung.

    runs, last: of the backups, or of the verifications.
    The operator cannot see a pod's progress, so there is time to read the whole backup slowly. The limit doubles whenever it
    is reached, so that a healthy job of any length succeeds in the end.
    """
    if state.last is None:
        limit_ms = FIRST_GRACE_MS
    else:
        rate_mib = min(declared.max_rate_mib or _SLOW_RATE_MIB, _SLOW_RATE_MIB)
        limit_ms = RUN_MS_MIN + max(1000 * state.last.bytes // (rate_mib << 20), 2 * last.took_ms if last else 0)
    return limit_ms << min(runs.timeouts, _DOUBLINGS_MAX)


def _of_backups(declared: Backup, state: BackupStatus) -> Runs:
    runs, last = state.backups, state.last
    if last is None:
        due_ms, overdue_ms = state.since_ms, state.since_ms + FIRST_GRACE_MS
    else:
        due_ms = next_ms(declared.schedule, runs.started_ms)
        if runs.running is None and state.complete_ms != runs.started_ms:
            due_ms = min(due_ms, runs.ended_ms + BACKUP_RETRY_MS_MAX)
        # Counted from the last complete backup: while page servers are stuck, backups succeed without any new commit.
        missed_ms = next_ms(declared.schedule, state.complete_ms) if state.complete_ms else state.since_ms
        if state.complete_ms < state.restored_ms:
            missed_ms = min(missed_ms, state.restored_ms)
        overdue_ms = missed_ms + BACKUP_GRACE_MS + 2 * last.took_ms
    if runs.failures:
        due_ms = _retry_ms(runs, BACKUP_RETRY_MS, BACKUP_RETRY_MS_MAX)
    return runs.but(next_ms=due_ms, overdue_ms=overdue_ms)


def _of_verifications(declared: Backup, state: BackupStatus) -> Runs:
    runs, last = state.proofs, state.last_proven
    if declared.prove is VerificationInterval.NEVER:
        return runs.but(next_ms=0, overdue_ms=0)
    if last is None:
        due_ms, overdue_ms = (
            state.since_ms,
            max(state.since_ms, state.vanished_ms) + FIRST_GRACE_MS + VERIFICATION_GRACE_MS,
        )
    else:
        due_ms = last.at_ms - last.took_ms + _VERIFICATION_DAYS[declared.prove] * DAY_MS
        overdue_ms = due_ms + VERIFICATION_GRACE_MS + 2 * last.took_ms
    if runs.failures:
        due_ms = _retry_ms(runs, VERIFICATION_RETRY_MS, VERIFICATION_RETRY_MS_MAX)
    return runs.but(next_ms=due_ms, overdue_ms=overdue_ms)


def _retry_ms(runs: Runs, pause_ms: int, pause_ms_max: int) -> int:
    return runs.ended_ms + min(pause_ms << min(runs.failures - 1, _DOUBLINGS_MAX), pause_ms_max)
