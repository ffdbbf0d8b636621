"""Compares a pod with its declared template, and changes the processors and memory of a running compute.

A pod keeps the template digest that it was created with. From its first resize on, an annotation says which resources that digest
stands for, and which were asked for last, so the next operator can continue. The planner decides between resize and restart.
Requests that follow the load (`pod_requests.py`) are no difference from the template.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from http import HTTPStatus
from itertools import product
from typing import cast

from pydantic import AwareDatetime, BaseModel, ValidationError

from lakebase_operator import naming
from lakebase_operator.api.container import Quantities, Resources
from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.plan.model import ObservedResize, ResizeMember, ResizeState
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import own
from lakebase_operator.platform.kubernetes.pod_status import container_of, process_of
from lakebase_operator.platform.kubernetes.watch_cache import annotations, conditions, labels, metadata
from lakebase_operator.resources.kubernetes.extensions import init_container_names
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.overlay import compute_container, merged
from lakebase_operator.resources.kubernetes.pod import resources
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.memory_settings import BUFFERS_SHARE_MAX
from lakebase_operator.resources.site import Role

_KINDS = ("requests", "limits")
_MEMORY_LIMIT, _MEMORY_REQUEST = ("limits", "memory"), ("requests", "memory")
_MESSAGE_CHARACTERS = 200
_CONDITIONS = ("PodResizePending", "PodResizeInProgress")
_ANSWERED_AFTER = timedelta(seconds=5)
"""A kubelet has reported on a new size by then."""

_Size = Mapping[tuple[str, str], str]
"""A container's quantities, by keys such as `("limits", "cpu")`."""


class _Note(BaseModel, frozen=True):
    """The value of `ANNOTATION_RESIZE`."""

    started: Resources
    """As declared when the pod was created."""
    asked: Resources
    answered_at: AwareDatetime | None = None
    """None until the API server has accepted or refused `asked`."""
    refusal: str = ""
    is_as_started: bool = False
    """No other resources were declared since; only requests that follow the load have changed."""
    scaled: tuple[str, ...] = ()
    """The resources whose requests may have followed the load, and so differ from `asked`."""


def is_as_declared(pod: Object, declared: Template, now: datetime) -> bool:
    """Returns whether a pod was created from this template, or has reached it by a resize."""
    notes, note = annotations(pod), _note(pod)
    if note is not None:
        return _started_with(pod, declared) is not None and resize_of(pod, declared, now) is None
    if notes.get(naming.ANNOTATION_IMAGE, declared.image) != declared.image:
        # A pooler or a proxy keeps the image of an earlier operator, unless it cannot run with that.
        process = process_of(pod, now)
        if process.trouble or not process.running:
            return False
    return declared.is_noted_as(notes.get(naming.ANNOTATION_TEMPLATE, ""))


def differs_at_most_in_resources(pod: Object, declared: Template, now: datetime) -> bool:
    """Returns whether a compute's pod has this template, perhaps with other processors and memory."""
    return is_as_declared(pod, declared, now) or _started_with(pod, declared) is not None


def pending_resize(pod: Object, asked_at: datetime | None, now: datetime) -> Mapping[str, str]:
    """Returns the condition `PodResizePending`; empty if there is none, or if it may be about an earlier size.

    asked_at: when the size was last changed, if that is known. Kubernetes 1.33 does not say what its condition is about.
    """
    said = conditions(pod).get("PodResizePending", {})
    if seen := said.get("observedGeneration"):
        return said if int(seen) >= int(str(metadata(pod).get("generation", 0))) else {}
    return said if asked_at is None or now - asked_at >= _ANSWERED_AFTER else {}


def resize_of(pod: Object, declared: Template, now: datetime) -> ObservedResize | None:
    """Returns how far the resize of a compute is; None if it has the declared resources, or differs in more than those."""
    started, note = _started_with(pod, declared), _note(pod)
    if started is None or (note is None and started == declared.resources):
        return None
    revision = annotations(pod).get(naming.ANNOTATION_REVISION, "")
    wanted, specified = _declared_size(declared.resources), _size(compute_container(pod))
    wanted = {key: value for key, value in wanted.items() if key not in _scaled(declared)}
    scaled = [("requests", name) for name in note.scaled] if note is not None else []
    # `resources` with the quantities of `autoscale` declare the same pod, but not the requests that have grown since.
    stays_grown = not _has(specified, {key: wanted[key] for key in scaled if key in wanted})
    if note is not None and note.is_as_started and started == declared.resources and not stays_grown:
        return None
    if note is None or note.answered_at is None or note.asked != declared.resources or stays_grown:
        limit, before = wanted.get(_MEMORY_LIMIT), specified.get(_MEMORY_LIMIT)
        lowers = limit is not None and (before is None or parse_quantity(limit) < parse_quantity(before))
        request, requested = wanted.get(_MEMORY_REQUEST), specified.get(_MEMORY_REQUEST)
        if note is not None and _MEMORY_REQUEST in scaled:
            # The buffers have not followed the load.
            declarations = (_declared_size(each).get(_MEMORY_REQUEST, "0") for each in (started, note.asked))
            requested = max(declarations, key=parse_quantity)
        # The buffers, which only a restart gives back, may be larger than the new request.
        lowers |= bool(
            request
            and requested
            and float(parse_quantity(request)) < BUFFERS_SHARE_MAX * float(parse_quantity(requested))
        )
        return ObservedResize(ResizeState.NOT_ASKED, revision, lowers_memory_limit=lowers)
    if note.refusal:
        return ObservedResize(ResizeState.REFUSED, revision, message=note.refusal)
    # If a webhook or an autoscaler has specified another size, that stands, as it does in a new pod.
    if _has(_size(container_of(pod)), wanted) or not _has(specified, wanted):
        return None
    said = next((each for kind, each in conditions(pod).items() if kind in _CONDITIONS), dict[str, str]())
    is_infeasible = pending_resize(pod, note.answered_at, now).get("reason") == "Infeasible"
    return ObservedResize(
        ResizeState.REFUSED if is_infeasible else ResizeState.PENDING,
        revision,
        pending_ms=max(0, round(1000 * (now - note.answered_at).total_seconds())),
        message=said.get("message", "")[:_MESSAGE_CHARACTERS],
    )


async def resize(writer: ObjectWriter, step: ResizeMember, declared: Template) -> None:
    """Asks the API server for the declared resources, and notes its answer on the pod. Raises: ApiFailed."""
    api, pod = writer.api, own(writer.objects, writer.owner, "Pod", step.name)
    if pod is None or process_of(pod, api.now()).instance != step.instance:
        return
    started = _started_with(pod, declared)
    if started is None:
        return
    # Note first: once the pod's spec has changed, nothing else tells what its digest stands for.
    before = _note(pod) or _Note(started=started, asked=started)
    pod = await _write_note(writer, pod, _Note(started=started, asked=before.asked, scaled=before.scaled))
    resized, refusal = _resized(pod, before, declared), ""
    wanted, specified = _size(compute_container(resized)), _size(compute_container(pod))
    try:
        # A refused change that is taken back needs no request, which an old Kubernetes would refuse again.
        if not (_has(wanted, specified) and _has(specified, wanted)):
            await _replace(api, resized, _with_smaller_init_containers(resized, declared))
    except ApiFailed as error:
        if not (error.is_refusal or error.status == HTTPStatus.NOT_FOUND):
            raise
        refusal = refusal_of(error)
    answered = _Note(
        started=started, asked=declared.resources, answered_at=api.now(), refusal=refusal, scaled=declared.scaled
    )
    await _write_note(writer, pod, answered)


async def note_start(writer: ObjectWriter, pod: Object, declared: Template) -> Object:
    """Returns the pod with a note of what its digest stands for, and of the requests that are to change. Raises: ApiFailed."""
    started = _started_with(pod, declared)
    if started is None:
        return pod
    note = _note(pod) or _Note(started=started, asked=started, is_as_started=True)
    added = tuple(name for name in declared.scaled if name not in note.scaled)
    if not added:
        return pod
    return await _write_note(writer, pod, note.model_copy(update={"scaled": (*note.scaled, *added)}))


def with_note_of_start(new: Object, declared: Template) -> Object:
    """Like `note_start`, for a pod that is yet to be created."""
    note = _Note(started=declared.resources, asked=declared.resources, is_as_started=True, scaled=declared.scaled)
    return merged(
        new, {"metadata": {"annotations": {naming.ANNOTATION_RESIZE: note.model_dump_json(exclude_defaults=True)}}}
    )


def refusal_of(error: ApiFailed) -> str:
    """Says why the API server has refused a resize, or does not know the subresource."""
    if error.status == HTTPStatus.NOT_FOUND:
        return "this Kubernetes cannot resize pods: that needs version 1.33"
    return str(error)[:_MESSAGE_CHARACTERS] or f"the API server answered {error.status}"


async def _replace(api: Api, resized: Object, whole: Object) -> None:
    """Asks for `whole`, or else for the pod with unchanged init containers. Raises: ApiFailed.

    The API server refuses a change of those before 1.36, and later if the pod's node does not declare that it can make one.
    """
    if whole != resized:
        try:
            await api.replace(whole, "resize")
        except ApiFailed as error:
            if not error.is_refusal:
                raise
        else:
            return
    await api.replace(resized, "resize")


async def _write_note(writer: ObjectWriter, pod: Object, note: _Note) -> Object:
    """Returns the annotated pod. The UID makes the request fail if another pod has taken the name."""
    meta, text = metadata(pod), note.model_dump_json(exclude_defaults=True)
    changes: Object = {"metadata": {"uid": meta["uid"], "annotations": {naming.ANNOTATION_RESIZE: text}}}
    written = await writer.api.merge("Pod", writer.owner.namespace, str(meta["name"]), changes)
    writer.objects.put(written)
    return written


def _note(pod: Object) -> _Note | None:
    text = annotations(pod).get(naming.ANNOTATION_RESIZE)
    try:
        return None if text is None else _Note.model_validate_json(text)
    except ValidationError:
        # A person has edited the annotation. The pod is judged by its digest, which costs a restart at worst.
        return None


def _started_with(pod: Object, declared: Template) -> Resources | None:
    """Returns the resources that were declared when a compute's pod was created; None if no resize leads to the template."""
    if labels(pod).get(naming.LABEL_ROLE) != Role.COMPUTE or compute_container(declared.overlay).get("resources"):
        return None
    note, digest = _note(pod), annotations(pod).get(naming.ANNOTATION_TEMPLATE, "")
    if note is None and declared.is_noted_as(digest):
        return declared.resources
    possible = [note.started] if note is not None else _possibly_declared(_size(compute_container(pod)))
    return next((each for each in possible if replace(declared, resources=each).is_noted_as(digest)), None)


def _possibly_declared(size: _Size) -> list[Resources]:
    """Returns the at most 16 declarations that lead to this size: each quantity was declared, or is a default of Kubernetes."""
    requests, limits = (
        [
            Quantities.model_construct(cpu=cpu, memory=memory)
            for cpu in {"", size.get((kind, "cpu"), "")}
            for memory in {0, int(parse_quantity(size.get((kind, "memory"), "0")))}
        ]
        for kind in _KINDS
    )
    return [Resources(requests=asked, limits=limit) for asked, limit in product(requests, limits)]


def _resized(pod: Object, before: _Note, declared: Template) -> Object:
    """Returns the pod with the declared quantities in place of those that were declared before.

    A request that follows the load becomes what the node has granted, so that a growth without room does not hold this change up.
    """
    container, spec = compute_container(pod), cast("Object", pod["spec"])
    earlier = {*_declared_size(before.started), *_declared_size(before.asked)}
    size = {key: value for key, value in _size(container).items() if key not in earlier}
    size |= _declared_size(declared.resources)
    granted, least = _size(container_of(pod)), dict(size)
    for key in granted.keys() & _scaled(declared):
        size[key] = min(granted[key], size["limits", key[1]], key=parse_quantity)
    if _has(size, {("requests", name): value for (kind, name), value in size.items() if kind == "limits"}):
        # With all requests at their limits the pod could change its QoS class.
        size |= {key: least[key] for key in _scaled(declared)[:1]}
    containers = [_sized(it, size) if it is container else it for it in cast("list[Object]", spec["containers"])]
    return {**pod, "spec": {**spec, "containers": containers}}


def _with_smaller_init_containers(pod: Object, declared: Template) -> Object:
    """Lowers the containers that have added extensions to the declared size. Node and quota count them even after their end."""
    spec, most, ours = cast("Object", pod["spec"]), _declared_size(declared.resources), init_container_names(pod)

    def lowered(container: Object) -> Object:
        present = _size(container)
        size = {key: min(value, most.get(key, value), key=parse_quantity) for key, value in present.items()}
        return _sized(container, size) if container["name"] in ours and size != present else container

    listed = cast("list[Object]", spec.get("initContainers") or [])
    return {**pod, "spec": {**spec, "initContainers": [*map(lowered, listed)]}} if listed else pod


def _sized(container: Object, size: _Size) -> Object:
    changed = {kind: {name: value for (of, name), value in size.items() if of == kind} for kind in _KINDS}
    return {**container, "resources": changed}


def _scaled(declared: Template) -> list[tuple[str, str]]:
    return [("requests", name) for name in declared.scaled]


def _declared_size(declared: Resources) -> _Size:
    """Returns the size that a new pod would get: a limit without a request is the request, too."""
    size = _size({"resources": resources(declared)})
    return {**{("requests", name): value for (kind, name), value in size.items() if kind == "limits"}, **size}


def _size(container: Object) -> _Size:
    """Returns the quantities in a container's spec or status."""
    found = cast("dict[str, dict[str, str]]", container.get("resources") or {})
    return {(kind, name): value for kind in _KINDS for name, value in found.get(kind, {}).items()}


def _has(size: _Size, wanted: _Size) -> bool:
    return all(key in size and parse_quantity(size[key]) == parse_quantity(value) for key, value in wanted.items())
