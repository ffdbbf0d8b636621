"""Tells a slow pull of an image from volumes or a network that do not get ready, by the kubelet's events.

Before Kubernetes 1.36, the pod's status is the same for both: the kubelet reports `PodReadyToStartContainers` only after the pull
(kubernetes/kubernetes#134660). But it begins to pull only when volumes and network are ready, and records that at once.
"""

import asyncio
import contextlib
from datetime import datetime, timedelta
from typing import cast

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, items_of
from lakebase_operator.platform.kubernetes.pod_status import PREPARED, is_unprepared
from lakebase_operator.platform.kubernetes.watch_cache import conditions, metadata, status_of
from lakebase_operator.resources.kubernetes.meta import Object

_ANSWER_SECONDS = 0.5
"""A failover may be waiting for this observation."""
_ASK_EVERY = timedelta(seconds=30)
_PODS_MAX = 128
"""More than a lakebase has pods. Beyond it the oldest answer is forgotten, which costs one more request."""


class ImagePulls:
    """The pods of one lakebase that seem to be stuck before their first container."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api, self._namespace = api, namespace
        # By the UID of the pod: when its events were last asked for, and whether it was pulling.
        self._known: dict[str, tuple[datetime, bool]] = {}

    async def corrected(self, pod: Object, now: datetime) -> Object:
        """Returns the pod as a newer kubelet would report it. One whose events were never read counts as pulling."""
        if not is_unprepared(pod, now):
            return pod
        uid = str(metadata(pod)["uid"])
        asked_at, is_pulling = self._known.get(uid, (None, True))
        if asked_at is None or now - asked_at >= _ASK_EVERY:
            with contextlib.suppress(ApiFailed, TimeoutError):
                async with asyncio.timeout(_ANSWER_SECONDS):
                    is_pulling = await self._ask(uid)
            self._known = dict(list({**self._known, uid: (now, is_pulling)}.items())[-_PODS_MAX:])
        if not is_pulling:
            return pod
        listed = [{**it, "status": "True"} if kind == PREPARED else it for kind, it in conditions(pod).items()]
        return {**pod, "status": {**status_of(pod), "conditions": listed}}

    async def _ask(self, uid: str) -> bool:
        """Whether a pull has begun, and not ended. Events are kept for an hour by default, so a longer pull counts as stuck."""
        listed = await self._api.list("Event", self._namespace, "", fields=f"involvedObject.uid={uid}")
        events = cast("list[dict[str, str | None]]", items_of(listed))
        began, ended = (
            max((it.get("lastTimestamp") or "" for it in events if it.get("reason") == reason), default="")
            for reason in ("Pulling", "Pulled")
        )
        return began > ended
