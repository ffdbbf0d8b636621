"""The jobs of a lakebase on this machine: the import or the restore that creates it, backups, verifications, and upgrades."""

import logging
import os
import re
import shutil
from functools import partial
from pathlib import Path

from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.plan.branch.bootstrap import IMPORT_JOB
from lakebase_operator.plan.branch_model import UpgradeJob
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob, StoreAnswer
from lakebase_operator.plan.operations.backup.step_types import BackupJob, LookupJob, ProofJob
from lakebase_operator.platform.local.backup_store import job_environment
from lakebase_operator.platform.local.certificates import OPERATOR
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import NotReady, find_postgres
from lakebase_operator.platform.local.files import make_way, write_durably
from lakebase_operator.platform.local.job import Job
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.programs import DENIED, ProgramFailed, run
from lakebase_operator.platform.stored_description import read_description
from lakebase_operator.resources.backup import (
    BACKUP_JOB,
    VERIFICATION_JOB,
    create_arguments,
    create_variables,
    list_arguments,
    listed_pattern,
    restore_arguments,
    verification_arguments,
)
from lakebase_operator.resources.encryption import kms_variables
from lakebase_operator.resources.initdb import OPTIONS
from lakebase_operator.resources.upgrade import UPGRADE_JOB, Conversion, upgrade_arguments

_log = logging.getLogger("lakebase.operator")

BACKUP_RATE_MIB = 40
"""The default limit of a backup, per second. At full speed it takes a tenth of the commits on the same disk."""
_INITDB_SECONDS = 300
# A large database is read, checked and uploaded.
_JOB_SECONDS = 7 * 86_400
# A verification shares the machine with the primary, but its members have time limits.
_NICE = ("nice", "-n", "19")
# Linux may share the processors among sessions first, and then `nice` counts only within one. Where a setting is missing or
# forbidden, the command runs without it.
_LOWEST = '{ echo 19 >/proc/self/autogroup; chrt --idle --pid 0 $$; } 2>/dev/null; exec "$@"'
WHEN_IDLE = ("setpriv", "--pdeathsig=KILL", "setsid", "sh", "-c", _LOWEST, "sh", *_NICE)
"""Runs the command that follows with the processor time that the members leave, and ends it with its parent."""


class Jobs:
    """The jobs of one lakebase."""

    def __init__(self, directory: Directory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._jobs = {name: Job(directory, name) for name in (IMPORT_JOB, BACKUP_JOB, VERIFICATION_JOB, UPGRADE_JOB)}
        self._import_job = self._jobs[IMPORT_JOB]

    def seen(self) -> dict[str, ObservedJob]:
        """Returns the state of each job."""
        return {name: seen for name, job in self._jobs.items() if (seen := job.seen()) is not None}

    def changed(self) -> bool:
        """Whether an import has ended since the last call, so that object storage should be read again."""
        return self._import_job.changed()

    def start(self, cluster: Declared, step: ImportJob | BackupJob | LookupJob | ProofJob | UpgradeJob) -> None:
        """Starts a job, unless the step says to leave the present one alone."""
        seen = self.seen()
        match step:
            case ImportJob():
                last = seen.get(IMPORT_JOB)
                if last is None or last.key != step.key or last.state is JobState.FAILED:
                    self._import_job.start(step.key, partial(self._import, cluster, step))
            case BackupJob() | LookupJob():
                if BACKUP_JOB not in seen:
                    work = partial(self._back_up, step) if isinstance(step, BackupJob) else partial(self._look_up, step)
                    self._jobs[BACKUP_JOB].start(step.key, work)
            case ProofJob():
                if VERIFICATION_JOB not in seen:
                    self._jobs[VERIFICATION_JOB].start(step.key, partial(self._verify, cluster, step))
            case UpgradeJob(asked):
                if UPGRADE_JOB not in seen:
                    self._jobs[UPGRADE_JOB].start(asked.branch, partial(self._upgrade, cluster, asked))

    async def remove(self, name: str) -> None:
        """Ends a job, and forgets it."""
        await self._jobs[name].remove()

    async def close(self) -> None:
        """Cancels the running jobs; the next operator finds them interrupted."""
        for job in self._jobs.values():
            await job.close()

    async def _back_up(self, step: BackupJob) -> str:
        job, settings = self._jobs[BACKUP_JOB], self._settings
        await self._make_scratch(job)
        arguments = create_arguments(
            step.backup, settings.name, step.cluster, settings.object_storage_url, BACKUP_RATE_MIB
        )
        variables = create_variables(step.keep_hours, step.committed)
        return await self._report_of(job, step.backup.to, WHEN_IDLE, arguments, **variables)

    async def _look_up(self, step: LookupJob) -> str:
        command = [self._settings.engine.lakebase, *list_arguments(step.backup, step.cluster)]
        listed = await run(command, job_environment(step.backup.to))
        if not re.search(listed_pattern(step.number), listed, re.MULTILINE):
            raise ProgramFailed(f"backup {step.number} is not in {step.backup.to.url}")
        return ""

    async def _verify(self, cluster: Declared, step: ProofJob) -> str:
        job, engine = self._jobs[VERIFICATION_JOB], self._settings.engine
        await self._make_scratch(job)
        sql_file = job.scratch / "verify.sql"
        if step.backup.verify is not None:
            write_durably(sql_file, step.backup.verify.sql)
        arguments = verification_arguments(step.backup, cluster.spec, step.cluster, step.part, str(sql_file))
        arguments += [f"--postgres-bin={found}" for major in step.majors if (found := engine.bin_dir(major))]
        arguments.append(f"--vfs-library={engine.vfs_library}")
        if engine.postgres_user:
            arguments.append(f"--postgres-user={engine.postgres_user}")
        return await self._report_of(job, step.backup.to, _NICE, arguments)

    async def _upgrade(self, cluster: Declared, asked: Conversion) -> str:
        job, settings = self._jobs[UPGRADE_JOB], self._settings
        for major in asked.majors:
            self._programs_of(major)
        await self._make_scratch(job)
        arguments = upgrade_arguments(asked, settings.name, LocalSite(self._directory, settings))
        arguments += [f"--tls-dir={self._directory.authority}", f"--tls-name={OPERATOR}"]
        environment = {**os.environ, **kms_variables(cluster.spec.object_storage.kms_key)}
        _log.info(
            "%s: %s", job.name, (await self._run_on(job, [settings.engine.lakebase, *arguments], environment)).strip()
        )
        return ""

    def _programs_of(self, major: int) -> str:
        """Returns the directory of a major's programs. Raises: ProgramFailed if this machine has none."""
        try:
            return self._settings.engine.bin_dir(major) or find_postgres(major)
        except NotReady as error:
            raise ProgramFailed(f"{error}; a variable counts after `down` and `up`") from error

    async def _make_scratch(self, job: Job) -> None:
        await job.clear_scratch()
        make_way(job.scratch, for_others=bool(self._settings.engine.postgres_user))

    async def _report_of(
        self, job: Job, storage: ObjectStorage, priority: tuple[str, ...], arguments: list[str], **variables: str
    ) -> str:
        report = job.scratch / "report.json"
        command = [*priority, self._settings.engine.lakebase, *arguments, f"--report={report}"]
        await self._run_on(job, command, job_environment(storage) | variables)
        return report.read_text(errors="replace")

    async def _run_on(self, job: Job, command: list[str], environment: dict[str, str]) -> str:
        """Runs a command of the engine, and returns its output. Raises: ProgramFailed with the engine's last line, the reason."""
        try:
            return await run(
                [*command, f"--scratch={job.scratch}", f"--progress-to={job.progress}"], environment, _JOB_SECONDS
            )
        except ProgramFailed as error:
            output = str(error).removeprefix(f"{' '.join(command[:3])}: ")
            earlier, _, reason = f"\n{output}".rpartition("\nlakebase: ")
            if earlier:
                _log.info("%s:%s", job.name, earlier)
            raise ProgramFailed(reason.strip(), error.exit_status) from error

    async def _import(self, cluster: Declared, step: ImportJob) -> str:
        answer, found, why = await read_description(
            self._settings.engine.lakebase, self._settings.object_storage_url, step.identity.cluster
        )
        if answer is StoreAnswer.FOUND and found is not None and found.identity == step.identity:
            return ""
        if answer is not StoreAnswer.ABSENT:
            text = f"object storage does not say whether the lakebase exists: {why.message if why else found}"
            raise ProgramFailed(text, DENIED if why and why.is_denied else 1)
        restore, settings = cluster.spec.bootstrap.restore, self._settings
        if restore is None:
            return await self._import_pgdata(cluster, step)
        await self._make_scratch(self._import_job)
        arguments = restore_arguments(restore, step.identity, step.shards, settings.object_storage_url)
        environment = job_environment(restore.storage, cluster.spec.object_storage.kms_key)
        await self._run_on(self._import_job, [settings.engine.lakebase, *arguments], environment)
        return ""

    async def _import_pgdata(self, cluster: Declared, step: ImportJob) -> str:
        """Returns what the import has left out, a line each."""
        declared = cluster.spec.bootstrap.import_
        if declared is None:
            pgdata = await self._initdb(cluster.spec.postgres.major_version)
        else:
            assert declared.source.path is not None, "`up` takes no other source"
            pgdata = Path(declared.source.path)
        lakebase = self._settings.engine.lakebase
        identity = ["--cluster", step.identity.cluster, "--branch", step.identity.branch]
        storage = ["--object-storage", self._settings.object_storage_url, "--shards", str(step.shards)]
        files = ["--scratch", str(self._directory.jobs), "--progress-to", str(self._import_job.progress)]
        # Listed while `cluster.json` does not exist: afterwards, other directories are those of branches and restores.
        leftovers = self._leftovers(step)
        environment = {**os.environ, **kms_variables(cluster.spec.object_storage.kms_key)}
        command = [lakebase, "import", "--from-pgdata", str(pgdata), *storage, *identity, *files]
        said = await run(command, environment, _JOB_SECONDS, returns_errors=True)
        shutil.rmtree(self._import_job.scratch, ignore_errors=True)
        for path in filter(Path.exists, leftovers):
            shutil.rmtree(path)
        return "\n".join(
            it.removeprefix("lakebase: ") for it in said.splitlines() if it.startswith("lakebase: left out")
        )

    def _leftovers(self, step: ImportJob) -> list[Path]:
        """Returns the branches of killed imports. Once `cluster.json` names this import's branch, they can never be used."""
        url = self._settings.object_storage_url
        if not url.startswith("file://"):
            return []
        found = (Path(url.removeprefix("file://")) / step.identity.cluster).glob("*")
        return [path for path in found if path.is_dir() and path.name != step.identity.branch]

    async def _initdb(self, major: int) -> Path:
        """Makes a fresh PGDATA with checksums."""
        engine = self._settings.engine
        shutil.rmtree(self._import_job.scratch, ignore_errors=True)
        self._import_job.scratch.mkdir()
        if engine.postgres_user:
            shutil.chown(self._import_job.scratch, engine.postgres_user)
        pgdata = self._import_job.scratch / "pgdata"
        initdb = [f"{self._programs_of(major)}/initdb", f"--pgdata={pgdata}", *OPTIONS]
        await run(engine.as_postgres(initdb), seconds=_INITDB_SECONDS)
        return pgdata
