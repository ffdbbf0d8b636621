"""What a platform has of the lakebase or of one declared branch, and what its operators remember of object storage."""

from dataclasses import dataclass, field

from control_plane.branching.members import Members
from control_plane.branching.storage import Storage
from control_plane.world import Operator
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import BranchList, DeclaredBranch, Host
from lakebase_operator.plan.model import ClusterDescription, Endpoints, Request, Stored

STORE = "object storage"
"""In `Operator.cut_off`: the operator does not reach object storage."""
_EXPECTING_MS, _CALM_MS = 2_000, 60_000
"""The pauses between requests for the branch list, as in `platform/branch_list_poll.py`."""


@dataclass
class Poller(Operator):
    """An operator's part for one loop. It keeps answers as long as `platform/member_poller.py` does."""

    host: Host | None = None
    declared: tuple[DeclaredBranch, ...] | None = None
    request: Request | None = None
    """These three are read together with the status."""
    read_at: int = 0
    """The number of changes of the main branch when the status was read."""
    descriptions: dict[str, tuple[object, ClusterDescription]] = field(
        default_factory=dict[str, tuple[object, ClusterDescription]]
    )
    """By purpose: what was asked, and the answer."""
    branch_list: BranchList | None = None
    asked: tuple[int, int] = (0, 0)
    """The version that the list was last asked for, and the time."""

    def crash(self) -> None:
        """Restarts the operator without its observations."""
        super().crash()
        self.descriptions, self.branch_list, self.asked = {}, None, (0, 0)

    def describe(
        self, storage: Storage, purpose: str, branch: str | None, key: object, *, is_due: bool = False
    ) -> ClusterDescription | None:
        """The description of a branch; with None of nothing. It is read again when `key` has changed, or if `is_due`."""
        if self.descriptions.get(purpose, (None,))[0] != (branch, key):
            self.descriptions.pop(purpose, None)
        if branch is not None and STORE not in self.cut_off and (is_due or purpose not in self.descriptions):
            found = storage.describe(branch)
            if found is not None:
                self.descriptions[purpose] = (branch, key), found
        return self.descriptions[purpose][1] if purpose in self.descriptions else None

    def poll_list(self, members: Members, name: str, status: ClusterStatus, now: int) -> BranchList | None:
        """Returns the last answer, and asks again if that is due: an observation does not wait for the list."""
        known, server = self.branch_list, page_server(name, status.serving_shards[0].shard) if status.shards else ""
        report = members.page_server_said(server) if server in members.by_name and server not in self.cut_off else None
        if report is None or not report.branch_list_version:
            return known
        version = max(report.branch_list_version, status.branch_list_version)
        is_waiting = any(entry.state is BranchState.WAITING for entry in status.branches)
        is_expecting = known is None or known.version < version or is_waiting
        if version != self.asked[0] or now - self.asked[1] >= (_EXPECTING_MS if is_expecting else _CALM_MS):
            self.asked, self.branch_list = (version, now), members.storage.list
            members.read_list(members.by_name[server], now)
        return known


@dataclass
class Loop:
    """The lakebase, or a branch with its manifest."""

    name: str
    manifest: Branch | None = None
    created_ms: int = 0
    stored: Stored | None = None
    backups: list[ClusterStatus] = field(default_factory=list[ClusterStatus])
    endpoints: Endpoints = field(default_factory=Endpoints)
    operators: tuple[Poller, Poller] = field(default_factory=lambda: (Poller("a"), Poller("b")))
    was_reset: bool = False
    """The status was emptied, or put back from a backup."""

    @property
    def status(self) -> ClusterStatus:
        """The stored status; an empty one if there is none."""
        return self.stored.status if self.stored else ClusterStatus()

    @property
    def declared(self) -> DeclaredBranch:
        """A branch's declaration, as planners get it."""
        assert self.manifest is not None
        status = self.stored.status if self.stored else None
        return DeclaredBranch.of(self.manifest.model_copy(update={"status": status}), self.created_ms)
