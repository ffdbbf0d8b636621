"""How the Kubernetes platform of a Branch differs from that of a lakebase, against an in-memory API server."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import cast

import pytest

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus, Identity, ShardGrant
from lakebase_operator.plan.certificate_model import RenewAuthority
from lakebase_operator.plan.model import EnsureMember, Observed, Outcome, RemoveMember, Result, Step
from lakebase_operator.platform.kubernetes.custom_resources import AcceptedBranch, AcceptedManifest, read_manifest
from lakebase_operator.platform.kubernetes.kubernetes_platform import KubernetesPlatform
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.settings import read_settings
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.network_policy import policies
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.member_manifest import digest
from lakebase_operator.resources.pageserver import page_server
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_family import family_scene, uid_of, write_branch, write_lakebase
from lakebase_testing.operator_scene import LONG_AGO, OWNER, SHOP

BRANCH = Owner("pr-1", "shop", uid_of("pr-1"), "demo")
# The lakebase's UUID is the one in the authority of `first_objects`.
IDENTITY = Identity(cluster="x", branch=BRANCH.uid)


@dataclass
class Scene:
    """The platforms of `demo` and of its Branch `pr-1`."""

    host: KubernetesPlatform
    branch: KubernetesPlatform
    cluster: Declared
    """The branch's manifest, as the planner takes it."""

    async def observed(self) -> Observed:
        """Observes the branch."""
        return await self.branch.observe(self.cluster)

    async def outcome(self, step: Step) -> Outcome:
        """Carries out a step of the branch, after an observation as in a round."""
        await self.observed()
        return await self.branch.apply(self.cluster, step)

    def making(self, *, branch: str = BRANCH.uid) -> EnsureMember:
        """The step that makes the branch's page server."""
        shard = ShardGrant(shard=0, begin=0, end=1 << 32, generation=1)
        return EnsureMember(replace(page_server(self.cluster, IDENTITY, shard, (), PodSite("s3://b")), branch=branch))


@asynccontextmanager
async def scene(store: ApiInMemory, **spec: object) -> AsyncGenerator[Scene]:
    """spec: replaces parts of what the lakebase declares."""
    lakebase = write_lakebase(store, ClusterStatus(identity=Identity(cluster="x", branch="main")), **spec)
    declared, accepted = write_branch(store, "pr-1"), AcceptedBranch(lambda _: None, lambda: read_manifest(lakebase))
    async with family_scene(store) as found:
        shared, settings = (found.api, found.objects, Nodes(found.api)), read_settings("system")
        host = KubernetesPlatform(*shared, lakebase, settings, AcceptedManifest(lambda _: None), found.family)
        branch = KubernetesPlatform(*shared, declared, settings, accepted, found.family, host)
        try:
            yield Scene(host, branch, accepted.read(declared))
        finally:
            await branch.close()
            await host.close()


def certified(store: ApiInMemory) -> None:
    """Gives the branch's page server its certificate: no engine makes one here."""
    issuer = digest("x", "cluster.local", BRANCH.uid)
    notes = {naming.ANNOTATION_RENEW: str(1 << 40), naming.ANNOTATION_ISSUER: f"{issuer}."}
    meta = metadata(BRANCH, "pr-1-ps-0-tls", member="pr-1-ps-0", annotations=notes)
    store.write(f"{SHOP}/secrets/pr-1-ps-0-tls", {"kind": "Secret", "metadata": meta})


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_a_branch_owns_all_its_objects_and_has_neither_removal_note_nor_budget(store: ApiInMemory, policy: str) -> None:
    """A note would make a Job remove the whole lakebase, and a retained volume would stay for ever."""
    certified(store)

    async def whole() -> None:
        async with scene(store, deletionPolicy=policy) as found:
            before = set(store.objects)
            assert (await found.outcome(found.making())).result is Result.DONE
            assert (await found.outcome(RemoveMember("pr-1-7", volume=True))).result is Result.DONE
            made = [store.objects[path] for path in store.objects.keys() - before]
            assert (await found.observed()).members["pr-1-ps-0"].digest == found.making().manifest.digest
        owners = [cast("list[Object]", metadata_of(each)["ownerReferences"]) for each in made]
        assert {each["kind"] for each in made} == {
            "Pod",
            "PersistentVolumeClaim",
            "ConfigMap",
            "Service",
            "PageServerShard",
        }
        assert {(owner["kind"], owner["uid"]) for [owner] in owners} == {("Branch", BRANCH.uid)}

    asyncio.run(whole())


def test_no_member_of_a_branch_gets_a_certificate_for_the_whole_lakebase(store: ApiInMemory) -> None:
    """Its superuser could read the key, and change the parent with it."""

    async def whole() -> None:
        async with scene(store) as found:
            assert "would open the whole lakebase" in (await found.outcome(found.making(branch=""))).message
        assert f"{SHOP}/pods/pr-1-ps-0" not in store.objects

    asyncio.run(whole())


def test_a_branch_leaves_the_objects_of_a_lakebase_of_its_name_alone(store: ApiInMemory) -> None:
    """The retained volume of a deleted lakebase `pr-1` has no owner, and the name that the branch's page server wants."""
    meta = metadata(Owner("pr-1", "shop", "other"), "pr-1-ps-0", role="pageserver", member="pr-1-ps-0", owned=False)
    path = f"{SHOP}/persistentvolumeclaims/pr-1-ps-0"
    claim = store.write(path, {"kind": "PersistentVolumeClaim", "metadata": meta})

    async def whole() -> None:
        async with scene(store) as found:
            assert (await found.observed()).members == {}
            assert "belongs to lakebase pr-1" in (await found.outcome(found.making())).message
            await found.outcome(RemoveMember("pr-1-ps-0", volume=True))
        assert store.objects[path] == claim

    asyncio.run(whole())


@pytest.mark.parametrize(("state", "result"), [("running", Result.REFUSED), ("waiting", Result.DONE)])
def test_the_authority_is_not_replaced_while_a_running_member_of_a_branch_has_not_shown_its_certificate(
    store: ApiInMemory, state: str, result: Result
) -> None:
    """The lakebase would forget the authority of that member's certificate. A member that starts later gets a current one."""
    status = {"containerStatuses": [{"name": "compute", "state": {state: {"startedAt": LONG_AGO}}}]}
    meta = metadata(BRANCH, "pr-1-0", role="compute", member="pr-1-0")
    store.write(f"{SHOP}/pods/pr-1-0", {"kind": "Pod", "metadata": meta, "status": status})

    async def whole() -> None:
        async with scene(store) as found:
            assert (await found.observed()).certificates.authority is None
            assert (await found.host.apply(read_manifest(found.host.found), RenewAuthority(1, ()))).result is result

    asyncio.run(whole())


def admitted(source: dict[str, str], target: dict[str, str]) -> set[int | None]:
    """The ports of a pod that the policies of `demo` and `pr-1` open to another pod of the namespace; None stands for all."""

    def selects(selector: Object, labels: dict[str, str]) -> bool:
        return cast("dict[str, str]", selector.get("matchLabels", {})).items() <= labels.items()

    found: set[int | None] = set()
    for policy in (*policies(OWNER, "system"), *policies(BRANCH, "system")):
        spec = cast("Object", policy["spec"])
        if not selects(cast("Object", spec["podSelector"]), target):
            continue
        for rule in cast("list[dict[str, list[dict[str, Object]]]]", spec["ingress"]):
            if any(selects(peer.get("podSelector", {}), source) for peer in rule.get("from", [{}])):
                found |= {cast("int", port["port"]) for port in rule["ports"]} if "ports" in rule else {None}
    return found


def test_a_branch_reaches_the_logs_of_its_lakebase_and_otherwise_what_any_pod_does() -> None:
    """Safekeepers check the branch in each certificate. No other member has a reason to hear from a branch."""

    def of(owner: Owner, role: str) -> dict[str, str]:
        return {**owner.labels, naming.LABEL_ROLE: role}

    compute, sibling = of(BRANCH, "compute"), of(replace(BRANCH, name="pr-2"), "compute")

    assert admitted(compute, of(OWNER, "safekeeper")) - admitted({}, of(OWNER, "safekeeper")) == {7001, 7002}
    assert None in admitted(compute, of(BRANCH, "pageserver"))
    for role in ("pageserver", "compute"):
        assert admitted(compute, of(OWNER, role)) == admitted({}, of(OWNER, role))
        assert admitted(sibling, of(BRANCH, role)) == admitted({}, of(BRANCH, role)) == admitted({}, of(OWNER, role))
