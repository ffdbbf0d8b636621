"""Cordoned and drained nodes, and a node that is partitioned while a session is open on its primary."""

import os
import re

import pytest
import yaml

from lakebase_testing.kubernetes import Lakebase, Writer, client_pod, connect, cut_off, kubectl, sql, wait_for, workers

PAUSE_MS_MAX = 30_000
"""Longest allowed pause in writes during a drain. The new primary may need a page from a page server that is moving too."""
_SESSION = """
id=0
while :; do id=$((id + 1)); echo "INSERT INTO session VALUES ($id) RETURNING 'acknowledged', id;"; sleep 0.1; done |
  psql -qAtX -F ' ' | while read -r line; do echo "$line $(date +%s%3N)"; done
"""
"""Inserts rows in a single session on the primary's node, and prints the arrival time of each acknowledgement."""


@pytest.mark.promise("Every node can be drained while writes go on")
def test_every_node_can_be_drained_while_writes_go_on(lakebase: Lakebase) -> None:
    """Routine maintenance: `kubectl drain` on one node after another. `make e2e-ci` drains only the primary's."""
    writer = Writer(lakebase)
    nodes, primary = workers(), lakebase.pod(lakebase.primary())
    assert primary is not None
    for node in [primary.node] if os.environ.get("LAKEBASE_E2E_SHARED") else nodes:
        try:
            kubectl(
                "drain",
                node,
                "--ignore-daemonsets",
                "--delete-emptydir-data",
                f"--pod-selector=lakebase.dev/cluster={lakebase.name}",
                "--timeout=180s",
                seconds=200,
            )
            writer.wait_goes_on(len(writer.acknowledged()))
        finally:
            kubectl("uncordon", node)
        lakebase.wait_ready()
    assert len(nodes) > 1
    assert writer.longest_pause_ms() < PAUSE_MS_MAX
    writer.stop_and_judge()


@pytest.mark.promise("A primary whose pod is deleted or whose node is cordoned hands over by a switchover")
def test_a_primary_leaves_a_cordoned_node_by_a_switchover(lakebase: Lakebase) -> None:
    """A later drain of the node then evicts only replicas."""
    old = lakebase.pod(lakebase.primary())
    assert old is not None

    kubectl("cordon", old.node)
    try:
        wait_for("another one is the primary", lambda: lakebase.primary() != old.name, 100)
        new = lakebase.pod(lakebase.primary())
    finally:
        kubectl("uncordon", old.node)

    lakebase.wait_ready()
    assert lakebase.succession(old.name)["cause"] == "Switchover"
    assert new is not None
    assert new.node != old.node
    by_label = ["get", "pods", "--selector=lakebase.dev/postgres=primary", "--output=name"]
    wait_for("the labels follow", lambda: lakebase.namespace.kubectl(*by_label).strip() == f"pod/{new.name}", 30)

    def computes() -> str:
        return lakebase.namespace.kubectl("get", "compute", old.name, new.name, "--no-headers")

    def shows_both() -> bool:
        shown = computes()
        # The old primary restarts as a replica, on any node.
        return all(
            re.search(rf"^{name} +{lakebase.name} +{role} +runs +\w+ +{node} ", shown, re.MULTILINE)
            for name, role, node in ((old.name, "replica", r"[\w-]+"), (new.name, "primary", new.node))
        )

    # The operator writes the members' statuses in the background, after that of the lakebase.
    wait_for("the computes' statuses follow", shows_both, 60, computes)


@pytest.mark.promise("A primary on a node that is cut off acknowledges nothing after the failover")
def test_partitioned_primary_acknowledges_nothing_after_the_failover(lakebase: Lakebase) -> None:
    """A client on the partitioned node keeps its session, and every commit acknowledged to that client must survive.

    When the partition heals, the old primary returns as a replica.
    """
    old = lakebase.pod(lakebase.primary())
    assert old is not None
    namespace = lakebase.namespace
    script = "psql -qAtX -c 'CREATE TABLE session (id bigint PRIMARY KEY)';" + _SESSION
    pod = client_pod("session", script, old.node, {"PGHOST": old.address})
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    namespace.kubectl("wait", "pod/session", "--for=condition=Ready", "--timeout=100s")
    wait_for("the session writes", lambda: "acknowledged 10 " in namespace.kubectl("logs", "session"), 60)

    cut_off(old.node)
    try:
        wait_for("another one is the primary", lambda: lakebase.primary() != old.name, 120)
        chosen_ms = int(str(lakebase.succession(old.name)["finishedMs"]))
    finally:
        connect(old.node)
    said = wait_for("the node answers", lambda: namespace.kubectl("logs", "session", "--tail=-1"), 180)

    found = re.findall(r"^acknowledged (\d+) (\d+)$", said, re.MULTILINE)
    rows = {int(row): int(arrived_ms) for row, arrived_ms in found}
    late = [row for row, arrived_ms in rows.items() if arrived_ms > chosen_ms]
    assert not late, f"acknowledged by the old primary after the new one began: {late[:5]}"
    lakebase.wait_ready()
    assert set(rows) <= {int(line) for line in sql(lakebase, "SELECT id FROM session").split()}
    assert sql(lakebase, "SELECT pg_is_in_recovery()", old.name).strip() == "t"
