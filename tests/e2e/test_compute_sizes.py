"""A compute's CPU request follows the load, in the same pod and below the same session. A full node restarts nothing."""

import time
from typing import cast

import pytest
import yaml

from lakebase_operator.api.compute_size import millicores
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, client_pod, control_plane, kubectl, sql, wait_for
from lakebase_testing.waiting import hold

AUTOSCALE = {"cpu": {"min": "50m", "max": "400m"}, "shrinkAfter": "10s"}
CALM, BUSY = 200, 283
"""An idle compute requests at most the first, a busy one at least the second. The operator's calls may exceed `min`."""
_START_SECONDS = 20

# One psql, so one session: it ends with the first error. If the table says so, each statement works for a second.
_SESSION = r"""
psql -qAtX -v ON_ERROR_STOP=1 <<'SQL'
CREATE TABLE load AS SELECT false AS is_on;
CREATE FUNCTION work() RETURNS int LANGUAGE plpgsql AS $body$
DECLARE ends timestamptz := clock_timestamp() + interval '1 s';
BEGIN
  IF (SELECT is_on FROM load) THEN
    WHILE clock_timestamp() < ends LOOP END LOOP;
  END IF;
  RETURN pg_backend_pid();
END $body$;
SELECT work() \watch 0.2
SQL
"""


def requested(lakebase: Lakebase) -> int:
    """Returns the thousandths of a processor that the primary's node has reserved for it."""
    path = "jsonpath={.status.containerStatuses[0].resources.requests.cpu}"
    return millicores(lakebase.namespace.kubectl("get", "pod", "demo-0", "-o", path))


def room_on(node: str) -> int:
    """Returns the thousandths of a processor that the other pods of a node leave to the primary, whose request may be moving."""
    chosen = f"--field-selector=spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed,metadata.name!=demo-0"
    used = kubectl("get", "pods", "-A", chosen, "-o", "jsonpath={.items[*].spec.containers[*].resources.requests.cpu}")
    whole = kubectl("get", "node", node, "-o", "jsonpath={.status.allocatable.cpu}")
    return millicores(whole) - sum(map(millicores, used.split()))


def fill(namespace: Namespace, node: str) -> None:
    """Starts a pod that leaves room on a node only for an idle primary."""
    pod = client_pod("placeholder", "sleep infinity", node)
    [container] = cast("dict[str, list[Document]]", pod["spec"])["containers"]
    container["resources"] = {"requests": {"cpu": f"{room_on(node) - CALM}m"}}
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    namespace.kubectl("wait", "pod/placeholder", "--for=condition=Ready", "--timeout=60s")


@pytest.mark.promise("A session survives the growing and shrinking of its compute, and a full node restarts nothing")
def test_session_survives_growing_shrinking_and_a_full_node(namespace: Namespace) -> None:
    """The shortage outlasts the 30 s after which a declared resize restarts its compute."""
    compute = {"replicas": 0, "cache": {"size": "1Gi"}, "resources": {}, "autoscale": AUTOSCALE}
    lakebase = Lakebase(namespace, compute=compute, pageServers={"shards": 1}, failover={"detection": "10s"})
    lakebase.wait_ready()
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(client_pod("session", _SESSION, control_plane())))
    primary = lakebase.pod("demo-0")
    assert primary is not None

    def answers() -> list[str]:
        return namespace.kubectl("logs", "session", "--tail=-1").split()

    def life() -> object:
        return lakebase.pods("compute"), sql(lakebase, "SELECT pg_postmaster_start_time()")

    def tell() -> str:
        return f"{requested(lakebase)}m, {lakebase.status().get('computeSize')}, {lakebase.condition('ComputesSized')}"

    def switch_load(*, is_on: bool) -> float:
        sql(lakebase, f"UPDATE load SET is_on = {is_on}", "demo-0")
        return time.monotonic()

    wait_for("the session works", answers, 60)
    before = life()
    # The processor time of the start raises the request, too, but only with the next readings.
    hold(_START_SECONDS)
    wait_for("the start is over", lambda: requested(lakebase) <= CALM, 120, tell)

    small, began = requested(lakebase), switch_load(is_on=True)
    wait_for("the request grows", lambda: requested(lakebase) >= BUSY, 60, tell)
    print(f"{small}m became {requested(lakebase)}m after {time.monotonic() - began:.1f} s")
    began = switch_load(is_on=False)
    wait_for("the request shrinks", lambda: requested(lakebase) <= CALM, 120, tell)
    print(f"it was {requested(lakebase)}m {time.monotonic() - began:.1f} s after the load")

    fill(namespace, primary.node)
    switch_load(is_on=True)
    wait_for("the node is full", lambda: lakebase.condition("ComputesSized").startswith("NodeFull"), 60, tell)
    count = len(answers())
    wait_for("the session goes on", lambda: len(answers()) >= count + 35, 120, tell)
    assert requested(lakebase) < BUSY
    assert (lakebase.status()["phase"], lakebase.status().get("notInForce") or []) == ("Ready", [])
    namespace.kubectl("delete", "pod", "placeholder")
    wait_for("the node has room again", lambda: requested(lakebase) >= BUSY, 90, tell)

    assert life() == before
    assert (len(set(answers())), namespace.get("pod", "session")["status"]["phase"]) == (1, "Running")
    assert "CPU from " in namespace.kubectl("get", "events", "--field-selector=reason=ComputesResized")
    namespace.kubectl("delete", "pod", "session")
