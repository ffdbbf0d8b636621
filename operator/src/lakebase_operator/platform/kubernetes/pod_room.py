"""What a member's pod needs of a node: whether its next pod needs more, the pods that try that, and pods with less disk."""

import re
from collections.abc import Iterable, Mapping
from copy import deepcopy
from dataclasses import replace
from datetime import datetime
from fractions import Fraction
from math import ceil
from typing import Any, cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.platform.kubernetes.pod_status import container_of, node_of, why_unscheduled
from lakebase_operator.platform.kubernetes.resize import differs_at_most_in_resources
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata
from lakebase_operator.resources.disk_budgets import disk_budgets
from lakebase_operator.resources.kubernetes.job import mesh_opt_outs
from lakebase_operator.resources.kubernetes.meta import Object, Owner, new_object
from lakebase_operator.resources.kubernetes.meta import metadata as new_metadata
from lakebase_operator.resources.kubernetes.overlay import compute_container, merged, named_container, priority_class
from lakebase_operator.resources.kubernetes.pod import resources
from lakebase_operator.resources.kubernetes.quota import disk_limit
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Role

TRIAL = "trial"
"""The role of `trial_pods`."""
_PLACEMENT = (
    *("affinity", "nodeName", "nodeSelector", "tolerations", "topologySpreadConstraints"),
    *("runtimeClassName", "schedulerName", "schedulingGates"),
    *("automountServiceAccountToken", "enableServiceLinks", "imagePullSecrets", "securityContext"),
)
"""The fields of a pod that decide about its node, and those that it needs to be admitted."""
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_DISK = "ephemeral-storage"
_TAG = re.compile(r":[^:/]*$")
_NO_DISK_SECONDS = 15.0
"""How long a pod waits for a node with room for all budgets of its disk. The pod that it replaces is gone by then."""


def needs_other_room(pod: Object, declared: Template, spec: ClusterSpec, now: datetime) -> bool:
    """Whether the next pod of a compute might not fit where this one runs. Any change of the overlay counts."""
    container = compute_container(pod)
    images = _possibly_declared(str(container.get("image", "")), declared.image)
    if not any(differs_at_most_in_resources(pod, replace(declared, image=each), now) for each in images):
        return True
    if overlaid := cast("dict[str, Object | None]", compute_container(declared.overlay).get("resources")):
        # With such an overlay, only a pod with the same CPU and memory gets here.
        return _DISK not in (overlaid.get("requests") or {}) and _needs_more_disk(pod, spec)
    # A resize that the node has no room for is in the pod's spec, but not in its status.
    present = _quantities(container, "requests") | _quantities(container_of(pod), "requests")
    return bool(_beyond({"resources": resources(declared.resources)}, present)) or _needs_more_disk(pod, spec)


def more_requested(following: Object, live: Object | None) -> dict[str, Fraction]:
    """Returns what the containers of a member's next pod request beyond those of its present one, if it has one."""
    found: dict[str, Fraction] = {}
    for container in cast("dict[str, list[Object]]", following["spec"])["containers"]:
        present = _quantities(named_container(live or {}, str(container["name"])), "requests")
        found |= {name: found.get(name, 0) + amount for name, amount in _beyond(container, present).items()}
    return found


def trial_pods(following: Object, live: Object, owner: Owner, key: str) -> tuple[Object, Object]:
    """Returns two pods that ask the scheduler about the next pod of a page server or a safekeeper, and run nothing.

    The first fits if that pod would fit in place of the present one, and the second if it would fit anywhere beside it.
    """
    name, spec = str(metadata(live)["name"]), cast("dict[str, Any]", deepcopy(following["spec"]))
    # The member's own pod will have gone, so it keeps no other away.
    others = {"key": naming.LABEL_MEMBER, "operator": "NotIn", "values": [name]}
    apart: dict[str, Any] = cast("dict[str, Any]", spec.get("affinity") or {}).get("podAntiAffinity") or {}
    rules: list[dict[str, Any]] = [*(apart.get(_REQUIRED) or ()), *(spec.get("topologySpreadConstraints") or ())]
    for rule in rules:
        if (selector := rule.get("labelSelector")) is not None:
            selector["matchExpressions"] = [*(selector.get("matchExpressions") or ()), others]
    member: Object = spec["containers"][0]

    def trial(place: str, more: Mapping[str, Fraction], volumes: list[Object]) -> Object:
        limits = cast("dict[str, Object]", member.get("resources") or {}).get("limits") or {}
        # Without a request, Kubernetes would take the limit, or the default of a LimitRange.
        requests = {it: f"{ceil(1000 * more.get(it, 0))}m" for it in ("cpu", "memory", *limits, *more)}
        container: Object = {"name": TRIAL, "command": ["true"], "resources": {"requests": requests, "limits": limits}}
        container |= {it: member[it] for it in ("image", "securityContext")}
        placed = {it: spec[it] for it in _PLACEMENT if it in spec}
        # With a higher class than the member has now, it could preempt the member.
        placed |= {"priorityClassName": rank} if (rank := priority_class(live)) else {}
        placed |= {"restartPolicy": "Never", "containers": [container], "volumes": volumes}
        # The member's labels would lead Services, budgets and other pods' rules to it.
        notes = {naming.ANNOTATION_REVISION: key}
        meta = new_metadata(owner, f"{name}-{TRIAL}-{place}", role=TRIAL, annotations=notes)
        return merged(new_object("Pod", meta, spec=placed), mesh_opt_outs(following))

    # A page server gets a new volume where its pod fits. The scheduler also counts a volume that no container mounts.
    is_tied = labels(live).get(naming.LABEL_ROLE) == Role.SAFEKEEPER
    claims = [it for it in spec["volumes"] if is_tied and it["name"] == "data"]
    here = _restricted(trial("here", more_requested(following, live), []), "In", [node_of(live)])
    return here, trial("anywhere", more_requested(following, None), claims)


def without_preemption(trial: Object, pods: Iterable[Object]) -> Object:
    """Keeps a pod that tries another priority class off the nodes of the lakebase's computes, which it could preempt there.

    Its class decides its `preemptionPolicy`. Safekeepers and page servers have got the class before it.
    """
    name = priority_class(trial)
    computes = (it for it in pods if labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE)
    nodes = sorted({node_of(it) for it in computes if priority_class(it) != name} - {""})
    return _restricted(trial, "NotIn", nodes) if name and nodes else trial


def lacks_node_disk(pod: Object, declared: Template, now: datetime) -> bool:
    """Whether no node has room for the disk that a pod requests, and the pod requests more than its cache."""
    if f"Insufficient {_DISK}" not in why_unscheduled(pod, _NO_DISK_SECONDS, now):
        return False
    requested = _quantities(compute_container(pod), "requests").get(_DISK, 0)
    # The request of an overlay would be the next pod's again.
    return requested > declared.volume.size and _DISK not in str(compute_container(declared.overlay))


def with_less(manifest: Manifest, used: Template, refusal: str) -> Manifest | None:
    """Returns the manifest for smaller requests, if the API server has refused a compute's pod, and there are any."""
    if _DISK in refusal and ROLES[manifest.role].runs_postgres:
        more = min(0, (disk_limit(refusal) or used.volume.size) - used.volume.size)
        if more < manifest.more_disk_bytes:
            return replace(manifest, more_disk_bytes=more)
    return replace(manifest, requests=None) if manifest.requests else None


def _restricted(trial: Object, operator: str, nodes: Iterable[str]) -> Object:
    """Returns the pod with a further requirement on the name of its node. operator: `In` for one node, or `NotIn`."""
    trial = deepcopy(trial)
    required = cast("dict[str, Any]", trial["spec"])
    for key in ("affinity", "nodeAffinity", _REQUIRED):
        required[key] = required.get(key) or {}
        required = required[key]
    # A node must meet one of the terms, and all of that term's requirements. A requirement on a field takes one value.
    for term in required.setdefault("nodeSelectorTerms", [{}]):
        term.setdefault("matchFields", []).extend(
            {"key": "metadata.name", "operator": operator, "values": [node]} for node in nodes
        )
    return trial


def _beyond(container: Object, present: Mapping[str, Fraction]) -> dict[str, Fraction]:
    """Returns by how much a new container's requests exceed these. A limit without a request is the request, too."""
    wanted = _quantities(container, "limits") | _quantities(container, "requests")
    return {name: amount - present.get(name, 0) for name, amount in wanted.items() if amount > present.get(name, 0)}


def _possibly_declared(running: str, declared: str) -> set[str]:
    """The images that a pod may have been made with. A webhook that sends pods to a mirror keeps their tags."""
    repository, tag = _TAG.sub("", declared.partition("@")[0]), _TAG.search(running.partition("@")[0])
    return {declared, running, repository + (tag[0] if tag else "")}


def _needs_more_disk(pod: Object, spec: ClusterSpec) -> bool:
    cache, container = spec.compute.cache, compute_container(pod)
    wanted = (
        cache.size + disk_budgets(spec.compute, spec.postgres.parameters, spec.safekeepers.storage.size).total_bytes
    )
    if cache.storage_class:
        volumes = cast("dict[str, list[dict[str, dict[str, dict[str, Object]]]]]", pod["spec"]).get("volumes", [])
        claims = [it["ephemeral"]["volumeClaimTemplate"]["spec"] for it in volumes if "ephemeral" in it]
        return not claims or _quantities(claims[0], "requests")["storage"] < wanted
    present = _quantities(container, "requests").get(_DISK, 0)
    # A pod that has got only its cache, or all that its limit allows, is followed by one that gives way as well.
    return present < wanted and present not in (cache.size, _quantities(container, "limits").get(_DISK))


def _quantities(holder: Object, kind: str) -> dict[str, Fraction]:
    """Returns the `requests` or `limits` of a container or a claim."""
    found = cast("dict[str, dict[str, object]]", holder.get("resources") or {}).get(kind) or {}
    return {name: parse_quantity(str(text)) for name, text in found.items()}
