"""An operator that has listed a lakebase `demo` and its Branches, against an API server in memory."""

import asyncio
import uuid
from collections.abc import AsyncGenerator, Container
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import cast

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.family import Family
from lakebase_operator.platform.kubernetes.watch_cache import Objects
from lakebase_operator.resources.kubernetes.meta import BRANCH, Object
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.examples import demo_without_size
from lakebase_testing.operator_scene import OWNER

_GROUP = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
BRANCHES = f"{_GROUP}/branches"
DEMO = f"{_GROUP}/lakebaseclusters/demo"
_SECONDS = 10


def uid_of(name: str) -> str:
    """The UID that `write_branch` gives a new Branch."""
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, name))


def write_lakebase(store: ApiInMemory, status: ClusterStatus, **spec: object) -> Object:
    """Stores `demo` with this status, and returns it. spec: replaces parts of examples/cluster.yaml."""
    document = cast("dict[str, object]", demo_without_size())
    declared = {**cast("Object", document["spec"]), **spec}
    meta = {"name": OWNER.name, "namespace": OWNER.namespace, "uid": OWNER.uid, "generation": 1}
    return store.write(DEMO, {**document, "metadata": meta, "spec": declared, "status": _written(status)})


def write_branch(store: ApiInMemory, name: str, status: ClusterStatus | None = None, **spec: object) -> Object:
    """Stores a Branch of `demo`, and returns it."""
    document: Object = {
        "apiVersion": "lakebase.dev/v1alpha1",
        "kind": BRANCH,
        "metadata": {"name": name, "namespace": OWNER.namespace, "uid": uid_of(name), "generation": 1},
        "spec": {"cluster": OWNER.name, **spec},
    }
    return store.write(f"{BRANCHES}/{name}", {**document, **({"status": _written(status)} if status else {})})


@dataclass
class FamilyScene:
    """The family of `demo`, and the reconcilers that it has woken."""

    api: Api
    objects: Objects
    family: Family
    woken: set[str] = field(default_factory=set[str])

    def take_woken(self) -> set[str]:
        """Returns the names that were woken since the last call; the lakebase's is empty."""
        found = set(self.woken)
        self.woken.clear()
        return found


@asynccontextmanager
async def family_scene(
    store: ApiInMemory, *, lakebases: Container[str] = (), has_branches: bool = True
) -> AsyncGenerator[FamilyScene]:
    """lakebases: the names of other LakebaseClusters; has_branches: wait until the Branches are listed."""
    async with served(store.answer) as access:
        api, woken = Api(access), set[str]()

        def listener(found: Object, _is_gone: bool) -> None:
            if found["kind"] == BRANCH:
                family.branches_changed()

        objects = Objects(api, [OWNER.namespace], listener)
        family = Family(api, objects, store.objects[DEMO], woken.add, lambda name: name in lakebases)
        watching = asyncio.create_task(objects.run())
        try:
            async with asyncio.timeout(_SECONDS):
                await objects.ready()
                while has_branches and not objects.has_branches(OWNER.namespace):  # noqa: ASYNC110  # There is no event for it.
                    await asyncio.sleep(0.01)
            woken.clear()
            yield FamilyScene(api, objects, family, woken)
        finally:
            await family.close()
            watching.cancel()
            await asyncio.wait({watching})
            await api.close()


def _written(status: ClusterStatus) -> Object:
    return status.model_dump(mode="json", by_alias=True, exclude_none=True)
