"""`kubectl lakebase export`: its checks before it creates the export pod, and its clean-up.

`tests/e2e/test_an_earlier_moment_becomes_a_lakebase.py` tests the pod itself on a real cluster.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator import naming
from lakebase_operator.api.status import ClusterStatus, Identity, ShardGrant
from lakebase_operator.cli.kubernetes.export import export
from lakebase_operator.cli.kubernetes.target import with_lakebase
from lakebase_operator.platform.kubernetes.custom_resources import with_status
from lakebase_operator.resources.kubernetes.export_pod import export_pod
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.api_in_memory import ApiInMemory, as_current_cluster

SHOP = "/api/v1/namespaces/shop"
IDENTITY = Identity(cluster="c", branch="b")
GIB = 1 << 30
SHARD = ShardGrant(shard=3, begin=0, end=1 << 32, generation=1)
"""The only shard, after a split and a merge."""
REQUESTS = {"resources": {"requests": {"cpu": "50m", "memory": "128Mi"}}}


def declare(store: ApiInMemory, identity: Identity | None) -> None:
    """Stores the lakebase `demo` in the namespace `shop`, with one page server pod."""
    written: Object = {
        "apiVersion": "lakebase.dev/v1alpha1",
        "kind": "LakebaseCluster",
        "metadata": {"name": "demo", "namespace": "shop", "generation": 1},
        "spec": {"objectStorage": {"url": "s3://bucket/demo"}},
    }
    store.write(
        "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters/demo",
        with_status(written, ClusterStatus(identity=identity, shards=(SHARD,))),
    )
    server: Object = {
        "securityContext": {"runAsUser": 1_000_700_000},
        "containers": [{"name": "beside", "image": "other"}, {"name": "pageserver", "image": "engine:7", **REQUESTS}],
    }
    store.write(f"{SHOP}/pods/demo-ps-3", {"kind": "Pod", "metadata": {"name": "demo-ps-3"}, "spec": server})


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ApiInMemory]:
    """The cluster that the kubeconfig names."""
    found = ApiInMemory()
    with as_current_cluster(found.answer, tmp_path, monkeypatch):
        yield found


def refusal(store: ApiInMemory, claim: str, size: int = 0, *, identity: Identity | None = IDENTITY) -> str:
    """Runs an export that must be refused, and returns the message."""
    declare(store, identity)
    with pytest.raises(CommandFailed) as refused:
        with_lakebase(export, "shop", "demo", claim=claim, size=size, at="")
    return str(refused.value)


def test_impossible_export_is_refused_before_a_pod_is_created(store: ApiInMemory) -> None:
    """For example, exporting into a member's volume would fill that volume."""
    for name, labels in (("copy", {}), ("demo-sk-0", {naming.LABEL_CLUSTER: "demo"})):
        claim: Object = {"kind": "PersistentVolumeClaim", "metadata": {"name": name, "labels": labels}}
        store.write(f"{SHOP}/persistentvolumeclaims/{name}", claim)

    assert "has no data yet" in refusal(store, "copy", identity=None)
    assert "there is no volume claim other: add --size" in refusal(store, "other")
    assert "belongs to a lakebase" in refusal(store, "demo-sk-0")
    assert "leave --size out" in refusal(store, "copy", GIB)
    assert f"{SHOP}/pods/demo-export" not in store.objects
    store.write(f"{SHOP}/pods/demo-export", {"kind": "Pod", "metadata": {"name": "demo-export"}})
    assert "kubectl delete pod demo-export" in refusal(store, "copy")


def test_interrupted_export_leaves_no_pod(store: ApiInMemory, monkeypatch: pytest.MonkeyPatch) -> None:
    """A leftover pod would run for hours and block the next export."""
    seen: list[tuple[object, ...]] = []

    def interrupt(_: float) -> None:
        pod = cast("dict[str, dict[str, object]]", store.objects[f"{SHOP}/pods/demo-export"]["spec"])
        [container] = cast("list[dict[str, str]]", pod["containers"])
        seen.append((container["image"], pod["securityContext"]["runAsUser"], container["resources"]))
        raise KeyboardInterrupt

    declare(store, IDENTITY)
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.export.sleep", interrupt)
    with pytest.raises(KeyboardInterrupt):
        with_lakebase(export, "shop", "demo", claim="copy", size=GIB, at="")

    # The export pod has the same image, user and requests as the page server.
    assert seen == [("engine:7", 1_000_700_000, REQUESTS["resources"])]
    assert f"{SHOP}/pods/demo-export" not in store.objects
    assert f"{SHOP}/persistentvolumeclaims/copy" in store.objects


def test_every_shard_is_read_as_of_the_moment_that_was_asked_for() -> None:
    """An export needs the pages of all shards."""
    cluster = demo(pageServers={"shards": 2})

    owner, defaults = Owner("demo", "shop", "u"), Defaults("engine:7")

    pod = export_pod(cluster, owner, IDENTITY, [5, 2], defaults, "copy", "2026-12-21T18:30:00Z")

    container = cast("dict[str, list[dict[str, list[str]]]]", pod["spec"])["containers"][0]
    text = " ".join(container["args"])
    assert "--shard 5=demo-ps-5:7003 --shard 2=demo-ps-2:7003" in text
    assert text.endswith("--at 2026-12-21T18:30:00Z")
