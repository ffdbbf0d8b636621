"""One job that runs beside the operator's rounds: its record, its progress and its scratch directory.

A job dies with the operator, and the next operator finds it interrupted. What the jobs do: `jobs.py`.
"""

import asyncio
import json
import logging
import shutil
import time
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass

from lakebase_operator.plan.model import JobState, ObservedJob
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.files import read_as, write_durably
from lakebase_operator.platform.local.wake import wake
from lakebase_operator.platform.programs import DENIED, ProgramFailed
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")


@dataclass(frozen=True)
class _JobRecord:
    key: str
    state: JobState
    message: str = ""
    is_denied: bool = False


class Job(Background):
    """The runs of one job, one at a time. A run that `close` cancels counts as interrupted."""

    def __init__(self, directory: Directory, name: str) -> None:
        self.name = name
        self.scratch = directory.jobs / name
        self.progress = directory.jobs / f"{name}.progress"
        self._file = directory.jobs / f"{name}.json"
        self._listener = directory.listener
        self._has_ended = False

    def seen(self) -> ObservedJob | None:
        """Returns the state of the last run; None if there is none."""
        record = self._read_record()
        if record is None:
            return None
        if record.state is JobState.RUNNING and not self.is_busy:
            return ObservedJob(self.name, record.key, JobState.FAILED, "it was interrupted", is_interrupted=True)
        if record.state is JobState.RUNNING:
            return ObservedJob(self.name, record.key, record.state, record.message, self._last_progress())
        ended_ms = max(0, round((time.time() - self._file.stat().st_mtime) * 1000))
        return ObservedJob(
            self.name, record.key, record.state, record.message, ended_ms=ended_ms, is_denied=record.is_denied
        )

    def failure(self) -> tuple[str, str] | None:
        """Returns the key and error message of a failed run. For other processes, which cannot see whether a job runs."""
        record = self._read_record()
        return (record.key, record.message) if record is not None and record.state is JobState.FAILED else None

    def changed(self) -> bool:
        """Whether a run has ended since the last call."""
        ended, self._has_ended = self._has_ended, False
        return ended

    def start(self, key: str, work: Callable[[], Awaitable[str]]) -> None:
        """Begins a run, unless one is in progress. work: returns the job's message, or raises ProgramFailed or OSError."""
        if not self.is_busy:
            self.progress.unlink(missing_ok=True)
            self._write_record(_JobRecord(key, JobState.RUNNING))
            self.spawn(self._run(key, work))

    async def remove(self) -> None:
        """Ends the run, and deletes its files. The record goes last, so the planner repeats an interrupted removal."""
        await self.close()
        await self.clear_scratch()
        self.progress.unlink(missing_ok=True)
        self._file.unlink(missing_ok=True)

    async def clear_scratch(self) -> None:
        """Deletes the scratch directory. It may hold gigabytes, so rounds go on meanwhile."""
        if self.scratch.exists():
            await asyncio.to_thread(shutil.rmtree, self.scratch)

    async def _run(self, key: str, work: Callable[[], Awaitable[str]]) -> None:
        try:
            message = await work()
        except (ProgramFailed, OSError) as error:
            _log.error("%s: %s", self.name, error)
            is_denied = isinstance(error, ProgramFailed) and error.exit_status == DENIED
            self._write_record(_JobRecord(key, JobState.FAILED, str(error), is_denied))
        else:
            self._write_record(_JobRecord(key, JobState.SUCCEEDED, message))
        finally:
            self._has_ended = True
        wake(self._listener)

    def _last_progress(self) -> str:
        lines = self.progress.read_text(errors="replace").splitlines() if self.progress.exists() else []
        return lines[-1] if lines else ""

    def _read_record(self) -> _JobRecord | None:
        try:
            return read_as(self._file, _JobRecord)
        except ValueError as error:
            # The file is only a record of attempts: every job checks object storage before it writes.
            _log.error("%s: removed", error)
            self._file.unlink(missing_ok=True)
            return None

    def _write_record(self, record: _JobRecord) -> None:
        write_durably(self._file, json.dumps(asdict(record)))
