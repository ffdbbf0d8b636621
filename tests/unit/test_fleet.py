"""Which lakebases the operator manages, given the watch events that it receives."""

import asyncio
import gc
import os
import weakref
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import yaml
from aiohttp import web

from lakebase_operator.handlers import kopf_settings, wait_for_definition
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.fleet import Fleet
from lakebase_operator.platform.kubernetes.reconciler import ClusterReconciler
from lakebase_operator.platform.kubernetes.settings import read_settings
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, Handler, served
from lakebase_testing.waiting import PATIENCE_SECONDS

EXAMPLE = Path(__file__).parents[2] / "examples" / "cluster.yaml"


def lakebase(uid: str) -> Object:
    """Returns examples/cluster.yaml as the API server would store it."""
    document: Object = yaml.safe_load(EXAMPLE.read_text())
    return {**document, "metadata": {"name": "demo", "namespace": "shop", "uid": uid, "resourceVersion": "1"}}


@asynccontextmanager
async def looked_after(answer: Handler) -> AsyncGenerator[Fleet]:
    """Yields an operator's fleet that has no lakebases yet."""
    async with served(answer) as access:
        api = Api(access)
        fleet = Fleet(api, read_settings("system"))
        watching = asyncio.create_task(fleet.objects.run())
        try:
            yield fleet
        finally:
            watching.cancel()
            await asyncio.wait({watching})
            await fleet.close()
            await api.close()


@pytest.fixture(autouse=True)
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provides the environment variables and the `lakebase` program that an operator needs."""
    (tmp_path / "lakebase").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("LAKEBASE_ENGINE_IMAGE", "image")
    monkeypatch.setenv("LAKEBASE_OPERATOR_DIR", str(tmp_path))
    monkeypatch.setenv("LAKEBASE_NAMESPACES", "shop")


def names(fleet: Fleet) -> set[str]:
    """Returns the names of the managed lakebases."""
    return {sample.labels["cluster"] for metric in fleet.collect() for sample in metric.samples}


def test_lakebase_recreated_with_the_same_name_is_managed() -> None:
    """After `kubectl replace --force`, the deletion and the creation arrive concurrently and in any order."""

    async def replace() -> None:
        async with looked_after(ApiInMemory().answer) as fleet:
            await fleet.seen(lakebase("old"), False)
            await asyncio.gather(fleet.seen(lakebase("old"), True), fleet.seen(lakebase("new"), False))
            await fleet.seen(lakebase("old"), True)
            assert names(fleet) == {"demo"}

    asyncio.run(replace())


def test_deleted_lakebase_keeps_no_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """The answer to a write of its status may arrive while its reconciler stops. Its rollout would hold up all others."""
    monkeypatch.setenv("LAKEBASE_ROLLOUTS_AT_ONCE", "1")
    rollout = {"engineImage": "image", "progressMs": 1, "problem": "no such image"}
    failed: Object = {**lakebase("u"), "status": {"maintenance": {"rollout": rollout}}}

    async def delete() -> None:
        async with looked_after(ApiInMemory().answer) as fleet:
            await fleet.seen(failed, False)
            assert fleet.turns.stopped_by() == "shop/demo"

            asyncio.get_running_loop().call_soon(fleet.turns.seen, failed)
            await fleet.seen(failed, True)

            assert fleet.turns.stopped_by() == ""

    asyncio.run(delete())


def test_lakebase_deleted_without_an_event_is_dropped() -> None:
    """If a deletion between two watches were missed, the operator would recreate pods as fast as they are garbage-collected."""
    store, path = ApiInMemory(), "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters/demo"

    async def vanish() -> None:
        async with looked_after(store.answer) as fleet:
            await fleet.seen(store.write(path, lakebase("u")), False)
            await fleet.forget_vanished()
            assert names(fleet) == {"demo"}

            del store.objects[path]
            await fleet.forget_vanished()
            assert names(fleet) == set()

    asyncio.run(vanish())


def test_a_watch_that_reports_nothing_ends_the_operator() -> None:
    """kopf looks for the kind once. If an API server that was just starting did not list it, the leader would idle for ever."""
    store, path = ApiInMemory(), "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters/demo"

    async def miss() -> None:
        async with looked_after(store.answer) as fleet:
            late = store.write(path, lakebase("late"))
            await fleet.forget_vanished()
            await fleet.seen(late, False)
            await fleet.forget_vanished()

            store.remove(path)
            store.write(path, lakebase("missed"))
            await fleet.forget_vanished()
            with pytest.raises(RuntimeError, match="has not reported"):
                await fleet.forget_vanished()

    asyncio.run(miss())


def test_a_deleted_namespace_holds_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: when a tenant's namespace had gone with the operator's rights in it, a new operator managed no lakebase."""
    monkeypatch.setenv("LAKEBASE_NAMESPACES", "gone,shop")
    store = ApiInMemory()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        is_gone = "/namespaces/gone/" in request.path
        return web.json_response({"reason": "Forbidden"}, status=403) if is_gone else await store.answer(request)

    async def start() -> None:
        async with asyncio.timeout(PATIENCE_SECONDS), looked_after(answer) as fleet:
            await fleet.seen(lakebase("u"), False)
            assert names(fleet) == {"demo"}

    asyncio.run(start())


def test_a_former_leader_starts_nothing_and_sends_nothing() -> None:
    """kopf delivers events while it stops, and a cancelled step may write in a `finally`."""
    store = ApiInMemory()

    async def lose() -> None:
        async with looked_after(store.answer) as fleet:
            await fleet.close()
            await fleet.seen(lakebase("u"), False)
            assert names(fleet) == set()
        async with served(store.answer) as access:
            api = Api(access)
            of_lakebase = api.counting(lambda _: None)
            await api.close()
            with pytest.raises(ApiFailed, match="not sent"):
                await of_lakebase.create(lakebase("u"))

    asyncio.run(lose())
    assert store.objects == {}


def test_kopf_does_not_kill_a_replica_that_has_stopped_it() -> None:
    """By default it sends SIGKILL ten minutes later, which no test of a lost lease waits for."""
    assert kopf_settings().process.ultimate_exiting_timeout is None


def test_a_definition_that_is_installed_after_the_operator_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without its scans, kopf would never see a lakebase. An API server that fails says nothing about the definition."""
    monkeypatch.setattr("lakebase_operator.handlers._RETRY_SECONDS", 0)
    statuses = [503, 404, 429, 404, 200]

    async def answer(_: web.BaseRequest) -> web.StreamResponse:
        return web.json_response({"items": []}, status=statuses.pop(0))

    async def wait() -> None:
        async with served(answer) as access:
            api = Api(access)
            await wait_for_definition(api, "")
            await api.close()

    asyncio.run(wait())
    assert statuses == []


def test_deleted_lakebases_do_not_wait_for_pythons_rare_full_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    """With many deletions an hour, their reconcilers would fill the operator's memory."""
    monkeypatch.setattr("lakebase_operator.platform.kubernetes.fleet._UNFREED_MAX", 1)

    async def delete() -> None:
        async with looked_after(ApiInMemory().answer) as fleet:
            await fleet.seen(lakebase("short-lived"), False)
            reconcilers = (it for it in gc.get_objects() if type(it) is ClusterReconciler)
            [left] = [weakref.ref(it) for it in reconcilers if metadata(it.found)["uid"] == "short-lived"]
            await fleet.seen(lakebase("short-lived"), True)

            await fleet.free_memory()

            assert left() is None

    asyncio.run(delete())
