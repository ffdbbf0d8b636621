"""The import job that creates a lakebase: turns a fresh or an existing PGDATA into layers in object storage.

The job runs beside the operator's rounds and dies with the operator. The next operator sees it as failed and restarts it.
"""

import asyncio
import json
import logging
import shutil
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.plan.bootstrap import INTERRUPTED
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob, StoreAnswer
from lakebase_operator.platform.description import read_description
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.files import read_as, write_durably
from lakebase_operator.platform.programs import DENIED, ProgramFailed, run
from lakebase_operator.resources.initdb import OPTIONS

_log = logging.getLogger("lakebase.operator")

NAME = "import"
_INITDB_SECONDS = 300
# A large database is read, checked and uploaded.
_IMPORT_SECONDS = 7 * 86_400


@dataclass(frozen=True)
class _JobRecord:
    key: str
    state: JobState
    message: str = ""
    is_denied: bool = False


class Jobs:
    """The jobs of one lakebase."""

    def __init__(self, directory: Directory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._file = directory.jobs / f"{NAME}.json"
        self._scratch = directory.jobs / NAME
        self._progress = directory.jobs / f"{NAME}.progress"
        self._running: asyncio.Task[None] | None = None
        self._has_ended = False

    def seen(self) -> dict[str, ObservedJob]:
        """Returns the state of each job."""
        record = self._read_record()
        if record is None:
            return {}
        if record.state is JobState.RUNNING and (self._running is None or self._running.done()):
            return {NAME: ObservedJob(NAME, record.key, JobState.FAILED, INTERRUPTED)}
        if record.state is JobState.RUNNING:
            return {NAME: ObservedJob(NAME, record.key, record.state, record.message, self._last_progress())}
        ended_ms = max(0, round((time.time() - self._file.stat().st_mtime) * 1000))
        return {
            NAME: ObservedJob(
                NAME, record.key, record.state, record.message, ended_ms=ended_ms, is_denied=record.is_denied
            )
        }

    def failure(self) -> tuple[str, str] | None:
        """Returns the key and error message of a failed job. For other processes, which cannot see whether a job runs."""
        record = self._read_record()
        return (record.key, record.message) if record is not None and record.state is JobState.FAILED else None

    def changed(self) -> bool:
        """Whether a job has ended since the last call, so that object storage should be read again."""
        ended, self._has_ended = self._has_ended, False
        return ended

    def start(self, cluster: LakebaseCluster, step: ImportJob) -> None:
        """Starts the import unless one of the same key runs or has succeeded."""
        seen = self.seen().get(NAME)
        if seen is not None and seen.key == step.key and seen.state is not JobState.FAILED:
            return
        if self._running is not None and not self._running.done():
            return
        self._progress.unlink(missing_ok=True)
        self._write_record(_JobRecord(step.key, JobState.RUNNING))
        self._running = asyncio.ensure_future(self._run(cluster, step))

    def remove(self) -> None:
        """Forgets a job that has ended."""
        self._file.unlink(missing_ok=True)
        self._progress.unlink(missing_ok=True)

    async def close(self) -> None:
        """Cancels a running job; the next operator finds it interrupted."""
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait({self._running})

    async def _run(self, cluster: LakebaseCluster, step: ImportJob) -> None:
        try:
            await self._import(cluster, step)
        except (ProgramFailed, OSError) as error:
            _log.error("import: %s", error)
            is_denied = isinstance(error, ProgramFailed) and error.exit_status == DENIED
            self._write_record(_JobRecord(step.key, JobState.FAILED, str(error), is_denied))
        else:
            self._write_record(_JobRecord(step.key, JobState.SUCCEEDED))
        finally:
            self._has_ended = True

    async def _import(self, cluster: LakebaseCluster, step: ImportJob) -> None:
        answer, found, why = await read_description(
            self._settings.engine.lakebase, self._settings.object_storage_url, step.identity.cluster
        )
        if answer is StoreAnswer.FOUND and found is not None and found.identity == step.identity:
            return
        if answer is not StoreAnswer.ABSENT:
            text = f"object storage does not say whether the lakebase exists: {why.message if why else found}"
            raise ProgramFailed(text, DENIED if why and why.is_denied else 1)
        declared = cluster.spec.bootstrap.import_
        if declared is None:
            pgdata = await self._initdb()
        else:
            assert declared.source.path is not None, "`up` takes no other source"
            pgdata = Path(declared.source.path)
        lakebase = self._settings.engine.lakebase
        identity = ["--cluster", step.identity.cluster, "--branch", step.identity.branch]
        storage = ["--object-storage", self._settings.object_storage_url, "--shards", str(step.shards)]
        files = ["--scratch", str(self._directory.jobs), "--progress-to", str(self._progress)]
        # Listed while `cluster.json` does not exist: afterwards, other directories are those of branches and restores.
        leftovers = self._leftovers(step)
        await run(
            [lakebase, "import", "--from-pgdata", str(pgdata), *storage, *identity, *files], seconds=_IMPORT_SECONDS
        )
        shutil.rmtree(self._scratch, ignore_errors=True)
        for path in filter(Path.exists, leftovers):
            shutil.rmtree(path)

    def _leftovers(self, step: ImportJob) -> list[Path]:
        """Returns the branches of killed imports. Once `cluster.json` names this import's branch, they can never be used."""
        url = self._settings.object_storage_url
        if not url.startswith("file://"):
            return []
        found = (Path(url.removeprefix("file://")) / step.identity.cluster).glob("*")
        return [path for path in found if path.is_dir() and path.name != step.identity.branch]

    async def _initdb(self) -> Path:
        """Makes a fresh PGDATA with checksums."""
        engine = self._settings.engine
        shutil.rmtree(self._scratch, ignore_errors=True)
        self._scratch.mkdir()
        if engine.postgres_user:
            shutil.chown(self._scratch, engine.postgres_user)
        pgdata = self._scratch / "pgdata"
        initdb = [f"{engine.postgres_bin_dir}/initdb", f"--pgdata={pgdata}", *OPTIONS]
        await run(engine.as_postgres(initdb), seconds=_INITDB_SECONDS)
        return pgdata

    def _last_progress(self) -> str:
        """Returns the import's last progress line; empty until it starts writing pages."""
        lines = self._progress.read_text().splitlines() if self._progress.exists() else []
        return lines[-1] if lines else ""

    def _read_record(self) -> _JobRecord | None:
        try:
            return read_as(self._file, _JobRecord)
        except ValueError as error:
            # The file is only a record of attempts: the import checks object storage before it starts.
            _log.error("%s: removed", error)
            self._file.unlink(missing_ok=True)
            return None

    def _write_record(self, record: _JobRecord) -> None:
        write_durably(self._file, json.dumps(asdict(record)))
