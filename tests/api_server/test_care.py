"""Reconciliation on a real API server: no writes while a lakebase is healthy, and repair of whatever was changed or lost."""

import base64
import json
from collections import Counter
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, kubectl, wait_for
from lakebase_testing.kubernetes_operator import leader
from lakebase_testing.metrics import writes
from lakebase_testing.waiting import hold
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

_QUIET_SECONDS = 20
_MISTAKE = {"hba": ["host all all all scram"]}
"""An invalid `spec.postgres` that the schema accepts, because only the operator knows the authentication methods."""


def uid(lakebase: Lakebase, which: str) -> str:
    """Returns the object's UID, or "" if the object is missing or being deleted."""
    path = "jsonpath={.metadata.deletionTimestamp}/{.metadata.uid}"
    deleted, _, found = lakebase.namespace.kubectl("get", which, "--ignore-not-found", "-o", path).partition("/")
    return "" if deleted else found


def targets(lakebase: Lakebase, endpoint: str) -> list[str]:
    """Returns the addresses in an EndpointSlice."""
    path = "jsonpath={.endpoints[*].addresses[*]}"
    return lakebase.namespace.kubectl("get", "endpointslice", endpoint, "-o", path).split()


def written_when_quiet() -> Counter[str]:
    """Waits until the API server's count of writes (leases excluded) is stable, and returns the count."""
    counts: list[Counter[str]] = [Counter()]

    def is_quiet() -> bool:
        counts.append(writes(kubectl("get", "--raw", "/metrics")))
        return counts[-1] == counts[-2]

    wait_for("nobody writes for a moment", is_quiet, 30, tell=lambda: str(counts[-1] - counts[-2]))
    return counts[-1]


def test_an_idle_lakebase_is_not_written(lakebase: Lakebase, simulation: Simulation) -> None:
    """A thousand idle lakebases must not keep an API server busy."""
    before = written_when_quiet()
    assert before["PUT lakebaseclusters status"] > 0, "what was written until now was not counted"

    hold(_QUIET_SECONDS)

    last = list(simulation.proxy.writes)[-10:]
    assert written_when_quiet() - before == Counter(), f"the operator's last writes were {last}"


def test_restarted_operator_writes_nothing(
    lakebase: Lakebase, simulation: Simulation, operator: OperatorProcess
) -> None:
    """An operator upgrade must not affect lakebases: the new process renders the same objects and so writes none of them."""
    assert operator.process.stop() == 0
    before, present = written_when_quiet(), lakebase.pods()

    operator.process.start()
    wait_for("it leads again", lambda: leader() == operator.name, 30)
    hold(_QUIET_SECONDS)

    last = list(simulation.proxy.writes)[-10:]
    assert written_when_quiet() - before == Counter(), f"the operator's last writes were {last}"
    assert lakebase.pods() == present


def test_endpoints_lead_to_the_pods(lakebase: Lakebase) -> None:
    """`-rw` points to the primary, `-ro` to the replica, and `-r` to both."""
    primary = lakebase.pod(lakebase.primary())
    assert primary is not None

    assert targets(lakebase, "demo-rw") == [primary.address]
    assert len(targets(lakebase, "demo-ro")) == 1
    assert set(targets(lakebase, "demo-r")) == {primary.address, *targets(lakebase, "demo-ro")}


def test_password_written_into_the_secret_reaches_all_of_its_keys(lakebase: Lakebase) -> None:
    """The operator watches only the metadata of Secrets, and must read the new password. No pod restarts."""
    present, written = lakebase.pods(), {"stringData": {"password": "an/other: one"}}

    def texts() -> dict[str, str]:
        found = json.loads(lakebase.namespace.kubectl("get", "secret", "demo-app", "-o", "json"))
        return {name: base64.b64decode(text).decode() for name, text in found["data"].items()}

    lakebase.namespace.kubectl("patch", "secret", "demo-app", "--patch", json.dumps(written))

    wait_for("the address has it", lambda: "an%2Fother%3A%20one" in texts()["uri"], 60)
    assert texts()["pgpass"].endswith(":an/other\\: one\n")
    assert texts()["password"] == "an/other: one"
    lakebase.wait_ready()
    assert lakebase.pods() == present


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
def test_deleted_object_is_recreated(lakebase: Lakebase, which: str) -> None:
    """A user or a pruning tool may delete any object. Recreating the object restarts no pod."""
    before, present = uid(lakebase, which), lakebase.pods()
    assert before

    lakebase.namespace.kubectl("delete", which)

    wait_for(f"another {which}", lambda: uid(lakebase, which) not in ("", before), 30)
    lakebase.wait_ready()
    assert lakebase.pods() == present


def declared(lakebase: Lakebase, which: str) -> Document:
    """Returns an object without its metadata and status."""
    found = cast("Document", json.loads(lakebase.namespace.kubectl("get", which, "-o", "json")))
    return {part: value for part, value in found.items() if part not in ("metadata", "status")}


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
def test_edited_object_is_reverted(lakebase: Lakebase, which: str, changed: Document) -> None:
    """After reverting a manual edit, the operator stops writing, and no pod has restarted."""
    before, present = declared(lakebase, which), lakebase.pods()

    said = lakebase.namespace.kubectl("patch", which, "--type=merge", "--patch", json.dumps(changed))

    assert "no change" not in said
    wait_for(f"{which} is as it was", lambda: declared(lakebase, which) == before, 60)
    written_when_quiet()
    lakebase.wait_ready()
    assert lakebase.pods() == present


def test_fields_added_by_third_parties_are_kept(lakebase: Lakebase) -> None:
    """The operator leaves alone the fields that it never set, such as an extra port or a load balancer's annotation."""
    added = {"/spec/ports/-": {"name": "more", "port": 9187, "protocol": "TCP"}, "/metadata/annotations/note": "x"}
    patch = json.dumps([{"op": "add", "path": path, "value": value} for path, value in added.items()])

    lakebase.namespace.kubectl("patch", "service/demo-sk-0", "--type=json", "--patch", patch)
    before = written_when_quiet()
    hold(_QUIET_SECONDS)

    assert written_when_quiet() == before
    path = "jsonpath={.spec.ports[*].name} {.metadata.annotations.note}"
    assert {"more", "x"} <= set(lakebase.namespace.kubectl("get", "service/demo-sk-0", "-o", path).split())


def test_certificate_authority_is_rotated_without_a_restart(lakebase: Lakebase) -> None:
    """The old authority stays trusted until every member has loaded the new authority.

    Simulated members read their certificates only at start-up, so the operator must keep working with the old authority
    until their pods are replaced.
    """
    present = lakebase.pods()

    def trusted(secret: str) -> int:
        """Returns the number of certificates in a Secret's `ca.crt`."""
        path = r"jsonpath={.data.ca\.crt}"
        found = base64.b64decode(lakebase.namespace.kubectl("get", "secret", secret, "-o", path)).decode()
        return found.count("BEGIN CERTIFICATE")

    def change() -> None:
        lakebase.namespace.kubectl("annotate", "secret", "demo-ca", "lakebase.dev/renew-after=0", "--overwrite")

    change()
    wait_for("all are to trust both", lambda: all(trusted(f"{name}-tls") == 2 for name in present), 30)
    lakebase.wait_ready()
    assert lakebase.pods() == present

    change()
    hold(3)
    assert trusted("demo-ca") == 2
    for name in present:
        lakebase.namespace.kubectl("delete", "pod", name)
        lakebase.wait_ready()
    wait_for("the old one is forgotten", lambda: trusted("demo-ca") == 1, 30)
    lakebase.wait_ready()


def test_emptied_status_is_rebuilt(lakebase: Lakebase) -> None:
    """The operator recovers identity, primary and term from the safekeepers and object storage, and restarts no member."""
    before, present = lakebase.status(), lakebase.pods()

    remove = json.dumps([{"op": "remove", "path": "/status"}])
    lakebase.namespace.kubectl("patch", "lakebase", "demo", "--subresource=status", "--type=json", "-p", remove)

    wait_for("there is a status", lambda: bool(lakebase.status().get("identity")), 30)
    lakebase.wait_ready()
    after = lakebase.status()
    assert [after[key] for key in ("identity", "primary", "term")] == [
        before[key] for key in ("identity", "primary", "term")
    ]
    assert lakebase.pods() == present


def test_a_mistake_that_the_api_server_does_not_see_is_in_the_status(lakebase: Lakebase) -> None:
    """The last valid spec stays in force until the manifest is corrected, and no member restarts."""
    present = lakebase.pods()

    lakebase.change(postgres=_MISTAKE)

    wait_for("the status names it", lambda: "'scram' is no method" in lakebase.condition("Degraded"), 30)
    lakebase.change(postgres={"hba": None})
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.parametrize("member", ["demo-sk-1", "demo-ps-0"])
def test_a_deleted_pod_comes_back_with_its_volume(lakebase: Lakebase, member: str) -> None:
    """The new pod is the same member, because it has the same volume."""
    pod, volume = uid(lakebase, f"pod/{member}"), uid(lakebase, f"pvc/{member}")

    # kubectl would wait for ever if the new pod has the name before it looks.
    lakebase.namespace.kubectl("delete", "pod", member, "--wait=false")

    wait_for(f"another pod {member}", lambda: uid(lakebase, f"pod/{member}") not in ("", pod), 60)
    lakebase.wait_ready()
    assert uid(lakebase, f"pvc/{member}") == volume


def test_page_server_that_lost_its_volume_gets_a_new_generation(lakebase: Lakebase) -> None:
    """The deleted claim lingers until its pod has stopped. The replacement owns the shard with the next generation."""

    def generation() -> object:
        return cast("list[Document]", lakebase.status()["shards"])[0]["generation"]

    before = generation()

    lakebase.namespace.kubectl("delete", "pvc", "demo-ps-0", "--wait=false")

    wait_for("the next generation", lambda: generation() != before, 60)
    lakebase.wait_ready()


def test_a_killed_primary_is_replaced(lakebase: Lakebase, simulation: Simulation) -> None:
    """Shows that simulated members can fail over. Otherwise the tests that assert "no failover" would prove nothing."""
    old = lakebase.primary()

    simulation.kill(old)

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    lakebase.wait_ready()
    assert lakebase.failovers()[0]["cause"] == "PrimaryUnreachable"
    assert lakebase.failovers()[0]["acknowledgedCommitsLost"] == 0
    primary = lakebase.pod(lakebase.primary())
    assert primary is not None
    assert targets(lakebase, "demo-rw") == [primary.address]


def test_restarted_operator_fails_over_despite_an_invalid_manifest(
    lakebase: Lakebase, simulation: Simulation, operator: OperatorProcess
) -> None:
    """The restarted operator has never seen a valid manifest, so it uses the accepted spec from the status."""
    old = lakebase.primary()
    lakebase.change(postgres=_MISTAKE)
    wait_for("the status names it", lambda: "'scram' is no method" in lakebase.condition("Degraded"), 30)
    assert operator.process.stop() == 0
    operator.process.start()
    wait_for("it leads again", lambda: leader() == operator.name, 30)

    simulation.kill(old)

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    lakebase.change(postgres={"hba": None})
    lakebase.wait_ready()
