"""An API server that keeps objects in memory: enough of one for the operator's client and what it remembers.

Its watches tell only of what `remove` removes and `tell` is given, and it knows no schemas, rights or owners. It notes who has
applied which field, and takes every list for one value. What rests on more is tested on a real one (`tests/api_server`).
"""

import asyncio
import base64
import json
import threading
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Mapping
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime
from fractions import Fraction
from pathlib import Path
from typing import cast

import pytest
from aiohttp import web
from kubernetes.aio.client import Configuration

from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.platform.kubernetes.kubeconfig import Access
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.waiting import PATIENCE_SECONDS

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def served(handler: Handler) -> AsyncGenerator[Access]:
    """Serves a handler on loopback; how to reach it."""
    runner = web.ServerRunner(web.Server(handler, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield Access(Configuration(host=f"http://127.0.0.1:{runner.addresses[0][1]}"), "shop")
    finally:
        await runner.cleanup()


@contextmanager
def as_current_cluster(handler: Handler, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[None]:
    """Has the kubeconfig name a handler. It runs in a thread, since the plugin has an event loop of its own."""
    started, done = threading.Event(), threading.Event()

    async def serve() -> None:
        async with served(handler) as access:
            content = {
                "clusters": [{"name": "c", "cluster": {"server": access.configuration.host}}],
                "users": [{"name": "u", "user": {"token": "secret"}}],
                "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}],
                "current-context": "x",
            }
            (tmp_path / "config").write_text(json.dumps(content))
            started.set()
            await asyncio.to_thread(done.wait)

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        assert started.wait(PATIENCE_SECONDS)
        monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
        yield
    finally:
        done.set()
        thread.join()


class ApiInMemory:
    """See the module."""

    def __init__(self) -> None:
        self.objects: dict[str, Object] = {}
        """By their paths."""
        self.version = 0
        """Raised by each write."""
        self.refused = ""
        """Path of a kind of which nothing new is admitted, or of an object that is not."""
        self.refusal: Mapping[str, object] = {"code": 403, "reason": "Forbidden", "message": "exceeded quota"}
        """What is answered to that."""
        self.disk_limit = ""
        """The limit on `ephemeral-storage` that a LimitRange gives to each new pod; empty for none."""
        self.refused_volume = ""
        """A kind of volume that no pod may have."""
        self.cpu_quota = ""
        """The most CPU that a new pod may request; empty for any."""
        self.resizes_init_containers = True
        """As Kubernetes does from 1.36 on."""
        self.hangs_up = False
        """Changes are made, but whoever asked for them does not hear of it."""
        self._watches: list[tuple[str, asyncio.Queue[Object]]] = []

    def write(self, path: str, parts: Object) -> Object:
        """Has an object be as given, in the parts that are given; returns it."""
        self.version += 1
        before = self.objects.get(path, {"metadata": {"uid": str(uuid.uuid4()), "creationTimestamp": _now()}})
        texts = cast("dict[str, str] | None", parts.get("stringData"))
        if texts is not None:
            parts = {key: value for key, value in parts.items() if key != "stringData"}
            parts["data"] = {name: base64.b64encode(text.encode()).decode() for name, text in texts.items()}
        meta = {**metadata(before), **metadata(parts), "resourceVersion": str(self.version)}
        found = self.objects[path] = {**before, **parts, "metadata": meta}
        # Who changes a field takes it over.
        meta["managedFields"] = [
            {**entry, "fieldsV1": _unchanged(cast("Object", entry["fieldsV1"]), before, found)}
            for entry in _entries(before)
        ]
        return found

    def apply(self, path: str, manager: str, document: Object) -> Object:
        """Has an object be as it is given, with force, and without what the same manager gave before and does not any more.

        Nothing is written where that changes nothing.
        """
        before = self.objects.get(path, Object())
        given = [cast("Object", entry["fieldsV1"]) for entry in _entries(before) if entry["manager"] == manager]
        fields = _fields({name: part for name, part in document.items() if name not in ("apiVersion", "kind")})
        for name in ("f:name", "f:namespace"):
            cast("Object", fields["f:metadata"]).pop(name, None)
        found = _merged(_without(before, given[0], document) if given else before, document)
        if found == before and given == [fields]:
            return before
        written = self.write(path, found)
        others = [entry for entry in _entries(written) if entry["manager"] != manager]
        entry = {"manager": manager, "operation": "Apply", "apiVersion": document.get("apiVersion"), "fieldsV1": fields}
        metadata(written)["managedFields"] = [*others, entry]
        return written

    def remove(self, path: str) -> None:
        """Removes an object, and tells who watches its kind."""
        self.version += 1
        found = self.objects.pop(path)
        gone: Object = {**found, "metadata": {**metadata(found), "resourceVersion": str(self.version)}}
        for at, events in self._watches:
            if at == path.rpartition("/")[0]:
                events.put_nowait({"type": "DELETED", "object": gone})

    def tell(self, changed: Object) -> None:
        """Tells who watches Secrets that one has changed."""
        for at, events in self._watches:
            if at.endswith("/secrets"):
                events.put_nowait({"type": "MODIFIED", "object": changed})

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handles one request."""
        if "dryRun" not in request.query:
            return await self._answer(request)
        # It is judged as any other. What it asks for is here already, so that nobody comes between.
        await request.read()
        objects, version = dict(self.objects), self.version
        try:
            return await self._answer(request)
        finally:
            self.objects, self.version = objects, version

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        path, selector = request.path, request.query.get("labelSelector")
        if "watch" in request.query:
            stream = web.StreamResponse()
            events: asyncio.Queue[Object] = asyncio.Queue()
            self._watches.append((path, events))
            await stream.prepare(request)
            # Until whoever watches goes, which cancels this.
            while True:
                await stream.write(json.dumps(await events.get()).encode() + b"\n")
        if selector is not None:
            name, _, value = selector.partition("=")
            fields = request.query.get("fieldSelector", "")
            inside = [
                found for at, found in self.objects.items() if at.rpartition("/")[0] == path and _has(found, fields)
            ]
            items = [found for found in inside if not selector or labels(found).get(name) == value]
            # As the real one writes a list of metadata that has nothing in it.
            is_null = not items and "PartialObjectMetadataList" in request.headers.get("Accept", "")
            listed: Object = {"items": None if is_null else items, "metadata": {"resourceVersion": str(self.version)}}
            return web.json_response(listed)
        if request.method in ("POST", "PATCH", "PUT") and path == self.refused:
            return web.json_response(self.refusal, status=cast("int", self.refusal["code"]))
        if request.method == "POST":
            body = cast("Object", json.loads(await request.read()))
            selected = cast("Object", cast("Object", body.get("spec") or {}).get("nodeSelector") or {})
            if not all(isinstance(value, str) for value in selected.values()):
                text = "cannot unmarshal bool into Go struct field PodSpec.spec.nodeSelector of type string"
                return web.json_response({"reason": "BadRequest", "message": text}, status=400)
            if (
                self.disk_limit
                and path.endswith("/pods")
                and _requested(body, "ephemeral-storage") > parse_quantity(self.disk_limit)
            ):
                text = f"must be less than or equal to ephemeral-storage limit of {self.disk_limit}"
                return web.json_response({"reason": "Invalid", "message": text}, status=422)
            if self.cpu_quota and path.endswith("/pods") and _requested(body, "cpu") > parse_quantity(self.cpu_quota):
                return web.json_response({"reason": "Forbidden", "message": "exceeded quota"}, status=403)
            volumes = cast("dict[str, list[Object]]", body.get("spec") or {}).get("volumes", [])
            if any(self.refused_volume in it for it in volumes):
                return web.json_response({"reason": "Forbidden", "message": "restricted volume types"}, status=403)
            at = f"{path}/{metadata(body)['name']}"
            if at in self.objects:
                return web.json_response({"reason": "AlreadyExists", "message": at}, status=409)
            return web.json_response(self.write(at, body))
        if request.method == "PATCH":
            parts = json.loads(await request.read())
            if request.content_type == "application/merge-patch+json":
                if path not in self.objects:
                    return web.json_response({"reason": "NotFound"}, status=404)
                found = self.write(path, _merged(self.objects[path], parts))
            else:
                found = self.apply(path, request.query["fieldManager"], parts)
            return web.json_response(found, status=504 if self.hangs_up else 200)
        whole = path.removesuffix("/status").removesuffix("/resize")
        if request.method == "PUT" and path not in self.objects and whole in self.objects:
            path = whole
        if request.method == "PUT" and path in self.objects:
            body = cast("Object", json.loads(await request.read()))
            if metadata(body)["resourceVersion"] != metadata(self.objects[path])["resourceVersion"]:
                return web.json_response({"reason": "Conflict", "message": path}, status=409)
            old, new = (cast("Object", it.get("spec") or {}).get("initContainers") for it in (self.objects[path], body))
            if old != new and not self.resizes_init_containers:
                text = "resources for non-sidecar init containers are immutable"
                return web.json_response({"reason": "Invalid", "message": text}, status=422)
            return web.json_response(self.write(path, body))
        if request.method == "DELETE" and self._has_node(path):
            options = cast("Object", json.loads(await request.read() or "{}"))
            if options.get("gracePeriodSeconds") != 0:
                return web.json_response(self.write(path, {"metadata": {"deletionTimestamp": _now()}}))
        found = self.objects.pop(path, None) if request.method == "DELETE" else self.objects.get(path)
        return web.json_response(
            {"reason": "NotFound"} if found is None else found, status=404 if found is None else 200
        )

    def _has_node(self, path: str) -> bool:
        """Whether this is a pod that stays until its node has cleared away, unless it is removed by force."""
        status = cast("Object", self.objects.get(path, {}).get("status") or {})
        return "/pods/" in path and status.get("phase") == "Running"


def _requested(pod: Object, resource: str) -> Fraction:
    [container] = cast("dict[str, list[dict[str, dict[str, dict[str, str]]]]]", pod["spec"])["containers"]
    return parse_quantity(container["resources"].get("requests", {}).get(resource, "0"))


def _has(found: Object, fields: str) -> bool:
    """Whether it has each `NAME=VALUE` or `PART.NAME=VALUE` of a field selector, such as `spec.unschedulable=true`."""

    def has(field: str) -> bool:
        path, _, value = field.partition("=")
        part, _, name = path.rpartition(".")
        holder = cast("Object", found.get(part) or {}) if part else found
        return str(holder.get(name, False)).lower() == value.lower()

    return not fields or all(map(has, fields.split(",")))


def _entries(found: Object) -> list[Object]:
    """Who has applied which fields."""
    return cast("list[Object]", cast("Object", found.get("metadata") or {}).get("managedFields") or [])


def _fields(value: object) -> Object:
    """Names all fields, as `fieldsV1` does."""
    parts = cast("Object", value).items() if isinstance(value, dict) else ()
    return {f"f:{name}": _fields(part) for name, part in parts}


def _unchanged(fields: Object, before: object, after: object) -> Object:
    """Those of the fields that have the same value still."""
    found: Object = {}
    for name, inside in fields.items():
        old, new = (cast("Object", part).get(name[2:]) if isinstance(part, dict) else None for part in (before, after))
        if inside and (kept := _unchanged(cast("Object", inside), old, new)):
            found[name] = kept
        elif not inside and old == new:
            found[name] = {}
    return found


def _without(before: Object, fields: Object, document: Object) -> Object:
    """Leaves out of an object which of the fields a document does not have any more."""
    kept: Object = {}
    for name, value in before.items():
        inside, given = fields.get(f"f:{name}"), document.get(name)
        if isinstance(value, dict) and isinstance(inside, dict) and isinstance(given, dict):
            kept[name] = _without(cast("Object", value), cast("Object", inside), cast("Object", given))
        elif inside is None or name in document:
            kept[name] = value
    return kept


def _merged(before: Object, changes: Object) -> Object:
    """As RFC 7396 has it: parts of parts change, and what is null goes."""
    merged = dict(before)
    for key, change in changes.items():
        if change is None:
            merged.pop(key, None)
        elif isinstance(change, dict):
            known = merged.get(key)
            merged[key] = _merged(cast("Object", known) if isinstance(known, dict) else {}, cast("Object", change))
        else:
            merged[key] = change
    return merged


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
