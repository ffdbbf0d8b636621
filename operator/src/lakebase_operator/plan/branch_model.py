"""The planner's facts and steps for branches and restores; the rules of `model.py` hold for them, too.

A platform keeps two more rules:

- It reads the declared branches and the request *before* it polls members. So a branch of *now* has every commit that was
  acknowledged before the branch was declared.
- It leaves a branch out only if that is deleted for certain: the planner then removes the branch's data.
"""

from dataclasses import dataclass
from enum import StrEnum

from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.point_in_time import Moment
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus, Identity
from lakebase_operator.naming import ANNOTATION_KEEPS, page_server
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.operations.restore.step_types import SetMain
from lakebase_operator.plan.reports import ShardRange
from lakebase_operator.resources.job import Access, JobDescription, JobSite
from lakebase_operator.resources.upgrade import UPGRADE_JOB, Conversion, upgrade_arguments

_ENDED_PHASES = (BranchState.EXPIRED.value, BranchState.REFUSED.value)

# ---- facts ----


@dataclass(frozen=True)
class DeclaredBranch:
    """What the planner needs of a Branch's manifest."""

    name: str
    branch: str
    """The branch's UUID."""
    parent: str = ""
    """Name of the parent branch; empty for the lakebase itself."""
    at: str = ""
    expires_ms: int = 0
    """Unix time in milliseconds; 0 for never."""
    shards: int = 1
    major: int = 0
    """The major version of PostgreSQL; 0 for the parent's."""
    on_create_sql: tuple[str, ...] = ()
    exists: bool = False
    """The manifest names the UUID of a branch that object storage has already, so none is made."""
    mistake: str = ""
    """Why the manifest is refused, for people. Such a branch is neither made nor removed, and does not expire."""
    is_lost: bool = False
    """The status lists the branch, and its manifest is missing but may not have been deleted. It has a `mistake`, too."""
    uid: str = ""
    """The manifest's `metadata.uid`; empty if it is unknown."""
    refusal: str = ""
    """Why the branch was refused, from its own status. So the host learns what a parent has decided."""
    created_ms: int = 0
    """When the manifest was first stored, as Unix time in milliseconds; 0 if it is unknown."""
    needs_safekeepers: bool = True
    """False once the branch sleeps without page servers, or has ended."""
    keeps: tuple[str, ...] = ()
    """The words of `ANNOTATION_KEEPS`."""

    @staticmethod
    def of(branch: Branch, created_ms: int) -> DeclaredBranch:
        """created_ms: when the manifest was first stored, as Unix time in milliseconds.

        The UUID is `spec.id`, or else that in the stored status, or else `metadata.uid`, which must be a UUID.
        """
        spec, status = branch.spec, branch.status
        identity = status.identity if status else None
        refused = status.reason(BranchState.REFUSED.value) if status and identity is None else None
        return DeclaredBranch(
            name=branch.metadata.name,
            branch=spec.id or (identity.branch if identity else branch.metadata.uid),
            parent=spec.parent,
            at=spec.at,
            expires_ms=0 if spec.expires_after is None else created_ms + spec.expires_after,
            shards=spec.page_servers.shards,
            major=spec.postgres.major_version or 0,
            on_create_sql=spec.on_create_sql,
            exists=bool(spec.id) or identity is not None,
            uid=branch.metadata.uid,
            refusal=refused.message if refused is not None else "",
            created_ms=created_ms,
            needs_safekeepers=not (status and (status.is_without_safekeepers or status.phase in _ENDED_PHASES)),
            keeps=tuple(filter(None, branch.metadata.annotations.get(ANNOTATION_KEEPS, "").split(","))),
        )


@dataclass(frozen=True)
class Host:
    """The lakebase whose safekeepers a branch uses, as the branch's planner sees it."""

    name: str
    status: ClusterStatus
    """The lakebase's stored status."""
    declared: DeclaredBranch
    """The branch that is being planned."""
    parent: ClusterStatus | None = None
    """The stored status of the branch's parent, if that is a branch, too."""

    @property
    def entry(self) -> BranchEntry | None:
        """What the lakebase knows of the branch; until it knows more than the declaration, what the parent knows."""
        known = (*self.status.branches, *(self.parent.branches if self.parent else ()))
        found = [entry for entry in known if (entry.name, entry.branch) == (self.declared.name, self.declared.branch)]
        return next(
            (entry for entry in found if entry.state is not BranchState.WAITING),
            max(found, key=lambda it: it.problem, default=None),
        )


@dataclass(frozen=True)
class ListedBranch:
    """A branch in the branch list."""

    branch: str
    parent: str
    """UUID of the parent; empty for the first branch."""
    name: str
    """Empty for the states of the lakebase itself."""
    lsn: Lsn
    at_ms: int = 0
    expires_ms: int = 0
    is_made: bool = True
    has_subscriptions: bool = False
    alone_bytes: int | None = None


@dataclass(frozen=True)
class BranchList:
    """One version of the branch list in object storage."""

    version: int
    main: str
    branches: tuple[ListedBranch, ...]
    removed: tuple[str, ...] = ()

    def get(self, branch: str) -> ListedBranch | None:
        """The listed branch with this UUID."""
        return next((each for each in self.branches if each.branch == branch), None)


@dataclass(frozen=True)
class FoundMoment:
    """Answer to FindMoment."""

    lsn: Lsn
    commit_ms: int
    newest_lsn: Lsn
    newest_commit_ms: int
    commits_after: int


@dataclass(frozen=True)
class DatabaseReply:
    """Answer to DeclareDatabase."""

    warning: str = ""
    """Names the prepared transactions that a first start leaves."""
    has_run_statements: bool = False
    """A branch's database has a record of `onCreateSQL`, whatever its manifest says now."""
    locked_out: str = ""
    """Names the imported users whose passwords no rule accepts."""
    login_problem: str = ""
    """After a promotion: names the users whose stored passwords are not those of the source."""


# ---- steps ----


@dataclass(frozen=True)
class FindMoment:
    """`GET /v1/moment` on the page server with hash 0; success is a FoundMoment."""

    member: str
    moment: Moment
    purpose: str
    """The branch or the request that the answer is for."""


@dataclass(frozen=True)
class FlushLayers:
    """`POST /v1/freeze` on one page server: brings all that it has ingested to object storage."""

    member: str
    key: str
    """The run of the backup, or the sleep, that waits for the answer."""


@dataclass(frozen=True)
class ShareLayers:
    """`POST /v1/share` on one page server: brings its layers up to a position to object storage, for a branch."""

    member: str
    lsn: Lsn


@dataclass(frozen=True)
class MakeBranch:
    """`PUT /v1/branches/{branch}` on the parent's page server with hash 0; success is a BranchList."""

    member: str
    branch: str
    name: str
    lsn: Lsn
    at_ms: int
    shards: tuple[ShardRange, ...]
    keeps_history: bool
    expires_ms: int


@dataclass(frozen=True)
class UpgradeJob(RunJob):
    """`lakebase upgrade-branch`, as the job `upgrade`. Its key is the UUID of the new branch."""

    asked: Conversion

    def describe(self, cluster: Declared, where: JobSite) -> JobDescription:
        """The job reads the parent's pages from its page servers, and writes the branch to object storage."""
        name, asked = cluster.metadata.name, self.asked
        return JobDescription(
            name=UPGRADE_JOB,
            key=asked.branch,
            arguments=upgrade_arguments(asked, name, where.site),
            own_store=Access.WRITE,
            has_report=False,
            certificate_of=page_server(name, asked.parent_shards[0]),
            converts_majors=asked.majors,
        )


@dataclass(frozen=True)
class RemoveBranch:
    """`DELETE /v1/branches/{branch}` on a page server with hash 0; success is a BranchList."""

    member: str
    branch: str


@dataclass(frozen=True)
class DeleteLog:
    """`DELETE /v1/logs/{cluster}/{branch}` on one safekeeper."""

    member: str
    identity: Identity
    is_removed: bool = False
    """The branch is gone for good, so the safekeeper need not remember its log for ever."""


@dataclass(frozen=True)
class SetDefaultLog:
    """`PUT /v1/logs/{cluster}/{branch}/default` on one safekeeper: followers that name no log get this one."""

    member: str
    identity: Identity


BranchStep = FindMoment | ShareLayers | MakeBranch | RemoveBranch | SetMain | DeleteLog | SetDefaultLog


class StartKind(StrEnum):
    """Why a database starts from the pages of another branch, or of a kept state."""

    BRANCH = "branch"
    """Also a lakebase that was restored from a backup: its original may still run."""
    RESTORE = "restore"
    UNDO = "undo"
    UPGRADE = "upgrade"
    PROMOTION = "promotion"
    """A standby takes the place of its original, so passwords and scheduled jobs stay."""


@dataclass(frozen=True)
class FirstStart:
    """What DeclareDatabase has to do before clients may connect to a branch or a restored state (`declare/first_start.py`)."""

    kind: StartKind
    branch: str
    passwords_from: str = ""
    """The primary whose passwords the roles get; empty for a branch, or if there is no primary."""
    without_password: tuple[str, ...] = ()
    """The roles that lose their passwords, so that the Secrets of a lakebase do not open its branches."""
    is_from_backup: bool = False
    """Its manifest was written anew, and may not load pg_cron although the original did."""
    kept_slots: tuple[str, ...] = ()
    """The logical slots that an undo does not drop."""
    keeps_subscriptions: bool = False
    """The database has every commit of an original that has stopped, so its subscriptions skip nothing."""
    keeps_passwords: bool = True
    """False: only the users that have Secrets of their own keep a password."""
    keeps_jobs: bool = False
    """The server can start no worker, so the extensions' tables of jobs stay as they were."""
    keeps_servers: bool = True
    """False: foreign servers are disconnected, and lose their passwords (`declare/other_servers.py`)."""
