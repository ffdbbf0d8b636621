"""What a platform has of the lakebase or of one declared branch, and what its two operators remember."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from control_plane.members import Members
from control_plane.storage import Storage
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus, Grants
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import BranchList, DeclaredBranch, Host
from lakebase_operator.plan.client_model import Sessions
from lakebase_operator.plan.model import (
    RESTORE_REQUESTS,
    Applied,
    ClusterDescription,
    Endpoints,
    Observed,
    Request,
    Step,
    Stored,
)
from lakebase_operator.plan.reports import LastReport, MigrationReport, ObservedMigrations

TICK_MS = 50
STORE = "object storage"
"""In `Operator.cut_off`: the operator does not reach object storage."""
_EXPECTING_MS, _CALM_MS = 2_000, 60_000
"""The pauses between requests for the branch list, as in `platform/branch_list_poll.py`."""


@dataclass(eq=False)
class Loop:
    """The lakebase, or a branch with its manifest."""

    name: str
    manifest: Branch | None = None
    created_ms: int = 0
    stored: Stored | None = None
    history: list[ClusterStatus] = field(default_factory=list[ClusterStatus])
    """Every status that was written."""
    endpoints: Endpoints = field(default_factory=Endpoints)
    was_reset: bool = False
    """The status was emptied, or put back from a backup."""
    waiting: int = 0
    """Clients that have connected, and leave after their first answer."""
    used_ms: int = 0
    sessions: tuple[Sessions, ...] = ()

    def __post_init__(self) -> None:
        self.operators = Operator(self), Operator(self)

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

    @property
    def states(self) -> dict[str, Grants]:
        """The stored grants by branch: the loop's own, and those of a restore's successor."""
        restore = self.status.restore
        both = self.status, restore.successor if restore else None
        return {it.identity.branch: it for it in both if it is not None and it.identity is not None}


@dataclass(eq=False)
class Operator:
    """An operator's part for one loop. It keeps answers as long as `platform/member_poller.py` does."""

    loop: Loop = field(repr=False)
    cut_off: set[str] = field(default_factory=set[str])
    """Members that this operator does not reach."""
    life: int = 0
    stored: Stored | None = None
    has_read: bool = False
    observed: Observed | None = None
    grants_seen: int = 0
    """The number of terms that had been granted at the time of its observation."""
    outcomes: list[Applied] = field(default_factory=list[Applied])
    said: dict[str, object] = field(default_factory=dict[str, object])
    silent_since: dict[str, int] = field(default_factory=dict[str, int])
    failures: dict[str, int] = field(default_factory=dict[str, int])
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
    restore_asked: tuple[str, int] = ("", 0)
    """The pending request for a restore, and when this operator first saw it."""
    image: str = ""
    """The image in force at the last observation."""
    was_store_away: bool = False
    was_migrating: bool = False
    """These two: what was true at the last observation, for the rules. A migration counts only if its primary could be asked."""

    def crash(self) -> None:
        """Restarts the operator without its observations."""
        self.life += 1
        self.stored, self.has_read, self.observed = None, False, None
        self.outcomes, self.said, self.silent_since, self.failures = [], {}, {}, {}
        self.descriptions, self.branch_list, self.asked = {}, None, (0, 0)
        self.restore_asked = "", 0

    def forget(self, names: Iterable[str]) -> None:
        """Stops polling these members."""
        for name in names:
            for known in (self.said, self.silent_since, self.failures):
                known.pop(name, None)

    def hear[Report](self, name: str, said: Report | None, now: int) -> LastReport[Report]:
        """Polls a member that answers `said`, or with None does not answer."""
        if said is None or name in self.cut_off:
            self.silent_since.setdefault(name, now)
            self.failures[name] = self.failures.get(name, 0) + 1
            silent = now - self.silent_since[name]
            return LastReport(self.said.get(name), silent + TICK_MS, silent, self.failures[name])  # pyright: ignore[reportReturnType]  # Stored reports are of every kind.
        self.silent_since.pop(name, None)
        self.failures.pop(name, None)
        self.said[name] = said
        return LastReport(said)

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

    def poll_migrations(
        self, found: tuple[MigrationReport, ...] | None, status: ClusterStatus, now: int
    ) -> ObservedMigrations:
        """found: what the primary would answer. A new request has to wait for the next observation."""
        request = self.request
        if request is None or request.kind not in RESTORE_REQUESTS or request.id == status.last_request:
            return ObservedMigrations(found)
        if request.id != self.restore_asked[0]:
            self.restore_asked = request.id, now
            return ObservedMigrations()
        return ObservedMigrations(found, now - self.restore_asked[1])

    def poll_list(self, members: Members, name: str, status: ClusterStatus, now: int) -> BranchList | None:
        """Returns the last answer, and asks again if that is due: an observation does not wait for the list."""
        known, server = self.branch_list, page_server(name, status.serving_shards[0].shard) if status.shards else ""
        report = members.page_server_said(server) if server not in self.cut_off else None
        if report is None or not report.branch_list_version:
            return known
        version = max(report.branch_list_version, status.branch_list_version)
        is_waiting = any(entry.state is BranchState.WAITING for entry in status.branches)
        is_expecting = known is None or known.version < version or is_waiting
        if version != self.asked[0] or now - self.asked[1] >= (_EXPECTING_MS if is_expecting else _CALM_MS):
            self.asked, self.branch_list = (version, now), members.storage.list
            members.read_list(members.page_servers[server], now)
        return known


@dataclass(eq=False)
class Call:
    """A step that an operator has sent, and that is not delivered yet."""

    operator: Operator
    life: int
    step: Step
    grants_seen: int
    """The number of granted terms when the operator decided the step."""
    read_at: int
    """See `Operator.read_at`."""
