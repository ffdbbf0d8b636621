"""The operator's leader dies during a failover, and the next leader completes the failover."""

from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, Writer, wait_for
from lakebase_testing.kubernetes_operator import kill_leader


@pytest.fixture(scope="module")
def lakebase(namespace: Namespace) -> Lakebase:
    """A lakebase without replicas: a new primary needs a second or more to start, which leaves time to kill the leader."""
    found = Lakebase(namespace, compute={"replicas": 0, "cache": {"size": "1Gi"}})
    found.wait_ready()
    return found


@pytest.mark.promise("When the operator's leader hangs or dies, another replica finishes the failover")
def test_a_failover_is_carried_on_by_the_next_leader(lakebase: Lakebase) -> None:
    """The leader records the new term in the status before acting on it, so the next leader can resume."""
    writer, old, term = Writer(lakebase), lakebase.primary(), int(str(lakebase.status()["term"]))
    lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
    # `kubectl wait` uses a watch. Polling could miss the whole failover.
    begun = "--for=jsonpath={.status.failover.term}"
    lakebase.namespace.kubectl("wait", "lakebase/demo", begun, "--timeout=120s", seconds=140)

    kill_leader()

    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    done = cast("Document", lakebase.failovers()[0]["to"])
    assert int(str(done["term"])) > term
    assert lakebase.failovers()[0]["acknowledgedCommitsLost"] == 0
    writer.stop_and_judge()


@pytest.mark.promise("When the operator's leader hangs or dies, another replica finishes the failover")
def test_a_failover_begins_although_the_leader_dies_with_the_primary(lakebase: Lakebase) -> None:
    """The operator's leader and the primary may run on the same node."""
    writer, old = Writer(lakebase), lakebase.primary()

    lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
    kill_leader()

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 120)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    writer.stop_and_judge()
