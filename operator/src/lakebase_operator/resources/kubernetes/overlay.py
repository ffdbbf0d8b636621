"""Merges a user's overlay into the operator's pods. An overlay can add and override values, but removes none."""

from collections.abc import Mapping
from typing import cast

from lakebase_operator.api.quantities import shortest
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role

_QUANTITIES = ("requests", "limits", "sizeLimit", "divisor")
"""Fields of a pod that are a quantity, or a map of quantities."""


def overlaid(pod: Object, patch: Mapping[str, object]) -> Object:
    """Returns the pod with the patch merged into it.

    Objects are merged key by key, and lists by the names of their entries (containers, volumes, variables). Entries without a
    name are appended, and other values replace the operator's. The operator's labels stay, because it finds members by them.
    """
    if not patch:
        return pod
    found = merged(pod, patch)
    own, combined = (cast("Object", document["metadata"]) for document in (pod, found))
    labels = {**cast("Object", combined["labels"]), **cast("Object", own["labels"])}
    return {**found, "metadata": {**combined, "labels": labels}}


def merged(base: Object, patch: Mapping[str, object]) -> Object:
    """Returns an object, or a part of one, with the patch merged into it. Unlike in `overlaid`, the patch may replace any
    label.
    """
    return cast("Object", _merged(base, patch))


def with_shortest_quantities(patch: object, *, is_quantity: bool = False) -> object:
    """Returns the patch with each quantity in its shortest spelling. is_quantity: `patch` itself is a quantity."""
    if isinstance(patch, Mapping):
        parts = cast("Mapping[str, object]", patch).items()
        return {
            key: with_shortest_quantities(part, is_quantity=is_quantity or key in _QUANTITIES) for key, part in parts
        }
    if isinstance(patch, list):
        return [with_shortest_quantities(part) for part in cast("list[object]", patch)]
    return shortest(str(patch)) if is_quantity else patch


def sets_memory(patch: Mapping[str, object]) -> bool:
    """Whether an overlay, which may be malformed, requests or limits the memory or the huge pages of the compute's container."""
    resources = str(compute_container(patch).get("resources"))
    return "memory" in resources or "hugepages-" in resources


def priority_class(pod: Mapping[str, object]) -> str:
    """Returns the priority class of a pod or of an overlay, which may be malformed; empty if there is none."""
    spec = pod.get("spec")
    return str(cast("Object", spec).get("priorityClassName") or "") if isinstance(spec, dict) else ""


def compute_container(pod: Mapping[str, object]) -> Object:
    """Returns the compute's container in a pod or in an overlay, which may be malformed; empty if there is none."""
    return named_container(pod, Role.COMPUTE)


def named_container(pod: Mapping[str, object], name: str) -> Object:
    """Like `compute_container`, for any container."""
    spec = pod.get("spec")
    listed = cast("Object", spec).get("containers") if isinstance(spec, dict) else None
    entries = cast("list[object]", listed) if isinstance(listed, list) else []
    containers = [cast("Object", each) for each in entries if isinstance(each, dict)]
    return next((each for each in containers if each.get("name") == name), Object())


def _merged(base: object, patch: object) -> object:
    if isinstance(base, dict) and isinstance(patch, Mapping):
        present, added = cast("Object", base), cast("Mapping[str, object]", patch)
        return {**present, **{key: _merged(present.get(key), value) for key, value in added.items()}}
    if isinstance(base, list) and isinstance(patch, list):
        return _joined(cast("list[object]", base), cast("list[object]", patch))
    return patch


def _joined(base: list[object], patch: list[object]) -> list[object]:
    added = {name: entry for entry in patch if (name := _name(entry))}
    present = [_merged(entry, added.pop(_name(entry))) if _name(entry) in added else entry for entry in base]
    return [*present, *(entry for entry in patch if not _name(entry) or _name(entry) in added)]


def _name(entry: object) -> str:
    return str(cast("Object", entry).get("name", "")) if isinstance(entry, dict) else ""
