"""Reads the API server's refusals of a pod: whether a ResourceQuota admits it once the pod that it replaces is gone, and how
much disk a LimitRange allows.
"""

import re
from fractions import Fraction
from typing import cast

from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.resources.kubernetes.meta import Object

_EXCEEDED = re.compile(r"exceeded quota: \S+, requested: (\S+), used: (\S+), limited: (\S+)")
_DISK_LIMIT = re.compile(
    r"less than or equal to ephemeral-storage limit of ([0-9]+(?:[KMGTPE]i|[kMGTPE]|e[0-9]{1,2})?)"
)


def disk_limit(refusal: str) -> int | None:
    """Returns the container's limit on the node's disk, if the API server has refused a request above it."""
    found = _DISK_LIMIT.search(refusal)
    return int(parse_quantity(found[1])) if found else None


def has_room_without(refusal: str, pod: Object) -> bool:
    """Returns whether `refusal`, a message of the API server, is about a quota that has enough room once this pod is gone."""
    exceeded = _EXCEEDED.search(refusal)
    if exceeded is None:
        return False
    try:
        requested, used, limited = (_quantities(text) for text in exceeded.groups())
        return all(used[name] - _used_by(pod, name) + more <= limited[name] for name, more in requested.items())
    except KeyError, ValueError:
        # The refusal is not in the known form, which a later API server may change: assume that the quota has no room.
        return False


def _quantities(text: str) -> dict[str, Fraction]:
    """Reads `requests.cpu=2,pods=1`."""
    return {name: parse_quantity(value) for name, _, value in (each.partition("=") for each in text.split(","))}


def _used_by(pod: Object, name: str) -> Fraction:
    """Returns how much of a quota's resource a pod uses. `cpu` means `requests.cpu`; for a count of pods the result is 1."""
    kind, _, resource = name.partition(".") if name.startswith(("requests.", "limits.")) else ("requests", "", name)
    containers = cast("list[dict[str, dict[str, dict[str, str]]]]", cast("Object", pod["spec"])["containers"])
    asked = [each.get("resources", {}).get(kind, {}).get(resource) for each in containers]
    found = [parse_quantity(each) for each in asked if each is not None]
    return sum(found, Fraction()) if found else Fraction("pods" in name)
