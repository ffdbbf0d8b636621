"""The operator's object cache: it holds only what is needed, no secret data, and no deleted objects."""

import asyncio
import json
import logging
import tracemalloc
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from kubernetes.aio.client import Configuration

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.kubeconfig import Access
from lakebase_operator.platform.kubernetes.watch_cache import BUDGET, METADATA_KINDS, Objects, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, served


def nothing_known() -> Objects:
    """Returns an empty cache."""
    api = Api(Access(Configuration(host="http://nowhere"), "shop"))
    return Objects(api, (), lambda found, is_gone: None)


def known(kind: str, **parts: object) -> Object | None:
    """Puts an object into an empty cache, and returns what the cache kept."""
    objects = nothing_known()
    meta = {"name": "demo-app", "namespace": "shop", "uid": "u", "resourceVersion": "7"}
    others = [{"manager": "kubectl-edit", "operation": "Update"}]
    objects.put({"apiVersion": "v1", "kind": kind, "metadata": {**meta, "managedFields": others}, **parts})
    return objects.get(kind, "shop", "demo-app")


@pytest.mark.parametrize("kind", [kind for kind in METADATA_KINDS if kind != BUDGET])
def test_only_metadata_is_cached_for_secrets_and_similar_kinds(kind: str) -> None:
    """The watch of Secrets asks only for metadata, but the response to a write contains the whole object."""
    found = known(kind, data={"password": "c2VjcmV0"})

    assert found == {
        "kind": kind,
        "metadata": {"name": "demo-app", "namespace": "shop", "uid": "u", "resourceVersion": "7"},
    }


def test_a_budget_is_fetched_whole_and_cached_with_its_selector() -> None:
    """The computes' budget steps aside for a user's that selects the same pods. A list or watch of metadata has no selector."""
    api, path = ApiInMemory(), "/apis/policy/v1/namespaces/shop/poddisruptionbudgets"
    selector = {"matchLabels": {naming.LABEL_CLUSTER: "demo"}}
    api.write(f"{path}/own", {"metadata": {"name": "own", "namespace": "shop"}, "spec": {"selector": selector}})
    accepted, is_watched = list[str](), asyncio.Event()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == path:
            accepted.append(request.headers.get("Accept", ""))
            if "watch" in request.query:
                is_watched.set()
        return await api.answer(request)

    async def whole() -> Object | None:
        async with served(answer) as access:
            client = Api(access)
            objects = Objects(client, ["shop"], lambda found, is_gone: None)
            watching = asyncio.create_task(objects.run())
            await asyncio.wait_for(is_watched.wait(), 10)
            watching.cancel()
            await asyncio.wait({watching})
            await client.close()
            return objects.get(BUDGET, "shop", "own")

    found = asyncio.run(whole())

    assert found is not None
    assert found == {"kind": BUDGET, "metadata": metadata(found), "selector": selector, "limits": {}}
    assert ["PartialObjectMetadata" in each for each in accepted] == [False, False]


@pytest.mark.long
def test_budgets_of_others_are_kept_only_if_they_may_select_a_compute() -> None:
    """Regression: all budgets of the cluster came in one answer, and were kept. An overlay may give a compute any label."""
    store, count = ApiInMemory(), 1000

    def budget(number: int) -> Object:
        meta = {"name": f"b{number}", "namespace": "shop", "uid": str(number), "resourceVersion": "1"}
        spec = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": f"b{number}"}}}
        return {"metadata": {**meta, "annotations": {"note": "x" * 20_000}}, "spec": spec}

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if "watch" in request.query or not request.path.endswith("/poddisruptionbudgets"):
            return await store.answer(request)
        begin = int(request.query.get("continue", 0))
        end = begin + int(request.query.get("limit", count))
        meta = {"resourceVersion": "1", "continue": str(end) if end < count else ""}
        return web.Response(text=json.dumps({"items": [*map(budget, range(begin, end))], "metadata": meta}))

    async def whole() -> tuple[int, int]:
        async with served(answer) as access:
            api = Api(access)
            stored = asyncio.Event()
            objects = Objects(api, ["shop"], lambda found, _: stored.set() if found["kind"] == BUDGET else None)
            tracemalloc.start()
            watching = asyncio.create_task(objects.run())
            await objects.ready()
            measured = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert objects.all(BUDGET) == []
            noted = {naming.LABEL_ROLE: "compute", "app": "b7"}
            meta = {"name": "demo-0", "namespace": "shop", "uid": "u", "resourceVersion": "1", "labels": noted}
            objects.put({"kind": "Pod", "metadata": meta})
            await asyncio.wait_for(stored.wait(), 30)
            watching.cancel()
            await asyncio.wait({watching})
            await api.close()
            assert [metadata(it)["name"] for it in objects.all(BUDGET)] == ["b7"]
            return measured

    kept, peak = asyncio.run(whole())

    # The budgets have 20 MB. The figures include this test's server, with its last page.
    assert (kept < 8e6, peak < 20e6) == (True, True), (kept, peak)


def test_pods_are_cached_without_managed_fields() -> None:
    """Failover decisions depend on pod addresses and container states."""
    found = known("Pod", status={"podIP": "10.0.0.7"})

    assert found is not None
    assert found["status"] == {"podIP": "10.0.0.7"}
    assert "managedFields" not in str(found)


def test_lakebase_sees_only_its_own_objects() -> None:
    """Another namespace may have a lakebase of the same name. Changing a pod's label removes the pod from its lakebase."""
    objects = nothing_known()

    def pod(name: str, namespace: str, cluster: str, version: int) -> None:
        labels = {naming.LABEL_CLUSTER: cluster}
        meta = {"name": name, "namespace": namespace, "uid": name, "resourceVersion": str(version), "labels": labels}
        objects.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta})

    def pods(namespace: str, cluster: str) -> list[object]:
        return [metadata(found)["name"] for found in objects.of("Pod", namespace, cluster)]

    pod("demo-0", "shop", "demo", 1)
    pod("demo-1", "shop", "demo", 2)
    pod("demo-0", "bank", "demo", 3)
    pod("other-0", "shop", "other", 4)
    pod("demo-1", "shop", "mine", 5)

    assert pods("shop", "demo") == pods("bank", "demo") == ["demo-0"]
    assert pods("shop", "mine") == ["demo-1"]
    assert objects.of("ConfigMap", "shop", "demo") == []


def pod_of_ours(version: int) -> Object:
    """Returns a pod of the operator, as an API response would contain it."""
    meta = {"name": "demo-sk-0", "namespace": "shop", "uid": "u", "labels": {naming.LABEL_MANAGER: naming.MANAGER}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {**meta, "resourceVersion": str(version)}}


@asynccontextmanager
async def listing(objects: ApiInMemory, known: Object | None = None) -> AsyncGenerator[Objects]:
    """Yields a cache that has completed its initial list. known: an object that was cached before the list."""
    async with served(objects.answer) as access:
        api = Api(access)
        found = Objects(api, ["shop"], lambda found, is_gone: None)
        if known is not None:
            found.put(known)
        watching = asyncio.create_task(found.run())
        try:
            await asyncio.wait_for(found.ready(), 10)
            yield found
        finally:
            watching.cancel()
            await asyncio.wait({watching})
            await api.close()


@pytest.mark.parametrize(("version", "is_known"), [(7, False), (12, False), (13, True)])
def test_response_older_than_the_list_does_not_revive_a_deleted_object(version: int, is_known: bool) -> None:
    """No further watch event would remove the object, so a safekeeper's missing pod would never be recreated."""

    async def whole() -> None:
        api = ApiInMemory()
        api.version = 12
        async with listing(api) as objects:
            objects.put(pod_of_ours(version))
            assert (objects.get("Pod", "shop", "demo-sk-0") is not None) is is_known

    asyncio.run(whole())


@pytest.mark.parametrize(("version", "is_known"), [(12, False), (13, True)])
def test_object_created_during_a_list_stays_cached(version: int, is_known: bool) -> None:
    """New and deleted objects are both absent from the list. Only the resource version tells them apart."""

    async def whole() -> None:
        api = ApiInMemory()
        api.version = 12
        async with listing(api, known=pod_of_ours(version)) as objects:
            assert (objects.get("Pod", "shop", "demo-sk-0") is not None) is is_known

    asyncio.run(whole())


def test_an_operator_that_may_not_list_something_warns(caplog: pytest.LogCaptureFixture) -> None:
    """The operator manages nothing until every list succeeds. With outdated RBAC rules it would otherwise idle silently."""

    asked, is_asked_again = set[str](), asyncio.Event()

    async def refuse(request: web.BaseRequest) -> web.StreamResponse:
        if request.path in asked:
            is_asked_again.set()
        asked.add(request.path)
        return web.json_response({"reason": "Forbidden", "message": f"may not list {request.path}"}, status=403)

    async def whole() -> None:
        async with served(refuse) as access:
            api = Api(access)
            watching = asyncio.create_task(Objects(api, ["shop"], lambda found, is_gone: None).run())
            await asyncio.wait_for(is_asked_again.wait(), 10)
            watching.cancel()
            await asyncio.wait({watching})
            await api.close()

    with caplog.at_level(logging.WARNING, "lakebase.operator"):
        asyncio.run(whole())

    assert "may not list /api/v1/namespaces/shop/" in caplog.text
