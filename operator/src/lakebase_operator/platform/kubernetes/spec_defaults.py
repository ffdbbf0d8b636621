"""Writes the defaults that depend on `spec.size` into a LakebaseCluster. This is the operator's only change of a spec.

The API server cannot choose a default by another field, and a default that it filled in would override every size. Yet scripts
read and patch these fields, and the API server answers 500 for the `scale` of an object without `compute.replicas`. So a manifest
without a size gets all that released CRDs gave it. One with a size gets only `compute.replicas`, which all sizes have in common.
"""

import asyncio
import logging
import math
from collections.abc import Mapping
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.size import SIZES, LakebaseSize
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, key_of
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object

_log = logging.getLogger("lakebase.operator")

_MANAGER = f"{naming.MANAGER}-defaults"
"""`kubectl lakebase` writes under the operator's name, and must keep its fields."""
_WRITE_SECONDS = 1.0
"""A slow admission webhook must not delay a failover."""
RETRY_SECONDS = 60.0
"""The pause after a failure other than a conflict."""


class SpecDefaults:
    """Fills the fields in for one lakebase."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._failed_at = -math.inf
        self._failure = ""

    async def fill_in(self, found: Object, now: float) -> Object:
        """Returns the object, whose spec must be valid, as it is afterwards. now: monotonic seconds."""
        if now - self._failed_at < RETRY_SECONDS:
            return found
        try:
            async with asyncio.timeout(_WRITE_SECONDS):
                if missing := _missing_defaults(cast("Object", found["spec"])):
                    found = await self._merge(found, {}, {"spec": missing})
                # A default has no owner. Otherwise the user's first server-side apply of another value would be a conflict.
                entries = cast("list[Object]", metadata(found).get("managedFields") or [])
                others = [it for it in entries if it.get("manager") != _MANAGER]
                if others != entries:
                    found = await self._merge(found, {"managedFields": others}, {})
        except (ApiFailed, TimeoutError) as error:
            if not (isinstance(error, ApiFailed) and error.is_conflict):
                if (failure := str(error) or "no answer") != self._failure:
                    _log.warning("the defaults of the spec were not written: %s", failure)
                self._failed_at, self._failure = now, failure
        return found

    async def _merge(self, found: Object, meta: Object, changes: Object) -> Object:
        unchanged = {"resourceVersion": metadata(found)["resourceVersion"]}
        return await self._api.merge(*key_of(found), {**changes, "metadata": {**meta, **unchanged}}, manager=_MANAGER)


def _missing_defaults(spec: Object) -> Object:
    size = cast("LakebaseSize | None", spec.get("size"))
    defaults = SIZES[None] if size is None else {"compute": {"replicas": SIZES[size]["compute"]["replicas"]}}
    return _not_in(spec, defaults)


def _not_in(written: Object, defaults: Mapping[str, object]) -> Object:
    found: Object = {}
    for name, default in defaults.items():
        if written.get(name) is None:
            found[name] = default
        elif isinstance(default, dict) and (inner := _not_in(cast("Object", written[name]), cast("Object", default))):
            found[name] = inner
    return found
