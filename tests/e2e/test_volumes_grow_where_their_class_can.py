"""Volumes are resized through the manifest. The storage class decides whether a volume can grow."""

from collections.abc import Iterator

import pytest
import yaml

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, kubectl, wait_for

CLASS = "e2e-growing"


@pytest.fixture(scope="module")
def growing() -> Iterator[str]:
    """A storage class that allows volume expansion. kind's default class does not."""
    found: Document = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": CLASS},
        "provisioner": kubectl("get", "storageclasses", "-o", "jsonpath={.items[0].provisioner}"),
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": True,
    }
    kubectl("apply", "-f", "-", text=yaml.safe_dump(found))
    yield CLASS
    kubectl("delete", "storageclass", CLASS)


@pytest.mark.promise("Volumes grow where their class can, and the status names a refusal")
def test_volume_grows_or_the_refusal_is_reported(namespace: Namespace, growing: str) -> None:
    """A refused resize appears in the status and is not retried. No safekeeper restarts."""
    lakebase = Lakebase(
        namespace,
        safekeepers={"storage": {"size": "20Gi"}},
        pageServers={"cache": {"size": "1Gi", "storageClass": growing}},
    )
    lakebase.wait_ready()
    before = lakebase.pods("safekeeper")

    lakebase.change(safekeepers={"storage": {"size": "21Gi"}}, pageServers={"cache": {"size": "2Gi"}})

    def claim(name: str, path: str) -> str:
        return namespace.kubectl("get", "pvc", name, "-o", f"jsonpath={{{path}}}")

    size, refused = ".spec.resources.requests.storage", ".metadata.annotations.lakebase\\.dev/refused-size"
    wait_for("the page server's volume grows", lambda: claim("demo-ps-0", size) == "2Gi", 60)
    wait_for("the refusal is noted", lambda: all(claim(name, refused) == "21Gi" for name in before), 60)
    small = f"VolumeStaysSmall: {', '.join(sorted(before))}: "
    wait_for("the status says so", lambda: lakebase.condition("Degraded").startswith(small), 60)
    # The page server restarts to use its larger cache.
    wait_for("the lakebase is well all the same", lambda: lakebase.condition("Ready").startswith("Ready"), 60)
    assert {claim(name, size) for name in before} == {"20Gi"}
    assert lakebase.pods("safekeeper") == before
