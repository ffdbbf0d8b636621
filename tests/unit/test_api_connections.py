"""How the operator's API client uses its connections."""

import asyncio
import json
from contextlib import AsyncExitStack, nullcontext

import pytest
from aiohttp import web
from kubernetes.aio.client import Configuration

from lakebase_operator.platform.kubernetes import api as api_module
from lakebase_operator.platform.kubernetes import kubeconfig
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.kubeconfig import Access
from lakebase_operator.platform.kubernetes.watch_cache import KINDS, METADATA_KINDS
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.steady_loop import run_steadily

NAMESPACES = 20


@pytest.mark.long
def test_watches_of_many_namespaces_do_not_starve_requests() -> None:
    """There is one watch per kind and namespace.

    If watches used up the connection pool, failovers and lease renewals would stall.
    """

    async def whole() -> None:
        async with served(ApiInMemory().answer) as access, AsyncExitStack() as watches:
            api = Api(access)
            watches.push_async_callback(api.close)
            for number in range(NAMESPACES):
                for kind in (*KINDS, *METADATA_KINDS):
                    async with asyncio.timeout(5):
                        await watches.enter_async_context(api.watch(kind, f"shop-{number}", "", "1", 60))
            async with asyncio.timeout(5):
                assert await api.get("Pod", "shop-0", "demo-0") is None

    run_steadily(whole())


def test_concurrent_requests_are_bounded_and_none_is_dropped() -> None:
    """A hundred lakebases that start together make a thousand requests, which must queue instead of failing."""
    store, under_way, most = ApiInMemory(), 0, 0

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        nonlocal under_way, most
        under_way += 1
        most = max(most, under_way)
        await asyncio.sleep(0.05)
        under_way -= 1
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            found = await asyncio.gather(*(api.get("Pod", "shop", f"demo-{number}") for number in range(300)))
            await api.close()
            assert found == [None] * 300

    run_steadily(whole())
    assert 32 <= most <= 64


def test_a_write_whose_answer_was_lost_is_not_sent_again() -> None:
    """The write may have succeeded.

    A retry would then conflict with it, and the leader would think that it had lost the lease.
    """
    store, written = ApiInMemory(), 0

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        nonlocal written
        if request.method == "PUT":
            written += 1
            assert request.transport is not None
            request.transport.abort()
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            # Opens a connection, so that the write reuses a pooled connection.
            await api.get("Lease", "system", "lakebase-operator")
            lease: Object = {"kind": "Lease", "metadata": {"name": "lakebase-operator", "namespace": "system"}}
            with pytest.raises(ApiFailed) as failed:
                await api.replace(lease)
            await api.close()
            assert failed.value.status == 0

    asyncio.run(whole())
    assert written == 1


def test_dead_connections_cost_only_one_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """An API server that vanishes silently leaves dozens of dead pooled connections. Each could cost a ten-second timeout."""
    monkeypatch.setattr(api_module, "REQUEST_SECONDS", 1.0)
    monkeypatch.setattr(kubeconfig, "_IDLE_SECONDS", 0.5)
    store, gone = ApiInMemory(), set[object]()
    used: set[object] = set()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        used.add(request.transport)
        if request.transport in gone:
            await asyncio.Event().wait()
        # Answer slowly, so that each concurrent request needs its own connection.
        await asyncio.sleep(0.05)
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            await asyncio.gather(*(api.get("Pod", "shop", f"demo-{number}") for number in range(5)))
            assert len(used) == 5
            gone.update(used)

            with pytest.raises(ApiFailed):
                await api.get("Pod", "shop", "demo-0")
            assert await api.get("Pod", "shop", "demo-0") is None
            await api.close()

    run_steadily(whole())


@pytest.mark.parametrize(("seconds", "answered"), [("1", [429, 200]), ("3600", [429]), ("soon", [429])])
def test_429_is_retried_after_a_short_retry_after(seconds: str, answered: list[int]) -> None:
    """A request refused with 429 was not executed, so even a write can be retried. A long or invalid delay is not waited for."""
    store, statuses = ApiInMemory(), list[int]()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        statuses.append(200 if statuses else 429)
        if statuses == [429]:
            return web.json_response({"reason": "TooManyRequests"}, status=429, headers={"Retry-After": seconds})
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            document: Object = {"kind": "ConfigMap", "metadata": {"name": "demo-0", "namespace": "shop"}}
            with nullcontext() if 200 in answered else pytest.raises(ApiFailed):
                await api.create(document)
            await api.close()

    asyncio.run(whole())
    assert statuses == answered


def test_watch_delivers_events_of_the_maximum_object_size() -> None:
    """The API server accepts objects of up to 1.5 MiB. The server URL has a path prefix here, as behind a gateway."""
    event = {"type": "ADDED", "object": {"metadata": {"annotations": {"note": "x" * (3 << 19)}}}}

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        assert request.path == "/clusters/7/api/v1/namespaces/shop/pods"
        return web.Response(text=2 * f"{json.dumps(event)}\n")

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(Access(Configuration(host=f"{access.configuration.host}/clusters/7"), "shop"))
            async with api.watch("Pod", "shop", "", "1", 10) as events:
                assert [found async for found in events] == [event, event]
            await api.close()

    asyncio.run(whole())
