"""A proxy between the operator and the API server that can refuse, drop or delay requests.

The operator connects over plain HTTP, as with `kubectl proxy`. The proxy impersonates the operator's service account,
so the chart's RBAC rules apply.
"""

import asyncio
import json
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Generator
from contextlib import contextmanager

import aiohttp
from aiohttp import web
from yarl import URL

from lakebase_operator.platform.kubernetes.kubeconfig import Access
from lakebase_testing.kubernetes_operator import NAME, NAMESPACE

LOST = 0
"""A fault in place of an HTTP status: the connection closes without a response."""
SILENT = -1
"""A fault in place of an HTTP status: the request hangs until the client gives up."""
EXPIRED = 410
"""A fault for watches: the requested resource version is too old."""
_READS = ("GET", "HEAD")
_KEPT_MAX = 200
_BEFORE_RESOURCE = re.compile("^/(api|apis/[^/]+)/[^/]+/(namespaces/[^/]+/)?")
# These headers belong to one connection and are not forwarded.
_HOP = {"connection", "keep-alive", "transfer-encoding", "host", "authorization"}
_REASONS = {409: "Conflict", EXPIRED: "Expired", 429: "TooManyRequests", 500: "InternalError"}

Fault = Callable[[str, str, bytes], int | None]
"""Maps a request's method, path with query, and body to the status to answer with. None forwards the request."""


def is_watch(address: str) -> bool:
    """Whether this path and query request a watch."""
    return "watch=true" in address


class ApiProxy:
    """Forwards the operator's requests to the API server, and injects the faults that a test sets."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._under_way: set[asyncio.Transport] = set()
        self._flowing = asyncio.Event()
        self._flowing.set()
        self._fault: Fault | None = None
        self.writes: deque[str] = deque(maxlen=_KEPT_MAX)
        """The most recent write requests, except those for the lease, which a leader renews all the time."""
        self.written_at = 0.0
        """The time of the last of them, by `time.monotonic`."""
        self.requests = Counter[str]()
        """All requests so far, by method and resource: `PUT lakebaseclusters/status`."""

    async def __aenter__(self) -> ApiProxy:
        self._session = self._access.connect()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._session.close()

    @contextmanager
    def failing(self, fault: Fault) -> Generator[None]:
        """Applies the fault to all requests for the duration of the block."""
        self._fault = fault
        try:
            yield
        finally:
            self._fault = None

    def cut(self) -> None:
        """Aborts all responses in progress, which are mostly watches."""
        for transport in self._under_way:
            transport.abort()

    def delay_watches(self, *, delayed: bool) -> None:
        """Holds back watch events, or releases the held events and resumes normal delivery."""
        if delayed:
            self._flowing.clear()
        else:
            self._flowing.set()

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handles one request."""
        body = await request.read()
        resource = "/".join(_BEFORE_RESOURCE.sub("", request.path).split("/")[::2])
        self.requests[f"{request.method} {resource}{' (dry run)' * ('dryRun' in request.query)}"] += 1
        if request.method not in _READS and "/leases" not in request.path:
            self.writes.append(f"{request.method} {request.path}")
            self.written_at = time.monotonic()
        status = self._fault(request.method, request.path_qs, body) if self._fault is not None else None
        transport = request.transport
        if transport is None:
            return web.Response()  # The client has already disconnected.
        if status == SILENT:
            # Hangs until the client disconnects, which cancels this handler.
            await asyncio.Event().wait()
        if status == LOST:
            transport.abort()
            return web.Response()
        if status is not None:
            return _expired() if status == EXPIRED and is_watch(request.path_qs) else _refusal(status)
        self._under_way.add(transport)
        try:
            return await self._pass_on(request, body)
        except ConnectionResetError:
            if not transport.is_closing():
                raise
            # The operator has disconnected and needs no answer.
            return web.Response()
        finally:
            self._under_way.discard(transport)

    async def _pass_on(self, request: web.BaseRequest, body: bytes) -> web.StreamResponse:
        headers = {name: value for name, value in request.headers.items() if name.lower() not in _HOP}
        headers["Impersonate-User"] = f"system:serviceaccount:{NAMESPACE}:{NAME}"
        url = URL(f"{self._access.configuration.host}{request.raw_path}", encoded=True)
        async with self._session.request(
            request.method,
            url,
            headers=headers,
            data=body or None,
            auto_decompress=False,
            # No timeout: watches last for minutes, and the operator has timeouts of its own.
            timeout=aiohttp.ClientTimeout(total=None),
        ) as found:
            passed = {name: value for name, value in found.headers.items() if name.lower() not in _HOP}
            answer = web.StreamResponse(status=found.status, headers=passed)
            await answer.prepare(request)
            async for chunk in found.content.iter_any():
                if is_watch(request.path_qs):
                    await self._flowing.wait()
                await answer.write(chunk)
            await answer.write_eof()
            return answer


def _refusal(status: int) -> web.Response:
    """Returns an error response in the API server's format."""
    return web.Response(status=status, text=json.dumps(_failure(status)), content_type="application/json")


def _expired() -> web.Response:
    """Returns a watch's expiry: status 200, followed by an ERROR event in the stream."""
    event = {"type": "ERROR", "object": _failure(EXPIRED)}
    return web.Response(text=json.dumps(event) + "\n", content_type="application/json")


def _failure(status: int) -> dict[str, object]:
    said = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": "refused by the test"}
    return {**said, "metadata": {}, "reason": _REASONS[status], "code": status}
