"""A member's pod is deleted for a change only if the API server would accept its replacement."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator.plan.model import EnsureMember, Result
from lakebase_operator.plan.planner import plan
from lakebase_operator.platform.kubernetes.custom_resources import with_status
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.quota import has_room_without
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import OWNER, SAFEKEEPER, SHOP, certified, first_objects, scene

POD = f"{SHOP}/pods/demo-sk-0"
MISTAKE = "json: cannot unmarshal bool into Go struct field PodSpec.spec.nodeSelector of type string"
WEBHOOK = 'Internal error occurred: failed calling webhook "policy.example.org": connection refused'
QUOTA = 'pods "demo-sk-0" is forbidden: exceeded quota: team, requested: {}, used: {}, limited: {}'
OTHERS = replace(SAFEKEEPER, revision="another")


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """An in-memory API server with the initial objects of the lakebase `demo` and one running safekeeper."""
    found = first_objects(tmp_path, monkeypatch)
    certified(found, "demo-sk-0")

    async def begin() -> None:
        async with scene(found) as operator:
            await operator.observed()
            assert await operator.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE

    asyncio.run(begin())
    found.write(POD, {"metadata": {}, "status": {"phase": "Running"}})
    return found


@pytest.mark.parametrize(
    ("code", "reason", "message"),
    [
        (400, "BadRequest", MISTAKE),
        (422, "Invalid", 'Pod "demo-sk-0" is invalid: spec.nodeSelector: Invalid value'),
        (403, "Forbidden", "violates PodSecurity"),
        (403, "Forbidden", QUOTA.format("pods=1", "pods=9", "pods=8")),
        (500, "InternalError", WEBHOOK),
    ],
)
def test_a_member_whose_next_pod_is_refused_runs_on(store: ApiInMemory, code: int, reason: str, message: str) -> None:
    """Regression: after `nodeSelector: {ssd: true}` the only primary was deleted for good, and the status did not say why."""
    before = store.objects[POD]
    store.refused, store.refusal = f"{SHOP}/pods", {"code": code, "reason": reason, "message": message}

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            said = await found.outcome(EnsureMember(OTHERS, restarts=True))
            assert (said.result, said.word) == (Result.REFUSED, reason)
            assert said.message == f"keeps its pod, since the next one is refused: {message}"
            assert store.objects[POD] == before

            store.refused = ""
            assert await found.carry_out(EnsureMember(OTHERS, restarts=True)) is Result.DONE
            assert "deletionTimestamp" in metadata_of(store.objects[POD])

    asyncio.run(whole())


def test_a_pod_of_another_revision_stays_unless_the_step_restarts_it(store: ApiInMemory) -> None:
    """A late step that was planned only to start a member would otherwise restart it out of turn."""
    before = store.objects[POD], store.objects[f"{SHOP}/configmaps/demo-sk-0"]

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            assert await found.carry_out(EnsureMember(OTHERS)) is Result.DONE

    asyncio.run(whole())
    assert (store.objects[POD], store.objects[f"{SHOP}/configmaps/demo-sk-0"]) == before


def test_failed_pod_is_kept_until_its_replacement_would_be_accepted(store: ApiInMemory) -> None:
    """The failed pod proves that the process has exited. Without that proof, the member might still be writing."""
    before = store.write(POD, {"metadata": {}, "status": {"phase": "Failed"}})
    store.refused, store.refusal = f"{SHOP}/pods", {"code": 400, "reason": "BadRequest", "message": MISTAKE}

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.REFUSED
            assert store.objects[POD] == before
            store.refused = ""
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert metadata_of(store.objects[POD])["uid"] != metadata_of(before)["uid"]

    asyncio.run(whole())


def test_pod_lost_under_an_invalid_overlay_is_recreated_as_it_was(store: ApiInMemory) -> None:
    """Otherwise node drains long after the bad edit would remove one member after another. The refusal is still reported."""

    async def whole() -> None:
        async with scene(store) as found:
            assert (await found.observed()).members["demo-sk-0"].revision == SAFEKEEPER.revision
            overlay = {"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}}
            found.found = {**found.found, "spec": {**cast("Object", found.found["spec"]), "overlay": overlay}}
            store.remove(POD)
            await asyncio.wait_for(found.gone.wait(), 10)

            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert "ssd" not in str(store.objects[POD])
            assert (await found.observed()).members["demo-sk-0"].revision != SAFEKEEPER.revision
            said = await found.outcome(EnsureMember(SAFEKEEPER, restarts=True))
            assert (said.result, said.word) == (Result.REFUSED, "BadRequest")
            assert "deletionTimestamp" not in metadata_of(store.objects[POD])

    asyncio.run(whole())


@pytest.mark.parametrize("is_edit_seen", [True, False], ids=["restart after the edit", "edit during the restart"])
@pytest.mark.long
def test_the_next_operator_recreates_a_lost_pod_as_it_was(store: ApiInMemory, is_edit_seen: bool) -> None:
    """Regression: only the operator's memory had the accepted pod, so a change of the leader and a drain ended a member."""
    overlay = {"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}}

    async def status_of_a_round(status: Object | None, **spec: object) -> Object:
        async with scene(store, owner=OWNER, status=status, **spec) as found:
            cluster = found.declared.read(found.found)
            return cast("Object", with_status(found.found, plan(cluster, await found.observed()).status)["status"])

    async def whole() -> None:
        status = await status_of_a_round(None)
        assert "previousSpec" not in status
        if is_edit_seen:
            status = await status_of_a_round(status, overlay=overlay)
            assert "ssd" in str(status["acceptedSpec"])
        store.remove(POD)
        async with scene(store, status=status, overlay=overlay) as found:
            await found.observed()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
        assert "ssd" not in str(store.objects[POD])
        assert "previousSpec" not in await status_of_a_round(status)

    asyncio.run(whole())


def test_a_lost_pod_is_recreated_with_its_former_service_account(store: ApiInMemory) -> None:
    """Regression: the pod of the fallback had the new, misspelt service account too, and was refused as well."""

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            spec = cast("dict[str, Object]", found.found["spec"])
            storage = {**spec["objectStorage"], "serviceAccountName": "typo"}
            overlay = {"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}}
            found.found = {**found.found, "spec": {**spec, "objectStorage": storage, "overlay": overlay}}
            store.remove(POD)
            await asyncio.wait_for(found.gone.wait(), 10)

            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert "typo" not in str(store.objects[POD])

    asyncio.run(whole())


def test_full_quota_does_not_block_a_replacement(store: ApiInMemory) -> None:
    """The dry run counts both the old pod and its replacement, so a full namespace would never allow a change."""
    message = QUOTA.format("pods=1", "pods=8", "pods=8")
    store.refused, store.refusal = f"{SHOP}/pods", {"code": 403, "reason": "Forbidden", "message": message}

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            assert await found.carry_out(EnsureMember(OTHERS, restarts=True)) is Result.DONE
            assert "deletionTimestamp" in metadata_of(store.objects[POD])

    asyncio.run(whole())


@pytest.mark.parametrize(
    ("requested", "used", "limited", "has_room"),
    [
        ("pods=1", "pods=8", "pods=8", True),
        ("pods=1", "pods=9", "pods=8", False),
        ("requests.cpu=2", "requests.cpu=7", "requests.cpu=8", True),
        ("requests.cpu=2", "requests.cpu=7500m", "requests.cpu=8", True),
        ("requests.cpu=2", "requests.cpu=7600m", "requests.cpu=8", False),
        ("cpu=2,limits.memory=1Gi", "cpu=7,limits.memory=4Gi", "cpu=8,limits.memory=4Gi", False),
        ("cpu=2,requests.memory=2Gi", "cpu=7,requests.memory=4Gi", "cpu=8,requests.memory=5Gi", True),
        ("requests.cpu", "requests.cpu", "requests.cpu", False),
    ],
)
def test_quota_room_is_computed_without_the_old_pod(requested: str, used: str, limited: str, has_room: bool) -> None:
    """The old pod requests 1500m and 1Gi over two containers, and has no limits."""
    asked = [{"requests": {"cpu": "1", "memory": "1Gi"}}, {"requests": {"cpu": "500m"}}]
    pod: Object = {"spec": {"containers": [*({"resources": each} for each in asked), {}]}}

    assert has_room_without(QUOTA.format(requested, used, limited), pod) is has_room
    assert not has_room_without("violates PodSecurity", pod)
