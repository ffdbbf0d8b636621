"""Observes a lakebase on Kubernetes: the stored status first, then pods, volumes, admin ports, object storage, endpoints.

Objects come from a watch cache, which may lag. Where the planner takes an absence as proof (of a pod or a volume), the API server
is asked directly.
"""

import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec, Declared
from lakebase_operator.naming import source_password
from lakebase_operator.plan.branch_model import DeclaredBranch, Host
from lakebase_operator.plan.model import Observed, ObservedMember, StoreAnswer
from lakebase_operator.plan.reports import CallProblem, StorageTrouble
from lakebase_operator.platform import CallFailed, StatusUnreadable
from lakebase_operator.platform.kubernetes.access import commands_of
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.copied_namespace import is_stray
from lakebase_operator.platform.kubernetes.custom_resources import read_request, read_status
from lakebase_operator.platform.kubernetes.evictions import Evictions
from lakebase_operator.platform.kubernetes.extension_images import lacks_extensions
from lakebase_operator.platform.kubernetes.image_pulls import ImagePulls
from lakebase_operator.platform.kubernetes.node_clocks import NodeClocks
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.observe_endpoints import read_endpoints
from lakebase_operator.platform.kubernetes.ownership import is_left_over, is_ours, misplaced, own, retains
from lakebase_operator.platform.kubernetes.parts import Parts
from lakebase_operator.platform.kubernetes.pod_requests import oversized_ms
from lakebase_operator.platform.kubernetes.pod_room import lacks_node_disk, needs_other_room
from lakebase_operator.platform.kubernetes.pod_status import (
    Process,
    is_at_work,
    is_over,
    is_stranded,
    is_unready,
    made_for,
    node_of,
    process_of,
    since,
    waits_for_dead_node,
)
from lakebase_operator.platform.kubernetes.resize import is_as_declared, resize_of
from lakebase_operator.platform.kubernetes.storage import environment
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels, metadata
from lakebase_operator.platform.member_poller import Description, MemberPoller
from lakebase_operator.platform.probe import probe
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.platform.stored_description import read_description
from lakebase_operator.resources.client_tls import hostnames_of
from lakebase_operator.resources.kubernetes.member import KIND_OF, safekeeper_budget
from lakebase_operator.resources.kubernetes.meta import Object, hashed
from lakebase_operator.resources.kubernetes.network_policy import policies
from lakebase_operator.resources.kubernetes.overlay import compute_container
from lakebase_operator.resources.kubernetes.pod import (
    CLAIM_ROLES,
    asks_for_too_much,
    disk_bytes,
    has_claim,
    is_smaller,
    stays_small,
)
from lakebase_operator.resources.kubernetes.proxies import shared_by
from lakebase_operator.resources.kubernetes.site import PORTS, PodSite
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Port, Role

_STORE_SECONDS = 2.0
# How long deleting a claim may take: its pod must go first, and then the storage class removes the volume.
_DELETION_SECONDS = 60.0
_VANISHED = "its pod was deleted before its node had confirmed its end"
_OTHER_POD = " (other pod)"
_NO_CLAIM: Object = {"metadata": {}}
_UNBOUND = "unbound immediate PersistentVolumeClaims"


class Observer:
    """Observes one lakebase."""

    def __init__(self, parts: Parts, nodes: Nodes) -> None:
        self._parts = parts
        self._api, self._objects, self._owner = parts.writer.api, parts.writer.objects, parts.writer.owner
        self._nodes = nodes
        self.clocks = NodeClocks()
        self._evictions = Evictions(self._api, self._owner.namespace)
        self._pulls = ImagePulls(self._api, self._owner.namespace)
        owner, settings = self._owner, parts.settings
        wanted = policies(owner, settings.namespace) if settings.has_network_policies else []
        self._policies = [hashed(policy) for policy in wanted]
        self.poller = MemberPoller(
            parts.clients,
            self._probe,
            self._describe,
            _STORE_SECONDS,
            lambda migration: parts.role_secrets.read(source_password(owner.name, migration), ""),
        )
        # The PodDisruptionBudget that the current observation's status calls for.
        self._budget = hashed(safekeeper_budget(owner, 0))
        # Whether owner references and the removal note match the deletion policy, in the current observation.
        self._is_owned = False
        # The last node of each safekeeper that is stopped, in the current observation.
        self._asleep: dict[str, str | None] = {}

    async def load_authority(self, cluster: Declared) -> None:
        """Precedes each observation. Raises: StatusUnreadable."""
        with _reading():
            await self._parts.authority.load(cluster.spec.certificate_authority, self._parts.branch)

    async def observe(
        self, found: Object, cluster: Declared, host: Host | None, declared: tuple[DeclaredBranch, ...] | None
    ) -> Observed:
        """Returns a complete observation; found: the latest known LakebaseCluster or Branch; host, declared: as in `Observed`.

        Raises: StatusUnreadable.
        """
        stored, request = read_status(found), read_request(found)
        began_at = time.monotonic()
        status = stored.status if stored is not None else None
        self._budget = hashed(safekeeper_budget(self._owner, cluster.spec.safekeepers.count, status))
        stopped = status.safekeepers if status is not None and status.is_without_safekeepers else ()
        self._asleep = {grant.name: grant.slept_on for grant in stopped}
        with _reading():
            members = await self._members(cluster)
        roles = {name: member.role for name, member in members.items()}
        family, hint = self._parts.settings.ip_family, self._parts.authority.cluster()
        site = PodSite(
            cluster.spec.object_storage.url,
            cluster.spec.services,
            family,
            requires_tls=self._parts.authority.requires_tls(),
        )
        polled = await self.poller.observe(
            cluster, site, stored, hint, roles, began_at, host=host, declared=declared, request=request
        )
        return replace(
            polled,
            command=commands_of(f"{self._owner.namespace}/{self._owner.key}"),
            members=members,
            room=self._nodes.room(cluster.spec.overlay),
            host_zones={it.name: self._zone_of_pod(it.name) for it in host.status.safekeepers} if host else {},
            certificates=self._parts.authority.seen(members, self._parts.branch),
            jobs=self._parts.jobs.seen(),
            password_versions=self._parts.role_secrets.versions(cluster.spec),
            tenants=self._parts.tenancy.observe(cluster.spec, status),
            lacks_login=not await self._parts.logins.are_whole(cluster.spec),
            endpoints=read_endpoints(self._objects, self._owner, cluster.spec.services, family),
            copy=self._parts.authority.copy,
        )

    # --- Pods and disks ------------------------------------------------------------------------------------------------

    def _zone_of_pod(self, name: str) -> str:
        pod = self._objects.get("Pod", self._owner.namespace, name)
        return "" if pod is None else self._nodes.zone_of(node_of(pod))

    async def _members(self, cluster: Declared) -> dict[str, ObservedMember]:
        """Returns every member that still has a ConfigMap, a volume claim or a pod."""
        kept, identity = retains(self._owner, cluster.spec), self._parts.authority.cluster()
        are_noted = self._parts.jobs.removal.is_as_declared(cluster.spec, identity)
        self._is_owned = are_noted and not misplaced(self._objects, self._owner, kept=kept)
        found: dict[str, Role] = {}
        for kind in ("ConfigMap", "PersistentVolumeClaim", "Pod"):
            for document in self._objects.of(kind, self._owner.namespace, self._owner.key):
                name, role = labels(document).get(naming.LABEL_MEMBER), labels(document).get(naming.LABEL_ROLE)
                if name is not None and role in set(Role):
                    found[name] = Role(role)
        members = {name: await self._member(name, role, cluster) for name, role in sorted(found.items())}
        for role in {*CLAIM_ROLES} & {*found.values()}:
            # The room that one pod has found says nothing about the next.
            if all(it.machine and not it.revision.endswith(_OTHER_POD) for it in members.values() if it.role is role):
                self._parts.accepted[role] = self._parts.template(cluster.spec, role)
                self._parts.former_pods.forget(role)
        return members

    async def _member(self, name: str, role: Role, cluster: Declared) -> ObservedMember:
        # No proof rests on the absence of a sleeping safekeeper's pod, and each confirmation would be a request.
        is_asleep, slept_on = name in self._asleep, self._asleep.get(name)
        pod = own(self._objects, self._owner, "Pod", name) if is_asleep else await self._get_confirmed("Pod", name)
        now = self._api.now()
        if pod is not None:
            pod = self.clocks.corrected(pod, now)
            # Even if its creation got no answer, the pod exists: only its exit can prove that the compute is not running.
            self._parts.unborn.discard(name)
            self._parts.image_volumes.observe(pod, now)
            pod = await self._pulls.corrected(pod, now)
        files = own(self._objects, self._owner, "ConfigMap", name)
        declared = self._parts.template(cluster.spec, role)
        is_on_node = role is Role.PAGE_SERVER and (declared.is_on_node if pod is None else not has_claim(pod))
        needs_claim = role in CLAIM_ROLES and not is_on_node
        claim = await self._get_confirmed("PersistentVolumeClaim", name) if needs_claim else None
        process = process_of(pod, now) if pod is not None else None
        if pod is None and role is Role.COMPUTE:
            process = self._parts.exits.get(name, now)
        if process is not None and role is Role.COMPUTE:
            process = await self._evictions.explained(process)
        former_pod, gives_way = "", False
        if role in CLAIM_ROLES and pod is not None:
            if node_of(pod):
                self._parts.former_pods.try_new_node(role, declared, self._nodes, now)
            former_pod, gives_way = self._parts.former_pods.observe(role, pod, declared, now)
        disk = process.uid if role is Role.COMPUTE and process is not None and process.running else ""
        if claim is not None and "deletionTimestamp" not in metadata(claim) and not is_left_over(claim, self._owner):
            disk = str(metadata(claim)["uid"])
            if role is Role.PAGE_SERVER and pod is not None and not gives_way and self._is_stuck(pod, claim, now):
                # Report no disk for a page server that cannot reach its volume, as after a drain: its cache counts as lost. A
                # safekeeper's volume holds the log, and is waited for.
                disk = ""
        has_failed = role is not Role.COMPUTE and pod is not None and is_over(pod, now)
        if is_on_node and pod is not None and not has_failed:
            # The disk goes with the pod, so the next pod needs the next generation.
            is_replaced = gives_way or waits_for_dead_node(pod, _NO_CLAIM, self._nodes.is_down, now)
            disk = "" if is_replaced else str(metadata(pod)["uid"])
        # A compute whose pod vanished without a reported exit may still be running on an unreachable node.
        is_lost = role is Role.COMPUTE and (
            process.abandoned if process is not None else name not in self._parts.unborn
        )
        is_alone = role is Role.COMPUTE and cluster.spec.compute.count == 1
        return ObservedMember(
            name=name,
            role=role,
            running=process.running and not has_failed if process is not None else is_lost,
            sighted=not is_lost,
            lost=is_lost,
            leaving=process is not None and process.leaving,
            cordoned=self._nodes.is_leaving(slept_on)
            if slept_on
            else pod is not None and node_of(pod) in self._nodes.cordoned,
            machine=node_of(pod) if pod is not None else "",
            zone=self._nodes.zone_of(node_of(pod)) if pod is not None else "",
            instance=process.instance if process is not None else "",
            running_ms=process.running_ms if process is not None else 0,
            ended_ms=process.ended_ms if process is not None else 0,
            quick_ends=process.quick_ends if process is not None else 0,
            exit=process.exit if process is not None else _VANISHED if is_lost else "",
            killed_for=process.killed_for if process is not None else "",
            revision=self._revision(pod, role, declared, now) if pod is not None else "",
            resize=resize_of(pod, declared, now) if pod is not None and is_at_work(pod) else None,
            requests=self._parts.requests.of(pod, declared, now) if role is Role.COMPUTE else None,
            digest=""
            if has_failed or (needs_claim and claim is None)
            else self._digest(name, role, files, claim, cluster.spec),
            labels=made_for(files, claim),
            disk=disk,
            disk_bytes=disk_bytes(claim) if claim is not None else 0,
            is_stray=pod is not None and is_stray(pod),
            has_other_image=role is Role.COMPUTE and pod is not None and _has_other_image(pod, declared, now),
            lacks_extensions=pod is not None and lacks_extensions(pod, declared),
            needs_other_room=is_alone and pod is not None and needs_other_room(pod, declared, cluster.spec, now),
            lacks_node_disk=pod is not None and lacks_node_disk(pod, declared, now),
            oversized_ms=oversized_ms(pod, now) if pod is not None else 0,
            gives_way=gives_way,
            former_pod=former_pod,
            is_unready=role is Role.POOLER and pod is not None and is_unready(pod, now),
            stays_small=claim is not None and stays_small(claim, declared.volume),
            size_refusal=annotations(claim).get(naming.ANNOTATION_REFUSAL, "") if claim is not None else "",
            start_problem=_trouble(process, claim, now),
        )

    def _is_stuck(self, pod: Object, claim: Object, now: datetime) -> bool:
        return is_stranded(pod, claim, now) or waits_for_dead_node(pod, claim, self._nodes.is_down, now)

    async def _get_confirmed(self, kind: str, name: str) -> Object | None:
        """Returns one of the lakebase's objects; a cache miss is confirmed with the API server. Raises: ApiFailed."""
        known = self._objects.get(kind, self._owner.namespace, name)
        if known is not None or (kind == "Pod" and self._parts.exits.get(name, self._api.now()) is not None):
            return known if known is None or is_ours(known, self._owner) else None
        found = await self._api.get(kind, self._owner.namespace, name)
        if found is None or not is_ours(found, self._owner):
            # Do not cache a foreign object: the watch would never report its deletion.
            return None
        self._objects.put(found)
        return found

    def _revision(self, pod: Object, role: Role, wanted: Template, now: datetime) -> str:
        """Returns the revision that a pod was started with, altered if its image or resources differ from the manifest's."""
        revision = annotations(pod).get(naming.ANNOTATION_REVISION, "")
        if not is_as_declared(pod, wanted, now):
            return revision + _OTHER_POD
        if role not in CLAIM_ROLES or role not in self._parts.accepted:
            self._parts.accepted[role] = wanted
        return revision

    def _digest(self, name: str, role: Role, files: Object | None, claim: Object | None, spec: ClusterSpec) -> str:
        """Returns the digest of a member's files; empty if any related object needs repair, so that all are applied again."""
        namespace, beside = self._owner.namespace, [("ConfigMap", name)]
        if role in KIND_OF:
            beside.append((KIND_OF[role], name))
        if ROLES[role].has_service:
            beside.append(("Service", name))
        if not self._owner.host:
            beside.append(("Secret", naming.authority(self._owner.name)))
        if files is None or not all(self._objects.is_in_place(kind, namespace, each) for kind, each in beside):
            return ""
        if claim is not None:
            volume = self._parts.template(spec, role).volume
            if is_smaller(claim, volume) or asks_for_too_much(claim, volume):
                return ""
        if self._parts.authority.is_due(name, self._parts.branch, hostnames_of(spec, role)) or not self._is_owned:
            return ""
        # The disruption budget depends on the number of voting safekeepers, which changes.
        if role is Role.SAFEKEEPER and not self._objects.has(self._budget):
            return ""
        # Network policies may have been enabled after the member was created.
        if not all(self._objects.has(policy) for policy in self._policies):
            return ""
        shared = shared_by(role, self._owner, spec, has_network_policies=self._parts.settings.has_network_policies)
        if not all(self._objects.has(hashed(document)) for document in shared):
            return ""
        return annotations(files).get(naming.ANNOTATION_DIGEST, "")

    # --- Endpoints -----------------------------------------------------------------------------------------------------

    async def _probe(self) -> bool:
        service = own(self._objects, self._owner, "Service", naming.read_write(self._owner.name))
        if service is None:
            raise CallFailed(CallProblem.REFUSED, "there is no read-write endpoint yet")
        address = cast("dict[str, str]", service["spec"])["clusterIP"]
        return await probe(address, PORTS[Port.POSTGRES])

    # --- Object storage --------------------------------------------------------------------------------------------------

    async def _describe(self, cluster: Declared, identity: str, is_known: bool, branch: str) -> Description:
        storage = cluster.spec.object_storage
        try:
            directory = self._parts.settings.directory / self._owner.uid
            variables = await environment(self._api, self._owner, storage, directory)
        except ApiFailed as error:
            return StoreAnswer.UNKNOWN, None, StorageTrouble(str(error), is_denied=error.reason == "NotFound")
        return await read_description(
            self._parts.settings.lakebase, storage.url, identity, variables, is_known=is_known, branch=branch
        )


@contextmanager
def _reading() -> Generator[None]:
    try:
        yield
    except (ApiFailed, ProgramFailed) as error:
        raise StatusUnreadable(f"the lakebase's objects cannot be read: {error}") from error


def _has_other_image(pod: Object, declared: Template, now: datetime) -> bool:
    """Whether a restart gives a compute another image. A webhook may change that of a pod that needs no restart, too."""
    wanted = compute_container(declared.overlay).get("image") or declared.image
    needs_restart = not is_as_declared(pod, declared, now) and resize_of(pod, declared, now) is None
    return needs_restart and compute_container(pod).get("image", wanted) != wanted


def _trouble(process: Process | None, claim: Object | None, now: datetime) -> str:
    """Returns why a member does not start. Adds the storage class of an unbound claim, which the scheduler's message omits."""
    message = process.trouble if process is not None else ""
    if claim is None:
        return message
    meta = metadata(claim)
    gone_at = meta.get("deletionTimestamp")
    if process is None and gone_at is not None and since(str(gone_at), now) > _DELETION_SECONDS:
        return (
            "its volume claim is being deleted, and does not go: another pod uses it, or a finalizer holds it. "
            f"`kubectl describe pvc {meta['name']} -n {meta['namespace']}` names both"
        )
    if _UNBOUND not in message:
        return message
    return f"{message} (storage class {cast('Object', claim['spec']).get('storageClassName', 'none')})"
