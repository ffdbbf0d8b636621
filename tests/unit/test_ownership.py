"""Objects with a name that the lakebase needs: foreign objects are left alone, and the lakebase's own are repaired."""

import asyncio
from typing import cast

import pytest

from lakebase_operator import naming
from lakebase_operator.plan.model import (
    NAME_TAKEN,
    DeclareDatabase,
    Endpoints,
    EnsureMember,
    PointEndpoints,
    RemoveMember,
    Result,
    Step,
)
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import OWNER, SAFEKEEPER, SHOP, certified, scene

CNPG = {"apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "name": "demo", "uid": "c", "controller": True}
"""The owner reference that CloudNativePG puts on the objects of its own cluster `demo`."""
LAKEBASE = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
BUDGET = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets/demo-sk"
SLICE = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices/demo-rw"
ENSURE, POINT = EnsureMember(SAFEKEEPER), PointEndpoints(Endpoints("demo-0", ("demo-0",)))


def of_somebody_else(store: ApiInMemory, path: str, kind: str) -> Object:
    """Creates an object that belongs to another operator."""
    meta: Object = {"name": path.rpartition("/")[2], "namespace": "shop", "ownerReferences": [CNPG]}
    return store.write(path, {"kind": kind, "metadata": meta, "spec": {"selector": {"cnpg.io/cluster": "demo"}}})


@pytest.mark.parametrize(
    ("path", "kind", "step"),
    [
        (f"{SHOP}/services/demo-rw", "Service", POINT),
        (f"{SHOP}/services/demo-r", "Service", POINT),
        (SLICE, "EndpointSlice", POINT),
        (f"{SHOP}/services/demo-sk-0", "Service", ENSURE),
        (f"{SHOP}/configmaps/demo-sk-0", "ConfigMap", ENSURE),
        (f"{LAKEBASE}/safekeepers/demo-sk-0", "Safekeeper", ENSURE),
        (f"{SHOP}/persistentvolumeclaims/demo-sk-0", "PersistentVolumeClaim", ENSURE),
        (f"{SHOP}/pods/demo-sk-0", "Pod", ENSURE),
        (BUDGET, "PodDisruptionBudget", ENSURE),
        ("/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/demo-members", "NetworkPolicy", ENSURE),
        (f"{SHOP}/secrets/demo-ca", "Secret", ENSURE),
        (f"{SHOP}/secrets/demo-app", "Secret", DeclareDatabase("demo-0", "app", "app", ())),
    ],
)
def test_foreign_object_is_left_alone_and_reported(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, path: str, kind: str, step: Step
) -> None:
    """The lakebase waits until the name is free.

    Regression: 11 of 20 connections to another PostgreSQL reached the lakebase, and deleting the lakebase deleted that
    server's Service.
    """
    monkeypatch.setenv("LAKEBASE_NETWORK_POLICIES", "true")
    certified(store, "demo-sk-0")
    ours = store.objects.pop(path, None)
    before = of_somebody_else(store, path, kind)

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            said = await found.outcome(step)
            assert (said.result, said.word) == (Result.REFUSED, NAME_TAKEN)
            assert said.message.startswith(f"{kind} {path.rpartition('/')[2]} belongs to Cluster demo: remove it, or")
            await found.carry_out(RemoveMember("demo-sk-0", volume=True))
            assert store.objects[path] == before

            if path == BUDGET:
                # Foreign budgets are watched, too.
                store.remove(path)
                await asyncio.wait_for(found.gone.wait(), 10)
            else:
                del store.objects[path]
            if ours is not None:
                # Put the original back, because this test has no engine that could create a new authority.
                store.write(path, ours)
            await found.observed()
            assert (await found.outcome(step)).word != NAME_TAKEN

    asyncio.run(whole())


def test_endpoint_slice_is_removed_when_its_service_is_foreign(store: ApiInMemory) -> None:
    """An earlier release left its EndpointSlice attached to the foreign Service, which diverted that Service's clients."""
    service = f"{SHOP}/services/demo-rw"

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(POINT) is Result.DONE
        of_somebody_else(store, service, "Service")
        store.write(service, {"metadata": {"labels": {}}})
        async with scene(store) as found:
            assert SLICE in store.objects
            assert await found.carry_out(POINT) is Result.REFUSED
            assert SLICE not in store.objects
            # The lakebase's other endpoints still point to its computes.
            assert "127.0.0.1" in str(store.objects[SLICE.replace("demo-rw", "demo-ro")])
            assert (await found.endpoints()).is_stale

    asyncio.run(whole())


def test_reapplied_lakebase_adopts_its_orphaned_objects(store: ApiInMemory) -> None:
    """Regression: after `kubectl delete --cascade=orphan`, members blocked node drains and outlived their lakebase."""
    first = Owner("demo", "shop", "first")
    certified(store, "demo-sk-0", first)

    async def whole() -> None:
        async with scene(store, owner=first) as found:
            await found.observed()
            assert await found.carry_out(ENSURE) is Result.DONE
            assert await found.carry_out(POINT) is Result.DONE
        left = [path for path in store.objects if "demo" in path]
        for path in left:
            # Orphan the object, as the garbage collector does.
            store.write(path, {"metadata": {"ownerReferences": []}})
        async with scene(store) as found:
            assert (await found.observed()).members["demo-sk-0"].digest == ""
            assert (await found.endpoints()).is_stale
            assert await found.carry_out(ENSURE) is Result.DONE
            assert await found.carry_out(POINT) is Result.DONE
            assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest
            assert not (await found.endpoints()).is_stale
        owned = {path for path in left if _owner(store.objects[path]) == [OWNER.uid]}
        # Under the default policy `Retain`, the volume and the authority have no owner.
        assert set(left) - owned == {f"{SHOP}/persistentvolumeclaims/demo-sk-0", f"{SHOP}/secrets/demo-ca"}

    asyncio.run(whole())


@pytest.mark.parametrize("is_brought", [False, True])
def test_only_login_secrets_that_the_operator_created_are_adopted(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, is_brought: bool
) -> None:
    """Regression: after `kubectl delete --cascade=orphan` and a new apply, the passwords outlived their lakebase."""

    def declare(*_: object) -> None:
        """Stands in for PostgreSQL."""

    monkeypatch.setattr("lakebase_operator.platform.kubernetes.apply.declare", declare)
    first, postgres = Owner("demo", "shop", "first"), {"superuserAccess": True}
    paths = {name: f"{SHOP}/secrets/{name}" for name in ("demo-app", "demo-superuser")}
    certified(store, "demo-sk-0", OWNER)
    for name, path in paths.items() if is_brought else ():
        meta = {"name": name, "namespace": "shop"}
        store.write(path, {"kind": "Secret", "metadata": meta, "stringData": {"password": "mine"}})

    async def whole() -> None:
        async with scene(store, owner=first, postgres=postgres) as found:
            await found.observed()
            assert await found.carry_out(DeclareDatabase("demo-0", "app", "app", ())) is Result.DONE
        for path in paths.values():
            store.write(path, {"metadata": {"ownerReferences": []}})
        async with scene(store, postgres=postgres) as found:
            await found.observed()
            assert await found.carry_out(ENSURE) is Result.DONE

    asyncio.run(whole())

    assert [_owner(store.objects[path]) for path in paths.values()] == 2 * [[] if is_brought else [OWNER.uid]]


def _owner(found: Object) -> list[str]:
    references = cast("list[dict[str, str]]", metadata_of(found).get("ownerReferences") or [])
    return [reference["uid"] for reference in references]


@pytest.mark.parametrize(
    ("path", "changed"),
    [
        (f"{SHOP}/services/demo-rw", {"spec": {"type": "NodePort"}}),
        (f"{SHOP}/services/demo-sk-0", {"spec": {"selector": {}}}),
        (f"{SHOP}/configmaps/demo-sk-0", {"data": {}}),
        (f"{LAKEBASE}/safekeepers/demo-sk-0", {"spec": {"cluster": "demo", "member": 7}}),
        (BUDGET, {"spec": {"minAvailable": 0}}),
        (SLICE, {"endpoints": []}),
    ],
)
def test_edited_object_is_reverted_once(store: ApiInMemory, path: str, changed: Object) -> None:
    """Regression: only an annotation was compared, so edits went unnoticed. After the repair, nothing more is written."""
    certified(store, "demo-sk-0")

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            for step in (ENSURE, POINT):
                assert await found.carry_out(step) is Result.DONE
        before = store.objects[path]
        store.write(path, {"metadata": {}, **changed})
        async with scene(store) as found:
            observed = await found.observed()
            assert observed.endpoints.is_stale or observed.members["demo-sk-0"].digest == ""
            for step in (ENSURE, POINT):
                assert await found.carry_out(step) is Result.DONE
            for part in changed:
                assert store.objects[path][part] == before[part]
            written = store.version
            for step in (ENSURE, POINT):
                assert await found.carry_out(step) is Result.DONE
            observed = await found.observed()
            assert not observed.endpoints.is_stale
            assert observed.members["demo-sk-0"].digest == SAFEKEEPER.digest
            assert store.version == written

    asyncio.run(whole())


def test_fields_added_by_third_parties_are_kept(store: ApiInMemory) -> None:
    """A load balancer's controller annotates Services, and the operator must not fight with that controller."""
    service = f"{SHOP}/services/demo-rw"

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            assert await found.carry_out(POINT) is Result.DONE
        spec = cast("Object", store.objects[service]["spec"])
        notes = cast("Object", metadata_of(store.objects[service])["annotations"])
        added = {"annotations": {**notes, "example.org/balancer": "a"}}
        store.write(service, {"metadata": added, "spec": {**spec, "sessionAffinity": "None"}})
        written = store.version
        async with scene(store) as found:
            assert not (await found.endpoints()).is_stale
            assert await found.carry_out(POINT) is Result.DONE
        assert store.version == written

    asyncio.run(whole())


def test_lakebase_proceeds_once_a_foreign_authority_secret_is_gone(store: ApiInMemory) -> None:
    """cert-manager may own a Secret `demo-ca`. Regression: planning stopped forever, and only the operator's log said why."""
    path = f"{SHOP}/secrets/demo-ca"
    ours = store.objects.pop(path)
    meta: Object = {"name": "demo-ca", "namespace": "shop", "labels": {naming.LABEL_MANAGER: "cert-manager"}}
    other: Object = {"kind": "Secret", "metadata": meta, "data": {"ca.crt": "eA==", "ca.key": "eA=="}}
    before = store.write(path, other)
    certified(store, "demo-sk-0")

    async def whole() -> None:
        async with scene(store) as found:
            assert (await found.observed()).identity_hint == ""
            said = await found.outcome(ENSURE)
            assert said.message.startswith("Secret demo-ca belongs to cert-manager: ")
            assert store.objects[path] == before

            del store.objects[path]
            store.write(path, {**ours, "metadata": metadata(OWNER, "demo-ca", owned=False)})
            assert (await found.observed()).identity_hint == "x"
            assert await found.carry_out(ENSURE) is Result.DONE

    asyncio.run(whole())
