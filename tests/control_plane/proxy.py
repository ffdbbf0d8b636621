"""A model of proxies and poolers."""

from dataclasses import dataclass, field

from lakebase_operator.api.proxy import PAUSE_LEASE_MS, PoolerReport, PoolerState
from lakebase_operator.plan.client_model import ProxyReport, Route
from lakebase_operator.resources.site import Role


@dataclass
class Proxy:
    """The process of a proxy or a pooler."""

    role: Role
    since_ms: int
    route: Route | None = None
    pause: str = ""
    paused_ms: int = 0
    has_transaction: bool = False
    connections: int = 0
    branches: dict[str, tuple[int, Route]] | None = field(default_factory=dict[str, tuple[int, Route]])
    """Port and route, by the branch's UUID; None in a proxy of an earlier release."""
    opened: int = 0

    def route_branch(self, branch: str, route: Route) -> None:
        """Sets a branch's route. Each process gives out other ports, as the real one does for a few branches."""
        assert self.branches is not None
        self.opened += branch not in self.branches
        port, _ = self.branches.get(branch, (2 * (self.since_ms % 100_000 + self.opened), route))
        self.branches[branch] = port, route

    def report_branch(self, branch: str, led_to: int, waiting: int) -> ProxyReport | None:
        """The status of one branch, whose clients are sent to the port `led_to`."""
        if self.branches is None:
            return None
        port, route = self.branches.get(branch, (0, None))
        return ProxyReport(route, waiting if 0 < port == led_to else 0, port=port)

    def report(self, now: int, waiting: int) -> ProxyReport:
        """The member's status. A pooler starts in one tick, and its pause ends by itself."""
        if self.role is Role.PROXY:
            branches = None if self.branches is None else tuple(self.branches)
            is_used = any(route.is_asleep for _, route in (self.branches or {}).values())
            return ProxyReport(self.route, waiting, self.connections, branches=branches, is_used_by_branches=is_used)
        if now - self.paused_ms > PAUSE_LEASE_MS:
            self.pause = ""
        state = PoolerState.SERVING if now > self.since_ms else PoolerState.STARTING
        if self.pause:
            state = PoolerState.PAUSING if self.has_transaction else PoolerState.PAUSED
        return ProxyReport(self.route, pooler=PoolerReport(state, self.pause))
