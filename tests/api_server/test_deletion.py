"""Nothing blocks a deletion: there are no finalizers, and the garbage collector removes what a lakebase owns."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Found, Lakebase, kubectl, wait_for
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

_KINDS = "service endpointslice safekeeper pageservershard compute computeset poddisruptionbudget networkpolicy secret pvc pod"
_OTHER_DATA = "has left its data"
KEPT = {"pvc/demo-sk-0", "pvc/demo-ps-0", "secret/demo-ca"}
"""Some of the objects that `deletionPolicy: Retain` keeps."""


def left(lakebase: Lakebase) -> dict[str, Document]:
    """Returns the metadata of the lakebase's objects that still exist, by kind and name."""
    # Exclude the removal Job's objects: the Job starts only when the rest is gone, and stays visible for a day.
    labels = "lakebase.dev/cluster=demo,app.kubernetes.io/component!=removal"
    found = ((kind, each["metadata"]) for kind in _KINDS.split() for each in lakebase.namespace.listed(kind, labels))
    return {f"{kind}/{meta['name']}": meta for kind, meta in found}


def is_retained(which: str) -> bool:
    """Whether an object is a volume or the certificate authority."""
    return which == "secret/demo-ca" or which.startswith("pvc/")


def wait_gone(lakebase: Lakebase) -> None:
    """Returns when only volumes and the certificate authority are left."""
    what = "all is gone that does not outlive the lakebase"
    wait_for(what, lambda: all(map(is_retained, left(lakebase))), 60, tell=lambda: str(list(left(lakebase))))


def declare(lakebase: Lakebase, policy: str) -> None:
    """Sets `deletionPolicy`, and waits until owner references and the removal Secret match the policy."""
    lakebase.change(deletionPolicy=policy)

    def is_in_force() -> bool:
        owned = {"ownerReferences" in meta for which, meta in left(lakebase).items() if is_retained(which)}
        secrets = lakebase.namespace.listed("secrets", "lakebase.dev/cluster=demo")
        notes = [each for each in secrets if str(each["metadata"]["name"]).startswith("demo-remove-")]
        return owned == {policy == "Delete"} and len(notes) == (policy == "Delete")

    wait_for(f"volumes, authority and objects are as with {policy}", is_in_force, 60)


def create(lakebase: Lakebase, found: Found, **changes: object) -> None:
    """Applies a deleted lakebase's manifest again, with these changes to its spec."""
    again = {"apiVersion": found["apiVersion"], "kind": found["kind"], "metadata": {"name": "demo"}}
    lakebase.namespace.kubectl(
        "create", "--validate=false", "-f", "-", text=json.dumps({**again, "spec": {**found["spec"], **changes}})
    )


def apply_again(lakebase: Lakebase, found: Found) -> None:
    """Applies a deleted lakebase's manifest again, and waits until the lakebase is Ready."""
    create(lakebase, found)
    lakebase.wait_ready()


def manifest(lakebase: Lakebase) -> Found:
    """Returns the LakebaseCluster as the API server has it."""
    return lakebase.namespace.get("lakebase", "demo")


@dataclass(frozen=True)
class Deletion:
    """What was there before and after a lakebase was deleted."""

    identity: object
    kept: set[str]
    service_before: Found
    service_after: Found | None
    restoring: Document
    """The status of a manifest with `bootstrap.restore` that was applied over the retained volumes."""


@pytest.fixture(scope="module")
def deletion(lakebase: Lakebase) -> Deletion:
    """Deletes the lakebase, and applies it again. Its policy has been `Delete`, and its Service demo-ro has another owner.

    From here on a user's budget selects the computes, so their pods have two owners.
    """
    namespace, identity = lakebase.namespace, lakebase.status()["identity"]
    selector = "--selector=app.kubernetes.io/component=compute"
    namespace.kubectl("create", "poddisruptionbudget", "mine", selector, "--max-unavailable=1")
    wait_for("the computes have a set", lambda: "computeset/demo-computes" in left(lakebase), 60)
    declare(lakebase, "Delete")
    declare(lakebase, "Retain")
    labels = {"app.kubernetes.io/managed-by": "somebody", "lakebase.dev/cluster": None}
    namespace.patch("service", "demo-ro", {"metadata": {"ownerReferences": None, "labels": labels}})
    found, service = manifest(lakebase), namespace.get("service", "demo-ro")
    wait_for("the status names it", lambda: "Service demo-ro belongs to" in lakebase.condition("Degraded"), 60)

    lakebase.delete()
    wait_gone(lakebase)

    kept, service_after = set(left(lakebase)), namespace.find("service", "demo-ro")
    namespace.kubectl("delete", "service", "demo-ro", "--ignore-not-found")

    create(lakebase, found, bootstrap={"restore": {"from": "s3://backups/demo"}})
    wait_for("it has decided", lambda: "identity" in lakebase.status() or _OTHER_DATA in str(lakebase.status()), 60)
    restoring = lakebase.status()
    lakebase.delete()
    wait_gone(lakebase)

    apply_again(lakebase, found)
    return Deletion(identity, kept, service, service_after, restoring)


@pytest.mark.promise("A deleted lakebase's data is found again when its manifest is applied again")
def test_a_restore_does_not_serve_the_retained_data_in_place_of_the_backup(deletion: Deletion) -> None:
    """Regression: the lakebase became Ready with the data that the user wanted to replace."""
    assert "identity" not in deletion.restoring
    assert _OTHER_DATA in str(deletion.restoring["waiting"])


@pytest.mark.promise("A deleted lakebase's data is found again when its manifest is applied again")
def test_volumes_are_kept_when_the_policy_changes_back_to_retain(lakebase: Lakebase, deletion: Deletion) -> None:
    """Regression: once the policy had been `Delete`, volumes were deleted regardless, with commits not yet in the bucket."""
    assert deletion.kept >= KEPT
    assert lakebase.status()["identity"] == deletion.identity


@pytest.mark.promise("Another PostgreSQL's objects with the lakebase's names are left alone")
def test_service_handed_to_another_owner_outlives_the_lakebase(deletion: Deletion) -> None:
    """A user who migrates away from Lakebase keeps the Service that clients know."""
    assert deletion.service_after == deletion.service_before


def without_owner(lakebase: Lakebase) -> set[str]:
    """Returns the names of the objects that have no owner but the computes' set."""
    kinds = {
        which: {it["kind"] for it in cast("list[Document]", meta.get("ownerReferences") or [])}
        for which, meta in left(lakebase).items()
    }
    return {which for which in kinds if kinds[which] <= {"ComputeSet"}}


@pytest.mark.promise("A lakebase that is deleted with orphans and applied again restarts nothing")
def test_reapplied_lakebase_adopts_its_orphaned_objects(lakebase: Lakebase) -> None:
    """Regression: after `--cascade=orphan` pods stayed without an owner, so they blocked drains and survived the next
    deletion.
    """
    identity, found, present = (lakebase.status()["identity"], manifest(lakebase), lakebase.pods())

    lakebase.namespace.kubectl("delete", "lakebase", "demo", "--cascade=orphan")
    path = "jsonpath={.items[*].metadata.ownerReferences[*].kind}"
    assert set(lakebase.namespace.kubectl("get", "pods,services", "-o", path).split()) <= {"ComputeSet"}
    apply_again(lakebase, found)

    def is_taken_back() -> bool:
        """Whether all objects have an owner, except retained objects."""
        return all(map(is_retained, without_owner(lakebase)))

    wait_for("everything has its owner again", is_taken_back, 60, tell=lambda: str(without_owner(lakebase)))
    assert lakebase.status()["identity"] == identity
    assert lakebase.pods() == present


def objects(simulation: Simulation, lakebase: Lakebase) -> Path:
    """Returns the directory of a lakebase's objects in the simulated object storage."""
    identity = cast("dict[str, str]", lakebase.status()["identity"])
    return Path(simulation.object_storage.removeprefix("file://")) / identity["cluster"]


@pytest.mark.promise("With `deletionPolicy: Delete`, a lakebase's objects go with it")
@pytest.mark.promise("A deleted lakebase leaves neither objects nor metrics behind")
def test_lakebase_deleted_with_its_data_is_recreated_empty(
    lakebase: Lakebase, operator: OperatorProcess, simulation: Simulation
) -> None:
    """With `Delete`, the certificate authority and the stored objects are removed too.

    Regression: the retained authority named a lakebase whose log was gone, so the operator waited forever for its
    safekeepers. The stored objects were leaked.
    """
    identity, before = lakebase.status()["identity"], objects(simulation, lakebase)
    assert before.exists()
    declare(lakebase, "Delete")
    found, series = manifest(lakebase), 'cluster="demo"'
    assert series in operator.metrics()

    lakebase.delete()
    wait_for("nothing is left", lambda: not left(lakebase), 60, tell=lambda: str(list(left(lakebase))))
    wait_for("its metrics are gone", lambda: series not in operator.metrics(), 60)
    apply_again(lakebase, found)

    assert lakebase.status()["identity"] != identity
    wait_for("the objects are gone", lambda: not before.exists(), 60)
    assert objects(simulation, lakebase).exists()


@pytest.mark.promise("A lakebase and its namespace can be deleted without an operator")
def test_a_lakebase_and_its_namespace_go_without_an_operator(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """Deletion must not hang for a user who uninstalls the operator first."""
    assert operator.process.stop() == 0

    lakebase.delete()
    wait_gone(lakebase)
    lakebase.namespace.delete()

    assert not kubectl("get", "namespace", lakebase.namespace.name, "--ignore-not-found", "-o", "name")
