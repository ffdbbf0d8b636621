"""What a compute's pod needs of a node: whether its next pod needs more, and whether it could do with less disk."""

import re
from collections.abc import Iterable
from copy import deepcopy
from dataclasses import replace
from datetime import datetime
from fractions import Fraction
from typing import Any, cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.platform.kubernetes.pod_status import container_of, node_of, why_unscheduled
from lakebase_operator.platform.kubernetes.resize import differs_at_most_in_resources
from lakebase_operator.platform.kubernetes.watch_cache import labels
from lakebase_operator.resources.disk_budgets import disk_budgets
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.overlay import compute_container, priority_class
from lakebase_operator.resources.kubernetes.pod import resources
from lakebase_operator.resources.kubernetes.quota import disk_limit
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Role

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
    next_container: Object = {"resources": resources(declared.resources)}
    wanted = _quantities(next_container, "limits") | _quantities(next_container, "requests")
    return any(present.get(name, 0) < amount for name, amount in wanted.items()) or _needs_more_disk(pod, spec)


def without_preemption(trial: Object, pods: Iterable[Object]) -> Object:
    """Keeps a pod that tries another priority class off the nodes of the lakebase's computes, which it could preempt there.

    Its class decides its `preemptionPolicy`. Safekeepers and page servers have got the class before it.
    """
    name = priority_class(trial)
    computes = (it for it in pods if labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE)
    nodes = sorted({node_of(it) for it in computes if priority_class(it) != name} - {""})
    if not name or not nodes:
        return trial
    trial = deepcopy(trial)
    required = cast("dict[str, Any]", trial["spec"])
    for key in ("affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution"):
        required = required.setdefault(key, {})
    # A node must meet one of the terms, and all of that term's requirements. A requirement on a field takes one value.
    for term in required.setdefault("nodeSelectorTerms", [{}]):
        term.setdefault("matchFields", []).extend(
            {"key": "metadata.name", "operator": "NotIn", "values": [node]} for node in nodes
        )
    return trial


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
    found = cast("dict[str, dict[str, object]]", holder.get("resources") or {}).get(kind, {})
    return {name: parse_quantity(str(text)) for name, text in found.items()}
