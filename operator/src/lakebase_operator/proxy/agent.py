"""`lakebase-operator door`: the process of a proxy or a pooler.

A proxy's pod runs a `Proxy` that relays. A pooler is PgBouncer, and in a pod also a `Proxy` that leads PgBouncer to the primary.
"""

import asyncio
import logging
import signal
import ssl
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter

from lakebase_operator.api.proxy import PoolerState, ProxyReport, Route
from lakebase_operator.bounded_server import IDLE_SECONDS
from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.proxy.admin import serving_admin
from lakebase_operator.proxy.branch_proxies import BranchProxies
from lakebase_operator.proxy.byte_copy import Relays
from lakebase_operator.proxy.config import read_config
from lakebase_operator.proxy.member_ports import follow_certificates, serve_pages
from lakebase_operator.proxy.metrics import pooler_metrics, proxy_metrics
from lakebase_operator.proxy.pgbouncer_handover import PgBouncerHandover
from lakebase_operator.proxy.pooler import Pooler
from lakebase_operator.proxy.proxy import Port, Proxy
from lakebase_operator.tasks import wait_until

_log = logging.getLogger("lakebase.proxy")

_ROUTE = TypeAdapter(Route)
# How often a member that drains looks for its clients.
_POLL_SECONDS = 1.0
# How often a new pooler tries a login, until one works.
_LOGIN_SECONDS = 0.25
# After SIGTERM, nodes still send new clients to a pod for a moment.
_LINGER_SECONDS = 3.0
# Then its clients have this long to leave. With the last pause, all fits into its `stop_seconds`.
_DRAIN_SECONDS = 20.0


def run(path: Path) -> None:
    """Serves until SIGTERM, which waits for clients, or SIGINT, which does not.

    Raises: OSError, ConfigInvalid, PgBouncerMissing.
    """
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    asyncio.run(Agent(path).run())


class Agent:
    """A proxy or a pooler."""

    def __init__(self, path: Path) -> None:
        config = self._config = read_config(path)
        self.pooler = Pooler(config, config.pooler, path.parent) if config.pooler else None
        self._certificates = config.tls.contents()
        self.admin_tls = config.tls.context(is_mutual=True)
        address = config.listen.read_write
        ports = [each[1] for each in (address, config.listen.read_only) if each]
        self._relays = Relays(PgBouncerHandover(*ports) if address and config.pooler else None)
        self._proxy = Proxy(config.title, self._relays.open, config.wait_seconds, self._on_waiting)
        first, saved = config.listen.branches, config.data_dir / "branches.json"
        self.branches = first and BranchProxies(first, saved, self._relays.open, config.wait_seconds)
        self._use_tls(config.tls.context(is_mutual=False))
        self._has_proxy = address is not None
        self._route: Route | None = None
        # Lets a restarted container serve without the operator.
        self._route_file = config.data_dir / "route.json"
        # Why a pod's pooler would refuse its clients. On one machine PostgreSQL has its access rules before a pooler starts.
        self._login_problem = "no login has been tried yet" if self._has_proxy else ""
        self._client_waits = asyncio.Event()
        self._stopping = asyncio.Event()

    async def run(self) -> None:
        """Serves until a signal ends it."""
        loop, listen, interrupted = asyncio.get_running_loop(), self._config.listen, asyncio.Event()
        loop.add_signal_handler(signal.SIGTERM, self._stopping.set)
        loop.add_signal_handler(signal.SIGINT, interrupted.set)
        loop.add_signal_handler(signal.SIGHUP, self.pooler.wake if self.pooler else lambda: None)
        self._config.data_dir.mkdir(parents=True, exist_ok=True)
        self._restore_route()
        for port, address in ((Port.READ_WRITE, listen.read_write), (Port.READ_ONLY, listen.read_only)):
            if address is not None:
                self._proxy.listen(port, *address)
        if self.branches is not None:
            raise_open_files_limit()
            self.branches.restore()
        # Pages are made in the event loop, so the liveness probe fails if that hangs.
        serve_pages(
            listen.metrics, lambda path: asyncio.run_coroutine_threadsafe(self._page(path), loop).result(IDLE_SECONDS)
        )
        async with serving_admin(self._config, self), asyncio.TaskGroup() as group:
            renewals = follow_certificates(self._config.tls, self._certificates, self._renew_tls)
            work = [interrupted.wait(), self._drain_when_asked(), renewals]
            tasks = [group.create_task(each) for each in (*work, *([self.pooler.run()] if self.pooler else []))]
            trying = group.create_task(self._try_logins())
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in (*tasks, trying):
                task.cancel()
        self._proxy.close()
        if self.branches is not None:
            self.branches.close()

    def report(self) -> ProxyReport:
        """Returns the state for the operator."""
        pooler = self.pooler.report() if self.pooler else None
        if pooler is not None and pooler.state is PoolerState.SERVING and self._login_problem:
            pooler = replace(pooler, state=PoolerState.STARTING, problem=self._login_problem)
        own = ProxyReport(self._route, self._proxy.waiting, self._proxy.connections, pooler)
        if self.branches is None:
            return own
        return replace(own, branches=self.branches.uuids, is_used_by_branches=self.branches.is_used)

    def set_route(self, route: Route) -> None:
        """Sets where clients go."""
        before, self._route = self._route, route
        self._proxy.route(route)
        if self.pooler is not None:
            self.pooler.follow(before, route)
        try:
            self._route_file.write_bytes(_ROUTE.dump_json(route))
        except OSError as error:
            _log.warning("the route will not outlast a restart: %s", error)

    async def wait_for_client(self, seconds: float) -> None:
        """Returns as soon as a client waits for a target, or when the time is over."""
        await wait_until(self._client_waits, seconds)

    def _use_tls(self, context: ssl.SSLContext) -> None:
        self._proxy.tls = context
        if self.branches is not None:
            self.branches.use_tls(context)

    def _clients(self) -> int:
        if self.pooler is not None:
            return self.pooler.report().clients
        return self._proxy.connections + self._proxy.waiting + (self.branches.clients if self.branches else 0)

    def _on_waiting(self) -> None:
        if self._proxy.waiting:
            self._client_waits.set()
        else:
            self._client_waits.clear()

    def _restore_route(self) -> None:
        try:
            # A pooler on one machine gets routes only while it has a port for reads, and must not report an old one.
            if self._has_proxy and self._route_file.exists():
                self.set_route(_ROUTE.validate_json(self._route_file.read_bytes()))
        except ValueError:
            _log.warning("%s is damaged: waiting for a route from the operator", self._route_file)

    async def _try_logins(self) -> None:
        """Runs until PostgreSQL has admitted the pooler once. Its node may get the access rule a minute after this pod began."""
        while self.pooler is not None and self._has_proxy:
            if self._route is not None and self._route.read_write is None:
                # A try would wake the lakebase. Clients must get here to do that, or to learn why there is no primary.
                self._login_problem = ""
            elif self._route is not None and self.pooler.report().state is PoolerState.SERVING:
                problem = await self.pooler.try_logins()
                self._login_problem = problem and f"it cannot look up passwords yet: {problem}"
                if not problem:
                    return
            await asyncio.sleep(_LOGIN_SECONDS)

    def _renew_tls(self) -> None:
        tls = self._config.tls
        self.admin_tls, for_clients = tls.context(is_mutual=True), tls.context(is_mutual=False)
        self._use_tls(for_clients)

    async def _drain_when_asked(self) -> None:
        await self._stopping.wait()
        # On one machine there is no other pooler that clients could move to.
        if self._has_proxy:
            await asyncio.sleep(_LINGER_SECONDS)
            for _ in range(round(_DRAIN_SECONDS / _POLL_SECONDS)):
                if not self._clients():
                    break
                await asyncio.sleep(_POLL_SECONDS)
        if self.pooler is not None:
            await self.pooler.pause_for_good()

    async def _page(self, path: str) -> tuple[int, str]:
        """Returns the status and the text of a page of the metrics port."""
        pooler = self.report().pooler
        state = pooler.state if pooler else PoolerState.SERVING
        if path == "/metrics":
            return 200, (proxy_metrics(self._proxy, self._relays) if self._has_proxy else "") + (
                pooler_metrics(self.pooler) if self.pooler else ""
            )
        if path not in ("/healthz", "/readyz"):
            return 404, "not found\n"
        refuses_logins = pooler is not None and bool(self._login_problem)
        is_unready = state is PoolerState.STARTING or refuses_logins or self._stopping.is_set()
        return (
            (503, "not ready\n") if state is PoolerState.FAILED or (path == "/readyz" and is_unready) else (200, "ok\n")
        )
