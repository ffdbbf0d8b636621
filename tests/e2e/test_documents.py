"""Runs the documented commands that need a cluster, exactly as written.

`lakebase_testing/documents.py` lists the few commands that no test can run, with the reason.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lakebase_testing.documents import TOP, commands
from lakebase_testing.helm import RELEASE, USUAL, install, uninstall
from lakebase_testing.kubernetes import READY_SECONDS, Namespace, kubectl, wait_for

pytestmark = pytest.mark.usefixtures("without_us")

CRDS = str(TOP / "crds")
PAGE = "http://localhost:8081/ui"
"""The operator's web page, at the address that docs/operations/monitoring.md gives."""

Typed = Callable[..., str]


@pytest.fixture
def without_us() -> Iterator[None]:
    """Removes the operator and its CRDs, so that the test starts like a new user, and reinstalls both afterwards."""
    if os.environ.get("LAKEBASE_E2E_SHARED"):
        pytest.skip("with the custom resources the lakebase would go that all modules share")
    # Deleting the CRDs deletes all lakebases. Those of earlier modules are already terminating; any other lakebase may
    # hold real data.
    listed = ["get", "lakebaseclusters", "--all-namespaces", "-o", "name"]
    wait_for("no lakebase in this cluster: all of them would go", lambda: not kubectl(*listed), 180)
    uninstall()
    kubectl("delete", "--filename", CRDS)
    yield
    kubectl("apply", "--filename", CRDS)
    install(USUAL)


@pytest.mark.promise("Two files make a lakebase on Kubernetes that takes connections")
def test_from_an_empty_cluster_to_a_lakebase_and_back(namespace: Namespace, typed: Typed, tmp_path: Path) -> None:
    """Installs as README.md and docs/start/getting-started.md describe, runs the other documents' commands, and uninstalls."""
    # The fixture's object store has a volume on the control plane's node, where the documented pod cannot be scheduled.
    namespace.kubectl("delete", "deployment/objectstore", "pvc/objectstore")
    _, begun = commands("docs/start/getting-started.md", "On kind")
    _, load = commands("docs/guides/import.md", "Load a dump")
    _, dump = commands("docs/guides/export.md", "Dump a database")
    switch_on, token, forward = "".join(commands("docs/operations/monitoring.md", "Web UI")).splitlines()

    def page() -> str:
        # Run the port-forward in the background. Its trailing comment is removed, because the comment would swallow the
        # `&`.
        return typed(
            f"{forward.partition('#')[0]} &",
            "trap 'kill $!' EXIT",
            "sleep 2",
            f'curl -sSf "{PAGE}/state?token=$({token})"',
        )

    said = typed(*commands("README.md", "On Kubernetes"))
    # The document waits for the condition Ready, which does not need replicas. The status command that follows does.
    phase = ["get", "lakebase/demo", "-o", "jsonpath={.status.phase}"]
    wait_for("all of it is well", lambda: namespace.kubectl(*phase) == "Ready", READY_SECONDS)
    typed(begun)
    typed("pg_dump() { echo \"CREATE TABLE visits AS SELECT 'Lisbon' AS place;\"; }", load, dump)
    typed(*commands("docs/operations/security.md", "TLS for clients"))
    typed(*commands("docs/guides/users.md", "Change the application user's password"))
    typed(*commands("docs/guides/users.md", "Create a user with SQL"))
    typed("cp examples/cluster.yaml .", *commands("docs/guides/read-replicas.md", "Add or remove replicas"))
    replicas = namespace.kubectl("get", "lakebase/demo", "-o", "jsonpath={.spec.compute.replicas}")
    assert replicas == "2", "the manifest, which was applied after `kubectl scale`, has the last word"
    tunnel, ask = commands("docs/guides/connect.md", "Connect from outside Kubernetes")
    is_open = "for _ in {1..60}; do (exec 3<>/dev/tcp/localhost/15432) 2>/dev/null && break; sleep 1; done"
    assert "PostgreSQL 17" in typed(f"{tunnel.rstrip()} &", "trap 'kill $!' EXIT", is_open, ask)
    typed(switch_on)
    # kubectl may still pick an operator pod that the upgrade is replacing.
    wait_for("the operator's page", page, 60)
    typed(*commands("docs/guides/kubernetes.md", "Uninstall"))

    assert "PostgreSQL 17" in said
    assert "OWNER TO app" in (tmp_path / "app.sql").read_text()
    assert "BEGIN CERTIFICATE" in (tmp_path / "ca.crt").read_text()
    assert "lakebase" not in kubectl("get", "crds,clusterroles,namespaces", "-o", "name")


def test_operators_that_share_a_cluster(typed: Typed, tmp_path: Path) -> None:
    """Installs two operators as in docs/operations/scaling-the-operator.md.

    The first gets the lakebase of docs/guides/kubernetes.md, without a bucket.
    """
    bucket, apply = commands("docs/guides/kubernetes.md", "Create a lakebase")
    (tmp_path / "shop.yaml").write_text((TOP / "examples" / "production.yaml").read_text())
    created = ("shop", "bank", "games", "lakebase-a", "lakebase-b")
    try:
        typed(bucket, "kubectl create namespace bank", "kubectl create namespace games")
        typed(*commands("docs/operations/scaling-the-operator.md", "Running several operators"))
        for namespace in created[-2:]:
            kubectl("--namespace", namespace, "rollout", "status", f"deployment/{RELEASE}", "--timeout=100s")
        typed(apply)

        asked = ["get", "lakebase/shop", "--namespace", "shop", "-o", "jsonpath={.status}"]
        wait_for("its operator has something to say", lambda: kubectl(*asked), 100)
    finally:
        kubectl("delete", "namespace", *created, "--ignore-not-found", "--timeout=110s")
