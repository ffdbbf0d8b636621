"""Waits until the lakebase of `up` accepts connections, or until waiting would not help."""

import socket
import time

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import PROMOTION_FAILED, STANDBY_PHASE, restore_problem
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.local.declare import bootstrap_progress, follows_manifest
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.views.progress import APPLYING, STARTING_STORAGE, Progress, cause, start_stage
from lakebase_operator.plan.branch.bootstrap import IMPORT_ATTEMPTS_MAX, IMPORT_JOB
from lakebase_operator.platform.local.copied_directory import recovery_advice
from lakebase_operator.platform.local.daemons import (
    check_daemons,
    check_supervisor,
    daemon_starts,
    daemons_run,
    serves_ui,
)
from lakebase_operator.platform.local.directory import (
    READ_WRITE,
    UI,
    Directory,
)
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import last_line
from lakebase_operator.platform.local.job import Job
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.pooler import pooler_port
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.platform.local.state_files import read_manifest, read_status
from lakebase_operator.platform.password_check import is_serving

_POLL_SECONDS = 0.05
# Checking the processes reads a dozen files. While the status stays unavailable and unchanged, so many polls go without it.
_QUIET_POLLS = 8
# How long StartFails may last before `up` gives up. Bad settings stay bad, but a full disk or a busy machine may recover.
_START_FAILS_SECONDS = 30.0


class ImportFailed(NotReady):
    """The import has failed for the last time."""


class _Starter(Person):
    """`up` logs its progress to stdout, so that stderr has nothing but an error."""

    def remark(self, text: str) -> None:
        print(text, flush=True)


def wait_available(directory: Directory, generation: int, timeout_seconds: float) -> None:
    """Waits, showing progress, until the lakebase is available and the manifest is in force.

    A fenced or sleeping lakebase counts as available. For a paused lakebase, the rest of the manifest is not waited for.
    """
    deadline, progress = Deadline(timeout_seconds, time.monotonic), Progress(_Starter(_POLL_SECONDS))
    before = daemon_starts(directory)
    # A stopped operator's status may be out of date. The new operator rewrites it when anything changes.
    old = None if daemons_run(directory) else read_status(directory)
    may_start_at, has_ui = time.monotonic(), serves_ui(directory)
    stage = APPLYING if old is None and bootstrap_progress(directory).declared else STARTING_STORAGE
    while True:
        stored = read_status(directory)
        status = stored.status if stored is not None else ClusterStatus()
        # The status may predate a kill of all processes, so the endpoint is probed too.
        is_current = status.observed_generation >= generation and daemons_run(directory)
        is_usable = status.holds("Fenced") or _has_looked(status) or _is_available(directory, status)
        missing = _missing(directory, status) if is_usable and follows_manifest(status) else ()
        if (
            is_current
            and is_usable
            and not missing
            and (not has_ui or _is_listening(directory, directory.ports.all()[UI]))
        ):
            return
        # Neither what the previous generation waited for is news, nor that all was well before `down`.
        is_news = status.observed_generation >= generation and (stored != old or not status.holds("Available"))
        stage = start_stage(status) if is_news else stage
        progress.show(stage, status if is_news else None)
        check_supervisor(directory)
        check_daemons(directory, before)
        _check_import(directory, status)
        if stored != old:
            _check_conditions(directory, status, is_current=is_current, is_usable=is_usable)
        failed = status.reason("StartFails") or status.reason("PostgresCheckFailed")
        if failed is None or not is_current or stored == old:
            may_start_at = time.monotonic()
        elif time.monotonic() - may_start_at >= _START_FAILS_SECONDS:
            raise NotReady(failed.message)
        if deadline.has_passed(status.progress_ms):
            within, see = f"within {timeout_seconds:g} s", f"{directory.status_command} shows its state"
            if is_current and missing:
                lacks = f"not all of the manifest was applied {within}: {'; '.join(missing)}"
                raise NotReady(
                    f"the lakebase is available, but {lacks}; the operator continues in the background, and {see}"
                )
            why = progress.waits_for or cause(status) or last_line(directory.logs / "operator.log")
            raise NotReady(f"not available {within}: {why}; {see}")
        for _ in range(1 if is_usable or status.holds("Available") else _QUIET_POLLS):
            time.sleep(_POLL_SECONDS)
            if read_status(directory) is not stored:
                break


def _has_looked(status: ClusterStatus) -> bool:
    """Whether this is a waiting standby that has read the stream with its present manifest, or has failed to."""
    state = status.standby
    if status.phase != STANDBY_PHASE or state is None or state.seal:
        return False
    return state.generation == status.observed_generation


def _missing(directory: Directory, status: ClusterStatus) -> tuple[str, ...]:
    """Returns what is declared and not in force yet."""
    spec, missing = read_manifest(directory).spec, list(status.not_in_force or ())
    if Passwords(directory.secrets).lacks(spec):
        missing.append("the password of the database owner or the superuser")
    missing += [f"the password of {role}" for role in RolePasswords(directory.secrets).unapplied(spec, status)]
    # The status may be from before `down`, so the port is tried too.
    if spec.pooler is not None and not (status.holds("Pooler") and _is_listening(directory, pooler_port(directory))):
        failed = status.reason("NoPoolerServes")
        missing.append("a pooler that accepts connections" if failed is None else f"the pooler ({failed.message})")
    return tuple(missing)


def _is_available(directory: Directory, status: ClusterStatus) -> bool:
    """Whether the lakebase accepts connections and the declared user exists."""
    if not (status.holds("Available") and status.bootstrap.declared):
        return False
    port = directory.endpoint(READ_WRITE)
    return _is_listening(directory, port) if status.is_asleep else is_serving(directory.loopback, port)


def _is_listening(directory: Directory, port: int) -> bool:
    """Whether a port accepts connections. Sends nothing, and so wakes no lakebase."""
    try:
        socket.create_connection((directory.loopback, port)).close()
    except OSError:
        return False
    return True


def _check_import(directory: Directory, status: ClusterStatus) -> None:
    if status.bootstrap.log_created or status.bootstrap.import_attempts < IMPORT_ATTEMPTS_MAX:
        return
    failure = Job(directory, IMPORT_JOB).failure()
    if failure is not None and failure[0].endswith(f"-{IMPORT_ATTEMPTS_MAX}"):
        if status.standby is not None:
            raise NotReady(f"{PROMOTION_FAILED}. `{directory.command('status')}` says why, and what to do")
        raise ImportFailed(f"no lakebase was made: {restore_problem(failure[1])}")


def _check_conditions(directory: Directory, status: ClusterStatus, *, is_current: bool, is_usable: bool) -> None:
    """Raises: NotReady if waiting would not help."""
    # Another lakebase has written to the object storage.
    if ahead := status.reason("PagesAheadOfLog"):
        advice = recovery_advice(directory, status.end_of_log)
        raise NotReady(f"{ahead.message}. The earlier data is not lost: {advice}")
    if is_current and (failed := status.reason("StatementFails")):
        raise NotReady(failed.message)
    # The next attempt is minutes away.
    if is_current and is_usable and (failed := status.reason("ReshardingFailed")):
        raise NotReady(
            "the lakebase is available, but changing the number of page servers failed, and is tried again later: "
            f"{failed.message}"
        )
