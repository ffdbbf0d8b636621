"""`spec.size`: one word for requests, limits, disks and shards. `docs/guides/sizing.md` gives the reasons for the values.

A size is written out before the spec is validated, so no other code knows about it. A change of a value here restarts members
when the operator is upgraded.
"""

from collections.abc import Mapping
from contextlib import suppress
from enum import StrEnum
from typing import cast

from lakebase_operator.api.quantities import parse_quantity

_Fields = dict[str, object]


class LakebaseSize(StrEnum):
    """Sets the members' requests, limits and disks, one replica, and the shards, unless you write these fields. Unset: small
    requests, no limits, and each field's own default.
    """

    SMALL = "small"
    MEDIUM = "medium"
    LARGE = "large"


def _resources(cpu: str, memory: str, memory_limit: str) -> _Fields:
    # There is no limit on CPU: a throttled primary looks dead, and a throttled safekeeper delays commits.
    return {"requests": {"cpu": cpu, "memory": memory}, "limits": {"memory": memory_limit}}


SIZES: Mapping[LakebaseSize | None, Mapping[str, _Fields]] = {
    None: {
        "compute": {"replicas": 2, "cache": {"size": "10Gi"}},
        "safekeepers": {"storage": {"size": "20Gi"}},
        "pageServers": {"cache": {"size": "50Gi"}},
    },
    LakebaseSize.SMALL: {
        "compute": {
            "replicas": 1,
            "resources": _resources("100m", "256Mi", "1Gi"),
            "cache": {"size": "256Mi"},
            "walSize": "512Mi",
        },
        "safekeepers": {"resources": _resources("25m", "48Mi", "512Mi"), "storage": {"size": "5Gi"}},
        # Jobs get these resources, too, and a verification runs a whole lakebase within the limit.
        "pageServers": {
            "resources": _resources("50m", "128Mi", "1Gi"),
            "cache": {"size": "512Mi"},
            "cacheOnNode": True,
        },
    },
    LakebaseSize.MEDIUM: {
        "compute": {"replicas": 1, "resources": _resources("1", "4Gi", "4Gi"), "cache": {"size": "4Gi"}},
        "safekeepers": {"resources": _resources("100m", "256Mi", "1Gi"), "storage": {"size": "20Gi"}},
        "pageServers": {"resources": _resources("250m", "2Gi", "2Gi"), "cache": {"size": "50Gi"}},
    },
    LakebaseSize.LARGE: {
        "compute": {"replicas": 1, "resources": _resources("4", "16Gi", "16Gi"), "cache": {"size": "10Gi"}},
        "safekeepers": {"resources": _resources("500m", "1Gi", "1Gi"), "storage": {"size": "50Gi"}},
        "pageServers": {
            "resources": _resources("500m", "2Gi", "2Gi"),
            "cache": {"size": "100Gi"},
            "autoscale": {"min": 2, "max": 64},
        },
    },
}
"""The fields that each size sets, as a manifest writes them. None: the defaults that the API server must not fill in, since
they would override a size.
"""


def written_out(spec: _Fields) -> _Fields:
    """Returns an unchecked spec with the fields of its size. Mistakes are left for the validation."""
    size = spec.get("size")
    if size is not None and size not in tuple(LakebaseSize):
        return spec
    found = dict(spec)
    for name, preset in SIZES[cast("LakebaseSize | None", size)].items():
        written = spec.get(name)
        if isinstance(written, dict):
            section = _fields(spec, name)
            found[name] = _merged(_fitted(preset, section), section)
        elif written is None and size is not None:
            found[name] = preset
    return found


def _fitted(preset: _Fields, written: _Fields) -> _Fields:
    """Returns a section of a size without the values that contradict what is written."""
    found = dict(preset)
    if _fields(written, "cache"):
        # A cache of another size or class gets a volume: the node's disk may have no room for it.
        found.pop("cacheOnNode", None)
    if "shards" in written or "autoscale" in written:
        found.pop("autoscale", None)
    if "resources" not in preset:
        return found
    requests, limits = (_fields(_fields(preset, "resources"), kind) for kind in ("requests", "limits"))
    own_requests, own_limits = (_fields(_fields(written, "resources"), kind) for kind in ("requests", "limits"))
    for name in ("cpu", "memory"):
        if name in _fields(written, "autoscale"):
            del requests[name]
            limits.pop(name, None)
        elif _exceeds(requests[name], own_limits.get(name)):
            requests[name] = own_limits[name]
        elif _exceeds(own_requests.get(name), limits.get(name)):
            limits[name] = own_requests[name]
    return found | {"resources": {"requests": requests, "limits": limits}}


def _exceeds(request: object, limit: object) -> bool:
    """False if either is missing, or no quantity."""
    with suppress(ValueError):
        return parse_quantity(str(request)) > parse_quantity(str(limit))
    return False


def _fields(holder: _Fields, name: str) -> _Fields:
    """Returns a copy of an object in `holder` without its nulls; empty if there is no such object."""
    value = holder.get(name)
    return {key: it for key, it in cast("_Fields", value).items() if it is not None} if isinstance(value, dict) else {}


def _merged(preset: _Fields, written: _Fields) -> _Fields:
    inner = {
        name: _merged(_fields(preset, name), _fields(written, name))
        for name in preset
        if isinstance(preset[name], dict) and isinstance(written.get(name), dict)
    }
    return preset | written | inner
