"""Keeps the computes' PodDisruptionBudget, which steps aside for a user's own: Kubernetes evicts no pod that has two.

If the user's budget would let a drain take all computes, as `maxUnavailable: 1` does with two, that rule is the only protection
left. The operator's budget then *holds* one ready compute, by selecting only that. The refusal has the status 500, at which
`kubectl drain` gives up, so a compute is held only while no other node has a ready one.

No step of a plan does this: it must also happen while the plan is stuck, and a refusal must not count as a member's trouble.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.model import Event
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.pod_status import node_of
from lakebase_operator.platform.kubernetes.users_budgets import is_waiver, keeps_a_compute, selected_pods, selects
from lakebase_operator.platform.kubernetes.watch_cache import BUDGET, conditions, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.proxies import compute_budget
from lakebase_operator.resources.site import Role

_log = logging.getLogger("lakebase.operator")

ALONE_SECONDS_MAX = 300.0
"""The last ready compute keeps its budget this long, which is enough for a new node. Another one may never come."""
_UNSAFE = "BudgetUnsafe"
_WARNING_SECONDS = 3600.0
"""Kubernetes keeps an event for an hour."""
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
        self._has_seen_two = False
        self._warned_at = -math.inf
        self.record: Callable[[Event], None] = lambda _: None
        """Posts an event."""

    async def keep(self, spec: ClusterSpec, now: float) -> None:
        """Writes or deletes the budget if that is due. A paused lakebase gets none written. now: monotonic, in seconds."""
        wanted = self._wanted(spec, now)
        if now < self._retry_at:
            return
        try:
            async with asyncio.timeout(_WRITE_SECONDS):
                if wanted is None:
                    await self._writer.delete(BUDGET, self._name)
                elif not spec.paused:
                    await self._writer.put(wanted)
        except (ApiFailed, CallRefused, TimeoutError) as error:
            is_refused = isinstance(error, CallRefused) or (isinstance(error, ApiFailed) and error.is_refusal)
            self._retry_at = now + (REFUSED_SECONDS if is_refused else _FAILED_SECONDS)
            _log.warning("cannot update the computes' PodDisruptionBudget: %s", str(error) or "no answer")

    def _wanted(self, spec: ClusterSpec, now: float) -> Object | None:
        """An only compute has no budget, which would keep it on its node for ever. Without pods, a budget raises alerts."""
        objects, owner = self._writer.objects, self._writer.owner
        pods, present = objects.of("Pod", owner.namespace, owner.key), objects.get(BUDGET, owner.namespace, self._name)
        computes = [it for it in pods if labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE]
        ready = [it for it in computes if _is_ready(it)]
        if len(ready) > 1:
            self._alone_since, self._has_seen_two = None, True
        else:
            self._alone_since = now if self._alone_since is None else self._alone_since
            self._has_seen_two = self._has_seen_two and bool(computes)
            if not (computes and (present or self._has_seen_two)) or now - self._alone_since >= ALONE_SECONDS_MAX:
                return None
        # The operator's own may have lost its labels, but then still has its owner.
        if spec.compute.count <= 1 or (present is not None and is_kept(present)):
            return None
        of_users = [
            budget
            for budget in objects.of(BUDGET, owner.namespace, "")
            if _name(budget) != self._name and any(selects(budget, pod) for pod in computes)
        ]
        if not of_users:
            return compute_budget(owner)
        # A paused lakebase gets no compute on another node, so the hold would never end.
        if spec.paused or not ready or any(is_waiver(it) or self._suffices(it, spec, computes) for it in of_users):
            return None
        self._warn(_name(of_users[0]), now)
        if len({*map(node_of, ready)}) > 1:
            return None
        # The hold stays where it is: the other compute may be being evicted just now.
        held = [pod for pod in ready if present is not None and selects(present, pod)]
        return compute_budget(owner, min(map(_name, held or ready)))

    def _suffices(self, budget: Object, spec: ClusterSpec, computes: Sequence[Object]) -> bool:
        selected = {*map(_name, selected_pods(budget, self._writer.objects, self._writer.owner))}
        return keeps_a_compute(budget, spec.compute.replicas, len(selected.difference(map(_name, computes))))

    def _warn(self, budget: str, now: float) -> None:
        if now - self._warned_at >= _WARNING_SECONDS:
            self._warned_at = now
            text = (
                f"PodDisruptionBudget {budget} would let drains take all computes at once: select only this lakebase's "
                "computes, and write a whole number as minAvailable, or delete the budget"
            )
            _log.warning("%s: %s", _UNSAFE, text)
            self.record(Event(_UNSAFE, text, warning=True))


def _name(found: Object) -> str:
    return str(metadata(found)["name"])


def _is_ready(pod: Object) -> bool:
    """Whether a budget counts the pod as available."""
    return conditions(pod).get("Ready", {}).get("status") == "True" and "deletionTimestamp" not in metadata(pod)
