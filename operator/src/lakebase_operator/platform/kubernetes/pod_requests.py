"""Reads and changes the requests of a running compute, for `compute.autoscale`. `resize.py` has the changes of the manifest."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from http import HTTPStatus
from typing import cast

from lakebase_operator.api.compute_size import format_millicores, millicores
from lakebase_operator.api.quantities import format_size, parse_quantity
from lakebase_operator.plan.operations.sizes.step_types import ObservedRequests, SetRequests, Size
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import own
from lakebase_operator.platform.kubernetes.pod_status import container_of, is_at_work, process_of
from lakebase_operator.platform.kubernetes.resize import note_start, refusal_of
from lakebase_operator.platform.kubernetes.watch_cache import conditions, metadata, status_of
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.overlay import compute_container
from lakebase_operator.resources.kubernetes.templates import Template

_RETRY_AFTER = timedelta(minutes=1)
"""A quota may have room by then."""
_NO_ROOM = {"Deferred": "its node has no room for the size now", "Infeasible": "its node can never give it the size"}
"""By the reason of `PodResizePending`. The kubelet's own message has figures that change with every other pod."""
_REFUSALS_MAX = 64
"""More than a lakebase has computes. Beyond it the oldest refusal is forgotten, which costs one more attempt."""


@dataclass(frozen=True)
class _Refusal:
    size: Size
    message: str
    at: datetime


class Requests:
    """The requests of one lakebase's computes. A new operator knows no refusal, and tries once more."""

    def __init__(self, writer: ObjectWriter) -> None:
        self._writer = writer
        # By the UID of the pod.
        self._refusals: dict[object, _Refusal] = {}

    def of(self, pod: Object | None, declared: Template, now: datetime) -> ObservedRequests | None:
        """Returns None unless the pod runs, and its requests follow the load."""
        if pod is None or not declared.scaled or not is_at_work(pod):
            return None
        if status_of(pod).get("qosClass") in ("Guaranteed", "BestEffort"):
            # It is from before `autoscale`, and awaits its restart: a pod's class cannot change.
            return None
        specified, pending = compute_container(pod), conditions(pod).get("PodResizePending")
        asked, granted = _size(specified, "requests"), _size(container_of(pod), "requests")
        no_room = _NO_ROOM.get(pending.get("reason", ""), "") if pending else ""
        found = ObservedRequests(asked, granted if any(granted) else asked, _size(specified, "limits"), no_room)
        refusal = self._refusals.get(metadata(pod)["uid"])
        if refusal is None:
            return found
        return replace(
            found, refusal=refusal.message, refused=refusal.size if now - refusal.at < _RETRY_AFTER else None
        )

    async def change(self, step: SetRequests, declared: Template) -> None:
        """Asks the API server for other requests, and remembers a refusal. Raises: ApiFailed."""
        writer = self._writer
        pod = own(writer.objects, writer.owner, "Pod", step.name)
        if pod is None or process_of(pod, writer.api.now()).instance != step.instance:
            return
        uid, pod = metadata(pod)["uid"], await note_start(writer, pod, declared)
        try:
            writer.objects.put(await writer.api.replace(_requesting(pod, step.size), "resize"))
        except ApiFailed as error:
            if not (error.is_refusal or error.status == HTTPStatus.NOT_FOUND):
                raise
            refusals = {**self._refusals, uid: _Refusal(step.size, refusal_of(error), writer.api.now())}
            self._refusals = dict(list(refusals.items())[-_REFUSALS_MAX:])
        else:
            self._refusals.pop(uid, None)


def _requesting(pod: Object, size: Size) -> Object:
    container, spec = compute_container(pod), cast("Object", pod["spec"])
    resources = cast("dict[str, Object]", container.get("resources") or {})
    changes = {"cpu": size.cpu and format_millicores(size.cpu), "memory": size.memory and format_size(size.memory)}
    requests = {**resources.get("requests", {}), **{name: text for name, text in changes.items() if text}}
    changed = {**container, "resources": {**resources, "requests": requests}}
    containers = [changed if each is container else each for each in cast("list[Object]", spec["containers"])]
    return {**pod, "spec": {**spec, "containers": containers}}


def _size(container: Object, kind: str) -> Size:
    """Returns the `requests` or `limits` in a container's spec or status."""
    found = cast("Mapping[str, Mapping[str, str]]", container.get("resources") or {}).get(kind, {})
    return Size(millicores(str(found.get("cpu", ""))), int(parse_quantity(str(found.get("memory", "0")))))
