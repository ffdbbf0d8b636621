"""A thin wrapper around the official Kubernetes client, with objects as plain dictionaries.

Knows nothing about what the objects mean. The client's generated models and typed calls are not imported, to save memory. Its
watch is not used either, because it restarts silently after any error.
"""

import asyncio
import json
import math
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from copy import copy
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Self, cast

import aiohttp
from kubernetes.aio.client import ApiClient

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.clock import Clock
from lakebase_operator.platform.kubernetes.kubeconfig import Access
from lakebase_operator.resources.kubernetes.meta import KINDS, Object

REQUEST_SECONDS = 10.0
"""Connect and read timeout of every request except watches. Even a busy API server answers within a second."""
PAGE_OBJECTS = 100
"""Objects in one page of a list: about a megabyte, whose parsing holds up neither a failover nor the lease."""
_CONNECTIONS_MAX = 64
"""Concurrent requests, not counting watches; further requests wait."""
_SUCCESS = range(200, 300)
_FORCED_SECONDS = 0
REFUSALS = (400, 403, 413, 422)
"""HTTP statuses of requests that would fail again if they were repeated unchanged."""
_WEBHOOK_DOWN = "failed calling webhook"
"""A required admission webhook does not answer. The API server reports that as an internal error, and admits nothing."""
# Naming the charset stops the official client from re-encoding the body with JSON escapes. The server parses the body as YAML,
# which rejects surrogate pairs.
_APPLIED = {"Content-Type": "application/apply-patch+yaml; charset=utf-8"}
_MERGED = {"Content-Type": "application/merge-patch+json"}
_DRY_RUN = {"dryRun": "All"}
# Asks the API server for the metadata of objects only, without their contents.
_METADATA_OF_EACH = {"Accept": "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"}
_METADATA_OF_LIST = {"Accept": "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"}


class ApiFailed(Exception):
    """The API server refused a request or did not answer. Status 0 means no answer: the request may have taken effect."""

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason

    @property
    def is_conflict(self) -> bool:
        """The object has changed since it was read, already exists, or has a different UID than expected."""
        return self.status == HTTPStatus.CONFLICT

    @property
    def is_refusal(self) -> bool:
        """Repeating the request will not help: a person has to fix something."""
        return self.status in REFUSALS or _WEBHOOK_DOWN in str(self)


class Api:
    """A client for one API server."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._client = ApiClient(access.configuration)
        self._client.user_agent = naming.MANAGER
        # Limits requests here instead of in the connection pool: each namespace has several watches, each holding a connection,
        # and they would exhaust the pool.
        self._request_slots = asyncio.Semaphore(_CONNECTIONS_MAX)
        self._wrote: Callable[[str], None] = lambda _: None
        self._clock = Clock()
        # An object, so that the copies of `counting` share it.
        self._closed = asyncio.Event()

    async def close(self) -> None:
        """Ends all connections. Later requests fail, also those of the clients from `counting`."""
        self._closed.set()
        await self._client.close()

    def now(self) -> datetime:
        """Returns the time by the API server's clock, with which the times in its objects are to be compared."""
        return self._clock.now()

    def counting(self, wrote: Callable[[str], None]) -> Self:
        """Returns a client that shares this one's connections and reports its writes.

        wrote: called with the HTTP method of each write request.
        """
        found = copy(self)
        found._wrote = wrote
        return found

    async def get(self, kind: str, namespace: str, name: str) -> Object | None:
        """Returns an object, None where there is none. Raises: ApiFailed."""
        try:
            return await self._request("GET", KINDS[kind].path(namespace, name))
        except ApiFailed as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise

    async def list(
        self,
        kind: str,
        namespace: str,
        selector: str,
        *,
        fields: str = "",
        only_metadata: bool = False,
        limit: int = 0,
        after: str = "",
    ) -> Object:
        """Lists the objects that match the label and field selectors; an empty namespace means all. Raises: ApiFailed.

        limit: the most objects, or 0 for all; after: the `continue` of the page before.
        """
        headers = _METADATA_OF_LIST if only_metadata else None
        parameters = {"labelSelector": selector, "fieldSelector": fields}
        parameters |= {name: str(value) for name, value in (("limit", limit), ("continue", after)) if value}
        listed = await self._request("GET", KINDS[kind].path(namespace), parameters, headers=headers)
        # An empty list of metadata comes as null.
        return {**listed, "items": listed["items"] or []}

    async def pages(
        self,
        kind: str,
        namespace: str = "",
        selector: str = "",
        *,
        fields: str = "",
        only_metadata: bool = False,
        limit: int = PAGE_OBJECTS,
    ) -> AsyncIterator[Object]:
        """Yields the result of `list` in one or more pages, which all have the same `resourceVersion`. Raises: ApiFailed."""
        after = ""
        while True:
            page = await self.list(
                kind, namespace, selector, fields=fields, only_metadata=only_metadata, limit=limit, after=after
            )
            yield page
            if not (after := cast("dict[str, str]", page.get("metadata") or {}).get("continue", "")):
                return

    async def apply(self, document: Object, *, dry_run: bool = False) -> Object:
        """Applies an object with server-side apply and returns the result. Raises: ApiFailed.

        dry_run: the API server only validates the object.
        """
        parameters = {"fieldManager": naming.MANAGER, "force": "true", **(_DRY_RUN if dry_run else {})}
        body = json.dumps(document, ensure_ascii=False).encode(errors="replace")
        return await self._request("PATCH", _path(document), parameters, body, _APPLIED)

    async def annotate(self, kind: str, namespace: str, name: str, annotations: Mapping[str, str]) -> Object:
        """Sets annotations on an existing object and returns the object. Raises: ApiFailed."""
        return await self.merge(kind, namespace, name, {"metadata": {"annotations": dict(annotations)}})

    async def merge(self, kind: str, namespace: str, name: str, changes: Object, *, manager: str = "") -> Object:
        """Sends a JSON merge patch, in which None removes a field, and returns the object. Raises: ApiFailed.

        manager: the owner of the changed fields in `managedFields`, if that is not to be the operator.
        """
        parameters = {"fieldManager": manager} if manager else None
        return await self._request("PATCH", KINDS[kind].path(namespace, name), parameters, changes, _MERGED)

    async def create(self, document: Object, *, dry_run: bool = False) -> Object:
        """Creates an object that must not exist yet. dry_run: only validates it. Raises: ApiFailed."""
        kind, namespace, _ = key_of(document)
        parameters = {"fieldManager": naming.MANAGER, **(_DRY_RUN if dry_run else {})}
        return await self._request("POST", KINDS[kind].path(namespace), parameters, document)

    async def replace(self, document: Object, subresource: str = "") -> Object:
        """Replaces an object, provided that its `resourceVersion` is unchanged. Raises: ApiFailed."""
        return await self._request("PUT", _path(document, subresource), {"fieldManager": naming.MANAGER}, document)

    async def delete(self, kind: str, namespace: str, name: str, uid: str = "", *, force: bool = False) -> None:
        """Deletes an object; a missing object is no error. uid: a precondition. force: does not wait for the pod's node.

        Raises: ApiFailed.
        """
        options: Object = {"apiVersion": "v1", "kind": "DeleteOptions"}
        if uid:
            options["preconditions"] = {"uid": uid}
        if force:
            options["gracePeriodSeconds"] = _FORCED_SECONDS
        try:
            await self._request("DELETE", KINDS[kind].path(namespace, name), None, options)
        except ApiFailed as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise

    @asynccontextmanager
    async def watch(
        self, kind: str, namespace: str, selector: str, version: str, seconds: float, *, only_metadata: bool = False
    ) -> AsyncGenerator[AsyncGenerator[Object]]:
        """Opens a stream of watch events after `version`. It times out after `seconds` without an event or bookmark.

        Raises: ApiFailed, aiohttp.ClientError.
        """
        parameters = {"labelSelector": selector, "resourceVersion": version}
        parameters |= {"watch": "true", "allowWatchBookmarks": "true"}
        headers = _METADATA_OF_EACH if only_metadata else None
        async with await self._send("GET", KINDS[kind].path(namespace), parameters, None, headers, seconds) as response:
            if response.status not in _SUCCESS:
                raise _failure(response.status, await response.read())
            yield _lines(response)

    async def _request(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, str] | None = None,
        body: Object | bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Object:
        """Sends a request and returns the answer. Retries after a 429 if `Retry-After` falls within `REQUEST_SECONDS`."""
        if method != "GET":
            self._wrote(method)
        retry_until = time.monotonic() + REQUEST_SECONDS
        while True:
            asked_at = datetime.now(UTC)
            try:
                async with (
                    self._request_slots,
                    await self._send(method, path, parameters, body, headers, REQUEST_SECONDS) as response,
                ):
                    content = await response.read()
            except aiohttp.ClientError as error:
                raise ApiFailed(0, "", f"{method} {path}: {type(error).__name__}: {error}") from error
            self._clock.adjust(response.headers.get("Date", ""), asked_at)
            if response.status in _SUCCESS:
                return cast("Object", json.loads(content))
            pause = _pause_seconds(response)
            if time.monotonic() + pause > retry_until:
                raise _failure(response.status, content)
            await asyncio.sleep(pause)

    async def _send(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, str] | None,
        body: Object | bytes | None,
        headers: Mapping[str, str] | None,
        silence_seconds: float,
    ) -> aiohttp.ClientResponse:
        if self._closed.is_set():
            raise ApiFailed(0, "", f"{method} {path}: not sent, because the operator no longer leads")
        connections = self._client.rest_client
        if connections.pool_manager is None:
            # The client's own session lacks impersonation and resends a PUT. Created on first use: it binds to the event loop.
            connections.pool_manager = self._access.connect()
        _, url, sent, *_ = await self._client.param_serialize(  # pyright: ignore[reportUnknownMemberType]  # The client library is untyped here.
            method, path, query_params=dict(parameters or {}), header_params=dict(headers or {})
        )
        timeout = aiohttp.ClientTimeout(sock_connect=REQUEST_SECONDS, sock_read=silence_seconds)
        answer = await self._client.call_api(  # pyright: ignore[reportUnknownMemberType]  # The client library is untyped here.
            method, url, sent, body, _request_timeout=timeout
        )
        return cast("aiohttp.ClientResponse", answer.response)


def _path(document: Object, subresource: str = "") -> str:
    kind, namespace, name = key_of(document)
    return KINDS[kind].path(namespace, name, subresource)


def key_of(document: Object) -> tuple[str, str, str]:
    """Returns kind, namespace and name of an object."""
    meta = cast("dict[str, str]", document["metadata"])
    return str(document["kind"]), meta["namespace"], meta.get("name", "")


def items_of(listed: Object) -> list[Object]:
    """Returns the objects of a list, or of one of its pages."""
    return cast("list[Object]", listed["items"])


def _pause_seconds(response: aiohttp.ClientResponse) -> float:
    """Returns the `Retry-After` of a 429 answer; infinity for any other answer, which is not retried.

    A throttled request has not been processed, so a write can safely be resent too.
    """
    retry_after = response.headers.get("Retry-After", "")
    return (
        max(1, int(retry_after))
        if response.status == HTTPStatus.TOO_MANY_REQUESTS and retry_after.isdecimal()
        else math.inf
    )


def _failure(status: int, content: bytes) -> ApiFailed:
    try:
        body = cast("dict[str, object]", json.loads(content))
        return ApiFailed(status, str(body.get("reason", "")), str(body.get("message", "")))
    except ValueError:
        return ApiFailed(status, "", f"the API server answered {status}: {content[:200]!r}")


async def _lines(response: aiohttp.ClientResponse) -> AsyncGenerator[Object]:
    partial_line = b""
    # Split lines by hand: aiohttp limits a line to 128 KiB, and an object may be larger.
    async for part in response.content.iter_any():
        *lines, partial_line = (partial_line + part).split(b"\n")
        for line in lines:
            if line:
                yield cast("Object", json.loads(line))
