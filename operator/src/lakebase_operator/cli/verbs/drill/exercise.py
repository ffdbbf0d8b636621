"""The course of a drill: a branch, load, a kill, a fence, and the search for every acknowledged commit.

The lakebase itself is only read, and the disks of its computes are timed. Every fault goes to the branch's own target.
"""

import math
import re
import secrets
import signal
import uuid
from collections.abc import Callable, Generator
from contextlib import contextmanager

from lakebase_operator.api.branch import Branch
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.cli.verbs import failover
from lakebase_operator.cli.verbs.branch import await_ready, branch_manifest
from lakebase_operator.cli.verbs.drill import cache_disk, latency
from lakebase_operator.cli.verbs.drill.load import CLIENTS, ROLE, Load
from lakebase_operator.cli.verbs.drill.report import Fault, Report, picture
from lakebase_operator.cli.views.progress import Progress
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import finished

_NAME = re.compile("drill-[0-9a-f]{6}")
_SPARE_SECONDS = 300
"""The branch expires this long after the drill's own limit, for the case that the command is killed."""
_FIRST_COMMITS_SECONDS = 60.0
"""Longer than a branch takes to wake, if it has fallen asleep before the clients came."""


def drill(target: Target, person: Person, *, seconds: int, timeout: float, as_json: bool) -> None:
    """Prints the report. seconds: of load before, between and after the faults.

    Raises: CommandFailed, also after the report if a commit is lost or the bucket is unsafe.
    """
    _check_ready(target)
    _remove_expired(target, person)
    database, _ = target.accepted_spec().bootstrap.login or ("postgres", "")
    load, report = Load(database), Report(target.name, f"drill-{secrets.token_hex(3)}")
    began_at, limit = person.seconds(), timeout + 3 * seconds
    with _throw_away(target, person, _manifest(target, report.branch, load, limit)):
        await_ready(target.branches, person, report.branch, timeout)
        report.branch_ms = round((person.seconds() - began_at) * 1000)
        branch = target.named(report.branch)
        exercise = _Exercise(target, branch, person, load, report, began_at + limit)
        with load.running(branch):
            lost = exercise.run(seconds)
        exercise.measure_caches()
        if as_json:
            person.tell_json(report)
        else:
            person.tell(picture(report))
    if lost:
        raise CommandFailed(
            "the drill has failed: acknowledged commits are lost on the drill's branch; "
            f"the first missing test row has the id {lost[0]}"
        )
    if report.conditional_writes is False:
        raise CommandFailed(
            "the drill has failed: object storage that ignores conditional writes (If-None-Match) is not safe for a "
            "lakebase, since data could be overwritten: turn them on, or use a service that supports them"
        )


def _check_ready(target: Target) -> None:
    """Raises: CommandFailed."""
    target.check_running()
    only_lakebase(target, "drill")
    status, advice = target.read_status(), f"see `{target.command('status')}`"
    if not status.shards:
        raise CommandFailed(f"{target.name} has no page servers yet, so the drill cannot create its branch: {advice}")
    if status.phase not in ("Ready", "Asleep"):
        why = f" ({status.summary.partition(': ')[2] or status.summary})" if status.summary else ""
        raise CommandFailed(f"{target.name} is {status.phase}{why}, and a drill needs a healthy lakebase: {advice}")


def _remove_expired(target: Target, person: Person) -> None:
    """Deletes what killed drills have left. A branch that has not expired may be that of a drill that still runs."""
    for name in (entry.name for entry in target.read_status().branches if _NAME.fullmatch(entry.name)):
        found = target.branches.find(name)
        if found is not None and found.is_over:
            target.branches.delete(name, ANSWER_SECONDS)
            person.remark(f"deleted the expired branch {name} of an earlier drill")
        elif found is not None:
            deletion = target.command("branch delete", name)
            person.remark(
                "another drill is running, or was killed. Its branch will expire automatically; "
                f"if that drill is not running, you can delete the branch now with `{deletion}`"
            )


def _manifest(target: Target, name: str, load: Load, limit_seconds: float) -> Branch:
    """The branch fails over as its lakebase does: to a replica, to a spare, or by a cold start."""
    compute = target.accepted_spec().compute
    successors = {"replicas": 1} if compute.replicas else {"spares": min(compute.spares, 1)}
    expiry = f"{math.ceil(limit_seconds) + _SPARE_SECONDS}s"
    return branch_manifest(
        name, {"cluster": target.name, "expiresAfter": expiry, "onCreateSQL": load.statements, "compute": successors}
    )


@contextmanager
def _throw_away(target: Target, person: Person, branch: Branch) -> Generator[None]:
    """Declares the branch, and deletes it after the block: also after an error, Ctrl-C or SIGTERM."""
    name, before = branch.metadata.name, signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        person.step(f"making the branch {name}; {target.name} itself keeps running")
        target.branches.create(branch)
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
        try:
            if target.branches.find(name) is not None:
                target.branches.delete(name, 4 * ANSWER_SECONDS)
                person.remark(f"branch {name} is deleted")
        except CommandFailed as error:
            # Raising it would hide why the drill has ended.
            person.remark(str(error))


class _Exercise:
    """Fills in the report, with a branch that is ready. Every method may raise CommandFailed."""

    def __init__(
        self, host: Target, branch: Target, person: Person, load: Load, report: Report, deadline: float
    ) -> None:
        self._host, self._branch, self._person, self._load = host, branch, person, load
        self._report, self._deadline = report, deadline
        self._progress, self._stage = Progress(person), "waiting for the clients and the replicas"

    def run(self, seconds: int) -> list[str]:
        """Causes the faults while the clients write, and returns the ids of the lost commits."""
        report = self._report
        self._await_clients()
        self._await_complete()
        self._begin(f"{CLIENTS} clients write")
        with self._measuring():
            self._write_for(seconds)
        for kind, cause in (("kill", self._kill), ("fence", self._fence)):
            report.faults.append(self._survive(kind, cause))
            self._write_for(seconds)
        self._begin("checking the commits, the bucket and the disks")
        report.acknowledged_commits, lost = self._load.verify(self._branch)
        report.acknowledged_commits_lost = len(lost)
        report.io_uring = all(each.read_status().holds("IoUring") for each in (self._host, self._branch))
        with self._optional("bucket"):
            report.conditional_writes, times = latency.check_bucket(self._branch)
            report.latencies += times
        return lost

    def measure_caches(self) -> None:
        """Times one disk after the other, since computes may share one. Call it when the clients no longer load the disks."""
        with self._optional("caches"):
            status = self._host.read_status()
            if status.sleep is None:
                owner, computes = self._host, [grant.name for grant in status.computes]
            else:
                # A sleeping lakebase has no computes. Those of its branch get the same kind of disk.
                owner, computes = self._branch, [self._branch.read_status().primary]
            for name in computes:
                with self._optional(f"cache of {name}"):
                    self._report.caches.append(cache_disk.measure(name, owner.compute_disk(name)))

    def _survive(self, kind: str, cause: Callable[[str], None]) -> Fault:
        """Causes a fault of the primary, and returns when another PostgreSQL acknowledges commits."""
        before = self._await_complete()
        since, servers = self._load.count(), self._load.servers()
        cause(before.primary)
        self._await("commits of the next primary", lambda _: self._load.servers() > servers)
        after = self._await("the end of the failover", lambda it: it.failover is None)
        changes = [finished(record) for record in after.failovers if record.to.term > before.term]
        return Fault(kind, self._load.longest_pause_ms(since), changes[-1] if changes else None)

    def _kill(self, primary: str) -> None:
        self._begin(f"killing the primary {primary}")
        self._branch.kill_compute(primary)

    def _fence(self, primary: str) -> None:
        self._begin(f"forcing a failover while the primary {primary} runs")
        request = Request(str(uuid.uuid4()), RequestKind.FAILOVER, asked_ms=self._person.now_ms())
        failover.carry_out(self._branch, self._person, request)

    def _begin(self, stage: str) -> None:
        self._stage = stage
        self._person.step(stage)

    def _await_clients(self) -> None:
        deadline = self._person.seconds() + _FIRST_COMMITS_SECONDS
        while not self._load.count():
            if "pg_hba.conf" in (error := self._load.last_error) or self._person.seconds() > deadline:
                advice = f"if spec.postgres.hba rejects them, add `host all {ROLE} all scram-sha-256` as its first rule"
                raise CommandFailed(f"the drill's test clients cannot write: {error or 'no answer'}; {advice}")
            self._person.pause()

    def _await_complete(self) -> ClusterStatus:
        def is_complete(status: ClusterStatus) -> bool:
            counts = (status.members.replicas, status.members.spares or "0/0")
            return status.phase == "Ready" and all(len(set(count.split("/"))) == 1 for count in counts)

        return self._await("the branch and its replicas or spares to be ready", is_complete)

    def _await(self, what: str, is_done: Callable[[ClusterStatus], bool]) -> ClusterStatus:
        while not is_done(status := self._branch.read_status()):
            if self._person.seconds() > self._deadline:
                why = "; ".join(status.waiting) or status.summary or self._load.last_error
                raise CommandFailed(f"--timeout has passed while the drill waited for {what}: {why}")
            self._progress.show(self._stage, status)
            self._person.pause()
        return status

    def _write_for(self, seconds: int) -> None:
        until = self._person.seconds() + seconds
        while self._load.count() and self._person.seconds() < until:
            self._begin(f"{CLIENTS} clients write")
            self._person.pause()

    @contextmanager
    def _measuring(self) -> Generator[None]:
        """Reports what the histograms of the branch's primary and of the safekeepers record during the block."""
        sources = {"commit on a quorum": (self._branch, self._branch.read_status().primary, latency.COMMITS)}
        for grant in self._host.read_status().safekeepers:
            sources[f"disk of {grant.name}"] = (self._host, grant.name, latency.FLUSHES)

        def read(of: str) -> latency.Histogram:
            target, member, name = sources[of]
            return latency.histogram(target.read_metrics(member), name)

        before: dict[str, latency.Histogram] = {}
        for of in sources:
            with self._optional(of):
                before[of] = read(of)
        yield
        for of, earlier in before.items():
            with self._optional(of):
                self._report.latencies.append(latency.between(of, earlier, read(of)))

    @contextmanager
    def _optional(self, measurement: str) -> Generator[None]:
        """A measurement that fails, such as for lack of a permission, is named in the report and does not end the drill."""
        try:
            yield
        except CommandFailed as error:
            self._report.not_measured.append(f"{measurement}: {error}")
