"""The `Platform` for Kubernetes: wires together the observer and the applier of one lakebase or branch."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import Observed, Outcome, Step
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallRefused, StatusUnreadable
from lakebase_operator.platform.clients import AddressBook, AdminAddress, Clients
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply import Applier
from lakebase_operator.platform.kubernetes.branch_certificates import BranchAuthority
from lakebase_operator.platform.kubernetes.certificates import Authority
from lakebase_operator.platform.kubernetes.documents import (
    AcceptedBranch,
    AcceptedManifest,
    owner_of,
    read_status,
    with_mistake,
)
from lakebase_operator.platform.kubernetes.family import Family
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
from lakebase_operator.storage_api import Credentials, Safekeeper

_LET_IN_SECONDS = 1.0
"""As long as a round waits for its steps: a slow admission webhook for network policies must not delay a failover."""


class KubernetesPlatform:
    """Observes one lakebase or branch on Kubernetes and applies steps to it."""

    def __init__(
        self,
        api: Api,
        objects: Objects,
        nodes: Nodes,
        found: Object,
        settings: Settings,
        declared: AcceptedManifest | AcceptedBranch,
        family: Family,
        host: "KubernetesPlatform | None" = None,
    ) -> None:
        """found: the LakebaseCluster or the Branch; host: the platform of a Branch's lakebase."""
        owner = owner_of(found)
        self._api = api
        self._found = found
        self._declared = declared
        self._objects = objects
        self._family = family
        self._host = host
        if host is None:
            directory = settings.directory / owner.uid
            self._authority = Authority(api, objects, owner, settings.lakebase, directory, settings.cluster_domain)
        else:
            self._authority = host._authority
        authority = self._authority if host is None else BranchAuthority(self._authority, owner)
        addresses = _PodAddresses(objects, owner, authority.credentials)
        self._clients = Clients(addresses) if host is None else _BranchClients(addresses, host._for_branches)
        self.ask_history = self._clients.ask_history
        self._for_branches = Clients(addresses)
        self._newest = Clients(_PodAddresses(objects, owner, authority.newest))
        jobs = Jobs(api, objects, owner, settings.pods)
        self._previous = PreviousSpec(found, settings.pods, host.found if host is not None else None)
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
        """The LakebaseCluster or the Branch as it was last seen or written."""
        return self._found

    def seen(self, found: Object) -> None:
        """Stores the LakebaseCluster or the Branch, unless a newer version is already known, and tells its family."""
        if version(found) <= version(self._found):
            return
        self._found = found
        if self._host is None:
            self._family.lakebase_changed(found)
        else:
            self._objects.put(found)

    def on_knock(self, listener: Callable[[], None]) -> None:
        """Has `listener` called as soon as a client waits at the door or at a pooler."""
        self._observer.poller.on_knock = listener

    def gone(self, found: Object) -> None:
        """Handles a deleted object: remembers how the process in a compute's pod exited."""
        if found["kind"] == "Pod" and labels(found).get(naming.LABEL_ROLE) == Role.COMPUTE:
            now = self._api.now()
            self._ends.pod_gone(self._clocks.last(found, now), now)

    async def observe(self, cluster: Declared) -> Observed:
        """Applies the network policies, then observes the lakebase and adds the state of its manifest."""
        if not cluster.spec.paused:
            # The policies must admit the operator before it polls. No step can do this: an operator that reaches no member
            # restarts none, and a member awaiting its restart gets no step. Other members' steps report any errors.
            with contextlib.suppress(ApiFailed, CallRefused, TimeoutError):
                async with asyncio.timeout(_LET_IN_SECONDS):
                    await self._applier.let_in()
        found, declared, host = self._found, self._declared, None
        if isinstance(declared, AcceptedBranch):
            stored = read_status(found)
            host = self._family.host(declared.declared(found, stored.status if stored is not None else None))
        observed = await self._observer.observe(found, cluster, host, self._family.declared())
        self._for_branches.keep_only(observed.members)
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

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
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
        await self._for_branches.close()


class _BranchClients(Clients):
    """The clients of a Branch. All branches of a lakebase share their connections to its safekeepers.

    A safekeeper's admin port takes 64 connections. The lakebase has its own, so its failover never queues behind the branches.
    """

    def __init__(self, address_book: AddressBook, shared: Clients) -> None:
        super().__init__(address_book)
        self._shared = shared

    def safekeeper(self, name: str) -> Safekeeper:
        """Returns the client of one of the lakebase's safekeepers. Raises: CallFailed while there is no certificate."""
        return self._shared.safekeeper(name)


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

    def postgres(self, compute: str) -> tuple[str, int]:
        """Returns the IP address and port of a compute's PostgreSQL. Raises: CallFailed if its pod has no address."""
        return target_of(self._objects, self._owner.namespace, compute).address, PORTS[Port.POSTGRES]

    def credentials(self) -> Credentials | None:
        """The operator's certificate."""
        return self._credentials()
