"""The computes' PodDisruptionBudget: when there is one, and that it holds up neither drains nor members for ever."""

import asyncio
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator import naming
from lakebase_operator.plan.model import Event, Result
from lakebase_operator.platform.kubernetes.compute_budget import ALONE_SECONDS_MAX, REFUSED_SECONDS, ComputeBudget
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes import meta
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import OWNER, SHOP, certified, first_objects, scene

BUDGETS = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets"
OURS = f"{BUDGETS}/demo-computes"


def put_compute(store: ApiInMemory, name: str, *, is_ready: bool = True, node: str = "") -> None:
    """Stores the pod of a compute, by default on a node of its own."""
    status = {"conditions": [{"type": "Ready", "status": str(is_ready)}]}
    named = meta.metadata(OWNER, name, role="compute", member=name)
    store.write(
        f"{SHOP}/pods/{name}",
        {"kind": "Pod", "metadata": named, "spec": {"nodeName": node or f"node-of-{name}"}, "status": status},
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


def held(store: ApiInMemory) -> list[str]:
    """The computes that the operator's budget names."""
    spec = cast("dict[str, dict[str, list[dict[str, list[str]]]]]", store.objects.get(OURS, {}).get("spec"))
    return spec["selector"]["matchExpressions"][0]["values"] if spec else []


@pytest.mark.parametrize(
    ("replicas", "limits", "selects_all", "is_held"),
    [
        (1, {"maxUnavailable": 1}, False, True),
        (1, {"maxUnavailable": "10%"}, False, True),
        (1, {"maxUnavailable": 0}, False, False),
        (2, {"maxUnavailable": 1}, False, False),
        (2, {"maxUnavailable": "51%"}, False, True),
        (1, {"minAvailable": "50%"}, False, False),
        (1, {"minAvailable": "0%"}, False, True),
        (1, {"minAvailable": 0}, False, False),
        (1, {"minAvailable": 1}, True, True),
        (1, {"minAvailable": 2}, True, False),
    ],
)
def test_one_compute_is_held_if_a_users_budget_would_let_all_go(
    store: ApiInMemory, replicas: int, limits: dict[str, int | str], selects_all: bool, is_held: bool
) -> None:
    """Regression: `maxUnavailable: 1` let a drain take both computes. Kubernetes counts only the replicas as expected."""
    for number in range(replicas + 1):
        put_compute(store, f"demo-{number}", node="shared")
    # In a budget for the whole namespace, the compute of another lakebase counts as one that stays.
    other = meta.metadata(meta.Owner("other", "shop", "o"), "other-0", role="compute", member="other-0")
    store.write(f"{SHOP}/pods/other-0", {"kind": "Pod", "metadata": other})
    users_budget(store, "mine", {} if selects_all else {"matchLabels": OWNER.labels}, **limits)

    has_budget_after_round(store, compute={"replicas": replicas})

    assert held(store) == (["demo-0"] if is_held else [])


def test_only_the_last_node_with_a_ready_compute_is_held(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a compute was always held, so `kubectl drain` failed on its node although another could take over."""
    store, events = two_computes(tmp_path, monkeypatch), list[Event]()
    users_budget(store, "mine", {}, maxUnavailable=1)
    # The pause, the node of each ready compute, and the computes that are held then.
    rounds: list[tuple[float, tuple[str, str], list[str]]] = [
        (0, ("", "b"), []),
        (1, ("a", "b"), []),
        (1, ("", "b"), ["demo-1"]),
        (1, ("b", "b"), ["demo-1"]),
        (1, ("c", "b"), []),
        (1, ("c", ""), ["demo-0"]),
        (ALONE_SECONDS_MAX - 1, ("c", ""), ["demo-0"]),
        (1, ("c", ""), []),
        (1, ("c", ""), []),
    ]

    async def drain() -> None:
        async with scene(store, compute={"replicas": 1}) as found:
            writer, now = found.platform.parts.writer, 0.0
            budget = ComputeBudget(writer)
            budget.record = events.append
            for pause, nodes, expected in rounds:
                now += pause
                for number, node in enumerate(nodes):
                    put_compute(store, f"demo-{number}", is_ready=bool(node), node=node)
                    writer.objects.put(store.objects[f"{SHOP}/pods/demo-{number}"])
                await budget.keep(read_manifest(found.found).spec, now)
                assert held(store) == expected, now

    asyncio.run(drain())
    assert [(it.reason, "mine" in it.message) for it in events] == [("BudgetUnsafe", True)]
    assert not has_budget_after_round(store, compute={"replicas": 1}, paused=True), "nobody would replace a compute"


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
