"""What the verbs in `verbs/` need of a platform. `local/target.py` and `kubernetes/target.py` implement it."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from lakebase_operator import naming
from lakebase_operator.api.backup import Backup
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchEntry
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE
from lakebase_operator.cli.views.branches import over
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.model import Request
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.postgres.connection import Ask
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import ENDED_PHASES, fails_first_start


@dataclass(frozen=True)
class FoundBranch:
    """A declared branch."""

    lakebase: str
    """`spec.cluster`."""
    created_ms: int
    """The Unix time from which `spec.expiresAfter` counts."""
    status: ClusterStatus | None
    """The branch's own status; None until the operator has written one."""
    uid: str = ""
    annotations: Mapping[str, str] = field(default_factory=dict[str, str])
    is_deleted: bool = False
    """Its manifest stays until the operator has removed its members."""

    @property
    def identity(self) -> str:
        """Differs between branches of the same name, and stays over a reset. Empty if the branch's files are damaged."""
        return self.annotations.get(naming.ANNOTATION_IDENTITY, self.uid)

    @property
    def is_over(self) -> bool:
        """Whether the branch has no data, and never will again."""
        return self.status is not None and self.status.phase in ENDED_PHASES


@dataclass(frozen=True)
class BranchUse:
    """What only the platform knows of a branch that has data."""

    phase: str | None
    """That of the branch's own status, or `DOWN`, `FAILED` or `DELETING`; None if it cannot be read."""
    disk_bytes: int | None = None
    """What deleting the branch frees on this machine; None on Kubernetes."""


DOWN = "Down"
"""The phase of the branches of a lakebase that was stopped."""
FAILED, DELETING = "Failed", "Deleting"


def phase_of(found: FoundBranch | None) -> str:
    """Returns `BranchUse.phase` for a branch that its running lakebase lists."""
    if found is None or found.is_deleted:
        return DELETING
    if found.status is None:
        return ""
    return FAILED if fails_first_start(found.status) else found.status.phase


@dataclass(frozen=True)
class PageServerShell:
    """How to run a program with the network and the environment of a page server, and what the program finds there."""

    prefix: Sequence[str]
    """The words before the program's own."""
    environment: Mapping[str, str] | None
    """None: that of this command."""
    psql: str
    engine: str
    host: str
    port: int
    """The read-write endpoint."""
    object_storage_url: str


@dataclass(frozen=True)
class ComputeDisk:
    """How to run a program that sees the disk under a compute's cache."""

    prefix: Sequence[str]
    """The words before the program's own."""
    directory: str
    """The agent's data directory, which has PGDATA in it."""


class Branches(Protocol):
    """The branches of one lakebase, as a platform offers them to the command. Every method may raise CommandFailed."""

    settle_seconds: float
    """How long after a new branch is ready every client can reach it."""

    def find(self, name: str) -> FoundBranch | None:
        """Returns the declared branch of this name."""
        ...

    def use(self, entry: BranchEntry) -> BranchUse:
        """Returns whether a branch of the lakebase's status runs, and what it takes of this machine."""
        ...

    def create(self, branch: Branch) -> None:
        """Declares a new branch, whose manifest has no `metadata.uid` yet. Refuses a name that is taken, also in a race."""
        ...

    def set_expiry(self, name: str, expires_after_ms: int | None) -> None:
        """Changes `spec.expiresAfter`. Refuses if the name has passed to another branch since `find`."""
        ...

    def mark_deleted(self, name: str) -> None:
        """Deletes the branch's manifest, and leaves the rest to the operator."""
        ...

    def delete(self, name: str, seconds: float) -> None:
        """Deletes the branch's manifest, and returns when its name can be declared again."""
        ...

    def read(self, name: str) -> Branch:
        """Returns the manifest of a declared branch."""
        ...

    def replace(self, branch: Branch, seconds: float) -> None:
        """Deletes the branch of this name, and declares this one with its address and its passwords."""
        ...

    def how_to_connect(self, name: str) -> str:
        """Returns the last lines of the success message."""
        ...


class Target(Protocol):
    """The lakebase or the branch that a command names. Every method may raise the errors of `errors.py`."""

    name: str
    host_name: str
    """The name of the lakebase, which differs from `name` for a branch."""
    command: Commands
    """Builds the command lines for this target: `command("status")` is `kubectl lakebase status demo -n shop`."""
    branches: Branches
    events: str
    """Where a person finds the operator's events."""

    def named(self, name: str) -> Target:
        """Returns the target for this one's lakebase, or for one of its branches."""
        ...

    def check_running(self) -> None:
        """Raises an error if it is known that no operator runs."""

    def read_status(self) -> ClusterStatus:
        """Returns the stored status. Raises an error for an expired or refused branch."""
        ...

    def login(self, *, user: str | None = None) -> Login:
        """Returns a user's login at the read-write endpoint; by default the application's."""
        ...

    def declared_spec(self) -> ClusterSpec:
        """Returns the latest spec; for a branch, that of its lakebase with the differences."""
        ...

    def accepted_spec(self) -> ClusterSpec:
        """Returns the lakebase's spec that the operator goes by, even if the latest one is invalid."""
        ...

    def declare_fenced(self, is_fenced: bool) -> int:
        """Sets `spec.fenced`, and returns the manifest's generation."""
        ...

    def declare_shards(self, count: int) -> int:
        """Sets `spec.pageServers.shards`, and returns the manifest's generation."""
        ...

    def read_request(self) -> Request | None:
        """Returns the latest request, handled or not."""
        ...

    def swap_request(self, before: Request | None, request: Request) -> bool:
        """Replaces the request by compare-and-swap. Returns False after a concurrent write."""
        ...

    def page_servers(self) -> AbstractAsyncContextManager[Servers]:
        """Returns a connection to the page servers. Wakes sleeping ones."""
        ...

    def superuser(self) -> AbstractContextManager[Ask]:
        """Returns a way to run SQL on the primary."""
        ...

    def primary_shell(self) -> AbstractContextManager[PrimaryShell]:
        """Returns a way to run programs beside the primary. Wakes a sleeping lakebase, and keeps it awake."""
        ...

    def read_password(self, place: str) -> str:
        """Returns the password in a file or, on Kubernetes, in a Secret."""
        ...

    def source_password(self, migration: str) -> str:
        """Returns the kept password of a migration's source; empty if there is none."""
        ...

    def keep_source_password(self, migration: str, password: str | None) -> None:
        """Stores that password where the operator finds it, outside of the lakebase's data. None removes it."""
        ...

    def page_server_shell(self) -> PageServerShell:
        """Returns a way to run programs beside the first page server."""
        ...

    def compute_disk(self, name: str) -> ComputeDisk:
        """Returns a way to a compute's disk. Wakes nothing."""
        ...

    def read_metrics(self, member: str) -> str:
        """Returns what a member serves as `/metrics`."""
        ...

    def call_mirror(self, method: str, path: str, seconds: float | None) -> str:
        """Returns the answer of the mirror's admin port. seconds: None waits without a limit."""
        ...

    def kill_compute(self, name: str) -> None:
        """Ends a compute of this branch without a handover. Refuses every other member, and so all those of a lakebase."""
        ...

    def list_backups(self, declared: Backup, cluster: str, *, as_json: bool) -> str:
        """Returns the list of the backups of the lakebase with this UUID."""
        ...


def living(name: str, status: ClusterStatus) -> ClusterStatus:
    """Returns the status. Raises: CommandFailed if it is that of an expired or refused branch."""
    if status.phase in ENDED_PHASES:
        raise CommandFailed(over(name, status))
    return status


def no_standby(target: Target, status: ClusterStatus, error: type[Exception] = CommandFailed) -> None:
    """Raises `error` if the target is a standby that waits."""
    if status.phase == STANDBY_PHASE:
        raise error(
            f"{target.name} is a standby, and runs no server: run this command at its source, "
            f"or take over with `{target.command('promote')}`"
        )


def only_lakebase(target: Target, verb: str) -> None:
    """Raises: CommandFailed if the target is a branch."""
    if target.name != target.host_name:
        raise CommandFailed(f"{target.name} is a branch of {target.host_name}: `{verb}` works only on a lakebase")
