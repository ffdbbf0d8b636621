"""A safekeeper with a full disk refuses WAL. The remaining majority keeps committing, and the status names the full disk."""

from collections.abc import Callable, Iterator

import pytest
import yaml

from lakebase_testing.documents import commands, on_kubernetes
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, Writer, kubectl, run, wait_for, workers

CLASS = "e2e-small"
PLACE = f"/mnt/{CLASS}"
SIZE = "600Mi"
FILLER = "/var/lib/lakebase/filler"


def volume(node: str) -> Document:
    """Returns the small PersistentVolume of a node."""
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"{CLASS}-{node}"},
        "spec": {
            "capacity": {"storage": SIZE},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": CLASS,
            "local": {"path": PLACE},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    }


@pytest.fixture(scope="module")
def small() -> Iterator[str]:
    """A storage class with one small tmpfs volume on each worker. kind does not enforce the size of ordinary volumes."""
    made: Document = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": CLASS},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    documents = yaml.safe_dump_all([made, *(volume(node) for node in workers())])
    mount = f"mkdir -p {PLACE} && mount -t tmpfs -o size={SIZE[:-1].lower()},mode=777 tmpfs {PLACE}"
    for node in workers():
        run("docker", "exec", node, "sh", "-c", mount)
    kubectl("apply", "-f", "-", text=documents)
    yield CLASS
    kubectl("delete", "--wait=false", "-f", "-", text=documents)
    for node in workers():
        run("docker", "exec", node, "umount", "--lazy", PLACE)


@pytest.mark.promise("On Kubernetes, a safekeeper with a full disk costs no commit, and recovers by itself")
def test_safekeeper_with_a_full_disk_is_reported_and_recovers(
    namespace: Namespace, small: str, typed: Callable[..., str]
) -> None:
    """The safekeeper recovers by itself as soon as space is freed. The manual's steps follow, but these volumes cannot grow."""
    look, enlarge, check = on_kubernetes(commands("docs/operations/full-disk.md", "On Kubernetes"))
    lakebase = Lakebase(namespace, safekeepers={"storage": {"size": SIZE, "storageClass": small}})
    lakebase.wait_ready()
    writer = Writer(lakebase)

    # `cat` exits when the disk is full.
    namespace.kubectl("exec", "demo-sk-0", "--", "sh", "-c", f"cat /dev/zero > {FILLER} || true")

    wait_for("the status names it", lambda: lakebase.condition("Degraded").startswith("DiskFull: demo-sk-0"), 60)
    assert "The disk is full on demo-sk-0" in typed(look)
    writer.wait_goes_on(len(writer.acknowledged()))
    namespace.kubectl("exec", "demo-sk-0", "--", "rm", FILLER)
    wait_for("the status has nothing to say", lambda: lakebase.condition("Degraded").startswith("Well"), 60)
    writer.stop_and_judge()

    assert "CREATE TABLE" in typed(enlarge, check)
    wait_for("the refusal", lambda: lakebase.condition("Degraded").startswith("VolumeStaysSmall"), 60)
