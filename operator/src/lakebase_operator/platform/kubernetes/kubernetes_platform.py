"""The `Platform` for Kubernetes: wires together the observer and the applier of one lakebase or branch."""

import asyncio
import contextlib
import time
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared, LakebaseCluster, with_spec
from lakebase_operator.api.maintenance import Held
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Observed, ObservedFleet, Outcome, Step
from lakebase_operator.plan.operations.maintenance.held import held_values, in_force
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallRefused, StatusUnreadable
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply import Applier
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.compute_budget import ComputeBudget
from lakebase_operator.platform.kubernetes.custom_resources import (
    AcceptedBranch,
    AcceptedManifest,
    owner_of,
    stored_status,
    with_mistake,
)
from lakebase_operator.platform.kubernetes.extension_images import LakebaseImages, stored_images
from lakebase_operator.platform.kubernetes.family import Family
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.observe import Observer
from lakebase_operator.platform.kubernetes.parts import Parts
from lakebase_operator.platform.kubernetes.previous_spec import PreviousSpec
from lakebase_operator.platform.kubernetes.running_images import running_images
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.platform.kubernetes.spec_defaults import SpecDefaults
from lakebase_operator.platform.kubernetes.turns import Turns
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata, version
from lakebase_operator.resources.kubernetes.default_requests import with_default_requests
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role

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
        host: KubernetesPlatform | None = None,
        turns: Turns | None = None,
    ) -> None:
        """found: the LakebaseCluster or the Branch; host: the platform of a Branch's lakebase; turns: the operator's."""
        self.found = found
        """The LakebaseCluster or the Branch as it was last seen or written."""
        self._api = api
        self._declared = declared
        self._objects = objects
        self._family = family
        self._turns = turns or Turns(0, settings.pods.engine_image)
        # What the last observation was compared with, and so what the steps of its plan bring about.
        self._held: Held | None = None
        self._images = LakebaseImages()
        accepted = replace(settings.pods, extensions=tuple(sorted(stored_images(found).items())))
        self._previous = PreviousSpec(found, accepted, host.found if host is not None else None)
        writer, of_host = ObjectWriter(api, objects, owner_of(found)), host.parts if host is not None else None
        self.parts = Parts(writer, settings, self._previous.templates, of_host)
        self.observer = Observer(self.parts, nodes)
        self._spec_defaults = SpecDefaults(api)
        self._applier = Applier(self.parts, nodes, self.seen)
        self.budget = ComputeBudget(writer)

    def seen(self, found: Object) -> None:
        """Stores the LakebaseCluster or the Branch, unless a newer version is already known, and tells its family."""
        if version(found) <= version(self.found):
            return
        self.found = found
        if self.parts.branch is None:
            self._turns.seen(found)
            self._family.lakebase_changed(found)
        else:
            self._objects.put(found)

    def gone(self, found: Object) -> None:
        """Handles a deleted object: remembers how the process in a compute's pod exited."""
        if found["kind"] == "Pod" and labels(found).get(naming.LABEL_ROLE) == Role.COMPUTE:
            now = self._api.now()
            self.parts.exits.pod_gone(self.observer.clocks.last(found, now), now)

    async def observe(self, cluster: Declared) -> Observed:
        """Applies network policies and the computes' budget, then observes the lakebase and adds the state of its manifest."""
        if not cluster.spec.paused:
            # The policies must admit the operator before it polls. No step can do this: an operator that reaches no member
            # restarts none, and a member awaiting its restart gets no step. Other members' steps report any errors.
            with contextlib.suppress(ApiFailed, CallRefused, TimeoutError):
                async with asyncio.timeout(_LET_IN_SECONDS):
                    await self._applier.let_in()
        await self.budget.keep(cluster.spec, time.monotonic())
        found, declared, host = self.found, self._declared, None
        if isinstance(cluster, LakebaseCluster) and cluster.metadata.generation == metadata(found)["generation"]:
            self.seen(await self._spec_defaults.fill_in(found, time.monotonic()))
            found = self.found
        if isinstance(declared, AcceptedBranch):
            host = self._family.host(declared.declared(found, stored_status(found)))
        await self.observer.load_authority(cluster)
        if self.parts.authority.has_default_requests():
            self._previous.add_default_requests()
        owner, pods = self.parts.writer.owner, self.parts.settings.pods
        own_pods = self._objects.of("Pod", owner.namespace, owner.key)
        fleet = self._images.observe(cluster.spec, pods, found, host and host.status, own_pods)
        images, status = fleet.extension_images, None
        if cluster.spec.maintenance is not None or self._turns.at_once:
            status = stored_status(found) if host is None else host.status
            fleet = self._fleet(cluster, status, fleet)
        self._held = held_values(cluster.spec, status, fleet)
        cluster = self._in_force(cluster, self._held)
        if self._held is not None:
            pods = replace(pods, engine_image=self._held.engine_image)
            if self._held.spec is not None and not self._images.are_only_used:
                images = self._held.spec.extension_images
        pods = replace(pods, extensions=tuple(sorted(images.items())))
        self.parts.pods = self.parts.jobs.defaults = self._previous.defaults = pods
        observed = await self.observer.observe(found, cluster, host, self._family.declared())
        if not cluster.spec.paused:
            # The next observation tries again.
            with contextlib.suppress(ApiFailed, TimeoutError):
                async with asyncio.timeout(_LET_IN_SECONDS):
                    await self.parts.trials.clear(lambda role: self.parts.template(cluster.spec, role))
                    if host is None and observed.status.identity is not None:
                        await self.parts.authority.note_made_from(cluster.spec.bootstrap.source)
        self.parts.for_branches.keep_only(observed.members)
        roles = (member.role for member in observed.members.values())
        return replace(
            observed,
            fleet=fleet,
            made_from=self.parts.authority.made_from() if host is None else "",
            mistake=declared.mistake,
            refused_generation=declared.refused_generation,
            accepted_spec=declared.accepted_spec,
            previous_spec=self._previous.update(cluster.spec, declared.accepted_spec, roles),
        )

    def _in_force(self, cluster: Declared, held: Held | None) -> Declared:
        """Returns the manifest that pods are made from."""
        cluster = in_force(cluster, held)
        has_defaults = self.parts.authority.has_default_requests()
        return with_spec(cluster, with_default_requests(cluster.spec)) if has_defaults else cluster

    def _fleet(self, cluster: Declared, status: ClusterStatus | None, extensions: ObservedFleet) -> ObservedFleet:
        """status: that of the lakebase, also for a branch; extensions: has only the images of these."""
        owner, pods, turns = self.parts.writer.owner, self.parts.settings.pods, self._turns
        fleet = replace(extensions, engine_image=pods.engine_image, has_turns=turns.at_once > 0)
        state = status.maintenance if status is not None else None
        held = held_values(cluster.spec, status, fleet)
        images = (held.engine_image, held.spec and held.spec.postgres_image) if held else ()
        is_current = images in ((pods.engine_image, None), (pods.engine_image, cluster.spec.postgres.image))
        if state is not None and state.held == held and is_current:
            return fleet
        spec = self._in_force(cluster, held).spec
        pods = replace(pods, extensions=tuple(sorted(fleet.used_extension_images.items())))
        engine, postgres = running_images(self._objects, owner, spec, pods, self._api.now())
        return replace(
            fleet,
            has_turn=turns.offer(owner.uid),
            stopped_by=turns.stopped_by(),
            running_engine_image=engine,
            running_postgres_image=postgres,
        )

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds."""
        return await self.observer.poller.glance(compute)

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step."""
        return await self._applier.apply(self.found, self._in_force(cluster, self._held), step)

    async def report_mistake(self) -> None:
        """Writes into the status that the manifest is invalid, when no round can be planned."""
        # After a conflict or a timeout, the reconciler calls this again.
        with contextlib.suppress(ApiFailed, StatusUnreadable):
            changed = with_mistake(self.found, self._declared.mistake, self._declared.refused_generation)
            if changed is not None:
                self.seen(await self._api.replace(changed, "status"))

    async def close(self) -> None:
        """Cancels pending polls and closes all connections to members."""
        await self.budget.close()
        await self.observer.poller.close()
        await self.parts.close()
