"""Keeps the computes' PodDisruptionBudget, which steps aside for a user's own: Kubernetes evicts no pod that has two.

If the user's has `maxUnavailable` or a percentage, the computes get a ComputeSet, which counts them all (`compute_set.py`).

No step of a plan does this: it must also happen while the plan is stuck, and a refusal must not count as a member's trouble.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.model import Event
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.compute_set import ComputeSet
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.users_budgets import (
    counts_by_scale,
    is_waiver,
    keeps_a_compute,
    selected_pods,
    selects,
)
from lakebase_operator.platform.kubernetes.watch_cache import BUDGET, conditions, labels, metadata
from lakebase_operator.resources.kubernetes.meta import COMPUTE_SET, Object
from lakebase_operator.resources.kubernetes.proxies import compute_budget
from lakebase_operator.resources.site import Role
from lakebase_operator.tasks import Background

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
"""How long a round waits for the writes, which then go on beside it: a slow admission webhook must not delay a failover."""


class ComputeBudget(Background):
    """The budget of one lakebase or branch."""

    def __init__(self, writer: ObjectWriter) -> None:
        self._writer = writer
        self._name = naming.compute_budget(writer.owner.name)
        # Since when this operator has seen fewer than two ready computes.
        self._alone_since: float | None = None
        # By kind: a set that is refused must not keep the budget away.
        self._retry_at: dict[str, float] = {}
        self._has_seen_two = False
        self._set = ComputeSet(writer)
        self._warned_at = -math.inf
        self.record: Callable[[Event], None] = lambda _: None
        """Posts an event."""

    async def keep(self, spec: ClusterSpec, now: float) -> None:
        """Writes or deletes the budget and the set if that is due. A paused lakebase gets none written. now: monotonic."""
        objects, owner = self._writer.objects, self._writer.owner
        pods, present = objects.of("Pod", owner.namespace, owner.key), objects.get(BUDGET, owner.namespace, self._name)
        computes = [it for it in pods if labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE]
        # The operator's own may have lost its labels, but then still has its owner.
        has_own = present is not None and not is_kept(present)
        of_users = [
            budget
            for budget in objects.of(BUDGET, owner.namespace, "")
            if not (has_own and _name(budget) == self._name) and any(selects(budget, pod) for pod in computes)
        ]
        # An only compute has no budget, which would keep it on its node for ever.
        has_several = spec.compute.count > 1
        is_wanted = self._has_successor(computes, now, has_budget=present is not None) and has_several
        if has_several and of_users and not any(self._suffices(it, spec, computes) for it in of_users):
            self._warn(of_users[0], "select only this lakebase's computes, and let one of them stay", now)
        if self.is_busy:
            return
        if self.task is not None:
            # Raises what a bug has caused in the last write.
            self.task.result()

        async def write() -> None:
            if of_users or not is_wanted or (present is not None and not has_own):
                await self._attempt(BUDGET, lambda: self._writer.delete(BUDGET, self._name), now)
            elif not spec.paused:
                await self._attempt(BUDGET, lambda: self._writer.put(compute_budget(owner)), now)
            # After a change of a pod, Kubernetes counts again for only one of its budgets. So ours has to be gone first.
            if not spec.paused and not (of_users and has_own):
                counting = [it for it in of_users if counts_by_scale(it)]
                count = spec.compute.count if counting else 0
                refusal = await self._attempt(COMPUTE_SET, lambda: self._set.keep(computes, count), now)
                if refusal and counting and has_several:
                    self._warn(counting[0], f"the ComputeSet that counts them cannot be written: {refusal}", now)

        await asyncio.wait({self.spawn(write())}, timeout=_WRITE_SECONDS)

    def _has_successor(self, computes: Sequence[Object], now: float, *, has_budget: bool) -> bool:
        """Whether two computes are ready, or were so recently. Without pods, a budget would raise alerts."""
        if sum(map(_is_ready, computes)) > 1:
            self._alone_since, self._has_seen_two = None, True
            return True
        self._alone_since = now if self._alone_since is None else self._alone_since
        self._has_seen_two = self._has_seen_two and bool(computes)
        return bool(computes) and (has_budget or self._has_seen_two) and now - self._alone_since < ALONE_SECONDS_MAX

    def _suffices(self, budget: Object, spec: ClusterSpec, computes: Sequence[Object]) -> bool:
        names = {*map(_name, computes)}
        selected = selected_pods(budget, self._writer.objects, self._writer.owner)
        others = [it for it in selected if _name(it) not in names]
        expected = spec.compute.count + sum(labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE for it in others)
        return is_waiver(budget) or keeps_a_compute(budget, expected, len(others))

    async def _attempt(self, kind: str, write: Callable[[], Awaitable[None]], now: float) -> str:
        """Writes an object unless that has failed lately. Returns why it was refused; otherwise an empty text."""
        if now < self._retry_at.get(kind, 0):
            return ""
        try:
            await write()
        except (ApiFailed, CallRefused, TimeoutError) as error:
            failed = error if isinstance(error, ApiFailed) else ApiFailed(0, "", "")
            if failed.is_conflict:
                # A pod has changed, and the watch's report of that starts the next round.
                return ""
            # An API server that lacks a kind does not answer with a `Status`.
            lacks_kind = failed.status == HTTPStatus.NOT_FOUND and not failed.reason
            is_refused = lacks_kind or failed.is_refusal or isinstance(error, CallRefused)
            self._retry_at[kind] = now + (REFUSED_SECONDS if is_refused else _FAILED_SECONDS)
            text = "install the CRDs of this version" if lacks_kind else str(error) or "no answer"
            _log.warning("cannot update the computes' PodDisruptionBudget: %s", text)
            return text if is_refused else ""
        return ""

    def _warn(self, budget: Object, why: str, now: float) -> None:
        if now - self._warned_at >= _WARNING_SECONDS:
            self._warned_at = now
            text = f"PodDisruptionBudget {_name(budget)} would let drains take all computes at once: {why}"
            _log.warning("%s: %s", _UNSAFE, text)
            self.record(Event(_UNSAFE, text, warning=True))


def _name(found: Object) -> str:
    return str(metadata(found)["name"])


def _is_ready(pod: Object) -> bool:
    """Whether a budget counts the pod as available."""
    return conditions(pod).get("Ready", {}).get("status") == "True" and "deletionTimestamp" not in metadata(pod)
