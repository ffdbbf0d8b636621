"""What the operator and a proxy or a pooler say to each other, as JSON with these names. Both ignore keys that they do not know:
a pooler keeps running while the operator is updated.
"""

from dataclasses import dataclass
from enum import StrEnum

PAUSE_ANSWER_MS = 2_000
"""`POST /v1/pause` answers after this time at the latest. The pooler then goes on pausing."""
PAUSE_LEASE_MS = 10_000
"""A pause ends this long after its last request, so that a frozen operator does not stop the clients."""
STATUS_WAIT_MS_MAX = 60_000
"""A longer `wait_ms` of `GET /v1/status` is cut to this."""
BRANCH_PORTS = range(10_000, 12_000)
"""Where a lakebase's proxy takes the clients of its branches: two ports for each, five times as many as there can be branches."""
WAKING = "it is waking from sleep"
"""How `Route.why` begins during a wake that has met no error."""


@dataclass(frozen=True)
class Target:
    """A PostgreSQL that connections are forwarded to."""

    member: str
    host: str
    port: int
    socket: str = ""
    """The Unix socket for handovers, on one machine; empty if an operator of an earlier release wrote the target."""


@dataclass(frozen=True)
class Route:
    """Where clients go. The body of `PUT /v1/route`."""

    read_write: Target | None = None
    read_only: tuple[Target, ...] = ()
    is_fenced: bool = False
    """Read-write clients are refused at once, instead of waiting for a primary."""
    is_asleep: bool = False
    """Open connections stay, since a late client calls the sleep off. Without `why`, a client whose time is up is told that the
    operator has not answered.
    """
    why: str = ""
    """Why there is no primary. Clients that have not logged in get to read it."""
    draining: tuple[str, ...] = ()
    """The names of former targets of `read_only`, whose open connections stay."""


@dataclass(frozen=True)
class BranchRoute:
    """The body of `PUT /v1/branches/{uuid}`. The first one opens the branch's ports."""

    name: str
    route: Route


@dataclass(frozen=True)
class WaitingBranches:
    """The answer to `GET /v1/branches`, which `wait_ms` holds back while it is empty."""

    names: tuple[str, ...] = ()


@dataclass(frozen=True)
class Pause:
    """The body of `POST /v1/pause`."""

    key: str
    """Names the change that the pause is for."""


class PoolerState(StrEnum):
    """What PgBouncer does."""

    STARTING = "starting"
    SERVING = "serving"
    PAUSING = "pausing"
    """New transactions wait; some earlier ones are still open."""
    PAUSED = "paused"
    FAILED = "failed"


@dataclass(frozen=True)
class PoolerReport:
    """The state of a PgBouncer."""

    state: PoolerState = PoolerState.STARTING
    pause: str = ""
    """The key of the pause in force; empty without one."""
    problem: str = ""
    """Why PgBouncer has failed, or runs with its earlier settings."""
    clients: int = 0
    """Connected clients, up to a second ago."""


@dataclass(frozen=True)
class ProxyReport:
    """The answer to every other request: about the lakebase, or below `/v1/branches/` about that branch."""

    route: Route | None = None
    """None until the operator has set a route, and for a pooler on one machine, which needs none."""
    waiting: int = 0
    """Clients that have begun to log in, and for whose port the route has no target."""
    connections: int = 0
    """Connections that are relayed or handed over, or about to be."""
    pooler: PoolerReport | None = None
    port: int = 0
    """Of a branch: the port for its writers, followed by that for its readers; 0 until it has a route."""
    branches: tuple[str, ...] | None = None
    """The UUIDs of the branches that have ports; None if this member serves no branches."""
    is_used_by_branches: bool = False
    """One of them sleeps, or has a client here."""
