"""A zone of two nodes loses power. kind has three workers, so the control plane's node stands in for the third zone."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from lakebase_testing.kubernetes import Lakebase, Namespace, Writer, control_plane, kubectl, run, wait_for, workers
from lakebase_testing.kubernetes_operator import leader, operator_kubectl, wait_operator

ZONE = "topology.kubernetes.io/zone"
PAUSE_MS_MAX = 8_000
ANYWHERE = {"spec": {"tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]}}


@pytest.fixture
def doomed() -> Iterator[list[str]]:
    """The two nodes of one zone; the operator has a pod in another. All labels are put back afterwards."""
    wait_operator()
    # The standby's node is spared, so the zone has the operator's leader, too, unless both share a node.
    first = operator_kubectl("get", "pod", leader(), "-o", "jsonpath={.spec.nodeName}")
    used = operator_kubectl("get", "pods", "-o", "jsonpath={.items[*].spec.nodeName}").split()
    *lost, spared = sorted(workers(), key=lambda node: (node in used, node != first))
    zones = {**dict.fromkeys(lost, "doomed"), spared: "spared", control_plane(): "third"}
    with ExitStack() as stack:
        for node, zone in zones.items():
            before = kubectl("get", "node", node, "-o", r"jsonpath={.metadata.labels.topology\.kubernetes\.io/zone}")
            stack.callback(kubectl, "label", "node", node, "--overwrite", f"{ZONE}={before}" if before else f"{ZONE}-")
            kubectl("label", "node", node, "--overwrite", f"{ZONE}={zone}")
        yield lost


@pytest.mark.promise("Writes go on within eight seconds when the primary's zone is lost")
def test_writes_go_on_within_eight_seconds_when_the_zone_of_the_primary_is_lost(
    namespace: Namespace, doomed: list[str]
) -> None:
    """The zone has the primary, a safekeeper and a page server, and its second node looks free to the scheduler."""
    overlay = dict.fromkeys(("compute", "safekeepers", "pageServers"), ANYWHERE)
    lakebase = Lakebase(namespace, mustSurvive="Zone", overlay=overlay, pageServers={"shards": 3})
    lakebase.wait_ready()
    wait_for("it survives a zone", lambda: lakebase.condition("FaultTolerant").startswith("SurvivesZone"), 60)

    def there(role: str) -> list[str]:
        return [name for name in lakebase.pods(role) if (pod := lakebase.pod(name)) and pod.node in doomed]

    assert (len(there("safekeeper")), bool(there("pageserver"))) == (1, True)
    if lakebase.primary() not in there("compute"):
        lakebase.command("switchover", "--to", there("compute")[0])
        lakebase.wait_ready()
    old, writer = lakebase.primary(), Writer(lakebase, control_plane())
    since = len(writer.acknowledged())

    run("docker", "kill", *doomed)
    try:
        wait_for("another compute is the primary", lambda: lakebase.primary() != old, 120)
        writer.wait_goes_on(len(writer.acknowledged()))
        wait_for("all pages are served again", lambda: not there("pageserver"), 120)
        wait_for("it is ready", lambda: lakebase.condition("Ready").startswith("Ready"), 120)
        pause = writer.longest_pause_ms(since)
        assert lakebase.status()["survives"] == "Nothing"
        writer.stop_and_judge()
    finally:
        run("docker", "start", *doomed)
        kubectl("wait", "node", *doomed, "--for=condition=Ready", "--timeout=180s", seconds=200)

    print(f"no writes for {pause} ms")
    wait_for("it survives a zone again", lambda: lakebase.status()["survives"] == "Zone", 180)
    assert pause <= PAUSE_MS_MAX
