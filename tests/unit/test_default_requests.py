"""The members of a new lakebase request CPU and memory, whatever is declared. The API server is in memory."""

import asyncio
from typing import Any, cast

import pytest

from lakebase_operator.plan.model import Result
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import SHOP, certified, made_with_requests, scene

_LIMITED = {"spec": {"containers": [{"name": "compute", "resources": {"limits": {"memory": "200Mi"}}}]}}


def requested(store: ApiInMemory, **spec: Any) -> dict[str, str]:
    """Returns the CPU and memory that a new compute requests."""

    async def make() -> None:
        async with scene(store, **spec) as operator:
            await operator.observed()
            assert await operator.carry_out(operator.making("demo-1")) is Result.DONE
            assert not (await operator.observed()).members["demo-1"].revision.endswith("(other pod)")

    certified(store, "demo-1")
    asyncio.run(make())
    pod: Any = store.objects[f"{SHOP}/pods/demo-1"]
    requests: dict[str, str] = pod["spec"]["containers"][0]["resources"]["requests"]
    return {name: requests[name] for name in ("cpu", "memory") if name in requests}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({}, {"cpu": "100m", "memory": "256Mi"}),
        ({"compute": {"resources": {"requests": {"cpu": "2"}}}}, {"cpu": "2", "memory": "256Mi"}),
        # Kubernetes takes a limit as the request, too.
        ({"compute": {"resources": {"limits": {"memory": "8Gi"}}}}, {"cpu": "100m"}),
        ({"overlay": {"compute": _LIMITED}}, {"cpu": "100m"}),
        ({"compute": {"autoscale": {"cpu": {"min": "50m", "max": "1"}}}}, {"cpu": "50m", "memory": "256Mi"}),
    ],
)
def test_new_lakebase_requests_what_is_not_declared(store: ApiInMemory, spec: Object, expected: Object) -> None:
    """Regression: without a size its pods were the first that a busy node starved or evicted."""
    made_with_requests(store)

    assert requested(store, **spec) == expected


def test_lakebase_of_an_earlier_release_gets_no_requests(store: ApiInMemory) -> None:
    """They would restart all its members, and its nodes may have no room for them."""
    assert requested(store) == {}


@pytest.mark.parametrize("has_authority", [False, True])
def test_every_role_has_requests_from_the_first_round_on(store: ApiInMemory, has_authority: bool) -> None:
    """The first pods are made together with the authority. The next operator must know them as the accepted ones."""
    made_with_requests(store)
    if not has_authority:
        del store.objects[f"{SHOP}/secrets/demo-ca"]
    parts: dict[str, Any] = {"pooler": {}, "lakehouse": {"to": {"url": "s3://lake"}}}

    async def templates() -> None:
        async with scene(store, **parts) as first:
            status: Object = {"acceptedSpec": cast("Object", first.found["spec"])}
        async with scene(store, status=status, **parts) as operator:
            await operator.observed()
            for role, accepted in operator.platform.parts.accepted.items():
                assert accepted.resources.requests.cpu, role
                assert accepted.resources.requests.memory, role
            assert operator.platform.parts.accepted.keys() == {*Role} - {Role.SHIPPER}

    asyncio.run(templates())
