"""Another PostgreSQL installation already uses the object names that a lakebase needs."""

import json

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, wait_for
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

PORT = {"name": "postgres", "port": 5432, "protocol": "TCP"}
CONTAINER = {
    "name": "postgres",
    "image": "postgres",
    "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
}
POD = {
    "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
    "containers": [CONTAINER],
}
OTHERS: dict[str, Document] = {
    "secret/demo-ca": {"apiVersion": "v1", "kind": "Secret", "data": {"ca.crt": "eA==", "ca.key": "eA=="}},
    "pod/demo-0": {"apiVersion": "v1", "kind": "Pod", "spec": POD},
    "configmap/demo-ps-0": {"apiVersion": "v1", "kind": "ConfigMap", "data": {"key": "value"}},
    "service/demo-r": {
        "apiVersion": "v1",
        "kind": "Service",
        "spec": {"selector": {"postgresql": "demo"}, "ports": [PORT]},
    },
    "service/demo-rw": {
        "apiVersion": "v1",
        "kind": "Service",
        "spec": {"selector": {"postgresql": "demo"}, "ports": [PORT]},
    },
    "poddisruptionbudget/demo-sk": {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"postgresql": "demo"}}},
    },
}
"""The other installation's objects, by kind and name."""


def found(namespace: Namespace, which: str) -> Document:
    """Returns an object's content, UID, labels and owners, without the fields that controllers update."""
    document = namespace.get(*which.split("/"))
    kept = {part: value for part, value in document.items() if part not in ("metadata", "status")}
    meta = document["metadata"]
    return {**kept, **{part: meta.get(part) for part in ("uid", "labels", "ownerReferences")}}


@pytest.fixture(scope="module")
def others(shared: Namespace) -> dict[str, Document]:
    """Creates the other installation's objects, and returns them as created."""
    wait_for("the account that pods need", lambda: shared.kubectl("get", "serviceaccount", "default"), 60)
    labels = {"app.kubernetes.io/managed-by": "somebody"}
    named = [{**each, "metadata": {"name": which.split("/")[1], "labels": labels}} for which, each in OTHERS.items()]
    shared.kubectl("create", "-f", "-", text="\n".join(map(json.dumps, named)))
    return {which: found(shared, which) for which in OTHERS}


@pytest.mark.promise("Another PostgreSQL's objects with the lakebase's names are left alone")
def test_lakebase_leaves_foreign_objects_alone_and_starts_when_the_names_are_free(
    simulation: Simulation, operator: OperatorProcess, shared: Namespace, others: dict[str, Document]
) -> None:
    """The status reports each conflicting name until that name is free.

    Regression: the lakebase took half of the other server's connections, and deleting the lakebase deleted that
    server's Services.
    """
    del operator  # Requested only so that the operator runs.
    lakebase = Lakebase(
        shared, objectStorage={"url": simulation.object_storage}, compute={"replicas": 1}, pageServers={"shards": 1}
    )
    left = dict(others)

    def named() -> str:
        """Returns the remaining foreign object that the status names, or ""."""
        said = lakebase.condition("Degraded").removeprefix("NameTaken: ").split()
        which = "/".join(said[:2]).lower()
        return which if said[2:5] == ["belongs", "to", "somebody:"] and which in left else ""

    while left:
        which = wait_for("the status names one that is there", named, 60, tell=lambda: json.dumps(lakebase.status()))
        assert {each: found(shared, each) for each in left} == left
        shared.kubectl("delete", which, "--now", "--wait=false")
        del left[which]

    lakebase.wait_ready()
