"""Carries out EnsureMember, StopMember and RemoveMember: the pod of one member, and the objects that the pod needs.

The step says whether a running pod is stopped and whether its volume is abandoned. This module checks how far the step has got,
and makes the next requests.
"""

from datetime import datetime

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import EnsureMember, RemoveMember
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.ownership import check_ours, is_ours, retains
from lakebase_operator.platform.kubernetes.parts import Parts
from lakebase_operator.platform.kubernetes.pod_requests import at_stored_size
from lakebase_operator.platform.kubernetes.pod_room import with_less, without_preemption
from lakebase_operator.platform.kubernetes.pod_status import is_abandoned_stateless, made_for, node_of, process_of
from lakebase_operator.platform.kubernetes.resize import is_as_declared
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata, status_of
from lakebase_operator.resources.kubernetes.member import KIND_OF, companions, configuration
from lakebase_operator.resources.kubernetes.meta import Object, hashed
from lakebase_operator.resources.kubernetes.overlay import sets_memory
from lakebase_operator.resources.kubernetes.pod import certificate, disk_of, pod, template, volume_claim
from lakebase_operator.resources.kubernetes.quota import has_room_without
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import Disk
from lakebase_operator.resources.site import Role


class MemberApplier:
    """Starts, stops and removes the members of one lakebase."""

    def __init__(self, parts: Parts, nodes: Nodes) -> None:
        self._parts = parts
        self._nodes = nodes
        self._api, self._objects, self._owner = parts.writer.api, parts.writer.objects, parts.writer.owner
        self._writer = parts.writer
        # The node of each abandoned page server or shipper. The next pod avoids it, since it may be dead.
        self._abandoned_nodes: dict[str, str] = {}

    async def ensure(self, cluster: Declared, step: EnsureMember) -> None:
        """Creates the volume claim, then the certificate and configuration, then the pod.

        A restart takes two steps: this one stops the old pod, and the plan that finds the pod gone asks again.
        """
        manifest, owner = step.manifest, self._owner
        name, role = manifest.name, manifest.role
        declared = template(cluster.spec, role, self._parts.pods)
        present, now = self._pod(name), self._api.now()
        if role is Role.COMPUTE and present is None and self._objects.get("ConfigMap", owner.namespace, name) is None:
            self._parts.unborn.add(name)
            self._parts.exits.forget(name)
        live = None if present is None or _has_ended(present, role, now) or _gives_way(present, step) else present
        kept = retains(owner, cluster.spec)
        if live is not None and not _takes_files(live, step, declared, now):
            if step.restarts:
                await self._stop_outdated(step, declared, live)
            else:
                await self._parts.certify(manifest, cluster.spec, kept=kept)
                await self._dry_run(manifest, declared, live)
            return
        if disk_of(role, declared) is Disk.CLAIM:
            claim = volume_claim(name, owner, role, declared.volume, manifest.labels, kept)
            if not await self._writer.ensure_claim(claim, declared.volume):
                if present is not None:
                    # Kubernetes does not finish deleting a claim while a pod uses it.
                    await self._dry_run(manifest, declared, present)
                    await self._writer.delete_pod(present)
                return
        await self._parts.certify(manifest, cluster.spec, kept=kept)
        has_new_files = not self._objects.has(hashed(configuration(manifest, owner)))
        for document in companions(manifest, owner):
            await self._writer.put(document)
        if live is None:
            await self._start(step, declared, present, now)
        elif has_new_files:
            # A node refreshes a pod's files about once a minute, but at once when the pod changes.
            await self._api.annotate("Pod", owner.namespace, name, {naming.ANNOTATION_DIGEST: manifest.digest})

    async def stop(self, name: str) -> None:
        """Deletes the pod, and nothing else."""
        if (present := self._pod(name)) is not None:
            await self._writer.delete_pod(present)

    async def remove(self, step: RemoveMember) -> None:
        """Deletes the pod; a repeated step deletes the other objects, which keep the member visible until the pod is gone."""
        name, namespace = step.name, self._owner.namespace
        present = self._pod(name)
        if step.at_once and name == naming.single(self._owner.name, Role.SHIPPER):
            # The next pod needs the Service and the certificate, also if this step is repeated.
            if present is not None:
                self._abandoned_nodes[name] = node_of(present)
                await self._writer.delete_pod(present, force=True)
        elif present is not None:
            # A pod on a node that does not answer would stay in `Terminating` for ever.
            await self._writer.delete_pod(present, force=step.at_once or process_of(present, self._api.now()).abandoned)
        else:
            for kind in (*KIND_OF.values(), "Service", "ConfigMap"):
                await self._writer.delete(kind, name)
            claim = await self._api.get("PersistentVolumeClaim", namespace, name) if step.volume else None
            # Computes have no claim. One with a compute's name holds a user's data, such as the source of an import.
            if claim is not None and is_ours(claim, self._owner):
                await self._api.delete("PersistentVolumeClaim", namespace, name, str(metadata(claim)["uid"]))
            await self._writer.delete("Secret", certificate(name))
        self._parts.unborn.discard(name)

    async def _stop_outdated(self, step: EnsureMember, declared: Template, live: Object) -> None:
        """Stops a pod of another revision in the way that the step says, if the next one can start."""
        await self._dry_run(step.manifest, declared, live)
        # Comparing the generation makes a late step harmless: another operator may have started a newer owner meanwhile.
        if step.abandons_generation is not None and step.abandons_generation == self._generation(step.manifest.name):
            await self._abandon(live)
        elif await self._parts.trials.permit_stop(step.manifest, declared, live):
            await self._writer.delete_pod(live)

    async def _start(self, step: EnsureMember, declared: Template, ended: Object | None, now: datetime) -> None:
        """Creates the member's pod, in place of the pod `ended` if there is one."""
        manifest, name = step.manifest, step.manifest.name
        used = self._parts.former_pods.template(manifest, declared)
        last = self._parts.exits.get(name, now)
        try:
            manifest = await self._dry_run(manifest, used, ended)
        except CallRefused:
            if step.is_trial:
                raise
            # A mistake in the manifest must not keep a lost member away: fall back to the last accepted template. The member then
            # counts as outdated, and its restart reports the refusal.
            used = self._parts.accepted.get(manifest.role, declared)
            manifest = await self._dry_run(manifest, used, ended)
            if used.resources != declared.resources or sets_memory(used.overlay):
                # Buffers for the declared memory could get PostgreSQL killed in the earlier pod.
                await self._writer.put(configuration(manifest.unsized(), self._owner))
        if ended is not None:
            last = process_of(ended, now)
            # By force if the process has provably ended: the node's cleanup takes seconds, and the new pod needs the name.
            await self._writer.delete_pod(ended, force=not last.running)
        if used.is_on_node:
            # The cache from before `cacheOnNode`.
            await self._writer.delete("PersistentVolumeClaim", name)
        quick_ends, avoided = last.quick_ends if last is not None else 0, self._abandoned_nodes.get(name, "")
        used = await self._parts.image_volumes.template(self._writer, self._nodes, manifest, used)
        document = pod(manifest, self._owner, used, quick_ends, (avoided, self._nodes.zone_of(avoided)))
        document = self._parts.former_pods.noted(at_stored_size(document, manifest, used), manifest, declared)
        if step.is_trial:
            document = without_preemption(document, self._objects.of("Pod", self._owner.namespace, self._owner.key))
        # If the old pod still exists, nothing is created, and the next plan repeats the step.
        if await self._writer.create(document):
            self._abandoned_nodes.pop(name, None)

    async def _dry_run(self, manifest: Manifest, used: Template, present: Object | None) -> Manifest:
        """Has the API server validate the member's next pod and its companions before the present pod is deleted.

        Without this, a mistake such as an unquoted `true` in a node selector would stop the only primary for good.

        Returns the manifest to make the pod from. Where a limit or a quota has no room for all budgets of a compute's disk, the
        pod requests only the cache, or else the limit, and the agent divides what the limit allows. Where it has none for
        the stored size, the pod requests the least one.

        Raises: CallRefused, ApiFailed.
        """
        if present is not None and "deletionTimestamp" in metadata(present):
            return manifest
        try:
            for document in companions(manifest, self._owner):
                await self._writer.put(document, dry_run=True)
            await self._api.create(at_stored_size(pod(manifest, self._owner, used), manifest, used), dry_run=True)
        except ApiFailed as error:
            # The API server checks the name last, so `AlreadyExists` means that the pod is valid. A quota counts both pods.
            if error.reason == "AlreadyExists" or (present is not None and has_room_without(str(error), present)):
                return manifest
            if not error.is_refusal:
                raise
            if (smaller := with_less(manifest, used, str(error))) is not None:
                return await self._dry_run(smaller, used, present)
            text = str(error) if present is None else f"keeps its pod, since the next one is refused: {error}"
            raise CallRefused(error.status, error.reason, text) from error
        return manifest

    def _pod(self, name: str) -> Object | None:
        """Returns the member's pod, if it has one. Raises: CallRefused if a pod of another owner has the name."""
        found = self._objects.get("Pod", self._owner.namespace, name)
        if found is not None:
            check_ours(found, self._owner)
        return found

    def _generation(self, name: str) -> int:
        """The shard generation that a page server's objects were made for; 0 if they do not say."""
        kinds = ("ConfigMap", "PersistentVolumeClaim")
        labels = made_for(*(self._objects.get(kind, self._owner.namespace, name) for kind in kinds))
        return int(labels.get("generation", "0"))

    async def _abandon(self, live: Object) -> None:
        """Deletes a page server's volume claim, and its pod by force: the node may be gone and never confirm the end."""
        namespace, name = self._owner.namespace, str(metadata(live)["name"])
        self._abandoned_nodes[name] = node_of(live)
        claim = self._objects.get("PersistentVolumeClaim", namespace, name)
        if claim is not None:
            check_ours(claim, self._owner)
            await self._api.delete("PersistentVolumeClaim", namespace, name, str(metadata(claim)["uid"]))
        await self._writer.delete_pod(live, force=True)


def _has_ended(present: Object, role: Role, now: datetime) -> bool:
    """Whether a pod will never run its member again. A compute's container runs once, and sidecars may outlive it."""
    phase = status_of(present).get("phase")
    is_over = phase in ("Succeeded", "Failed") or is_abandoned_stateless(present, now)
    return is_over or (role is Role.COMPUTE and not process_of(present, now).running)


def _gives_way(present: Object, step: EnsureMember) -> bool:
    """Whether the step is to replace this pod, which still waits for a node."""
    return step.replaces_waiting_pod and not node_of(present)


def _takes_files(present: Object, step: EnsureMember, declared: Template, now: datetime) -> bool:
    """Whether a pod was made from this revision of the manifest, and from this template unless the step keeps the pod."""
    is_same = step.keeps_pod or is_as_declared(present, declared, now)
    return is_same and annotations(present).get(naming.ANNOTATION_REVISION) == step.manifest.revision
