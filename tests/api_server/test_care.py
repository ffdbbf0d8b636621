"""One lakebase under its operator: no writes while it is healthy, repair of what was changed or lost, and changed manifests."""

import base64
import json
import re
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import pytest

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import CommandFailed, Document, Lakebase, wait_for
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


@pytest.fixture(scope="module")
def quiet(lakebase: Lakebase, simulation: Simulation) -> None:
    """A third party has added to a Service, and then the operator has been quiet for long."""
    # The status names a member that is silent for the detection time. On a busy machine that happens for the default 1.5 s.
    lakebase.change(failover={"detection": "10s"})
    added = {"/spec/ports/-": {"name": "more", "port": 9187, "protocol": "TCP"}, "/metadata/annotations/note": "x"}
    patch = json.dumps([{"op": "add", "path": path, "value": value} for path, value in added.items()])
    lakebase.namespace.kubectl("patch", "service/demo-sk-1", "--type=json", "--patch", patch)
    simulation.wait_quiet(_QUIET_SECONDS)


@pytest.mark.promise("An object that was edited by hand is put right, and what others add to it stays")
@pytest.mark.usefixtures("quiet")
def test_fields_added_by_third_parties_are_kept(lakebase: Lakebase) -> None:
    """The operator leaves alone the fields that it never set, such as an extra port or a load balancer's annotation."""
    path = "jsonpath={.spec.ports[*].name} {.metadata.annotations.note}"
    assert {"more", "x"} <= set(lakebase.namespace.kubectl("get", "service/demo-sk-1", "-o", path).split())


@pytest.mark.promise("A new or restarted operator restarts no member")
@pytest.mark.promise("An idle lakebase causes no writes to the API server")
@pytest.mark.usefixtures("quiet")
def test_an_idle_lakebase_is_not_written_even_by_a_restarted_operator(
    lakebase: Lakebase, api_server: ApiServer, simulation: Simulation, operator: OperatorProcess
) -> None:
    """A thousand idle lakebases must not keep an API server busy, and an operator's upgrade must not affect them."""
    assert any(write.endswith("/demo/status") for write in list(simulation.proxy.writes)), "writes are not noticed"
    before, present = simulation.proxy.written_at, lakebase.pods()

    assert operator.process.stop() == 0
    assert api_server.leader() != operator.name, "a standby would have to wait for the lease to run out"
    operator.process.start()
    api_server.wait_leader(operator.name)
    hold(_QUIET_SECONDS)
    operator.wait_rounds()

    assert simulation.proxy.written_at == before, f"the last writes were {list(simulation.proxy.writes)[-10:]}"
    assert lakebase.pods() == present
    lakebase.change(failover={"detection": None})
    lakebase.wait_ready()


@pytest.mark.promise("A deleted Service, Secret or policy is made again, and no pod restarts")
@pytest.mark.parametrize(
    "objects",
    [
        pytest.param(
            (
                *("service/demo-rw", "service/demo-r", "service/demo-sk-0", "configmap/demo-ps-0"),
                *("secret/demo-sk-0-tls", "secret/demo-app"),
                *("safekeeper/demo-sk-1", "pageservershard/demo-ps-0", "compute/demo-1"),
                *("poddisruptionbudget/demo-sk", "poddisruptionbudget/demo-computes", "networkpolicy/demo-members"),
            ),
            id="independent objects",
        ),
        # These two rows are apart because a new Service could bring new slices, and a new authority new certificates.
        pytest.param(("endpointslice/demo-rw", "endpointslice/demo-r"), id="slices"),
        pytest.param(("secret/demo-ca",), id="authority"),
    ],
)
def test_deleted_objects_are_recreated(lakebase: Lakebase, shared: DirectNamespace, objects: tuple[str, ...]) -> None:
    """A user or a pruning tool may delete any object. Recreating the objects restarts no pod."""
    before, present = {which: uid(lakebase, which) for which in objects}, lakebase.pods()
    assert all(before.values()), before

    for which in objects:
        shared.remove(*which.split("/"))

    def missing() -> list[str]:
        return [which for which in objects if uid(lakebase, which) in ("", before[which])]

    wait_for("new objects", lambda: not missing(), 60, lambda: str(missing()))
    lakebase.wait_ready()
    assert lakebase.pods() == present


def test_a_users_budget_keeps_one_of_two_computes_without_the_operator(
    api_server: ApiServer, lakebase: Lakebase, shared: DirectNamespace, operator: OperatorProcess
) -> None:
    """Regression: `maxUnavailable: 1` let Kubernetes evict both computes, since the lakebase's scale leaves out the primary."""
    selector = f"lakebase.dev/cluster={lakebase.name},app.kubernetes.io/component=compute"
    present, computes = lakebase.pods(), sorted(lakebase.pods("compute"))

    def is_evicted(pod: str) -> bool:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{shared.name}/pods/{pod}/eviction"
        try:
            shared.kubectl("create", "--raw", path, "-f", "-", text=eviction)
        except CommandFailed as error:
            # `kubectl drain` repeats this refusal, but gives up at that for two budgets.
            assert "TooManyRequests" in str(error)  # noqa: PT017  # A refusal is one of two right answers.
            return False
        return True

    def counts() -> list[object]:
        status = shared.get("poddisruptionbudget", "mine")["status"]
        return [status.get(name) for name in ("expectedPods", "currentHealthy", "disruptionsAllowed")]

    def controllers() -> set[str]:
        path = "jsonpath={.items[*].metadata.ownerReferences[?(@.controller==true)].kind}"
        return set(shared.kubectl("get", "pods", f"--selector={selector}", "-o", path).split())

    shared.kubectl("create", "poddisruptionbudget", "mine", f"--selector={selector}", "--max-unavailable=1")
    try:
        wait_for("one of two may go", lambda: counts() == [2, 2, 1], 60, lambda: str(counts()))
        assert lakebase.pods() == present
        assert operator.process.stop() == 0

        with ThreadPoolExecutor() as threads:
            evicted = dict(zip(threads.map(is_evicted, computes), computes, strict=True))

        assert evicted.keys() == {True, False}
        wait_for("the evicted pod is gone", lambda: shared.find("pod", evicted[True]) is None, 60)
        wait_for("it still counts", lambda: counts() == [2, 1, 0], 60, lambda: str(counts()))
        assert not is_evicted(evicted[False])
        operator.process.start()
        api_server.wait_leader(operator.name)
        wait_for("its successor counts", lambda: counts() == [2, 2, 1], 60, lambda: str(counts()))
    finally:
        shared.remove("poddisruptionbudget", "mine")

    wait_for("the budget is back", lambda: uid(lakebase, "poddisruptionbudget/demo-computes"), 60)
    wait_for("the set is gone", lambda: not uid(lakebase, "computeset/demo-computes"), 60)
    assert controllers() == {"LakebaseCluster"}
    lakebase.wait_ready()


def declared(lakebase: Lakebase, which: str) -> Document:
    """Returns an object without its metadata and status."""
    found = lakebase.namespace.get(*which.split("/"))
    return {part: value for part, value in found.items() if part not in ("metadata", "status")}


@pytest.mark.promise("An object that was edited by hand is put right, and what others add to it stays")
def test_edited_objects_are_reverted(lakebase: Lakebase, simulation: Simulation) -> None:
    """After reverting manual edits, the operator stops writing, and no pod has restarted."""
    edits: dict[str, Document] = {
        "service/demo-rw": {"spec": {"ports": [{"name": "postgres", "port": 6432, "protocol": "TCP"}]}},
        "service/demo-sk-0": {"spec": {"selector": None}},
        "endpointslice/demo-rw": {"endpoints": []},
        "configmap/demo-ps-0": {"data": {"pageserver.toml": None}},
        "safekeeper/demo-sk-1": {"spec": {"member": 7}},
        "poddisruptionbudget/demo-sk": {"spec": {"minAvailable": 0}},
        "networkpolicy/demo-members": {"spec": {"ingress": []}},
    }
    before, present = {which: declared(lakebase, which) for which in edits}, lakebase.pods()

    for which, edit in edits.items():
        assert "no change" not in lakebase.namespace.kubectl("patch", which, "--type=merge", "-p", json.dumps(edit))

    def edited() -> list[str]:
        return [which for which in edits if declared(lakebase, which) != before[which]]

    wait_for("all objects are as they were", lambda: not edited(), 60, lambda: str(edited()))
    simulation.wait_quiet(2)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("On Kubernetes, certificates and their authority are renewed without a restart")
def test_certificate_authority_is_rotated_without_a_restart(
    lakebase: Lakebase, shared: DirectNamespace, operator: OperatorProcess
) -> None:
    """The old authority stays trusted until every member has loaded the new authority.

    Simulated members read their certificates only at start-up, so the operator must keep working with the old authority
    until their pods are replaced.
    """
    present = lakebase.pods()

    def trusted(secret: str) -> int:
        """Returns the number of certificates in a Secret's `ca.crt`."""
        found = base64.b64decode(str(shared.get("secret", secret)["data"]["ca.crt"])).decode()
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
        shared.remove("pod", name)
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
def test_a_deleted_pod_comes_back_with_its_volume(lakebase: Lakebase, shared: DirectNamespace, member: str) -> None:
    """The new pod is the same member, because it has the same volume."""
    pod, volume = uid(lakebase, f"pod/{member}"), uid(lakebase, f"pvc/{member}")

    shared.remove("pod", member)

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


def requesting(cpu: str) -> Document:
    """Returns an overlay with this CPU request. No schema validates the pod spec in an overlay."""
    return {"spec": {"containers": [{"name": "compute", "resources": {"requests": {"cpu": cpu}}}]}}


@pytest.mark.promise("A pod that the API server would refuse stops no member, and the status says why")
@pytest.mark.parametrize(
    ("overlay", "words"),
    [
        # The next test has this overlay for safekeepers.
        pytest.param(
            {"spec": {"nodeSelector": {"ssd": True}}}, "cannot unmarshal bool", id="400", marks=pytest.mark.soak
        ),
        pytest.param(
            requesting("two"),
            "quantities must match the regular expression",
            id="400 of a quantity",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            {"metadata": {"labels": {"team": "a b"}}}, "a valid label must be", id="422", marks=pytest.mark.soak
        ),
        pytest.param(
            {"spec": {"priorityClassName": "none-such"}},
            "no PriorityClass with name none-such",
            id="403",
            marks=pytest.mark.soak,
        ),
        pytest.param({"spec": {"hostNetwork": True}}, "violates PodSecurity", id="403 of a policy"),
    ],
)
def test_invalid_overlay_stops_no_pod_and_reports_the_api_servers_error(
    lakebase: Lakebase, operator: OperatorProcess, overlay: Document, words: str
) -> None:
    """Regression: the only primary was deleted and could not be recreated, and the status did not say why."""
    present = lakebase.pods()

    lakebase.change(overlay={"compute": overlay})

    def is_told() -> bool:
        return words in lakebase.condition("Degraded")

    wait_for("the status has its words", is_told, 60, tell=lambda: json.dumps(lakebase.status()))
    operator.wait_rounds()
    wait_for(
        "the refusal to be named still", lambda: lakebase.condition("Degraded").startswith("CannotStart: demo-"), 60
    )
    assert lakebase.pods() == present
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("A pod that the API server would refuse stops no member, and the status says why")
def test_pod_lost_under_an_invalid_overlay_is_recreated_as_it_was(lakebase: Lakebase) -> None:
    """Otherwise a node drain, possibly days after the bad edit, would remove a member permanently."""
    before = lakebase.pod("demo-sk-1")
    lakebase.change(overlay={"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}})
    wait_for("the status says so", lambda: "cannot unmarshal bool" in lakebase.condition("Degraded"), 60)

    lakebase.namespace.kubectl("delete", "pod", "demo-sk-1", "--wait=false")

    def another_runs() -> bool:
        # A pod gets its address when it starts. Its entry in `pods` changes then, as in a restart.
        found = lakebase.pod("demo-sk-1")
        return found is not None and found != before and found.address != ""

    wait_for("another one runs", another_runs, 60)
    wait_for("all safekeepers answer", lambda: lakebase.condition("WriteQuorum").startswith("AllMembers"), 60)
    present = lakebase.pods()
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("The same quantity in other words restarts no pod")
def test_equivalent_quantity_restarts_no_pod(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """`0.1` and `100m` are the same CPU request, for safekeepers and computes alike."""
    present = lakebase.pods()

    for cpu in ("0.1", "100m"):
        asked = {"resources": {"requests": {"cpu": cpu}}}
        lakebase.change(safekeepers=asked, compute=asked)
        lakebase.wait_ready()
        operator.wait_rounds()

    assert not lakebase.status().get("notInForce")
    assert lakebase.pods() == present


@pytest.mark.promise("A rollout needs no spare room in a quota")
def test_rollout_proceeds_under_a_full_quota(lakebase: Lakebase) -> None:
    """The quota counts the old pod too, so waiting for room for an additional pod would block the rollout forever."""
    present, computes, quota = lakebase.pods(), lakebase.pods("compute"), ["quota", "full"]
    lakebase.namespace.kubectl("create", *quota, f"--hard=pods={len(present)}")
    path = "jsonpath={.status.used.pods}"
    wait_for(
        "all pods are counted",
        lambda: lakebase.namespace.kubectl("get", *quota, "-o", path) == str(len(present)),
        60,
    )

    lakebase.change(overlay=example_field("overlay.yaml", "overlay"))

    lakebase.wait_replaced("compute", computes)
    lakebase.namespace.kubectl("delete", *quota)


def listed(lakebase: Lakebase, resource: str, selector: str = "") -> dict[str, Any]:
    """Returns objects by name."""
    return {str(each["metadata"]["name"]): each for each in lakebase.namespace.listed(resource, selector)}


@pytest.mark.promise("A storage class for the computes' caches gives each compute a claim")
def test_cache_with_a_storage_class_leaves_the_nodes_disk(lakebase: Lakebase) -> None:
    """Kubernetes makes a claim of that class for each compute, which goes with its pod. No other member restarts."""
    computes, others = lakebase.pods("compute"), lakebase.pods("safekeeper") | lakebase.pods("pageserver")

    lakebase.change(compute={"cache": {"size": "1Gi", "storageClass": "encrypted"}})

    lakebase.wait_replaced("compute", computes)
    assert lakebase.pods("safekeeper") | lakebase.pods("pageserver") == others
    pods = listed(lakebase, "pods", "lakebase.dev/member")
    assert all(
        volume.get("emptyDir", {"medium": "Memory"}).get("medium") == "Memory"
        for pod in pods.values()
        for volume in pod["spec"]["volumes"]
    )

    def classes() -> dict[str, str]:
        claims = [each for name, each in listed(lakebase, "pvc").items() if name.endswith("-data")]
        return {each["metadata"]["ownerReferences"][0]["uid"]: each["spec"]["storageClassName"] for each in claims}

    wanted = {pods[name]["metadata"]["uid"]: "encrypted" for name in lakebase.pods("compute")}
    wait_for("a claim for each compute", lambda: classes() == wanted, 60, lambda: str(classes()))


def page_servers(lakebase: Lakebase) -> set[str]:
    """The page servers that have any object."""
    kinds = ("pods", "pvc", "services", "configmaps", "secrets", "pageservershards")
    names = [str(each["metadata"]["name"]) for kind in kinds for each in lakebase.namespace.listed(kind)]
    return set(re.findall(r"demo-ps-\d+", " ".join(names)))


@pytest.mark.promise("Resharding on Kubernetes leaves no object of the old page servers")
def test_page_servers_come_and_go_with_all_their_objects(lakebase: Lakebase) -> None:
    """No other member restarts."""
    others = lakebase.pods("compute") | lakebase.pods("safekeeper")

    assert "2 page servers serve" in lakebase.command("reshard", "2")

    wait_for("only the new ones have objects", lambda: page_servers(lakebase) == {"demo-ps-1", "demo-ps-2"}, 60)
    lakebase.wait_ready()
    assert lakebase.pods("compute") | lakebase.pods("safekeeper") == others


@pytest.mark.promise("An idle lakebase causes no writes to the API server")
@pytest.mark.soak
def test_autoscale_keeps_its_limits_and_writes_nothing_while_idle(lakebase: Lakebase, simulation: Simulation) -> None:
    """Shards above the limit merge. The loads stay in the operator's memory."""
    lakebase.change(pageServers={"shards": 2})
    lakebase.wait_ready()

    lakebase.change(pageServers={"autoscale": {"min": 1, "max": 1}})

    wait_for("a verdict on the load", lambda: ClusterStatus.model_validate(lakebase.status()).shards_note, 60)
    lakebase.wait_ready()

    simulation.wait_quiet(_QUIET_SECONDS)
    assert [grant.shard for grant in lakebase.settled().shards] == [3]
    assert page_servers(lakebase) == {"demo-ps-3"}
