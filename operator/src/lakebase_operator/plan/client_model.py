"""The planner's types for what stands between clients and computes: poolers, proxies, and the activity that prevents sleep."""

from dataclasses import dataclass

from lakebase_operator.api.proxy import PoolerReport


@dataclass(frozen=True)
class Route:
    """The computes that a proxy leads to, by name. Without a compute, the proxy holds its clients."""

    read_write: str = ""
    read_only: tuple[str, ...] = ()
    is_fenced: bool = False
    is_asleep: bool = False
    """New clients wait, but open connections are not reset: if there is one, the lakebase stays awake."""
    why: str = ""
    """Why there is no primary, for a client whose time is up."""
    draining: tuple[str, ...] = ()
    """Former replicas of `read_only`, whose open connections are not reset."""


@dataclass(frozen=True)
class ProxyReport:
    """`GET /v1/status` of a proxy or a pooler."""

    route: Route | None = None
    """None if no route was set, or if one of its computes has another address by now."""
    waiting: int = 0
    """Clients that have sent a first byte, and wait for a compute."""
    connections: int = 0
    """Connections that are being relayed."""
    pooler: PoolerReport | None = None
    port: int = 0
    branches: tuple[str, ...] | None = None
    is_used_by_branches: bool = False
    """These three are as in `api/proxy.py`."""


@dataclass(frozen=True)
class Sessions:
    """Open sessions of one role, kind and application."""

    role: str
    kind: str
    """`client`, `replication`, `subscription`, `vacuum` or `job`."""
    application: str = ""
    count: int = 1


@dataclass(frozen=True)
class RecentUse:
    """The time since a session of a role last got an answer. The role is empty if it is unknown."""

    role: str
    idle_ms: int


@dataclass(frozen=True)
class ActivityReport:
    """`GET /v1/activity` of a compute agent. The sessions of the agent and of the operator are left out."""

    running_ms: int
    """Time since PostgreSQL started."""
    sessions: tuple[Sessions, ...] = ()
    recent: tuple[RecentUse, ...] = ()
    subscriptions: int = 0
    scheduled_jobs: int = 0
    needs_vacuum: tuple[str, ...] = ()
    """Databases whose transaction ids are past autovacuum's freeze limit."""
    replication_slots: int = 0
    """The users' slots that would be lost with the compute: physical ones, and those of a replica."""
    unlogged_tables: int = 0
    """Those that are not empty, if they are too large for a stop to be sure to save them."""


@dataclass(frozen=True)
class SetRoute:
    """`PUT /v1/route` on one proxy or pooler, with the computes' present addresses. Not planned where there is a local proxy."""

    member: str
    route: Route
    branch: str = ""
    name: str = ""
    """These two: UUID and name of a branch that uses the proxy of its lakebase."""


@dataclass(frozen=True)
class CloseBranchPorts:
    """`DELETE /v1/branches/{uuid}` on the lakebase's proxy."""

    member: str
    branch: str


@dataclass(frozen=True)
class PausePooler:
    """`POST /v1/pause` on one pooler. Another key during a pause extends that pause."""

    member: str
    key: str


@dataclass(frozen=True)
class ResumePooler:
    """`POST /v1/resume` on one pooler."""

    member: str


ProxyStep = SetRoute | CloseBranchPorts | PausePooler | ResumePooler
