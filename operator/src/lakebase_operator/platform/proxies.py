"""The operator's side of proxies and poolers: routes by name become addresses, and a waiting client starts a round at once."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from lakebase_operator.api import proxy as wire
from lakebase_operator.plan.client_model import ProxyReport, Route, SetRoute
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.clients import Clients
from lakebase_operator.tasks import Background

# How long a proxy holds back its answer while no client waits. A request that the network has lost is noticed after this time.
KNOCK_WAIT_MS = 10_000
# The least time from one such request to the next, for a proxy that fails or answers at once.
_KNOCK_SECONDS_MIN = 0.5
# The same for branches. While one of them wakes, the client of another is heard this late at most.
_BRANCH_KNOCK_SECONDS_MIN = 0.25


async def proxy_report(clients: Clients, name: str, wait_ms: int = 0, *, branch: str = "") -> ProxyReport:
    """Asks a proxy or a pooler for its status. Raises: CallFailed.

    wait_ms: how long it may wait for a client first. branch: the UUID of a branch that uses the proxy of its lakebase.
    """
    status = await (clients.shared_proxy(name).branch_status(branch) if branch else clients.proxy(name).status(wait_ms))
    return ProxyReport(
        route=status.route and _named(clients, status.route),
        waiting=status.waiting,
        connections=status.connections,
        pooler=status.pooler,
        port=status.port,
        branches=status.branches,
        is_used_by_branches=status.is_used_by_branches,
    )


async def set_route(clients: Clients, step: SetRoute) -> None:
    """Gives a proxy or a pooler its route.

    Raises: CallFailed, also if a compute has no address. The rest is set then: a lost replica must not hold up a new primary.
    """
    name, route = step.member, step.route
    addressed = _addressed(clients, route)
    if step.branch:
        await clients.shared_proxy(name).set_branch_route(step.branch, wire.BranchRoute(step.name, addressed))
    else:
        await clients.proxy(name).set_route(addressed)
    if _named(clients, addressed) != route:
        raise CallFailed(CallProblem.OTHER, f"{name}: a compute of its route has no address")


class Knocks:
    """Keeps a request open at each proxy of a sleeping lakebase, which the proxy answers as soon as a client waits."""

    def __init__(self, ask: Callable[[str], Awaitable[ProxyReport]], on_knock: Callable[[], None]) -> None:
        self._ask = ask
        self._on_knock = on_knock
        self._watches: dict[str, asyncio.Task[None]] = {}

    def watch(self, names: Iterable[str]) -> None:
        """Watches these proxies, and no others. A watch ends with its knock, and begins again at the next call."""
        before = {name: task for name, task in self._watches.items() if not task.done()}
        self._watches = {name: before.pop(name, None) or asyncio.ensure_future(self._watch(name)) for name in names}
        for task in before.values():
            task.cancel()

    async def close(self) -> None:
        """Cancels the open requests."""
        watches = list(self._watches.values())
        self.watch(())
        if watches:
            await asyncio.wait(watches)

    async def _watch(self, name: str) -> None:
        while True:
            asked_at = time.monotonic()
            # Each observation polls the proxy too, and reports its failures.
            with suppress(CallFailed):
                if (await self._ask(name)).waiting:
                    self._on_knock()
                    return
            await asyncio.sleep(asked_at + _KNOCK_SECONDS_MIN - time.monotonic())


class BranchKnocks(Background):
    """Keeps one request open at the lakebase's proxy for all its branches, and names each branch whose client waits."""

    def __init__(self, ask: Callable[[str], Awaitable[Iterable[str]]]) -> None:
        self._ask = ask
        self.on_knock: Callable[[str], None] = lambda _: None

    def watch(self, proxy: str | None) -> None:
        """Watches this proxy; with None, none."""
        if proxy is None and self.task is not None:
            self.task.cancel()
            self.task = None
        elif proxy is not None and not self.is_busy:
            self.spawn(self._watch(proxy))

    async def _watch(self, proxy: str) -> None:
        while True:
            asked_at = time.monotonic()
            # Each observation polls the proxy too, and reports its failures.
            with suppress(CallFailed):
                for name in await self._ask(proxy):
                    self.on_knock(name)
            await asyncio.sleep(asked_at + _BRANCH_KNOCK_SECONDS_MIN - time.monotonic())


def _addressed(clients: Clients, route: Route) -> wire.Route:
    """Returns a route with the computes' present addresses, without the computes that have none."""

    def target(name: str) -> wire.Target | None:
        try:
            host, port = clients.address_book.postgres(name)
        except CallFailed:
            return None
        return wire.Target(member=name, host=host, port=port)

    return wire.Route(
        read_write=target(route.read_write) if route.read_write else None,
        read_only=tuple(filter(None, map(target, route.read_only))),
        is_fenced=route.is_fenced,
        is_asleep=route.is_asleep,
        why=route.why,
        draining=route.draining,
    )


def _named(clients: Clients, route: wire.Route) -> Route | None:
    """Returns a route by names; None if one of its computes has another address by now."""
    read_write = route.read_write.member if route.read_write else ""
    read_only = tuple(target.member for target in route.read_only)
    named = Route(read_write, read_only, route.is_fenced, route.is_asleep, route.why, route.draining)
    return named if _addressed(clients, named) == route else None
