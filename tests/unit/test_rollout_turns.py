"""On Kubernetes: turns among lakebases, the image that a pod gets while restarts wait, and what node autoscalers are told."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator import naming
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.model import EnsureMember, Result
from lakebase_operator.platform.kubernetes.turns import Turns
from lakebase_operator.resources.kubernetes.import_pod import import_pod
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, OWNER, SAFEKEEPER, SHOP, certified, first_objects, scene

WANTS: Object = {"wantsTurn": True}
ROLLS: Object = {"rollout": {"engineImage": "new"}}
FAILED: Object = {"rollout": {"engineImage": "new", "problem": "no such image"}}


def lakebase(name: str, state: Object, version: int = 1, ignored: str = "", *, is_paused: bool = False) -> Object:
    """A LakebaseCluster whose UID is its name."""
    notes = {naming.ANNOTATION_IGNORE_ROLLOUT: ignored}
    meta = {"name": name, "namespace": "shop", "uid": name, "resourceVersion": str(version), "annotations": notes}
    return {"metadata": meta, "spec": {"paused": is_paused}, "status": {"maintenance": state}}


def started(*found: Object) -> Turns:
    """A new operator that allows two at once, and has seen `found` and the waiting lakebases b and c."""
    turns = Turns(2, "new")
    for each in (*found, lakebase("b", WANTS), lakebase("c", WANTS)):
        turns.seen(each)
    assert not turns.offer("b"), "a lakebase that the watch has not reported yet may have a turn"
    turns.knows_all = True
    return turns


@pytest.mark.promise("Only so many lakebases roll at a time, and a failed rollout stops the others")
def test_a_turn_counts_from_its_offer_to_the_end_of_the_rollout() -> None:
    """The watch may report an earlier version after the operator's own write."""
    turns = started(lakebase("a", ROLLS))
    assert [turns.offer(name) for name in "bcb"] == [True, False, True]

    turns.seen(lakebase("b", ROLLS, 3))
    turns.seen(lakebase("b", {}, 2))
    assert not turns.offer("c")

    turns.seen(lakebase("a", {}, 2))
    assert turns.offer("c")


@pytest.mark.promise("Only so many lakebases roll at a time, and a failed rollout stops the others")
@pytest.mark.parametrize("stuck", [lakebase("a", FAILED, ignored="older"), lakebase("a", ROLLS, is_paused=True)])
@pytest.mark.parametrize("later", [lakebase("a", {}, 2), lakebase("a", FAILED, 2, ignored="new"), None])
def test_a_failed_rollout_stops_the_others(stuck: Object, later: Object | None) -> None:
    """Even though a turn is free, until it is repaired, ignored or deleted."""
    turns = started(stuck)
    assert (turns.offer("b"), turns.stopped_by()) == (False, "shop/a")

    if later is None:
        turns.gone("a")
    else:
        turns.seen(later)

    assert (turns.offer("b"), turns.stopped_by()) == (True, "")


def test_the_remedies_work_for_a_rollout_of_an_earlier_image() -> None:
    """Regression: a paused lakebase stopped all others despite another image, and despite the annotation that they advised."""
    earlier: Object = {"rollout": {"engineImage": "older", "problem": "no such image"}}

    assert started(lakebase("a", earlier, is_paused=True)).offer("b")
    assert started(lakebase("a", earlier, ignored="new")).offer("b")
    assert not started(lakebase("a", earlier)).offer("b"), "it is about to take the new image"


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_lost_pod_returns_with_the_image_that_is_held(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_stored: bool
) -> None:
    """If the status holds none yet, the running pods tell it."""
    store = first_objects(tmp_path, monkeypatch)
    first, second = SAFEKEEPER, replace(SAFEKEEPER, name="demo-sk-1")
    status: Object | None = {"maintenance": {"held": {"engineImage": "image"}}} if is_stored else None

    async def start(store: ApiInMemory, step: EnsureMember, status: Object | None) -> str:
        certified(store, step.manifest.name)
        async with scene(store, status=status, maintenance={"window": "0 0 1 1 *"}) as found:
            seen = (await found.observed()).members.get(first.name)
            assert await found.carry_out(step) is Result.DONE
            return seen.revision if seen else ""

    asyncio.run(start(store, EnsureMember(first), None))
    running = {"name": "safekeeper", "state": {"running": {"startedAt": LONG_AGO}}}
    store.objects[f"{SHOP}/pods/demo-sk-0"]["status"] = {} if is_stored else {"containerStatuses": [running]}
    monkeypatch.setenv("LAKEBASE_ENGINE_IMAGE", "newer")

    assert asyncio.run(start(store, EnsureMember(second), status)) == first.revision
    spec = cast("dict[str, list[Object]]", store.objects[f"{SHOP}/pods/demo-sk-1"]["spec"])
    assert spec["containers"][0]["image"] == "image"


def test_node_autoscalers_leave_an_import_alone() -> None:
    """It would begin anew after each eviction."""
    pod = import_pod(demo(), OWNER, Identity(cluster="c", branch="b"), 1, "key", Defaults("image"))
    notes = cast("dict[str, dict[str, str]]", pod["metadata"])["annotations"]
    assert notes["karpenter.sh/do-not-disrupt"] == "true"
    assert notes["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"
