"""A real HorizontalPodAutoscaler adds and removes a replica, while pgbench reads through the pooler.

LAKEBASE_E2E_READ_MB lists the sizes of the database, as in `500,5000` (15). The time until a new replica takes reads should not
depend on them; pytest's `-s` shows it. The nodes need about eight times the size on their disks.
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

SIZES_MEGABYTES = [int(it) for it in os.environ.get("LAKEBASE_E2E_READ_MB", "15").split(",")]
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
    """One replica, and two poolers with a port for reads. A bulk load may keep members from answering for seconds."""
    del metrics_server
    pooler = {"readOnly": True, "resources": {"requests": {"cpu": "100m"}}}
    found = Lakebase(
        namespace, pooler=pooler, compute={"replicas": 1}, pageServers={"shards": 1}, failover={"detection": "60s"}
    )
    found.wait_ready()
    kubectl("wait", METRICS_API, "--for=condition=Available", "--timeout=100s")
    return found


@pytest.fixture(scope="module")
def shared_client(lakebase: Lakebase) -> Client:
    """The client for all sizes."""
    found = pooled_client(lakebase)
    found(f"printf '{PEAK}' > /tmp/peak.sql")
    return found


@pytest.fixture
def client(lakebase: Lakebase, shared_client: Client) -> Iterator[Client]:
    """The client. Even after a failure, no autoscaler and no load is left for the next size."""
    yield shared_client
    lakebase.namespace.kubectl("delete", "hpa/demo", "--ignore-not-found")
    shared_client("cd /tmp; kill $(cat steady.pid peak.pid) || true; rm -f {steady,peak}.{pid,log}")


def fill(lakebase: Lakebase, megabytes: int) -> None:
    """Makes pgbench's tables anew, and then one replica, which has none of the load's WAL to replay."""
    seconds = 300 + megabytes
    lakebase.change(compute={"replicas": 0})
    wait_for("the replicas have gone", lambda: not lakebase.replicas(), 120)
    # pgbench's COPY FREEZE writes a record for each page. Its step G would write one for each row, and vacuum all pages again.
    pgbench = ["pgbench", "--host=demo-rw", "--initialize", "--quiet", f"--scale={megabytes // MEGABYTES_PER_SCALE}"]
    lakebase.namespace.kubectl("exec", "tellers", "--", *pgbench, seconds=seconds)
    wait_for("a checkpoint", lambda: sql(lakebase, "CHECKPOINT; SELECT 1"), seconds)
    lakebase.change(compute={"replicas": 1})
    # The replica starts only when the page server has reached the checkpoint.
    lakebase.wait_ready(seconds)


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


@pytest.mark.timeout(1500 + 2 * max(SIZES_MEGABYTES))
@pytest.mark.promise("On Kubernetes, an autoscaler adds and removes replicas, and no reader of the pooler fails")
@pytest.mark.parametrize("megabytes", SIZES_MEGABYTES)
def test_autoscaler_adds_and_removes_a_replica(lakebase: Lakebase, client: Client, megabytes: int) -> None:
    """The new replica gets transactions of clients that were connected before it existed."""
    namespace, is_large = lakebase.namespace, megabytes >= 2 * MEGABYTES_PER_SCALE
    if is_large:
        fill(lakebase, megabytes)
    # A new replica replays from the last checkpoint, and the load of the tables is not what is measured.
    end = sql(lakebase, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()").strip()
    [first], poolers = lakebase.replicas(), lakebase.pods("pooler")
    has_replayed = f"SELECT pg_last_wal_replay_lsn() >= '{end}'"
    wait_for("the tables", lambda: sql(lakebase, has_replayed, first).strip() == "t", 300)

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
        f"{second} took reads {time.monotonic() - asked_at:.0f} s after the autoscaler's step, at {megabytes} MB (goal: 15 s)"
    )
    wait_for("both are selected", lambda: selected() == sorted([first, second]), 30)
    assert scale()["status"]["replicas"] == 2

    stop(client, "peak")
    if is_large:
        # Nearly each steady read now misses the cache, which alone can exceed the target.
        cpu["target"] = {"type": "AverageValue", "averageValue": "1"}
        namespace.kubectl("apply", "--filename=-", text=json.dumps(autoscaler))
    wait_for("the autoscaler has removed a replica", lambda: lakebase.replicas() == [first], 180, described)

    stop(client, "steady")
    assert (selected(), scale()["status"]["replicas"]) == ([first], 1)
    assert lakebase.pods("pooler") == poolers
