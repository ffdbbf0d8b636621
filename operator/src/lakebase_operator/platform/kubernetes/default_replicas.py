"""Writes `spec.compute.replicas` into a LakebaseCluster that leaves it out. This is the operator's only change of a spec.

The API server answers 500 for the `scale` of an object without that field, so no autoscaler would work. It cannot fill the field
in itself, because the default depends on `spec.size`.
"""

import asyncio
import logging
from typing import cast

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, key_of
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object

_log = logging.getLogger("lakebase.operator")

_WRITE_SECONDS = 1.0
"""A slow admission webhook must not delay a failover."""


class DefaultReplicas:
    """Fills the field in for one lakebase."""

    def __init__(self, api: Api) -> None:
        self._api = api
        # The generation for which a write has failed by more than a conflict. Another generation or operator tries again.
        self._given_up: object = None

    async def fill_in(self, found: Object, replicas: int) -> Object:
        """Returns the object as it is afterwards. replicas: the number in force."""
        compute = cast("dict[str, Object]", found["spec"]).get("compute") or {}
        if "replicas" in compute or metadata(found)["generation"] == self._given_up:
            return found
        try:
            async with asyncio.timeout(_WRITE_SECONDS):
                found = await self._merge(found, {}, {"spec": {"compute": {"replicas": replicas}}})
                # A default has no owner. Otherwise the user's first server-side apply of the field would be a conflict.
                entries = cast("list[Object]", metadata(found).get("managedFields") or [])
                others = [it for it in entries if it["manager"] != naming.MANAGER or it.get("subresource")]
                return await self._merge(found, {"managedFields": others}, {})
        except (ApiFailed, TimeoutError) as error:
            if not (isinstance(error, ApiFailed) and error.is_conflict):
                self._given_up = metadata(found)["generation"]
                _log.warning("the default of spec.compute.replicas was not written: %s", str(error) or "no answer")
            return found

    async def _merge(self, found: Object, meta: Object, changes: Object) -> Object:
        unchanged = {"resourceVersion": metadata(found)["resourceVersion"]}
        return await self._api.merge(*key_of(found), {**changes, "metadata": {**meta, **unchanged}})
