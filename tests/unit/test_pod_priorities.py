"""No pod of a lakebase preempts another. Kubernetes' scheduler may preempt every pod that has a lower priority."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from lakebase_operator.plan.model import EnsureMember, Result
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import SAFEKEEPER, SHOP, certified, scene

POOL = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def spec_of(store: ApiInMemory, name: str, *, is_trial: bool = False, **overlay: object) -> Any:
    """The spec of a member's new pod. The primary runs on the node `worker`, without a class."""

    async def whole() -> None:
        async with scene(store, overlay={role: {"spec": spec} for role, spec in overlay.items()}) as operator:
            await operator.observed()
            step = EnsureMember(SAFEKEEPER) if name == SAFEKEEPER.name else operator.making(name)
            assert await operator.carry_out(replace(step, is_trial=is_trial)) is Result.DONE

    certified(store, name)
    asyncio.run(whole())
    return store.objects[f"{SHOP}/pods/{name}"]["spec"]


@pytest.mark.parametrize(("own", "expected"), [({}, "high"), ({"priorityClassName": "highest"}, "highest")])
def test_storage_has_the_computes_class_unless_it_has_its_own(store: ApiInMemory, own: object, expected: str) -> None:
    """Regression: computes and jobs outranked the safekeepers and page servers that they need."""
    spec = spec_of(store, "demo-sk-0", compute={"priorityClassName": "high"}, safekeepers=own)

    assert spec["priorityClassName"] == expected


@pytest.mark.parametrize("terms", [[], [POOL, dict(POOL)]])
def test_pod_that_tries_another_class_stays_off_the_primarys_node(
    store: ApiInMemory, terms: list[dict[str, object]]
) -> None:
    """Regression: on a full cluster it could preempt the primary that it was to protect."""
    affinity = {"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}}} if terms else {}

    spec = spec_of(store, "demo-1", is_trial=True, compute={"priorityClassName": "high", **affinity})

    elsewhere = {"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["worker"]}]}
    assert spec["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"] == [it | elsewhere for it in terms or [{}]]


def test_pod_that_tries_another_change_may_share_the_primarys_node(store: ApiInMemory) -> None:
    """A cluster may have only one node."""
    assert REQUIRED not in str(spec_of(store, "demo-1", is_trial=True, compute={"nodeSelector": {"pool": "a"}}))
