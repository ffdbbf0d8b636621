"""The environment of an operator under test, as a context manager:

with ApiServer(), Simulation() as simulation, simulation.operator("one") as operator:
    simulation.kill("demo-0")
    with simulation.proxy.failing(lambda method, address, body: 429):
        ...
"""

import asyncio
import json
import shutil
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Generator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from types import TracebackType
from typing import Self, cast

from aiohttp import web

from control_plane.acceptor import Refused
from lakebase_operator.addresses import IpFamily
from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.platform.kubernetes.kubeconfig import find_access
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE, PORTS
from lakebase_operator.resources.site import Port
from lakebase_testing.environment import scratch
from lakebase_testing.kubernetes import wait_for
from lakebase_testing.postgres import StockServer, base_backup
from simulated_nodes.api_proxy import ApiProxy
from simulated_nodes.network import BACKLOG, Network, destination
from simulated_nodes.nodes import Kubelet, Nodes
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.postgres import Postgres

_API_PORT = 8001
_METRICS_PORT = 8080
_CALL_SECONDS = 30.0
_SHUTDOWN_SECONDS = 1.0
_FAREWELL_SECONDS = 0.25
_QUIET_PATIENCE_SECONDS = 90.0
_STATUS = {"not_found": 404, "unavailable": 503}
"""HTTP status by the engine's error code. All other codes map to 409."""

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class Simulation:
    """Runs the simulated nodes, the API proxy and a shared PostgreSQL. Needs root for its network namespace."""

    def __init__(self, families: Sequence[IpFamily] = (IpFamily.IPV4,)) -> None:
        """families: those of each pod's addresses, in order."""
        self._pod_ip = "::1" if families[0] is IpFamily.IPV6 else "127.0.0.1"
        access = find_access()
        self.directory = scratch("nodes")
        self.object_storage = f"file://{self.directory}/objects"
        """The value for `objectStorage.url`. Simulated imports write only a made-up `cluster.json` there."""
        self.proxy = ApiProxy(access)
        self._kubelet = Kubelet(access)
        self._nodes = Nodes(self._kubelet, lambda: time.monotonic_ns() // 1_000_000, families)
        self._network = Network()
        self._operators: list[OperatorProcess] = []
        self._thread = ThreadPoolExecutor(1, "simulated-nodes")
        self._ending = asyncio.Event()
        self._inside = ExitStack()

    def __enter__(self) -> Self:
        # Raise the limit of open files: this process holds the other end of every connection of the operator.
        raise_open_files_limit()
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, self.directory)
            stack.enter_context(self._network)
            home = self.directory / "postgres"
            home.mkdir()
            postgres = self.postgres = StockServer.create(home, base_backup())
            stack.callback(postgres.stop)
            postgres.start()
            with postgres.connect() as connection:
                connection.execute(f"CREATE ROLE {OPERATOR_ROLE} SUPERUSER LOGIN".encode())
            started: Future[asyncio.AbstractEventLoop] = Future()

            def ended(done: Future[None]) -> None:
                if not started.done():
                    started.set_exception(done.exception() or RuntimeError("the nodes ended before they began"))

            self._done = self._thread.submit(asyncio.run, self._serve(postgres.port, started))
            self._done.add_done_callback(ended)
            self._loop = started.result(_CALL_SECONDS)
            self._inside = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._inside:
            if not self._done.done():
                self._loop.call_soon_threadsafe(self._ending.set)
            # Re-raises any exception from the nodes' thread.
            self._done.result(_CALL_SECONDS)

    def operator(self, name: str) -> OperatorProcess:
        """Returns a replica of the operator; a `with` block starts it."""
        port = _METRICS_PORT + len(self._operators)
        api = f"http://127.0.0.1:{_API_PORT}"
        self._operators.append(OperatorProcess(name, self.directory, api, self._network.wrapper(), port, self._pod_ip))
        return self._operators[-1]

    def kill(self, compute: str) -> None:
        """Stops a compute as SIGKILL would."""
        asyncio.run_coroutine_threadsafe(self._nodes.kill(compute), self._loop).result(_CALL_SECONDS)

    def cut_power(self, pods: Collection[str]) -> None:
        """Stops pods as the loss of their node would: they answer nothing, and nobody reports their end."""
        self._loop.call_soon_threadsafe(self._nodes.cut_power, pods)

    def wait_quiet(self, seconds: float) -> None:
        """Waits until no operator has written for so long, counted from now at the earliest. Raises: AssertionError."""
        began_at = time.monotonic()
        wait_for(
            f"{seconds:g} s without a write",
            lambda: time.monotonic() - max(began_at, self.proxy.written_at) >= seconds,
            _QUIET_PATIENCE_SECONDS,
            lambda: f"the last were {list(self.proxy.writes)[-10:]}",
        )

    def stored_branches(self, status: Mapping[str, object]) -> set[str]:
        """Returns the UUIDs in the newest branch list of the lakebase that has this status."""
        cluster = cast("dict[str, str]", status["identity"])["cluster"]
        newest = max((self.directory / "objects" / cluster / "branch-lists").iterdir())
        return {each["branch"] for each in json.loads(newest.read_text())["branches"]}

    def cut_watches(self) -> None:
        """Aborts all API responses in progress, including watches."""
        self._loop.call_soon_threadsafe(self.proxy.cut)

    @contextmanager
    def late_watches(self) -> Generator[None]:
        """Holds back the operators' watch events for the duration of the block, and delivers them afterwards."""
        self._loop.call_soon_threadsafe(lambda: self.proxy.delay_watches(delayed=True))
        try:
            yield
        finally:
            self._loop.call_soon_threadsafe(lambda: self.proxy.delay_watches(delayed=False))

    def report(self) -> str:
        """Returns the last lines of each operator's log, for the report of a failed test."""
        return "\n".join(f"--- {operator.name}\n{operator.last_lines()}" for operator in self._operators)

    # --- In the thread -----------------------------------------------------------------------------------------------------

    async def _serve(self, postgres: int, started: Future[asyncio.AbstractEventLoop]) -> None:
        async with AsyncExitStack() as stack:
            # Runs last: a closed TLS connection, such as a watch, needs a moment for the API server's close_notify.
            stack.push_async_callback(asyncio.sleep, _FAREWELL_SECONDS)
            stack.push_async_callback(self._kubelet.close)
            await stack.enter_async_context(self.proxy)
            await self._listen(stack, self.proxy.answer, _API_PORT)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.verify_mode = ssl.CERT_REQUIRED
            context.sni_callback = self._show_certificate
            await self._listen(stack, self._answer, PORTS[Port.ADMIN], context)
            server = await asyncio.start_server(
                Postgres(self._nodes, postgres).serve,
                sock=self._network.listen(PORTS[Port.POSTGRES]),
                backlog=BACKLOG,
            )
            stack.callback(server.close)
            nodes, ending = asyncio.create_task(self._nodes.run()), asyncio.create_task(self._ending.wait())
            started.set_result(asyncio.get_running_loop())
            await asyncio.wait({nodes, ending}, return_when=asyncio.FIRST_COMPLETED)
            if nodes.done():
                nodes.result()
            nodes.cancel()
            await asyncio.wait({nodes})

    async def _listen(
        self, stack: AsyncExitStack, handler: Handler, port: int, context: ssl.SSLContext | None = None
    ) -> None:
        # Cancel handlers whose client has disconnected. Otherwise a watch's handler would never return.
        runner = web.ServerRunner(web.Server(handler, handler_cancellation=True), shutdown_timeout=_SHUTDOWN_SECONDS)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.SockSite(runner, self._network.listen(port), ssl_context=context, backlog=BACKLOG).start()

    def _show_certificate(self, connection: ssl.SSLObject, name: str, _: ssl.SSLContext) -> int | None:
        found = self._nodes.certificates.get(name)
        if found is None:
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        connection.context = found
        return None

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answers an admin request as the member whose pod has the destination address."""
        assert request.transport is not None
        address = destination(request.transport.get_extra_info("sockname"))
        if address in self._nodes.powerless.values():
            # Hangs until the client disconnects, which cancels this handler.
            await asyncio.Event().wait()
        container = self._nodes.at.get(address)
        if container is None:
            request.transport.abort()
            return web.Response()
        body = json.loads(await request.read() or b"{}")
        try:
            return web.json_response(self._nodes.asked(container, request.method, request.path_qs, body))
        except Refused as refused:
            word = str(refused)
            return web.json_response({"error": word, "message": word}, status=_STATUS.get(word, 409))
