"""The local proxy's process: serves the two ports of the lakebase, and those of its branches as they come and go."""

import asyncio
import logging
import signal

from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.platform.local.branch_homes import branch_names, is_deleted, local_proxy_wake
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.local.local_proxy import LocalProxy, Port
from lakebase_operator.platform.local.standby_refusals import standby_refusal
from lakebase_operator.platform.local.waking import wait_for, waking
from lakebase_operator.tasks import cancel

_log = logging.getLogger("lakebase.local_proxy")

# How often the branches are listed without a wake-up, and a port that another program has is tried again.
_POLL_SECONDS = 1.0
# With many branches, so many are listed in a second without a wake-up.
_LISTED_PER_SECOND = 10
_PORTS = {Port.READ_WRITE: READ_WRITE, Port.READ_ONLY: READ_ONLY}


async def forward(directory: Directory) -> None:
    """Forwards until SIGTERM or SIGINT.

    Raises: OSError if a port of the lakebase itself cannot be bound.
    """
    raise_open_files_limit()
    ports = {port: directory.endpoint(which) for port, which in _PORTS.items()}
    settings = directory.settings()
    proxy = LocalProxy(
        directory.targets,
        settings.name,
        settings.loopback,
        ports,
        command=directory.command.anywhere,
        refusal=lambda: standby_refusal(directory.status),
    )
    own = asyncio.ensure_future(proxy.run())
    branches = asyncio.ensure_future(BranchEndpoints(directory).run())
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, own.cancel)
    await asyncio.wait({own, branches}, return_when=asyncio.FIRST_COMPLETED)
    for task in (own, branches):
        await cancel(task)


class BranchEndpoints:
    """Serves the ports of all branches. The trouble of one branch is logged, and ends nothing else."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._loopback = directory.loopback
        # By name and ports, which tell a branch from an earlier one of the same name.
        self._tasks: dict[tuple[str, int, int], asyncio.Task[None]] = {}
        self._problem = ""

    async def run(self) -> None:
        """Forwards until it is cancelled."""
        woken = asyncio.Event()
        try:
            with waking(local_proxy_wake(self._directory), woken.set):
                while True:
                    await self._follow()
                    await wait_for(woken, max(_POLL_SECONDS, len(self._tasks) / _LISTED_PER_SECOND))
        finally:
            await self._stop(set(self._tasks))

    async def _follow(self) -> None:
        try:
            wanted = self._wanted()
        except (OSError, ValueError) as error:
            if str(error) != self._problem:
                _log.error("the ports of branches stay as they are: %s", error)
            self._problem = str(error)
            return
        self._problem = ""
        await self._stop(self._tasks.keys() - wanted)
        for key in wanted - self._tasks.keys():
            self._tasks[key] = asyncio.ensure_future(self._serve(*key))

    def _wanted(self) -> set[tuple[str, int, int]]:
        names, ports = branch_names(self._directory), self._directory.ports.all()
        wanted: set[tuple[str, int, int]] = set()
        for branch in map(self._directory.of_branch, names):
            read_write, read_only = (ports.get(branch.endpoint_name(which)) for which in _PORTS.values())
            if read_write is not None and read_only is not None and not is_deleted(branch):
                wanted.add((branch.branch, read_write, read_only))
        return wanted

    async def _stop(self, keys: set[tuple[str, int, int]]) -> None:
        for key in keys:
            await cancel(self._tasks.pop(key))

    async def _serve(self, name: str, read_write: int, read_only: int) -> None:
        ports, problem = {Port.READ_WRITE: read_write, Port.READ_ONLY: read_only}, ""
        while True:
            try:
                own = self._directory.of_branch(name)
                await LocalProxy(own.targets, name, self._loopback, ports, "branch", command=own.command.anywhere).run()
            except OSError as error:
                if str(error) != problem:
                    _log.error("branch %s cannot be reached: %s", name, error)
                problem = str(error)
            await asyncio.sleep(_POLL_SECONDS)
