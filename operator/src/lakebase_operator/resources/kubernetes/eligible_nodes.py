"""Which nodes admit a pod, by its node selector, required node affinity and tolerations.

Knows nothing about free CPU, memory or volumes: the scheduler has the last word.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import cast

from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import NODES, ZONE

_MOUNTS_IMAGES_FROM = {"v": (1, 33), "containerd://": (2, 1), "cri-o://": (1, 34)}
"""The first versions of the kubelet and of runtimes whose image volumes are trusted. Early ones forbade running their files."""


@dataclass(frozen=True)
class Node:
    """What decides whether a node takes a pod."""

    name: str
    labels: Mapping[str, str]
    taints: tuple[Object, ...]
    """Those that keep pods away."""
    is_open: bool
    """The node is ready, and not cordoned."""
    mounts_images: bool = False
    """Its kubelet and its runtime are new enough for image volumes."""
    created: str = ""
    """Its `creationTimestamp`. Those of one API server compare as text."""

    @property
    def zone(self) -> str:
        """The node's zone; empty if it has none."""
        return self.labels.get(ZONE, "")


def node_from(document: Object) -> Node:
    """Reads a Node of the API server."""
    meta, spec = _part(document, "metadata"), _part(document, "spec")
    conditions = _entries(_part(document, "status"), "conditions")
    is_ready = any((it["type"], it["status"]) == ("Ready", "True") for it in conditions)
    taints = tuple(it for it in _entries(spec, "taints") if it["effect"] != "PreferNoSchedule")
    labels = cast("dict[str, str]", _part(meta, "labels"))
    versions = _part(document, "status", "nodeInfo")
    mounts_images = all(_is_new_enough(str(versions.get(it))) for it in ("kubeletVersion", "containerRuntimeVersion"))
    is_open = is_ready and not spec.get("unschedulable")
    return Node(str(meta["name"]), labels, taints, is_open, mounts_images, str(meta.get("creationTimestamp", "")))


def _is_new_enough(version: str) -> bool:
    found = re.match(r"(v|[-a-z]+://)v?([0-9]+)\.([0-9]+)", version)
    return found is not None and (int(found[2]), int(found[3])) >= _MOUNTS_IMAGES_FROM.get(found[1], (1 << 32, 0))


def admits(node: Node, overlay: Mapping[str, object]) -> bool:
    """Whether the node takes a new pod of a role with this overlay. Parts of the overlay that are malformed do not count."""
    spec = _part(overlay, "spec")
    selector = {**NODES, **_part(spec, "nodeSelector")}
    required = _part(spec, "affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution")
    tolerations = _entries(spec, "tolerations")
    return (
        node.is_open
        and all(node.labels.get(key) == value for key, value in selector.items())
        and (not required or any(_matches(node, term) for term in _entries(required, "nodeSelectorTerms")))
        and all(any(_tolerates(it, taint) for it in tolerations) for taint in node.taints)
    )


def _matches(node: Node, term: Object) -> bool:
    results = [_holds(it, node.labels) for it in _entries(term, "matchExpressions")]
    results += [_holds(it, {"metadata.name": node.name}) for it in _entries(term, "matchFields")]
    return bool(results) and all(results)


def _holds(requirement: Object, labels: Mapping[str, str]) -> bool:
    value, listed = labels.get(str(requirement.get("key"))), requirement.get("values")
    values = [str(it) for it in cast("list[object]", listed)] if isinstance(listed, list) else []
    match requirement.get("operator"):
        case "In" | "NotIn" as operator:
            return (value in values) == (operator == "In")
        case "Exists" | "DoesNotExist" as operator:
            return (value is not None) == (operator == "Exists")
        case "Gt" | "Lt" as operator if value and values and value.isdecimal() and values[0].isdecimal():
            return int(value) > int(values[0]) if operator == "Gt" else int(value) < int(values[0])
        case _:
            return False


def _tolerates(toleration: Object, taint: Object) -> bool:
    is_about = all(toleration.get(part) in (None, "", taint[part]) for part in ("key", "effect"))
    return is_about and (
        toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get("value", "")
    )


def _part(document: Mapping[str, object], *path: str) -> Object:
    found = document.get(path[0])
    inner = cast("Object", found) if isinstance(found, dict) else {}
    return _part(inner, *path[1:]) if path[1:] else inner


def _entries(document: Object, name: str) -> list[Object]:
    found = document.get(name)
    listed = cast("list[object]", found) if isinstance(found, list) else []
    return [cast("Object", it) for it in listed if isinstance(it, dict)]
