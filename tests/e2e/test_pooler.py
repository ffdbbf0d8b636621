"""TPC-B runs through the poolers during planned changes: no client gets an error, and no commit is lost."""

import json
import re

import pytest

from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port
from lakebase_testing.examples import example_field
from lakebase_testing.helm import USUAL, install
from lakebase_testing.kubernetes import (
    ENGINE_IMAGE,
    Lakebase,
    Namespace,
    control_plane,
    kubectl,
    wait_for,
)
from lakebase_testing.kubernetes_tellers import Client, pooled_client, unnoticed

SWITCHOVERS = 20


@pytest.fixture(scope="module")
def lakebase(namespace: Namespace) -> Lakebase:
    """The poolers run on a node that is not drained: a pooler that ends takes its connections along."""
    found = Lakebase(
        namespace,
        pooler=example_field("pooler.yaml", "pooler"),
        compute={"replicas": 1, "resources": {"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}}},
        pageServers={"shards": 1},
        overlay={"pooler": {"spec": {"nodeName": control_plane()}}},
    )
    found.wait_ready()
    return found


@pytest.fixture(scope="module")
def client(lakebase: Lakebase) -> Client:
    """Connects to the poolers' Service, and checks their certificates."""
    return pooled_client(lakebase)


def test_proxies_copy_no_queries(lakebase: Lakebase, client: Client) -> None:
    """If the image's PgBouncer did not load its library, all would work, but more slowly."""
    url = f"http://127.0.0.1:{PORTS[Port.METRICS]}/metrics"
    fetch = f"import urllib.request; print(urllib.request.urlopen('{url}').read().decode())"

    assert int(client("""psql -AtXc "SELECT repeat('x', 1000000)" | wc -c""")) > 1_000_000

    pages = [lakebase.namespace.kubectl("exec", name, "--", "python3", "-c", fetch) for name in lakebase.pods("pooler")]
    copied = re.findall(r"(?m)^lakebase_door_copied_bytes_total (\d+)$", "\n".join(pages))
    assert 0 < sum(map(int, copied)) < 100_000


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
def test_switchovers_fail_no_client(lakebase: Lakebase, client: Client) -> None:
    """Each old primary comes back as a replica at another address."""
    term = int(str(lakebase.status()["term"]))

    with unnoticed(lakebase, client):
        for _ in range(SWITCHOVERS):
            lakebase.command("switchover")
            lakebase.wait_ready()

    assert lakebase.status()["term"] == term + SWITCHOVERS


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
def test_drain_of_the_primarys_node_fails_no_client(lakebase: Lakebase, client: Client) -> None:
    """The evicted primary serves until the poolers are paused."""
    old = lakebase.pod(lakebase.primary())
    assert old is not None

    with unnoticed(lakebase, client):
        try:
            kubectl("drain", old.node, "--delete-emptydir-data", "--pod-selector=lakebase.dev/cluster=demo")
        finally:
            kubectl("uncordon", old.node)
        lakebase.wait_ready()

    assert lakebase.succession(old.name)["cause"] == "Switchover"


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
def test_eviction_of_primary_and_page_server_together_fails_no_client(lakebase: Lakebase, client: Client) -> None:
    """Regression: the page server stopped at once, and an open transaction waited for a page until the pause broke it."""
    old, page_servers = lakebase.primary(), lakebase.pods("pageserver")

    with unnoticed(lakebase, client):
        lakebase.namespace.kubectl("delete", "pod", *page_servers, old, "--wait=false")
        lakebase.wait_replaced("pageserver", page_servers)

    assert lakebase.succession(old)["cause"] == "Switchover"


@pytest.mark.promise("More processors and memory restart nothing")
def test_more_processors_and_memory_restart_nothing(lakebase: Lakebase, client: Client) -> None:
    """Needs Kubernetes 1.33. The container's status has what the node has applied."""
    before = lakebase.pods()

    with unnoticed(lakebase, client):
        lakebase.change(compute={"resources": {"requests": {"cpu": "200m"}, "limits": {"memory": "1536Mi"}}})
        lakebase.wait_ready()

    assert lakebase.pods() == before
    for name in lakebase.pods("compute"):
        path = "jsonpath={.status.containerStatuses[0].resources}"
        applied = json.loads(lakebase.namespace.kubectl("get", "pod", name, "-o", path))
        assert (applied["requests"]["cpu"], applied["limits"]["memory"]) == ("200m", "1536Mi")


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
def test_resize_that_kubernetes_refuses_fails_no_client(lakebase: Lakebase, client: Client) -> None:
    """A running pod cannot lose a limit, so the primary changes by a switchover."""
    before = lakebase.pods("compute")

    with unnoticed(lakebase, client):
        lakebase.change(compute={"resources": {"limits": None}})
        lakebase.wait_replaced("compute", before)


@pytest.mark.promise("Poolers admit only the new password when a role's Secret changes")
def test_declared_role_follows_its_secret(lakebase: Lakebase, client: Client) -> None:
    """The poolers look passwords up in the database, so they need no reload."""
    namespace = lakebase.namespace

    def log_in(password: str) -> str:
        return client(f"PGUSER=ana PGPASSWORD={password} psql -AtXc 'SELECT current_user' 2>&1 || true")

    namespace.kubectl("create", "secret", "generic", "ana", "--from-literal=password=first")
    namespace.kubectl("label", "secret", "ana", "lakebase.dev/password-for=demo")
    lakebase.change(roles=[{"name": "ana", "login": True, "passwordSecret": {"name": "ana"}}])
    wait_for("the role logs in", lambda: log_in("first") == "ana", 60, lambda: log_in("first"))

    namespace.kubectl("patch", "secret", "ana", "--patch", '{"stringData": {"password": "second"}}')

    wait_for("the new password counts", lambda: log_in("second") == "ana", 60, lambda: log_in("second"))
    assert "authentication failed" in log_in("first")


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
@pytest.mark.usefixtures("usual_release")
def test_update_of_engine_and_operator_fails_no_client(lakebase: Lakebase, client: Client) -> None:
    """The images get their fully qualified names, which count as other images. Network policies begin to apply, too."""
    before = {name: life for name, life in lakebase.pods().items() if "-pooler-" not in name}
    engine = f"docker.io/{ENGINE_IMAGE}"
    operator = engine.replace("/engine:", "/operator:")

    with unnoticed(lakebase, client):
        install(USUAL, f"images.engine={engine}", f"images.operator={operator}", "networkPolicies.enabled=true")
        lakebase.wait_replaced("", before)


@pytest.mark.promise("On Kubernetes, switchovers, drains and updates fail no client of the pooler")
def test_restart_of_the_only_compute_fails_no_client(lakebase: Lakebase, client: Client) -> None:
    """Without a replica, clients wait for a new pod."""
    lakebase.change(compute={"replicas": 0})
    wait_for("the replica is gone", lambda: not lakebase.replicas(), 60)
    before = lakebase.pods("compute")

    with unnoticed(lakebase, client):
        lakebase.change(postgres={"parameters": {"max_connections": "250"}})
        lakebase.wait_replaced("compute", before)


def test_poolers_go_with_their_objects(lakebase: Lakebase) -> None:
    """A load balancer that stayed behind would cost money."""
    listing = ["get", "pods,services,configmaps,secrets,poddisruptionbudgets", "--output=name"]

    lakebase.change(pooler=None)

    wait_for("nothing is left", lambda: "pooler" not in lakebase.namespace.kubectl(*listing), 60)
