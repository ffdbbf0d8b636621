"""Keeps the computes' PodDisruptionBudget, which steps aside for a user's own: Kubernetes evicts no pod that has two.

No step of a plan does this: it must also happen while the plan is stuck, and a refusal must not count as a member's trouble.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.watch_cache import BUDGET, conditions, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.proxies import compute_budget
from lakebase_operator.resources.site import Role

_log = logging.getLogger("lakebase.operator")

ALONE_SECONDS_MAX = 300.0
"""The last ready compute keeps its budget this long, which is enough for a new node. Another one may never come."""
REFUSED_SECONDS = 300.0
_FAILED_SECONDS = 10.0
"""The pauses after a write that was refused, as by a quota, and after one that has failed otherwise."""
_WRITE_SECONDS = 1.0
"""A slow admission webhook must not delay a failover."""


class ComputeBudget:
    """The budget of one lakebase or branch."""

    def __init__(self, writer: ObjectWriter) -> None:
        self._writer = writer
        self._name = naming.compute_budget(writer.owner.name)
        # Since when this operator has seen fewer than two ready computes.
        self._alone_since: float | None = None
        self._retry_at = 0.0

    async def keep(self, spec: ClusterSpec, now: float) -> None:
        """Writes or deletes the budget if that is due. A paused lakebase gets none written. now: monotonic, in seconds."""
        is_wanted = self._is_wanted(spec, now)
        if now < self._retry_at:
            return
        try:
            async with asyncio.timeout(_WRITE_SECONDS):
                if not is_wanted:
                    await self._writer.delete(BUDGET, self._name)
                elif not spec.paused:
                    await self._writer.put(compute_budget(self._writer.owner))
        except (ApiFailed, CallRefused, TimeoutError) as error:
            is_refused = isinstance(error, CallRefused) or (isinstance(error, ApiFailed) and error.is_refusal)
            self._retry_at = now + (REFUSED_SECONDS if is_refused else _FAILED_SECONDS)
            _log.warning("cannot update the computes' PodDisruptionBudget: %s", str(error) or "no answer")

    def _is_wanted(self, spec: ClusterSpec, now: float) -> bool:
        """An only compute has no budget, which would keep it on its node for ever. Without pods, a budget raises alerts."""
        objects, owner = self._writer.objects, self._writer.owner
        pods = objects.of("Pod", owner.namespace, owner.key)
        computes = [it for it in pods if labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE]
        if sum(map(_is_ready, computes)) > 1:
            self._alone_since = None
        else:
            self._alone_since = now if self._alone_since is None else self._alone_since
            is_there = objects.get(BUDGET, owner.namespace, self._name) is not None
            if not (computes and is_there) or now - self._alone_since >= ALONE_SECONDS_MAX:
                return False

        def is_in_the_way(budget: Object) -> bool:
            if metadata(budget)["name"] == self._name:
                # The operator's own may have lost its labels, but then still has its owner.
                return is_kept(budget)
            return any(_selects(cast("Object | None", budget["selector"]), labels(pod)) for pod in computes)

        return spec.compute.count > 1 and not any(map(is_in_the_way, objects.of(BUDGET, owner.namespace, "")))


def _is_ready(pod: Object) -> bool:
    """Whether a budget counts the pod as available."""
    return conditions(pod).get("Ready", {}).get("status") == "True" and "deletionTimestamp" not in metadata(pod)


def _selects(selector: Object | None, pod: Mapping[str, str]) -> bool:
    """Whether a budget's selector matches a pod's labels. An empty one matches all pods, and an absent one none."""
    if selector is None:
        return False
    for rule in cast("list[Object]", selector.get("matchExpressions") or []):
        value, values = pod.get(str(rule["key"])), cast("list[str]", rule.get("values") or [])
        holds = {
            "In": value in values,
            "NotIn": value not in values,
            "Exists": value is not None,
            "DoesNotExist": value is None,
        }
        if not holds.get(str(rule["operator"])):
            return False
    return cast("dict[str, str]", selector.get("matchLabels") or {}).items() <= pod.items()
