"""A real HorizontalPodAutoscaler adds and removes a replica, while pgbench reads through the pooler.

LAKEBASE_E2E_READ_MB is the size of the database (15). The time until a new replica takes reads should not depend on it.
"""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, kubectl, sql, wait_for
from lakebase_testing.kubernetes_tellers import Client, pooled_client

MEGABYTES = int(os.environ.get("LAKEBASE_E2E_READ_MB", "15"))
MEGABYTES_PER_SCALE = 15
METRICS_API = "apiservice/v1beta1.metrics.k8s.io"
LOADS = {
    "steady": "--select-only --protocol=prepared --client=4 --jobs=4 --rate=20",
    # About half a core, whatever the machine.
    "peak": "--file=peak.sql",
}
PEAK = r"SELECT count(*) FROM (SELECT generate_series(1, 1000000)) AS numbers;\n\\sleep 50 ms\n"
SCANS = "SELECT idx_scan FROM pg_stat_user_tables WHERE relname = 'pgbench_accounts'"


@pytest.fixture(scope="module")
def metrics_server() -> Iterator[None]:
    """Installs one unless the cluster has its own, and removes it: while it is down, no namespace can be deleted."""
    if kubectl("get", METRICS_API, "--ignore-not-found", "--output=name"):
        yield
        return
    manifest = f"--filename={Path(__file__).with_name('metrics-server.yaml')}"
    try:
        kubectl("apply", manifest)
        yield
    finally:
        kubectl("delete", manifest, "--ignore-not-found")


@pytest.fixture(scope="module")
def lakebase(metrics_server: None, namespace: Namespace) -> Lakebase:
    """One replica, and two poolers with a port for reads."""
    del metrics_server
    pooler = {"readOnly": True, "resources": {"requests": {"cpu": "100m"}}}
    found = Lakebase(namespace, pooler=pooler, compute={"replicas": 1}, pageServers={"shards": 1})
    found.wait_ready()
    kubectl("wait", METRICS_API, "--for=condition=Available", "--timeout=100s")
    return found


def start(client: Client, load: str) -> None:
    """Starts pgbench at the poolers' port for reads. It checks their certificates, and never connects again."""
    pgbench = f"pgbench --port=5433 --no-vacuum --time=3600 {LOADS[load]}"
    client(f'cd /tmp; {{ {pgbench} & echo $! > {load}.pid; wait $!; echo "ended with $?"; }} > {load}.log 2>&1 &')


def stop(client: Client, load: str) -> None:
    """Ends pgbench as if its time were up, and asserts that none of its clients has failed."""
    client(f"kill -ALRM $(cat /tmp/{load}.pid) || true")
    log = wait_for(
        "pgbench has ended", lambda: client(f"grep -q 'ended with' /tmp/{load}.log && cat /tmp/{load}.log"), 60
    )
    assert log.endswith("ended with 0"), log
    assert "number of failed transactions: 0 " in log


@pytest.mark.timeout(1200 + MEGABYTES)
@pytest.mark.promise("On Kubernetes, an autoscaler adds and removes replicas, and no reader of the pooler fails")
def test_autoscaler_adds_and_removes_a_replica(lakebase: Lakebase) -> None:
    """The new replica gets transactions of clients that were connected before it existed."""
    namespace, client = lakebase.namespace, pooled_client(lakebase)
    if (factor := MEGABYTES // MEGABYTES_PER_SCALE) > 1:
        fill = ["pgbench", "--host=demo-rw", "--initialize", "--init-steps=dtGvp", "--quiet", f"--scale={factor}"]
        namespace.kubectl("exec", "tellers", "--", *fill, seconds=120 + MEGABYTES)
    # A new replica replays from the last checkpoint, and the load of the tables is not what is measured.
    end = sql(lakebase, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()").strip()
    [first], poolers = lakebase.replicas(), lakebase.pods("pooler")
    has_replayed = f"SELECT pg_last_wal_replay_lsn() >= '{end}'"
    wait_for("the tables", lambda: sql(lakebase, has_replayed, first).strip() == "t", 300)
    client(f"printf '{PEAK}' > /tmp/peak.sql")

    def scale() -> dict[str, Document]:
        return json.loads(namespace.kubectl("get", "lakebase/demo", "--subresource=scale", "--output=json"))

    def selected() -> list[str]:
        pods = namespace.listed("pods", str(scale()["status"]["selector"]))
        return [str(pod["metadata"]["name"]) for pod in pods]

    def described() -> str:
        return namespace.kubectl("describe", "hpa/demo")

    autoscaler = example_manifest("replica-autoscaler.yaml")
    cpu = {"name": "cpu", "target": {"type": "AverageValue", "averageValue": "200m"}}
    cast("Document", autoscaler["spec"]).update(
        maxReplicas=2,
        metrics=[{"type": "Resource", "resource": cpu}],
        behavior={"scaleDown": {"stabilizationWindowSeconds": 0}},
    )
    assert selected() == [first]
    start(client, "steady")
    start(client, "peak")
    namespace.kubectl("apply", "--filename=-", text=json.dumps(autoscaler))

    wait_for("the autoscaler asks for two replicas", lambda: scale()["spec"]["replicas"] == 2, 120, described)
    asked_at = time.monotonic()
    [second] = wait_for("a new pod", lambda: set(lakebase.replicas()) - {first}, 60)
    wait_for(f"{second} takes reads", lambda: sql(lakebase, SCANS, second).strip() not in ("", "0"), 120)
    print(
        f"{second} took reads {time.monotonic() - asked_at:.0f} s after the autoscaler's step, at {MEGABYTES} MB (goal: 15 s)"
    )
    wait_for("both are selected", lambda: selected() == sorted([first, second]), 30)
    assert scale()["status"]["replicas"] == 2

    stop(client, "peak")
    wait_for("the autoscaler has removed a replica", lambda: lakebase.replicas() == [first], 180, described)

    stop(client, "steady")
    assert (selected(), scale()["status"]["replicas"]) == ([first], 1)
    assert lakebase.pods("pooler") == poolers
