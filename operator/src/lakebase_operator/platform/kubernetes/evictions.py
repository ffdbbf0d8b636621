"""Finds out from the kubelet's events that a compute which has ended was evicted.

A pod that is evicted for its own disk limit, and whose process stops in good order, may have a status without a trace of that
(kubernetes/kubernetes#141483). The kubelet records its event before it stops the process.
"""

import asyncio
import contextlib
from dataclasses import replace
from typing import cast

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.pod_status import Process
from lakebase_operator.resources.kubernetes.meta import Object

_ANSWER_SECONDS = 0.5
"""A failover may be waiting for this observation."""
_TRIES_MAX = 2
_PODS_MAX = 64
"""More than a lakebase has computes. Beyond it the oldest answer is forgotten, which costs one more request."""
_MESSAGE_CHARACTERS = 300


class Evictions:
    """The evictions of one lakebase's computes."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api, self._namespace = api, namespace
        # By the UID of the pod: the requests that are left, and the kubelet's words.
        self._known: dict[str, tuple[int, str]] = {}

    async def explained(self, process: Process) -> Process:
        """Returns the process, with the kubelet's words if it has ended by an eviction."""
        if process.running or process.killed_for:
            return process
        tries, why = self._known.get(process.uid, (_TRIES_MAX, ""))
        if tries:
            tries -= 1
            # Without an answer, the status names the exit alone.
            with contextlib.suppress(ApiFailed, TimeoutError):
                async with asyncio.timeout(_ANSWER_SECONDS):
                    tries, why = 0, await self._ask(process.uid)
            self._known = dict(list({**self._known, process.uid: (tries, why)}.items())[-_PODS_MAX:])
        return replace(process, exit=why, killed_for=why) if why else process

    async def _ask(self, uid: str) -> str:
        listed = await self._api.list("Event", self._namespace, "", fields=f"involvedObject.uid={uid},reason=Evicted")
        texts = (f"Evicted: {event.get('message', '')}".strip() for event in cast("list[Object]", listed["items"]))
        return next(texts, "")[:_MESSAGE_CHARACTERS]
