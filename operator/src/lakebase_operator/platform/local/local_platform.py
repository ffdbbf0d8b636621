"""The `Platform` for one machine: wires together the observer and the applier of one lakebase."""

from collections.abc import Callable

from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import Observed, Outcome, Step, WriteStatus
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.local.apply import Applier
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_operator.platform.local.observe import Observer
from lakebase_operator.platform.local.site import LocalSite


class LocalPlatform:
    """Observes one local lakebase or branch, and applies steps to it. `status` also observes through it."""

    def __init__(
        self, directory: Directory, family: Family | None = None, status_written: Callable[[], None] = lambda: None
    ) -> None:
        """family: the caller keeps it up to date; without it, the branches are as they were at this call.

        Raises: NotReady if the directory holds no lakebase.
        """
        family = family or Family(directory)
        self._status_written = status_written
        settings = directory.settings()
        site = LocalSite(directory, settings, family.issuing)
        self._clients = Clients(site)
        self._jobs = Jobs(directory, settings)
        self._observer = Observer(site, self._clients, self._jobs, family)
        self._applier = Applier(site, self._clients, self._jobs)

    async def observe(self, cluster: Declared) -> Observed:
        """Reads the stored status and the state of all members."""
        return await self._observer.observe(cluster)

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds."""
        return await self._observer.poller.glance(compute)

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step."""
        outcome = await self._applier.apply(cluster, step)
        if isinstance(step, WriteStatus):
            self._status_written()
        return outcome

    async def close(self) -> None:
        """Cancels the running job and pending polls, and closes all connections."""
        await self._jobs.close()
        await self._observer.poller.close()
        await self._clients.close()
