"""A new user's first steps: apply two files and connect."""

import base64
import json
from typing import cast

import pytest
import yaml

from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port
from lakebase_testing.kubernetes import Document, Lakebase, client_pod, kubectl, wait_for
from lakebase_testing.kubernetes_operator import NAMESPACE, leader
from lakebase_testing.metrics import samples


def said_by(lakebase: Lakebase, pod: Document) -> str:
    """Runs a client pod to completion and returns its output."""
    name = cast("dict[str, str]", pod["metadata"])["name"]
    lakebase.namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    lakebase.namespace.kubectl("wait", f"pod/{name}", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s")
    return lakebase.namespace.kubectl("logs", name).strip()


@pytest.mark.promise("Two files make a lakebase on Kubernetes that takes connections")
def test_two_files_make_a_lakebase_that_takes_connections(lakebase: Lakebase) -> None:
    """Connects like an application: through the Service, with the login Secret that the operator created."""
    script = "psql -qAtX -c 'CREATE TABLE t AS SELECT 7 AS seven' && psql -qAtX -c 'SELECT seven FROM t'"

    assert said_by(lakebase, client_pod("visitor", script)) == "7"


def test_client_can_verify_the_server_certificate(lakebase: Lakebase) -> None:
    """`verify-full` needs only the public `ca.crt` of the authority's Secret, because the certificate names the Service."""
    checked = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/authority/ca.crt"}
    pod = client_pod("careful", "psql -qAtX -c 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()'", "", checked)
    spec = cast("dict[str, list[Document]]", pod["spec"])
    entry = {"secretName": "demo-ca", "items": [{"key": "ca.crt", "path": "ca.crt"}]}
    spec["volumes"] = [{"name": "authority", "secret": entry}]
    spec["containers"][0]["volumeMounts"] = [{"name": "authority", "mountPath": "/authority"}]

    assert said_by(lakebase, pod) == "t"


@pytest.mark.promise("A password that is written into a login's Secret takes effect")
def test_password_written_into_the_secret_takes_effect(lakebase: Lakebase) -> None:
    """The Secret's `uri` changes only after PostgreSQL has the new password."""
    written = {"stringData": {"password": "an/other: one"}}

    lakebase.namespace.kubectl("patch", "secret", "demo-app", "--patch", json.dumps(written))

    def address() -> str:
        found = lakebase.namespace.kubectl("get", "secret", "demo-app", "-o", "jsonpath={.data.uri}")
        return base64.b64decode(found).decode()

    wait_for("the address has it", lambda: "an%2Fother%3A%20one" in address(), 60)
    assert said_by(lakebase, client_pod("again", "psql -qAtX -c 'SELECT current_user'")) == "app"


def test_members_are_listed_as_custom_resources(lakebase: Lakebase) -> None:
    """`kubectl get` lists the members without any knowledge of their pods."""
    text = lakebase.namespace.kubectl("get", "lakebase,safekeepers,pageservershards,computes", "-o", "name")

    assert len(text.splitlines()) == 1 + 3 + 2 + 3


@pytest.mark.promise("Members and operator export metrics on the ports that the chart names")
def test_members_and_operator_export_metrics(lakebase: Lakebase) -> None:
    """Metrics are served on the ports of the chart's PodMonitors. The operator labels its metrics with the lakebase's name."""

    def figures(namespace: str, pod: str, port: int) -> str:
        return kubectl("get", "--raw", f"/api/v1/namespaces/{namespace}/pods/{pod}:{port}/proxy/metrics")

    where = lakebase.namespace.name
    for role in ("safekeeper", "pageserver", "compute"):
        for name in lakebase.pods(role):
            assert f"\nlakebase_{role}_" in figures(where, name, PORTS[Port.METRICS])
    of_operator = samples(figures(NAMESPACE, leader(), 8080), "lakebase_operator_term")
    assert {"namespace": where, "cluster": lakebase.name} in [sample.labels for sample in of_operator]


@pytest.mark.promise("Members of one role run on different nodes")
@pytest.mark.parametrize("role", ["safekeeper", "pageserver", "compute"])
def test_members_of_a_role_are_on_different_nodes(lakebase: Lakebase, role: str) -> None:
    """Losing one node must not take down two members of the same role."""
    pods = [lakebase.pod(name) for name in lakebase.pods(role)]

    nodes = {pod.node for pod in pods if pod is not None}
    assert len(nodes) == len(pods) > 1


def test_scanners_find_pgbouncer_among_the_packages_of_the_image() -> None:
    """Regression: PgBouncer was unpacked beside dpkg's list, which scanners for vulnerabilities read."""
    inside = ("--namespace", NAMESPACE, "exec", "deployment/lakebase-operator", "--")

    version = kubectl(*inside, "pgbouncer", "--version").split()[1]

    assert kubectl(*inside, "dpkg-query", "--show", "pgbouncer").split()[1].startswith(f"{version}-")
