"""The `Platform` for Kubernetes: wires together the observer and the applier of one lakebase."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.plan.model import Observed, Outcome, Step
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallRefused, StatusUnreadable
from lakebase_operator.platform.clients import AdminAddress, Clients
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply import Applier
from lakebase_operator.platform.kubernetes.certificates import Authority
from lakebase_operator.platform.kubernetes.documents import AcceptedManifest, owner_of, with_mistake
from lakebase_operator.platform.kubernetes.jobs import Jobs
from lakebase_operator.platform.kubernetes.node_clocks import NodeClocks
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.objects import Objects, labels, version
from lakebase_operator.platform.kubernetes.observe import Observer
from lakebase_operator.platform.kubernetes.pods import target_of
from lakebase_operator.platform.kubernetes.previous_spec import PreviousSpec
from lakebase_operator.platform.kubernetes.process_exits import ProcessExits
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.storage_api import Credentials

_LET_IN_SECONDS = 1.0
"""As long as a round waits for its steps: a slow admission webhook for network policies must not delay a failover."""


class KubernetesPlatform:
    """Observes one lakebase on Kubernetes and applies steps to it."""

    def __init__(
        self,
        api: Api,
        objects: Objects,
        nodes: Nodes,
        found: Object,
        settings: Settings,
        declared: AcceptedManifest,
    ) -> None:
        """found: the LakebaseCluster."""
        owner = owner_of(found)
        self._api = api
        self._found = found
        self._declared = declared
        directory = settings.directory / owner.uid
        authority = Authority(api, objects, owner, settings.lakebase, directory, settings.cluster_domain)
        self._clients = Clients(_PodAddresses(objects, owner, authority.credentials))
        self._newest = Clients(_PodAddresses(objects, owner, authority.newest))
        jobs = Jobs(api, objects, owner, settings.pods)
        self._previous = PreviousSpec(found, settings.pods)
        unborn, taken = set[str](), self._previous.templates
        self._ends, self._clocks = ProcessExits(), NodeClocks()
        seen = unborn, taken, self._ends, self._clocks
        self._observer = Observer(api, objects, nodes, owner, authority, self._clients, jobs, *seen, settings)
        known = unborn, taken, self._ends
        self._applier = Applier(
            api, objects, owner, authority, self._clients, self._newest, jobs, *known, self.seen, settings
        )

    @property
    def found(self) -> Object:
        """The LakebaseCluster as it was last seen or written."""
        return self._found

    def seen(self, found: Object) -> None:
        """Stores the LakebaseCluster, unless a newer version is already known."""
        if version(found) > version(self._found):
            self._found = found

    def gone(self, found: Object) -> None:
        """Handles a deleted object: remembers how the process in a compute's pod exited."""
        if found["kind"] == "Pod" and labels(found).get(naming.LABEL_ROLE) == Role.COMPUTE:
            now = self._api.now()
            self._ends.pod_gone(self._clocks.last(found, now), now)

    async def observe(self, cluster: LakebaseCluster) -> Observed:
        """Applies the network policies, then observes the lakebase and adds the state of its manifest."""
        if not cluster.spec.paused:
            # The policies must admit the operator before it polls. No step can do this: an operator that reaches no member
            # restarts none, and a member awaiting its restart gets no step. Other members' steps report any errors.
            with contextlib.suppress(ApiFailed, CallRefused, TimeoutError):
                async with asyncio.timeout(_LET_IN_SECONDS):
                    await self._applier.let_in()
        observed, declared = await self._observer.observe(self._found, cluster), self._declared
        roles = (member.role for member in observed.members.values())
        return replace(
            observed,
            mistake=declared.mistake,
            refused_generation=declared.refused_generation,
            accepted_spec=declared.accepted_spec,
            previous_spec=self._previous.update(cluster.spec, declared.accepted_spec, roles),
        )

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds."""
        return await self._observer.poller.glance(compute)

    async def apply(self, cluster: LakebaseCluster, step: Step) -> Outcome:
        """Carries out one step."""
        return await self._applier.apply(self._found, cluster, step)

    async def report_mistake(self) -> None:
        """Writes into the status that the manifest is invalid, when no round can be planned."""
        # After a conflict or a timeout, the reconciler calls this again.
        with contextlib.suppress(ApiFailed, StatusUnreadable):
            changed = with_mistake(self._found, self._declared.mistake, self._declared.refused_generation)
            if changed is not None:
                self.seen(await self._api.replace(changed, "status"))

    async def close(self) -> None:
        """Cancels pending polls and closes all connections to members."""
        await self._observer.close()
        await self._clients.close()
        await self._newest.close()


class _PodAddresses:
    """Addresses members by pod IP, so that a failover depends neither on DNS nor on kube-proxy being up to date."""

    def __init__(self, objects: Objects, owner: Owner, credentials: Callable[[], Credentials | None]) -> None:
        self._objects = objects
        self._owner = owner
        self._credentials = credentials

    def admin(self, name: str, role: Role) -> AdminAddress:
        """Returns the admin address of a member's pod. Raises: CallFailed if the pod has no IP address."""
        del role
        target = target_of(self._objects, self._owner.namespace, name)
        return AdminAddress(f"{target.address}:{PORTS[Port.ADMIN]}", server_name=name)

    def credentials(self) -> Credentials | None:
        """The operator's certificate."""
        return self._credentials()
