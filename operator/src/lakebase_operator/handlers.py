"""`lakebase-operator run`: the operator's process on Kubernetes. Wires up leader election and the reconcilers.

Decides nothing about a lakebase. kopf only delivers watch events for LakebaseClusters. Its change handlers are not used: they
need a finalizer, which would block deletions while no operator runs, and they report changes where the planner needs state.
"""

import asyncio
import gc
import itertools
import logging
import os
import signal
import time
from collections.abc import Awaitable, Callable, Coroutine
from http import HTTPStatus

import kopf
from prometheus_client import CollectorRegistry

from lakebase_operator import naming
from lakebase_operator.addresses import join_address
from lakebase_operator.metrics import MetricsServer
from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.platform.history.page import history_for_page
from lakebase_operator.platform.kubernetes.access import commands_of
from lakebase_operator.platform.kubernetes.api import PAGE_OBJECTS, Api, ApiFailed
from lakebase_operator.platform.kubernetes.fleet import Fleet
from lakebase_operator.platform.kubernetes.kubeconfig import Access, find_access
from lakebase_operator.platform.kubernetes.lease import LeadershipLost, Lease
from lakebase_operator.platform.kubernetes.settings import Settings, read_settings
from lakebase_operator.platform.kubernetes.watchdog import guard, stopping_within
from lakebase_operator.platform.page_token import page_token
from lakebase_operator.platform.top_statements import statements_for_page
from lakebase_operator.resources.kubernetes.meta import LAKEBASE
from lakebase_operator.tasks import cancel
from lakebase_operator.ui.loopback_listener import serve
from lakebase_operator.ui.routes_and_headers import Documents
from lakebase_operator.ui.state_json import document

_log = logging.getLogger("lakebase.operator")

# Timeout of kopf's requests; its default of five minutes would be an outage.
_REQUEST_SECONDS = 10
_RETRY_SECONDS = 3.0
# Reconcilers stop within milliseconds, and kopf within seconds. If they do not, the process ends, and Kubernetes restarts it.
_CLOSE_SECONDS = 30.0
_VANISHED_SECONDS = 60.0
_REMOVAL_SECONDS = 10.0
_STRAYS_SECONDS = 3.0
_TURNS_SECONDS = 2.0
UI_PORT = 8081
"""The web page's port, on loopback."""


def run() -> int:
    """Runs the operator until SIGTERM or SIGINT; returns the exit status. Raises: NoApiServer, SettingMissing."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("kopf").setLevel(logging.WARNING)
    # An operator that runs out of descriptors cannot connect, and every primary would look dead.
    raise_open_files_limit()
    asyncio.run(_run())
    return 0


async def _run() -> None:
    access = find_access()
    settings = read_settings(access.namespace)
    # The lease has its own client, so renewals never queue behind other requests: a late renewal ends the leadership.
    lease_api = Api(access)
    address = settings.pod_ip and join_address(settings.pod_ip, settings.metrics_port)
    lease = Lease(lease_api, settings.namespace, settings.identity, address)
    api = Api(access)
    fleet = Fleet(api, settings)
    watchdog, ending = asyncio.create_task(guard()), asyncio.Event()
    _end_at_signals(ending)
    registry = CollectorRegistry()
    MetricsServer(settings.metrics_port, registry).start("metrics")
    try:
        if settings.has_ui:
            # Lambdas, because `fleet` is replaced.
            documents: Documents = {
                "state": lambda chosen: _document(fleet, lease, settings, chosen),
                "history": history_for_page(lambda name: fleet.page_servers(name), commands_of),
                "statements": statements_for_page(lambda name: fleet.primary(name)),
            }
            serve(UI_PORT, documents, page_token(settings.directory))
        while not ending.is_set() and await _until(ending, lease.acquire()):
            registry.register(fleet)
            if await _lead(fleet, api, lease, settings, access, ending):
                await lease.release()
            registry.unregister(fleet)
            # Another leader may change anything meanwhile, so the next leadership begins as a new process would.
            api = Api(access)
            fleet = Fleet(api, settings)
            # The former fleet is full of cycles, and the memory limit has no room for two.
            gc.collect()
    finally:
        watchdog.cancel()
        await api.close()
        await lease_api.close()


def _end_at_signals(ending: asyncio.Event) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, ending.set)


def _document(fleet: Fleet, lease: Lease, settings: Settings, chosen: str) -> str:
    leader = "" if lease.holder == settings.identity else lease.holder
    return document(fleet.snapshots(), chosen, time.time_ns() // 1_000_000, fleet.situation, leader)


async def _until(ending: asyncio.Event, work: Coroutine[None, None, None]) -> bool:
    """Runs `work` until it finishes or `ending` is set; returns whether it finished."""
    task, end = asyncio.ensure_future(work), asyncio.ensure_future(ending.wait())
    try:
        await asyncio.wait({task, end}, return_when=asyncio.FIRST_COMPLETED)
        is_finished = task.done()
    finally:
        end.cancel()
        await cancel(task)
    return is_finished


async def _lead(
    fleet: Fleet, api: Api, lease: Lease, settings: Settings, access: Access, ending: asyncio.Event
) -> bool:
    """Leads until `ending` is set or the lease is lost, then closes `fleet` and `api`. Returns whether the lease is held."""
    is_held = True
    async with asyncio.TaskGroup() as tasks:
        work = [
            fleet.objects.run(),
            *([fleet.nodes.run()] if settings.reads_nodes else []),
            _every(_VANISHED_SECONDS, fleet.forget_vanished),
            _every(_REMOVAL_SECONDS, fleet.free_memory),
            _every(_TURNS_SECONDS, fleet.count_turns),
            _every(_REMOVAL_SECONDS, fleet.remove_objects),
            _every(_STRAYS_SECONDS, fleet.report_stray_databases),
        ]
        running = [tasks.create_task(each) for each in work]
        watch = tasks.create_task(_watch(fleet, api, settings, access, ending))
        try:
            await _until(ending, lease.keep())
        except LeadershipLost as lost:
            _log.warning("no longer leads: %s", lost)
            is_held = False
        finally:
            for task in running:
                task.cancel()
            with stopping_within(_CLOSE_SECONDS):
                # Both at once: a cancelled step may still write in a `finally`, which a closed client refuses.
                await asyncio.gather(api.close(), fleet.close())
                # Last, because kopf takes its time to stop, and then cancels every task that is younger than itself.
                watch.cancel()
                await asyncio.wait({watch, *running})
    return is_held


async def _every(seconds: float, work: Callable[[], Awaitable[None]]) -> None:
    while True:
        await asyncio.sleep(seconds)
        try:
            await work()
        except ApiFailed as error:
            _log.info("lakebases cannot be listed: %s", error)


async def log_in(access: Access) -> kopf.AiohttpSession:
    """Returns a session for kopf with the operator's own credentials; kopf's login rejects some clusters' certificates.

    kopf calls this again when the API server rejects the credentials.
    """
    where = access.configuration.host
    return kopf.AiohttpSession(server=where, default_namespace=access.namespace, aiohttp_session=access.connect())


async def wait_for_definition(api: Api, namespace: str) -> None:
    """Returns once the API server has the kind LakebaseCluster. kopf looks for it only at its start."""
    was_missing = False
    while True:
        try:
            await api.list(LAKEBASE, namespace, "", only_metadata=True, limit=1)
            break
        except ApiFailed as error:
            if error.status == HTTPStatus.FORBIDDEN:
                # This namespace may have been deleted, which must not hold up the others.
                break
            if error.status != HTTPStatus.NOT_FOUND:
                _log.info("lakebases cannot be listed: %s", error)
            elif not was_missing:
                _log.warning("nothing is managed until Lakebase's CRDs are installed")
                was_missing = True
        await asyncio.sleep(_RETRY_SECONDS)
    # kopf reads the list of API groups, which follows a new definition with some delay.
    await asyncio.sleep(_RETRY_SECONDS if was_missing else 0)


def kopf_settings() -> kopf.OperatorSettings:
    """Returns settings with which kopf reads nothing but LakebaseClusters, and never ends the process."""
    found = kopf.OperatorSettings()
    found.networking.request_timeout = _REQUEST_SECONDS
    # kopf would give up after a minute, as when a watched namespace is deleted, and its watch is refused.
    found.networking.error_backoffs = itertools.repeat(_RETRY_SECONDS)
    # kopf would kill the process ten minutes after it was stopped, although this replica follows or leads again.
    found.process.ultimate_exiting_timeout = None
    found.posting.enabled = False
    # A scan lists all CustomResourceDefinitions of the cluster. 80 MB of them take 360 MiB.
    found.scanning.disabled = True
    found.watching.chunk_size = PAGE_OBJECTS
    return found


async def _watch(fleet: Fleet, api: Api, settings: Settings, access: Access, ending: asyncio.Event) -> None:
    """Runs kopf, which passes LakebaseCluster events to the fleet, until cancelled."""
    await wait_for_definition(api, next(iter(settings.namespaces), ""))
    registry = kopf.OperatorRegistry()

    async def seen(event: kopf.RawEvent, **_: object) -> None:
        found = dict(event["object"])
        await fleet.seen({**found, "kind": "LakebaseCluster"}, event["type"] == "DELETED")

    async def login(**_: object) -> kopf.AiohttpSession:
        return await log_in(access)

    kopf.on.event(naming.API_GROUP, naming.API_VERSION, "lakebaseclusters", registry=registry)(seen)
    kopf.on.login(registry=registry)(login)
    # Without this, kopf looks up the name of the process's user, and fails if the cluster chose a user ID that has no name.
    os.environ.setdefault("POD_ID", settings.identity)
    older = asyncio.all_tasks()
    tasks = await kopf.spawn_tasks(
        registry=registry,
        settings=kopf_settings(),
        standalone=True,
        clusterwide=not settings.namespaces,
        namespaces=settings.namespaces,
    )
    # kopf has taken the signals, and would keep them after it has stopped.
    _end_at_signals(ending)
    await kopf.run_tasks(tasks, ignored=older)
    ending.set()
