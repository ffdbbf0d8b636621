"""The `Platform` for one machine: wires together the observer and the applier of one lakebase."""

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.plan.model import Observed, Outcome, Step
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.local.apply import Applier
from lakebase_operator.platform.local.certificates import Authority
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_operator.platform.local.observe import Observer
from lakebase_operator.platform.local.site import LocalSite, Loopback


class LocalPlatform:
    """Observes one local lakebase and applies steps to it. `status` also observes through it."""

    def __init__(self, directory: Directory) -> None:
        """Raises: NotReady if the directory holds no lakebase."""
        settings = directory.settings()
        site = LocalSite(directory, settings)
        authority = Authority(directory, settings)
        self._clients = Clients(Loopback(site, authority))
        self._jobs = Jobs(directory, settings)
        self._observer = Observer(directory, settings, site, authority, self._clients, self._jobs)
        self._applier = Applier(directory, settings, site, authority, self._clients, self._jobs)

    async def observe(self, cluster: LakebaseCluster) -> Observed:
        """Reads the stored status and the state of all members."""
        return await self._observer.observe(cluster)

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds."""
        return await self._observer.poller.glance(compute)

    async def apply(self, cluster: LakebaseCluster, step: Step) -> Outcome:
        """Carries out one step."""
        return await self._applier.apply(cluster, step)

    async def close(self) -> None:
        """Cancels the running job and pending polls, and closes all connections."""
        await self._jobs.close()
        await self._observer.close()
        await self._clients.close()
