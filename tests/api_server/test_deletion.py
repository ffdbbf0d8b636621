"""Nothing blocks a deletion: there are no finalizers, and the garbage collector removes what a lakebase owns."""

import json
from pathlib import Path
from typing import cast

from lakebase_testing.kubernetes import Document, Lakebase, kubectl, wait_for
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

KEPT = {"persistentvolumeclaim/demo-sk-0", "persistentvolumeclaim/demo-ps-0", "secret/demo-ca"}
"""Some of the objects that `deletionPolicy: Retain` keeps."""


def left(lakebase: Lakebase) -> set[str]:
    """Returns the names of the lakebase's objects that still exist."""
    kinds = "service,endpointslice,safekeeper,pageservershard,compute,poddisruptionbudget,networkpolicy,secret,pvc,pod"
    # Exclude the removal Job's objects: the Job starts only when the rest is gone, and stays visible for a day.
    labels = "lakebase.dev/cluster=demo,app.kubernetes.io/component!=removal"
    return set(lakebase.namespace.kubectl("get", kinds, "-l", labels, "-o", "name").split())


def wait_gone(lakebase: Lakebase) -> None:
    """Returns when only volumes and the certificate authority are left."""

    def is_gone() -> bool:
        return all(name == "secret/demo-ca" or name.startswith("persistentvolumeclaim/") for name in left(lakebase))

    wait_for("all is gone that does not outlive the lakebase", is_gone, 60, tell=lambda: str(left(lakebase)))


def declare(lakebase: Lakebase, policy: str) -> None:
    """Sets `deletionPolicy`, and waits until owner references and the removal Secret match the policy."""
    lakebase.change(deletionPolicy=policy)

    def is_settled() -> bool:
        found = lakebase.namespace.kubectl("get", "secret,pvc", "-l", "lakebase.dev/cluster=demo", "-o", "json")
        items = json.loads(found)["items"]
        outliving = [
            item["metadata"]
            for item in items
            if item["kind"] == "PersistentVolumeClaim" or item["metadata"]["name"] == "demo-ca"
        ]
        notes = [item for item in items if item["metadata"]["name"].startswith("demo-remove-")]
        owned = {"ownerReferences" in meta for meta in outliving}
        return owned == {policy == "Delete"} and len(notes) == (policy == "Delete")

    wait_for(f"volumes, authority and objects are as with {policy}", is_settled, 30)


def apply_again(lakebase: Lakebase, found: Document) -> None:
    """Applies a deleted lakebase's manifest again, and waits until the lakebase is Ready."""
    again = {"apiVersion": found["apiVersion"], "kind": found["kind"], "metadata": {"name": "demo"}}
    lakebase.namespace.kubectl("apply", "-f", "-", text=json.dumps({**again, "spec": found["spec"]}))
    lakebase.wait_ready()


def manifest(lakebase: Lakebase) -> Document:
    """Returns the LakebaseCluster as the API server has it."""
    return json.loads(lakebase.namespace.kubectl("get", "lakebase", "demo", "-o", "json"))


def test_a_deleted_lakebase_is_found_when_it_is_applied_again(lakebase: Lakebase) -> None:
    """The lakebase keeps its identity, because its volumes and its certificate authority were retained."""
    identity, found = lakebase.status()["identity"], manifest(lakebase)

    lakebase.delete()
    wait_gone(lakebase)
    kept = left(lakebase)
    apply_again(lakebase, found)

    assert kept >= KEPT
    assert lakebase.status()["identity"] == identity


def test_volumes_are_kept_when_the_policy_changes_back_to_retain(lakebase: Lakebase) -> None:
    """Regression: once the policy had been `Delete`, volumes were deleted regardless, with commits not yet in the bucket."""
    identity = lakebase.status()["identity"]
    declare(lakebase, "Delete")
    declare(lakebase, "Retain")
    found = manifest(lakebase)

    lakebase.delete()
    wait_gone(lakebase)
    kept = left(lakebase)
    apply_again(lakebase, found)

    assert kept >= KEPT
    assert lakebase.status()["identity"] == identity


def without_owner(lakebase: Lakebase) -> set[str]:
    """Returns the names of the objects that have no owner reference, and so would survive a deletion."""
    names = sorted(left(lakebase))
    found = json.loads(lakebase.namespace.kubectl("get", *names, "-o", "json"))["items"]
    return {name for name, item in zip(names, found, strict=True) if not item["metadata"].get("ownerReferences")}


def test_reapplied_lakebase_adopts_its_orphaned_objects(lakebase: Lakebase) -> None:
    """Regression: after `--cascade=orphan` pods stayed without an owner, so they blocked drains and survived the next
    deletion.
    """
    identity, found, present = lakebase.status()["identity"], manifest(lakebase), lakebase.pods()

    lakebase.namespace.kubectl("delete", "lakebase", "demo", "--cascade=orphan")
    path = "jsonpath={.items[*].metadata.ownerReferences}"
    assert lakebase.namespace.kubectl("get", "pods,services", "-o", path) == ""
    apply_again(lakebase, found)

    def is_taken_back() -> bool:
        """Whether all objects have an owner, except retained objects."""
        staying = without_owner(lakebase) - {"secret/demo-ca"}
        return all(name.startswith("persistentvolumeclaim/") for name in staying)

    wait_for("everything has its owner again", is_taken_back, 60, tell=lambda: str(without_owner(lakebase)))
    assert lakebase.status()["identity"] == identity
    assert lakebase.pods() == present
    lakebase.delete()
    wait_gone(lakebase)
    apply_again(lakebase, found)


def objects(simulation: Simulation, lakebase: Lakebase) -> Path:
    """Returns the directory of a lakebase's objects in the simulated object storage."""
    identity = cast("dict[str, str]", lakebase.status()["identity"])
    return Path(simulation.object_storage.removeprefix("file://")) / identity["cluster"]


def test_lakebase_deleted_with_its_data_is_recreated_empty(lakebase: Lakebase, simulation: Simulation) -> None:
    """With `Delete`, the certificate authority and the stored objects are removed too.

    Regression: the retained authority named a lakebase whose log was gone, so the operator waited forever for its
    safekeepers. The stored objects were leaked.
    """
    identity, before = lakebase.status()["identity"], objects(simulation, lakebase)
    assert before.exists()
    declare(lakebase, "Delete")
    found = manifest(lakebase)

    lakebase.delete()
    wait_for("nothing is left", lambda: not left(lakebase), 60, tell=lambda: str(left(lakebase)))
    apply_again(lakebase, found)

    assert lakebase.status()["identity"] != identity
    wait_for("the objects are gone", lambda: not before.exists(), 60)
    assert objects(simulation, lakebase).exists()


def test_a_lakebase_and_its_namespace_go_without_an_operator(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """Deletion must not hang for a user who uninstalls the operator first."""
    assert operator.process.stop() == 0

    lakebase.delete()
    wait_gone(lakebase)
    lakebase.namespace.delete()

    assert not kubectl("get", "namespace", lakebase.namespace.name, "--ignore-not-found", "-o", "name")
