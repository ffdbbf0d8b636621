"""Reconciliation on a real API server: no writes while a lakebase is healthy, and repair of whatever was changed or lost."""

import base64
import json
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, wait_for
from lakebase_testing.waiting import hold
from simulated_nodes.api_server import ApiServer
from simulated_nodes.direct_namespace import DirectNamespace
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

_QUIET_SECONDS = 12
"""Longer than the 10 s after which the operator polls again, and corrects an object again."""
_MISTAKE = {"hba": ["host all all all scram"]}
"""An invalid `spec.postgres` that the schema accepts, because only the operator knows the authentication methods."""


def uid(lakebase: Lakebase, which: str) -> str:
    """Returns the UID of the object `kind/name`, or "" if the object is missing or being deleted."""
    found = lakebase.namespace.find(*which.split("/"))
    return "" if found is None or "deletionTimestamp" in found["metadata"] else str(found["metadata"]["uid"])


@pytest.mark.promise("A new or restarted operator restarts no member")
@pytest.mark.promise("An idle lakebase causes no writes to the API server")
def test_an_idle_lakebase_is_not_written_even_by_a_restarted_operator(
    lakebase: Lakebase, api_server: ApiServer, simulation: Simulation, operator: OperatorProcess
) -> None:
    """A thousand idle lakebases must not keep an API server busy, and an operator's upgrade must not affect them."""
    assert any(write.endswith("/demo/status") for write in list(simulation.proxy.writes)), "writes are not noticed"
    simulation.wait_quiet(_QUIET_SECONDS)
    before, present = simulation.proxy.written_at, lakebase.pods()

    assert operator.process.stop() == 0
    operator.process.start()
    api_server.wait_leader(operator.name)
    hold(_QUIET_SECONDS)
    operator.wait_rounds()

    assert simulation.proxy.written_at == before, f"the last writes were {list(simulation.proxy.writes)[-10:]}"
    assert lakebase.pods() == present


@pytest.mark.promise("A deleted Service, Secret or policy is made again, and no pod restarts")
@pytest.mark.parametrize(
    "which",
    [
        "service/demo-rw",
        "service/demo-r",
        "service/demo-sk-0",
        "endpointslice/demo-rw",
        "endpointslice/demo-r",
        "configmap/demo-ps-0",
        "secret/demo-sk-0-tls",
        "secret/demo-app",
        "secret/demo-ca",
        "safekeeper/demo-sk-1",
        "pageservershard/demo-ps-0",
        "compute/demo-1",
        "poddisruptionbudget/demo-sk",
        "networkpolicy/demo-members",
    ],
)
def test_deleted_object_is_recreated(lakebase: Lakebase, namespace: DirectNamespace, which: str) -> None:
    """A user or a pruning tool may delete any object. Recreating the object restarts no pod."""
    before, present = uid(lakebase, which), lakebase.pods()
    assert before

    namespace.remove(*which.split("/"))

    wait_for(f"another {which}", lambda: uid(lakebase, which) not in ("", before), 60)
    lakebase.wait_ready()
    assert lakebase.pods() == present


def declared(lakebase: Lakebase, which: str) -> Document:
    """Returns an object without its metadata and status."""
    found = lakebase.namespace.get(*which.split("/"))
    return {part: value for part, value in found.items() if part not in ("metadata", "status")}


@pytest.mark.promise("An object that was edited by hand is put right, and what others add to it stays")
@pytest.mark.parametrize(
    ("which", "changed"),
    [
        ("service/demo-rw", {"spec": {"ports": [{"name": "postgres", "port": 6432, "protocol": "TCP"}]}}),
        ("service/demo-sk-0", {"spec": {"selector": None}}),
        ("endpointslice/demo-rw", {"endpoints": []}),
        ("configmap/demo-ps-0", {"data": {"pageserver.toml": None}}),
        ("safekeeper/demo-sk-1", {"spec": {"member": 7}}),
        ("poddisruptionbudget/demo-sk", {"spec": {"minAvailable": 0}}),
        ("networkpolicy/demo-members", {"spec": {"ingress": []}}),
    ],
)
def test_edited_object_is_reverted(lakebase: Lakebase, simulation: Simulation, which: str, changed: Document) -> None:
    """After reverting a manual edit, the operator stops writing, and no pod has restarted."""
    before, present = declared(lakebase, which), lakebase.pods()

    said = lakebase.namespace.kubectl("patch", which, "--type=merge", "--patch", json.dumps(changed))

    assert "no change" not in said
    wait_for(f"{which} is as it was", lambda: declared(lakebase, which) == before, 60)
    simulation.wait_quiet(2)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("An object that was edited by hand is put right, and what others add to it stays")
def test_fields_added_by_third_parties_are_kept(lakebase: Lakebase, simulation: Simulation) -> None:
    """The operator leaves alone the fields that it never set, such as an extra port or a load balancer's annotation."""
    added = {"/spec/ports/-": {"name": "more", "port": 9187, "protocol": "TCP"}, "/metadata/annotations/note": "x"}
    patch = json.dumps([{"op": "add", "path": path, "value": value} for path, value in added.items()])

    lakebase.namespace.kubectl("patch", "service/demo-sk-0", "--type=json", "--patch", patch)

    simulation.wait_quiet(_QUIET_SECONDS)
    path = "jsonpath={.spec.ports[*].name} {.metadata.annotations.note}"
    assert {"more", "x"} <= set(lakebase.namespace.kubectl("get", "service/demo-sk-0", "-o", path).split())


@pytest.mark.promise("On Kubernetes, certificates and their authority are renewed without a restart")
def test_certificate_authority_is_rotated_without_a_restart(
    lakebase: Lakebase, namespace: DirectNamespace, operator: OperatorProcess
) -> None:
    """The old authority stays trusted until every member has loaded the new authority.

    Simulated members read their certificates only at start-up, so the operator must keep working with the old authority
    until their pods are replaced.
    """
    present = lakebase.pods()

    def trusted(secret: str) -> int:
        """Returns the number of certificates in a Secret's `ca.crt`."""
        found = base64.b64decode(str(namespace.get("secret", secret)["data"]["ca.crt"])).decode()
        return found.count("BEGIN CERTIFICATE")

    def change() -> None:
        lakebase.namespace.kubectl("annotate", "secret", "demo-ca", "lakebase.dev/renew-after=0", "--overwrite")

    change()
    wait_for("all are to trust both", lambda: all(trusted(f"{name}-tls") == 2 for name in present), 60)
    lakebase.wait_ready()
    assert lakebase.pods() == present

    change()
    operator.wait_rounds()
    assert trusted("demo-ca") == 2
    for name in present:
        old = uid(lakebase, f"pod/{name}")
        namespace.remove("pod", name)
        wait_for(f"{name} has ended", lambda old=old: old not in " ".join(lakebase.pods().values()), 60)
        lakebase.wait_ready()
    wait_for("the old one is forgotten", lambda: trusted("demo-ca") == 1, 60)
    lakebase.wait_ready()


@pytest.mark.promise("An emptied status is rebuilt, and no member restarts")
def test_emptied_status_is_rebuilt(lakebase: Lakebase) -> None:
    """The operator recovers identity, primary and term from the safekeepers and object storage, and restarts no member."""
    before, present = lakebase.status(), lakebase.pods()

    remove = json.dumps([{"op": "remove", "path": "/status"}])
    lakebase.namespace.kubectl("patch", "lakebase", "demo", "--subresource=status", "--type=json", "-p", remove)

    wait_for("there is a status", lambda: bool(lakebase.status().get("identity")), 60)
    lakebase.wait_ready()
    after = lakebase.status()
    assert [after[key] for key in ("identity", "primary", "term")] == [
        before[key] for key in ("identity", "primary", "term")
    ]
    assert lakebase.pods() == present


@pytest.mark.promise("A mistake that the API server does not see is named in the status")
def test_a_mistake_that_the_api_server_does_not_see_is_in_the_status(lakebase: Lakebase) -> None:
    """The last valid spec stays in force until the manifest is corrected, and no member restarts."""
    present = lakebase.pods()

    lakebase.change(postgres=_MISTAKE)

    wait_for("the status names it", lambda: "'scram' is no method" in lakebase.condition("Degraded"), 60)
    lakebase.change(postgres={"hba": None})
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("A member whose pod is deleted comes back with its volume")
@pytest.mark.parametrize("member", ["demo-sk-1", "demo-ps-0"])
def test_a_deleted_pod_comes_back_with_its_volume(lakebase: Lakebase, namespace: DirectNamespace, member: str) -> None:
    """The new pod is the same member, because it has the same volume."""
    pod, volume = uid(lakebase, f"pod/{member}"), uid(lakebase, f"pvc/{member}")

    namespace.remove("pod", member)

    wait_for(f"another pod {member}", lambda: uid(lakebase, f"pod/{member}") not in ("", pod), 60)
    lakebase.wait_ready()
    assert uid(lakebase, f"pvc/{member}") == volume


@pytest.mark.promise("A page server that loses its volume is replaced by the next generation")
def test_page_server_that_lost_its_volume_gets_a_new_generation(lakebase: Lakebase) -> None:
    """The deleted claim lingers until its pod has stopped. The replacement owns the shard with the next generation."""

    def generation() -> object:
        return cast("list[Document]", lakebase.status()["shards"])[0]["generation"]

    before = generation()

    lakebase.namespace.kubectl("delete", "pvc", "demo-ps-0", "--wait=false")

    wait_for("the next generation", lambda: generation() != before, 60)
    lakebase.wait_ready()


@pytest.mark.promise("A lakebase still fails over while its manifest is invalid")
def test_restarted_operator_fails_over_despite_an_invalid_manifest(
    lakebase: Lakebase, api_server: ApiServer, simulation: Simulation, operator: OperatorProcess
) -> None:
    """The restarted operator has never seen a valid manifest, so it uses the accepted spec from the status."""
    old = lakebase.primary()
    lakebase.change(postgres=_MISTAKE)
    wait_for("the status names it", lambda: "'scram' is no method" in lakebase.condition("Degraded"), 60)
    assert operator.process.stop() == 0
    operator.process.start()
    api_server.wait_leader(operator.name)

    simulation.kill(old)

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    lakebase.change(postgres={"hba": None})
    lakebase.wait_ready()
