"""The jobs of a lakebase on this machine: the import or the restore that creates it, and those of a `JobDescription`."""

import logging
import re
import shutil
from functools import partial
from pathlib import Path

from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.branch.bootstrap import IMPORT_JOB
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob, StoreAnswer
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
    RESUME_PATTERN,
    VERIFICATION_JOB,
    first_shards_variables,
    restore_arguments,
)
from lakebase_operator.resources.initdb import OPTIONS
from lakebase_operator.resources.job import Access, ExpectedLine, JobDescription, JobSite, Priority
from lakebase_operator.resources.site import JOBS

_log = logging.getLogger("lakebase.operator")

BACKUP_RATE_MIB = 40
"""The default limit of a backup, per second. At full speed it takes a tenth of the commits on the same disk."""
_INITDB_SECONDS = 300
# A large database is read, checked and uploaded.
_JOB_SECONDS = 7 * 86_400
_NICE = ("nice", "-n", "19")
# Linux may share the processors among sessions first, and then `nice` counts only within one. Where a setting is missing or
# forbidden, the command runs without it.
_LOWEST = '{ echo 19 >/proc/self/autogroup; chrt --idle --pid 0 $$; } 2>/dev/null; exec "$@"'
WHEN_IDLE = ("setpriv", "--pdeathsig=KILL", "setsid", "sh", "-c", _LOWEST, "sh", *_NICE)
"""Runs the command that follows with the processor time that the members leave, and ends it with its parent."""
_PRIORITIES = {Priority.USUAL: (), Priority.LOW: _NICE, Priority.IDLE: WHEN_IDLE}


async def run_for_line(command: list[str], environment: dict[str, str], expected: ExpectedLine) -> str:
    """Runs a command that must print a line, and returns the job's report. Raises: ProgramFailed."""
    pattern = re.compile(expected.pattern, re.MULTILINE)
    try:
        output = await run(command, environment)
    except ProgramFailed as error:
        # `backup list` prints what it can read, and then fails if any record is damaged. In a pod, too, the line decides.
        if not (expected.is_report and pattern.search(output := error.output)):
            raise
        _log.warning("%s", error)
    if not (found := pattern.findall(output)):
        raise ProgramFailed(expected.problem)
    return "\n".join(found) if expected.is_report else ""


class Jobs:
    """The jobs of one lakebase."""

    def __init__(self, directory: Directory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._jobs = {name: Job(directory, name) for name in JOBS}
        self._import_job = self._jobs[IMPORT_JOB]
        self._sql_file = self._jobs[VERIFICATION_JOB].scratch / "verify.sql"
        self._sql_report = self._sql_file.with_name("sql-report")

    def seen(self) -> dict[str, ObservedJob]:
        """Returns the state of each job."""
        return {name: seen for name, job in self._jobs.items() if (seen := job.seen()) is not None}

    def changed(self) -> bool:
        """Whether an import has ended since the last call, so that object storage should be read again."""
        return self._import_job.changed()

    def start(self, cluster: Declared, step: ImportJob | RunJob) -> None:
        """Starts a job, unless the step says to leave the present one alone."""
        seen = self.seen()
        if isinstance(step, RunJob):
            site = LocalSite(self._directory, self._settings)
            asked = step.describe(cluster, JobSite(site, str(self._sql_file), str(self._sql_report), BACKUP_RATE_MIB))
            if asked.name not in seen:
                self._jobs[asked.name].start(asked.key, partial(self._carry_out, cluster, asked))
        elif (last := seen.get(IMPORT_JOB)) is None or last.key != step.key or last.state is JobState.FAILED:
            self._import_job.start(step.key, partial(self._import, cluster, step))

    async def remove(self, name: str) -> None:
        """Ends a job, and forgets it."""
        await self._jobs[name].remove()

    async def close(self) -> None:
        """Cancels the running jobs; the next operator finds them interrupted."""
        for job in self._jobs.values():
            await job.close()

    async def _carry_out(self, cluster: Declared, asked: JobDescription) -> str:
        """Returns the job's report; empty if it has none. Raises: ProgramFailed, OSError."""
        job, engine = self._jobs[asked.name], self._settings.engine
        command = [*_PRIORITIES[asked.priority], engine.lakebase, *asked.arguments]
        own_key = cluster.spec.object_storage.kms_key if asked.own_store is Access.WRITE else None
        environment = {**job_environment(asked.backup_store, own_key), **(asked.variables or {})}
        if asked.expects is not None:
            return await run_for_line(command, environment, asked.expects)
        for major in asked.converts_majors:
            self._programs_of(major)
        await self._make_scratch(job)
        if asked.sql:
            write_durably(self._sql_file, asked.sql)
        if asked.has_sql_report:
            self._sql_report.touch(mode=0o600)
            if engine.postgres_user:
                shutil.chown(self._sql_report, engine.postgres_user)
        if asked.starts_majors:
            command += [f"--postgres-bin={found}" for major in asked.starts_majors if (found := engine.bin_dir(major))]
            command.append(f"--vfs-library={engine.vfs_library}")
            command += [f"--postgres-user={engine.postgres_user}"] if engine.postgres_user else []
        if asked.certificate_of:
            command += [f"--tls-dir={self._directory.authority}", f"--tls-name={OPERATOR}"]
        if not asked.has_report:
            _log.info("%s: %s", job.name, (await self._run_on(job, command, environment)).strip())
            return ""
        report = job.scratch / "report.json"
        await self._run_on(job, [*command, f"--report={report}"], environment)
        text = report.read_text(errors="replace")
        if not asked.has_sql_report:
            return text
        return "\n".join((*re.findall(RESUME_PATTERN, text), self._sql_report.read_text(errors="replace")))

    def _programs_of(self, major: int) -> str:
        """Returns the directory of a major's programs. Raises: ProgramFailed if this machine has none."""
        try:
            return self._settings.engine.bin_dir(major) or find_postgres(major)
        except NotReady as error:
            raise ProgramFailed(
                f"{error}; a variable counts after `{self._directory.command('down')}` and {self._directory.up}"
            ) from error

    async def _make_scratch(self, job: Job) -> None:
        await job.clear_scratch()
        make_way(job.scratch, for_others=bool(self._settings.engine.postgres_user))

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
        arguments = restore_arguments(restore, step.identity, step.shards, settings.object_storage_url, step.sealed)
        environment = job_environment(restore.storage, cluster.spec.object_storage.kms_key)
        environment = {**environment, **first_shards_variables(cluster.spec)}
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
        environment = {
            **job_environment(None, cluster.spec.object_storage.kms_key),
            **first_shards_variables(cluster.spec),
        }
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
