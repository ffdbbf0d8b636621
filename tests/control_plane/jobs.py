"""A model of the one-shot jobs: the import, backups, lookups, verifications, upgrades, and those of a standby."""

import json
from dataclasses import replace

from control_plane.acceptor import START_LSN, Refused
from control_plane.page_service import numbers
from control_plane.shipper import Stream
from control_plane.storage import Storage
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.plan.branch_model import MakeBranch, UpgradeJob
from lakebase_operator.plan.cluster.branch_point import even_shards
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob, RemoveJob
from lakebase_operator.plan.operations.backup.step_types import BackupJob, LookupJob, ProofJob
from lakebase_operator.plan.operations.standby.step_types import StreamJob
from lakebase_operator.resources.upgrade import UPGRADE_JOB, Conversion

_RUN_MS = 400


class Jobs:
    """The jobs that the platform knows, and the backups that they have made."""

    def __init__(self, storage: Storage, stream: Stream) -> None:
        """Starts without jobs and backups."""
        self.storage, self.stream = storage, stream
        self.by_name: dict[str, ObservedJob] = {}
        self.backups: list[tuple[str, int]] = []
        """The branch and the position of each backup, oldest first."""
        self.is_store_away = False
        """Backups and their verifications fail."""
        self._begun: dict[str, tuple[int, tuple[str, int] | None]] = {}
        """By job: when it began, and the backup that it is making."""
        self._converting: tuple[int, Conversion] | None = None
        """When the last job of an upgrade began, and what it was asked."""

    def carry_out(self, step: ImportJob | RunJob | RemoveJob, now: int) -> None:
        """Starts or removes a job. A backup copies what the main branch has flushed at this moment."""
        name = "proof" if isinstance(step, ProofJob) else "backup"
        if isinstance(step, RemoveJob):
            self.by_name.pop(step.name, None)
        elif isinstance(step, ImportJob):
            self.stream.is_provisional &= self.stream.sealed_by != step.identity.cluster
            self.storage.take_import(step.identity)
            self.by_name["import"] = ObservedJob("import", step.key, JobState.SUCCEEDED)
        elif isinstance(step, UpgradeJob):
            if UPGRADE_JOB not in self.by_name:
                self.by_name[UPGRADE_JOB] = ObservedJob(UPGRADE_JOB, step.asked.branch, JobState.RUNNING)
                self._converting = now, step.asked
        elif isinstance(step, StreamJob):
            ended = self.stream.carry_out(step)
            self.by_name.setdefault(ended.name, ended)
        elif name not in self.by_name:
            assert isinstance(step, BackupJob | LookupJob | ProofJob), f"the model does not know {step}"
            main = self.storage.list.main
            data = self.storage.data[main]
            lsn = min(data.flushed.get(shard, START_LSN) for shard in numbers(data.maps.newest.serving))
            self.by_name[name] = ObservedJob(name, step.key, JobState.RUNNING)
            self._begun[name] = now, (main, lsn) if isinstance(step, BackupJob) else None

    def run(self, now: int) -> None:
        """Lets the jobs succeed whose time is over."""
        job = self.by_name.get(UPGRADE_JOB)
        if job and job.state is JobState.RUNNING and self._converting and now - self._converting[0] >= _RUN_MS:
            self.by_name[UPGRADE_JOB] = self._convert(job, self._converting[1])
        for name, (begun_ms, backup) in self._begun.items():
            job = self.by_name.get(name)
            if job is None or job.state is not JobState.RUNNING or now - begun_ms < _RUN_MS:
                continue
            if self.is_store_away:
                self.by_name[name] = replace(job, state=JobState.FAILED, message="the store does not answer")
                continue
            report: dict[str, object] = {"relations": 1, "layers": 1, "took_ms": _RUN_MS}
            if backup is not None:
                self.backups.append(backup)
                report = {"lsn": format_lsn(Lsn(backup[1])), "bytes": 2, "copied_bytes": 1, "kept": len(self.backups)}
            message = json.dumps({"number": len(self.backups), "newest_commit": None, **report})
            self.by_name[name] = replace(job, state=JobState.SUCCEEDED, message=message)

    def _convert(self, job: ObservedJob, asked: Conversion) -> ObservedJob:
        """Makes the branch once the parent's shards have shared their layers; returns the job's next state."""
        parent, lsn = self.storage.data[asked.parent.branch], parse_lsn(asked.lsn)
        if any(parent.shared.get(shard, 0) < lsn for shard in numbers(parent.maps.newest.serving)):
            return job
        shards = even_shards(asked.shard_count or len(asked.parent_shards), asked.first_shard)
        step = MakeBranch("", asked.branch, asked.name, lsn, asked.at_ms, shards, not asked.name, asked.expires_ms)
        try:
            self.storage.make(asked.parent.branch, asked.parent_shards[0], step)
        except Refused as refusal:
            return replace(job, state=JobState.FAILED, message=str(refusal))
        self.storage.data[asked.branch].postgres_major = asked.majors[1]
        return replace(job, state=JobState.SUCCEEDED)
