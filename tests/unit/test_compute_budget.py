"""The computes' PodDisruptionBudget: when there is one, and that it holds up neither drains nor members for ever."""

import asyncio
from pathlib import Path
from typing import cast

import pytest
from aiohttp import web

from lakebase_operator import naming
from lakebase_operator.plan.model import Event, Result
from lakebase_operator.platform.kubernetes.compute_budget import ALONE_SECONDS_MAX, REFUSED_SECONDS, ComputeBudget
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.ownership import references
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes import meta
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import OWNER, SHOP, certified, first_objects, scene

BUDGETS = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets"
OURS = f"{BUDGETS}/demo-computes"
SET = "/apis/lakebase.dev/v1alpha1/namespaces/shop/computesets/demo-computes"


def put_compute(store: ApiInMemory, name: str, *, is_ready: bool = True) -> None:
    """Stores the pod of a compute."""
    status = {"conditions": [{"type": "Ready", "status": str(is_ready)}]}
    named = meta.metadata(OWNER, name, role="compute", member=name)
    store.write(
        f"{SHOP}/pods/{name}", {"kind": "Pod", "metadata": named, "spec": {"nodeName": "worker"}, "status": status}
    )


def two_computes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """An API server with two ready computes."""
    store = first_objects(tmp_path, monkeypatch)
    put_compute(store, "demo-0")
    put_compute(store, "demo-1")
    return store


def has_budget_after_round(store: ApiInMemory, **spec: object) -> bool:
    """Whether the computes have the operator's budget once a new operator has looked at them."""

    async def look() -> None:
        async with scene(store, owner=OWNER, status=None, **spec) as found:
            await found.observed()

    asyncio.run(look())
    return "ownerReferences" in metadata(store.objects.get(OURS, {"metadata": {}}))


def users_budget(store: ApiInMemory, name: str, selector: Object | None, **limits: int | str) -> None:
    """Stores a user's budget, which has the lakebase's label. By default it has `minAvailable: 1`."""
    named = {"name": name, "namespace": "shop", "labels": OWNER.labels}
    spec = {"selector": selector, **(limits or {"minAvailable": 1})}
    store.write(f"{BUDGETS}/{name}", {"kind": "PodDisruptionBudget", "metadata": named, "spec": spec})


def role_is(operator: str, *values: str) -> Object:
    """A selector with one expression."""
    return {"matchExpressions": [{"key": naming.LABEL_ROLE, "operator": operator, "values": list(values)}]}


@pytest.mark.parametrize(
    ("selector", "is_kept"),
    [
        ({}, False),
        ({"matchLabels": OWNER.labels}, False),
        (role_is("In", "compute"), False),
        (role_is("Exists"), False),
        (None, True),
        ({"matchLabels": {naming.LABEL_CLUSTER: "other"}}, True),
        (role_is("NotIn", "compute"), True),
        (role_is("DoesNotExist"), True),
    ],
)
def test_the_computes_budget_steps_aside_for_a_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, selector: Object | None, is_kept: bool
) -> None:
    """Kubernetes refuses every eviction of a pod that has two."""
    store = two_computes(tmp_path, monkeypatch)
    assert has_budget_after_round(store)

    users_budget(store, "mine", selector)
    assert has_budget_after_round(store) is is_kept

    store.remove(f"{BUDGETS}/mine")
    assert has_budget_after_round(store)


def events_of_round(store: ApiInMemory, **spec: object) -> list[str]:
    """The events that a new operator posts about the computes' budgets."""
    events = list[Event]()

    async def look() -> None:
        async with scene(store, owner=OWNER, status=None, **spec) as found:
            found.platform.budget.record = events.append
            await found.observed()

    asyncio.run(look())
    return [f"{it.reason}: {it.message}" for it in events]


@pytest.mark.parametrize(
    ("replicas", "limits", "selects_all", "is_unsafe"),
    [
        (1, {"maxUnavailable": 1}, False, False),
        (1, {"maxUnavailable": 2}, False, True),
        (0, {"maxUnavailable": 1}, False, False),
        (1, {"maxUnavailable": "50%"}, False, False),
        (1, {"maxUnavailable": "51%"}, False, True),
        (1, {"minAvailable": "1%"}, False, False),
        (1, {"minAvailable": "0%"}, False, True),
        (1, {"minAvailable": 0}, False, False),
        (1, {"minAvailable": 1}, True, True),
        (1, {"minAvailable": 2}, True, False),
        (1, {"maxUnavailable": 1}, True, False),
    ],
)
def test_a_users_budget_that_would_let_all_computes_go_is_reported(
    store: ApiInMemory, replicas: int, limits: dict[str, int | str], selects_all: bool, is_unsafe: bool
) -> None:
    """`minAvailable: 0` is the documented way to allow that."""
    for number in range(replicas + 1):
        put_compute(store, f"demo-{number}")
    # In a budget for the whole namespace, the compute of another lakebase counts as one that stays.
    other = meta.metadata(meta.Owner("other", "shop", "o"), "other-0", role="compute", member="other-0")
    store.write(f"{SHOP}/pods/other-0", {"kind": "Pod", "metadata": other})
    users_budget(store, "mine", {} if selects_all else {"matchLabels": OWNER.labels}, **limits)

    events = events_of_round(store, compute={"replicas": replicas})

    assert [it.startswith("BudgetUnsafe: PodDisruptionBudget mine ") for it in events] == [True] * is_unsafe


def owners(store: ApiInMemory, pod: str) -> dict[str, bool]:
    """The kinds of a pod's owners, and whether each is its controller."""
    found = cast("list[Object]", metadata(store.objects[f"{SHOP}/pods/{pod}"])["ownerReferences"])
    return {str(it["kind"]): bool(it["controller"]) for it in found}


IN_SET = {"LakebaseCluster": False, "ComputeSet": True}


@pytest.mark.long
def test_computes_have_a_set_of_their_number_only_under_a_users_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: Kubernetes expected only the replicas, so `maxUnavailable: 1` let a drain take both computes."""
    store = two_computes(tmp_path, monkeypatch)
    assert has_budget_after_round(store)
    users_budget(store, "mine", {}, maxUnavailable=1)
    assert not has_budget_after_round(store)
    assert not has_budget_after_round(store, paused=True)
    assert SET not in store.objects, "neither beside the operator's budget, nor while the lakebase is paused"

    for compute, count in (({"replicas": 1}, 2), ({"replicas": 2, "spares": 1}, 4)):
        assert not events_of_round(store, compute=compute)
        assert store.objects[SET]["spec"] == {"count": count}
        assert owners(store, "demo-0") == owners(store, "demo-1") == IN_SET
    written = store.version
    events_of_round(store, compute={"replicas": 3})
    assert store.version == written, "a new operator writes nothing"

    users_budget(store, "mine", {}, minAvailable=1)
    assert not has_budget_after_round(store)
    assert SET not in store.objects
    assert owners(store, "demo-0") == owners(store, "demo-1") == {"LakebaseCluster": True}


@pytest.mark.parametrize("is_orphaned", [True, False])
def test_pods_of_a_set_are_adopted_only_if_the_set_was_orphaned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_orphaned: bool
) -> None:
    """After any deletion of a lakebase, the garbage collector first removes the pods' references to it."""
    store = two_computes(tmp_path, monkeypatch)
    users_budget(store, "mine", {}, maxUnavailable=1)
    events_of_round(store)
    pod = f"{SHOP}/pods/demo-0"
    store.write(pod, {"metadata": {"ownerReferences": references(store.objects[pod])[1:]}})
    if is_orphaned:
        store.write(SET, {"metadata": {"ownerReferences": []}})
    else:
        store.remove(SET)

    events_of_round(store)

    assert owners(store, "demo-0") == (IN_SET if is_orphaned else {"ComputeSet": True})
    assert references(store.objects[SET]) == meta.owned_by(OWNER)


@pytest.mark.parametrize(("code", "words"), [(403, "cannot be written: forbidden"), (404, "install the CRDs")])
def test_a_set_that_cannot_be_written_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, words: str
) -> None:
    """An upgrade may have left out the new definition, or the right to it."""
    store = two_computes(tmp_path, monkeypatch)
    users_budget(store, "mine", {}, maxUnavailable=1)
    store.refused, store.refusal = SET, {"code": code, "message": "forbidden"}

    [event] = events_of_round(store)

    assert words in event
    assert owners(store, "demo-0") == {"LakebaseCluster": True}


def test_computes_have_a_budget_only_while_one_can_take_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With an only compute it would block drains for ever, and during sleep it would raise an alert. Users' budgets stay."""
    store = two_computes(tmp_path, monkeypatch)
    assert not has_budget_after_round(store, paused=True)
    assert [has_budget_after_round(store, compute={"replicas": count}) for count in (1, 0, 1)] == [True, False, True]

    store.remove(f"{SHOP}/pods/demo-0")
    store.remove(f"{SHOP}/pods/demo-1")
    assert not has_budget_after_round(store)

    users_budget(store, "demo-computes", None)
    assert not has_budget_after_round(store)
    assert OURS in store.objects


@pytest.mark.parametrize("is_paused", [True, False])
@pytest.mark.long
def test_the_last_compute_holds_up_a_drain_only_for_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_paused: bool
) -> None:
    """Regression: a replica that fitted nowhere, kept crashing or was not replaced blocked the drain for ever."""
    store = two_computes(tmp_path, monkeypatch)
    assert has_budget_after_round(store)
    put_compute(store, "demo-1", is_ready=False)

    async def wait() -> None:
        async with scene(store, paused=is_paused) as found:
            budget = ComputeBudget(found.platform.parts.writer)
            for now, is_kept in ((0, True), (ALONE_SECONDS_MAX - 1, True), (ALONE_SECONDS_MAX, False)):
                await budget.keep(read_manifest(found.found).spec, now)
                assert (OURS in store.objects) is is_kept

    asyncio.run(wait())
    assert not has_budget_after_round(store), "a new operator does not bring it back"
    put_compute(store, "demo-1")
    assert has_budget_after_round(store)


def test_a_refused_budget_is_no_trouble_of_a_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a quota made a lakebase of an earlier release Degraded, which also kept a new image from it."""
    store = two_computes(tmp_path, monkeypatch)
    store.refused = OURS
    certified(store, "demo-2")

    async def start() -> None:
        async with scene(store) as found:
            step, spec = found.making("demo-2"), read_manifest(found.found).spec
            await found.observed()
            assert await found.carry_out(step) is Result.DONE

            budget = ComputeBudget(found.platform.parts.writer)
            await budget.keep(spec, 0)
            store.refused = ""
            for now, is_made in ((REFUSED_SECONDS - 1, False), (REFUSED_SECONDS, True)):
                await budget.keep(spec, now)
                assert (OURS in store.objects) is is_made

    asyncio.run(start())


def test_a_slow_webhook_delays_the_budget_but_no_round(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: each write was cut off after a second, so that behind a slower webhook the computes never got a budget."""
    store = two_computes(tmp_path, monkeypatch)
    answer, admitted, answered = store.answer, asyncio.Event(), asyncio.Event()

    async def answer_late(request: web.BaseRequest) -> web.StreamResponse:
        if request.path != OURS or request.method == "GET":
            return await answer(request)
        try:
            await admitted.wait()
            # The API server drops a request whose client has gone.
            return await answer(request) if request.transport else web.Response()
        finally:
            answered.set()

    async def look() -> None:
        async with scene(store) as found, asyncio.timeout(60):
            await found.observed()
            await found.observed()
            assert OURS not in store.objects
            admitted.set()
            await answered.wait()
            assert OURS in store.objects

    monkeypatch.setattr(store, "answer", answer_late)
    asyncio.run(look())
