"""The number of page servers changes 1 -> 3 -> 7 -> 2 -> 1 under load, and a node is lost in the middle."""

import json
import re
from typing import cast

import pytest
import yaml

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.kubernetes import (
    Lakebase,
    Namespace,
    Writer,
    client_pod,
    control_plane,
    kubectl,
    sql,
    wait_for,
    without_power,
)

_CHANGE_SECONDS = 600
"""With a lost node: an heir that was placed on it moves after five minutes."""
_TPCB = """
until pgbench --initialize --quiet --scale=1; do sleep 1; done
echo initialised
while :; do timeout 20 pgbench --client=2 --rate=20 --time=15 --no-vacuum; sleep 0.5; done
"""
"""The timeout ends sessions on a node without power, which would otherwise wait for ever."""
_SUMS = """
SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
  (SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(delta) FROM pgbench_history)
"""


def status_of(lakebase: Lakebase) -> ClusterStatus:
    """The lakebase's status in the operator's types."""
    return ClusterStatus.model_validate(lakebase.status())


def wait_shards(lakebase: Lakebase, count: int) -> None:
    """Waits until the change to this many shards has finished."""

    def is_done() -> bool:
        status = status_of(lakebase)
        return status.resharding is None and len(status.shards) == count

    wait_for(f"{count} shards serve", is_done, _CHANGE_SECONDS, tell=lambda: json.dumps(lakebase.status(), indent=1))


def registered_shards(lakebase: Lakebase) -> set[int]:
    """The shards for which any safekeeper keeps WAL, from the safekeepers' metrics."""
    found: set[int] = set()
    for name in lakebase.pods("safekeeper"):
        text = kubectl("get", "--raw", f"/api/v1/namespaces/{lakebase.namespace.name}/pods/{name}:7005/proxy/metrics")
        found |= set(
            map(int, re.findall(r'^lakebase_safekeeper_feed_durable_lsn\{.*shard="(\d+)"', text, re.MULTILINE))
        )
    return found


def missing_layers(lakebase: Lakebase, shard: int) -> set[str]:
    """The layers that a shard's newest manifest names and the bucket lacks."""
    identity, namespace = status_of(lakebase).identity, lakebase.namespace
    assert identity is not None
    where = ["--object-storage", "s3://lakebase/demo", "--cluster", identity.cluster, "--branch", identity.branch]
    text = namespace.kubectl(
        "exec", f"demo-ps-{shard}", "--", "lakebase", "inspect", "layers", *where, "--shard", str(shard), "--json"
    )
    named = {layer["id"] for layer in cast("dict[str, list[dict[str, str]]]", json.loads(text))["layers"]}
    listed = namespace.kubectl("exec", "deployment/objectstore", "-c", "s3", "--", "find", "/data/lakebase/demo")
    assert named
    return named - {f"{owner}/{name}" for owner, name in re.findall(r"/shards/(\w+)/layers/(\S+)", listed)}


@pytest.mark.timeout(1800)
def test_page_servers_split_and_merge_under_load_while_a_node_is_lost(namespace: Namespace) -> None:
    """No acknowledged row is lost, a compute that starts afterwards finds all pages intact, and nothing is left of old shards."""
    # Ten page servers run at once, beside all other members, on two workers.
    small = {"shards": 1, "cache": {"size": "1Gi"}, "resources": {"requests": {"cpu": "50m"}}}
    lakebase = Lakebase(namespace, pageServers=small)
    lakebase.wait_ready()
    pod = client_pod("tpcb", _TPCB, control_plane(), {"PGCONNECT_TIMEOUT": "2"})
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    writer = Writer(lakebase, control_plane())
    wait_for("TPC-B runs", lambda: "initialised" in namespace.kubectl("logs", "tpcb"), 120)
    others = lakebase.pods("compute") | lakebase.pods("safekeeper")

    assert "3 page servers serve" in lakebase.command("reshard", "3")
    assert lakebase.pods("compute") | lakebase.pods("safekeeper") == others, "a change restarts no other member"

    # The node of the parent with hash 0, which the heirs need the most. By the time it goes, heirs have been placed there, too.
    parent = lakebase.pod(f"demo-ps-{status_of(lakebase).shards[0].shard}")
    assert parent is not None
    lakebase.change(pageServers={"shards": 7})
    wait_for("heirs have pods", lambda: len(lakebase.pods("pageserver")) > 3, 120)
    with without_power(parent.node):
        assert status_of(lakebase).resharding is not None, "the node was lost during the change"
        wait_shards(lakebase, 7)
        writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()

    for count in (2, 1):
        lakebase.change(pageServers={"shards": count})
        wait_shards(lakebase, count)
    writer.wait_goes_on(len(writer.acknowledged()))
    namespace.kubectl("delete", "pod", "tpcb", "--grace-period=1")
    writer.stop_and_judge()

    [last] = (grant.shard for grant in status_of(lakebase).shards)

    def page_servers_with_objects() -> set[str]:
        text = namespace.kubectl("get", "pods,pvc,services,configmaps,secrets,pageservershards", "--output=name")
        return set(re.findall(r"demo-ps-\d+", text))

    wait_for(
        "only the last page server has objects",
        lambda: page_servers_with_objects() == {f"demo-ps-{last}"},
        180,
        tell=lambda: str(page_servers_with_objects()),
    )
    wait_for("safekeepers know only the last shard", lambda: registered_shards(lakebase) == {last}, 60)
    wait_for("the bucket has every named layer", lambda: not missing_layers(lakebase, last), 30)

    # A replica in a new pod has no pages, so it reads each one from the last shard.
    sql(lakebase, "CREATE EXTENSION amcheck")
    replica = lakebase.replicas()[0]
    before = {replica: lakebase.pods("compute")[replica]}
    namespace.kubectl("delete", "pod", replica)
    lakebase.wait_replaced("compute", before)
    replica = replica if replica in lakebase.replicas() else lakebase.replicas()[-1]
    sums = sql(lakebase, _SUMS, replica).strip().split("|")
    assert sums == [sums[0]] * 4
    assert int(sql(lakebase, "SELECT count(*) FROM pgbench_history", replica)) > 100
    check = ["pg_amcheck", "-h", "/var/lib/lakebase/run", "-U", "postgres", "--heapallindexed", "app"]
    namespace.kubectl("exec", replica, "--", *check)
