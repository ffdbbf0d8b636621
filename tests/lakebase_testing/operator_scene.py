"""An operator that has just begun with a lakebase, and an API server in memory."""

import asyncio
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator import naming
from lakebase_operator.api.status import ComputeGrant, Identity, SafekeeperGrant
from lakebase_operator.plan.model import Endpoints, EnsureMember, Observed, Outcome, Result, Step
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.custom_resources import AcceptedManifest, read_manifest
from lakebase_operator.platform.kubernetes.family import Family
from lakebase_operator.platform.kubernetes.kubernetes_platform import KubernetesPlatform
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.settings import read_settings
from lakebase_operator.platform.kubernetes.watch_cache import Objects
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.member_manifest import digest
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.shard_map import shard_map
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.examples import demo_without_size

OWNER = Owner("demo", "shop", "u")
SHOP = "/api/v1/namespaces/shop"
STATUS = "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters/demo/status"
"""Where it is written: an object of its own for this API server."""
SAFEKEEPER = safekeeper(
    "demo", Identity(cluster="c", branch="b"), SafekeeperGrant(name="demo-sk-0", member=1), PodSite("s3://bucket")
)
LONG_AGO = "2026-01-01T12:00:00Z"
NOTE = f"{SHOP}/secrets/demo-remove-x"
"""That objects go with the lakebase; `x` is the UUID that the authority has."""


@dataclass
class Scene:
    """An operator that has just begun with a lakebase."""

    platform: KubernetesPlatform
    found: Object
    declared: AcceptedManifest
    gone: asyncio.Event
    """It was told that an object is no more."""
    nodes: Nodes

    async def carry_out(self, step: Step) -> Result:
        """What became of a step."""
        return (await self.outcome(step)).result

    async def outcome(self, step: Step) -> Outcome:
        """The same, with what was said."""
        return await self.platform.apply(read_manifest(self.found), step)

    async def observed(self) -> Observed:
        """What there is."""
        return await self.platform.observe(read_manifest(self.found))

    def making(self, name: str) -> EnsureMember:
        """The step that makes a compute."""
        grant, site = ComputeGrant(name=name, writer=str(uuid.uuid4())), PodSite("s3://bucket")
        shards = shard_map("demo", 1, 1024, (), site)
        return EnsureMember(
            compute(read_manifest(self.found), Identity(cluster="c", branch="b"), grant, (), shards, site)
        )

    async def endpoints(self) -> Endpoints:
        """As they are seen."""
        return (await self.observed()).endpoints


@asynccontextmanager
async def scene(
    store: ApiInMemory, *, owner: Owner = OWNER, status: Object | None = None, **spec: object
) -> AsyncGenerator[Scene]:
    """Its operator has listed everything that there is. owner: the lakebase; spec: replaces parts of what is declared.

    status: what an earlier operator has stored.
    """
    document: dict[str, dict[str, object]] = demo_without_size()
    document["spec"] |= spec
    named = {"name": owner.name, "namespace": owner.namespace, "uid": owner.uid}
    meta = {**named, "resourceVersion": "1", "generation": 1}
    found: Object = {**document, "metadata": meta, **({"status": status} if status else {})}
    async with served(store.answer) as access:
        api = Api(access)
        gone, nodes = asyncio.Event(), Nodes(api)

        def listener(noted: Object, is_gone: bool) -> None:
            if is_gone:
                platform.gone(noted)
                gone.set()

        objects = Objects(api, ["shop"], listener)
        declared = AcceptedManifest(lambda _: None)
        family = Family(api, objects, found, wake=lambda _: None, is_lakebase=lambda _: False)
        platform = KubernetesPlatform(api, objects, nodes, found, read_settings("system"), declared, family)
        watching = asyncio.create_task(objects.run())
        try:
            await asyncio.wait_for(objects.ready(), 10)
            await nodes.refresh()
            yield Scene(platform, found, declared, gone, nodes)
        finally:
            await platform.close()
            await family.close()
            watching.cancel()
            await asyncio.wait({watching})
            await api.close()


def first_objects(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """There is a primary, at an address where no PostgreSQL lets us in, and an authority. The environment is an operator's."""
    (tmp_path / "lakebase").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("LAKEBASE_ENGINE_IMAGE", "image")
    monkeypatch.setenv("LAKEBASE_OPERATOR_DIR", str(tmp_path))
    found = ApiInMemory()
    pod = metadata(OWNER, "demo-0", role="compute", member="demo-0", annotations={naming.ANNOTATION_QUICK_ENDS: "0"})
    placed: Object = {"spec": {"nodeName": "worker"}, "status": {"podIP": "127.0.0.1"}}
    found.write(f"{SHOP}/pods/demo-0", {"kind": "Pod", "metadata": pod, **placed})
    data = dict.fromkeys(("ca.crt", "ca.key", "cluster"), "eA==")
    authority = metadata(OWNER, naming.authority("demo"), owned=False)
    found.write(f"{SHOP}/secrets/demo-ca", {"kind": "Secret", "metadata": authority, "data": data})
    return found


def certified(store: ApiInMemory, member: str, owner: Owner = OWNER) -> None:
    """It has its certificate: nobody makes one here."""
    name = certificate(member)
    notes = {naming.ANNOTATION_RENEW: str(1 << 40), naming.ANNOTATION_ISSUER: f"{digest('x', 'cluster.local')}."}
    secret = metadata(owner, name, member=member, annotations=notes)
    store.write(f"{SHOP}/secrets/{name}", {"kind": "Secret", "metadata": secret})


def made_with_requests(store: ApiInMemory) -> None:
    """Marks the authority as that of a lakebase whose members get default requests."""
    cast("Object", store.objects[f"{SHOP}/secrets/demo-ca"]["data"])["default-requests"] = "eA=="
