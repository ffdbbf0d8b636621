"""Page servers go 1 -> 3 -> 7 -> 2 -> 1 under load, with a lost node and kills. LAKEBASE_SEED picks the victims."""

import json
import os
import re
from collections.abc import Sequence
from functools import partial
from random import Random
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
    kill,
    kubectl,
    sql,
    wait_for,
    without_power,
)
from lakebase_testing.kubernetes_operator import kill_leader
from lakebase_testing.kubernetes_standby import compare_with_export, stock_standby

SEED = int(os.environ.get("LAKEBASE_SEED", "1"))
_CHANGE_SECONDS = 280
"""With a lost node: an heir that was placed on it moves after a minute, well before Kubernetes evicts it after five."""
_TPCB = """
until pgbench --initialize --quiet --scale=2; do sleep 1; done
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


def bucket_faults(lakebase: Lakebase, shard: int) -> list[str]:
    """The layers that the only shard's newest manifest names and the bucket lacks, and the objects that nothing names."""
    identity, namespace = status_of(lakebase).identity, lakebase.namespace
    assert identity is not None
    where = ["--object-storage", "s3://lakebase/demo", "--cluster", identity.cluster, "--branch", identity.branch]
    text = namespace.kubectl(
        "exec", f"demo-ps-{shard}", "--", "lakebase", "inspect", "layers", *where, "--shard", str(shard), "--json"
    )
    named = {layer["id"] for layer in cast("dict[str, list[dict[str, str]]]", json.loads(text))["layers"]}
    assert named
    listed = namespace.kubectl(
        "exec", "deployment/objectstore", "-c", "s3", "--", "find", "/data/lakebase/demo", "-type", "f"
    )
    objects = cast("list[tuple[str, str, str]]", re.findall(r"/shards/(\w+)/(\w+)/(\S+)", listed))
    stored = {f"{owner}/{name}" for owner, kind, name in objects if kind == "layers"}
    # Shard 0 is the import's: its claims and its last manifest stay, to stop older engines.
    retired = [it for it in objects if it[1] != "layers" and int(it[0], 16) not in (0, shard)]
    return [
        *(f"missing {it}" for it in named - stored),
        *(f"unnamed {it}" for it in stored - named),
        *(f"left over {'/'.join(it)}" for it in retired),
    ]


def change_with_kills(lakebase: Lakebase, random: Random, count: int, roles: Sequence[str]) -> None:
    """Changes the number of shards, and meanwhile kills a random member of each role, or the operator's leader."""
    lakebase.change(pageServers={"shards": count})
    wait_for("the change begins", lambda: status_of(lakebase).resharding, 120)
    hits = 0
    for role in random.sample(roles, len(roles)):
        if role == "operator":
            # The next leader may finish the change before `kill_leader` returns.
            change, victim = status_of(lakebase).resharding, role
            kill_leader()
        else:
            victim = wait_for(f"a running {role} is killed", partial(kill_any, lakebase, random, role), 60)
            change = status_of(lakebase).resharding
        print(f"to {count} page servers, phase {change and change.phase}: killed {victim}")
        hits += change is not None
    assert hits >= len(roles) - 1, "too few kills met the change"
    wait_shards(lakebase, count)


def kill_any(lakebase: Lakebase, random: Random, role: str) -> str:
    """Kills a random member of a role; returns its name, or nothing if its pod has no address yet. Raises: CommandFailed."""
    pod = lakebase.pod(random.choice(sorted(lakebase.pods(role))))
    if pod is None or not pod.address:
        return ""
    kill(pod)
    return pod.name


def lose_a_node_during_change(lakebase: Lakebase, writer: Writer, count: int) -> None:
    """Changes the number of shards, and powers off the node of the parent with hash 0, which the heirs need the most."""
    parents = status_of(lakebase).shards
    parent = lakebase.pod(f"demo-ps-{parents[0].shard}")
    assert parent is not None
    lakebase.change(pageServers={"shards": count})
    # So that heirs are being placed on that node, too.
    wait_for("heirs have pods", lambda: len(lakebase.pods("pageserver")) > len(parents), 120)
    with without_power(parent.node):
        assert status_of(lakebase).resharding is not None, "the node was lost during the change"
        wait_shards(lakebase, count)
        writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()


def wait_old_shards_gone(lakebase: Lakebase) -> None:
    """Waits until Kubernetes, the safekeepers and the bucket have the only shard, and nothing of the others."""
    [last] = (grant.shard for grant in status_of(lakebase).shards)

    def page_servers_with_objects() -> set[str]:
        kinds = "pods,pvc,services,configmaps,secrets,pageservershards"
        return set(re.findall(r"demo-ps-\d+", lakebase.namespace.kubectl("get", kinds, "--output=name")))

    wait_for(
        "only the last page server has objects",
        lambda: page_servers_with_objects() == {f"demo-ps-{last}"},
        180,
        tell=lambda: str(page_servers_with_objects()),
    )
    wait_for("safekeepers know only the last shard", lambda: registered_shards(lakebase) == {last}, 60)
    # A removal that was put off is tried again after a minute.
    faults = partial(bucket_faults, lakebase, last)
    wait_for("the bucket has the named layers and no others", lambda: not faults(), 180, tell=lambda: str(faults()))


def assert_a_new_replica_is_sound(lakebase: Lakebase) -> None:
    """A replica in a new pod has no pages, so it reads each one from the page servers."""
    replica = lakebase.replicas()[0]
    before = {replica: lakebase.pods("compute")[replica]}
    lakebase.namespace.kubectl("delete", "pod", replica)
    lakebase.wait_replaced("compute", before)
    replica = replica if replica in lakebase.replicas() else lakebase.replicas()[-1]
    sums = sql(lakebase, _SUMS, replica).strip().split("|")
    assert sums == [sums[0]] * 4
    assert int(sql(lakebase, "SELECT count(*) FROM pgbench_history", replica)) > 100
    check = ["pg_amcheck", "-h", "/var/lib/lakebase/run", "-U", "postgres", "--heapallindexed", "app"]
    lakebase.namespace.kubectl("exec", replica, "--", *check)


@pytest.mark.promise("On Kubernetes, page servers split and merge under load while a node is lost")
@pytest.mark.timeout(1800)
def test_page_servers_split_and_merge_under_load_while_a_node_is_lost(namespace: Namespace) -> None:
    """No acknowledged row is lost, every block is that of a stock standby, and nothing is left of old shards."""
    # Ten page servers run at once, beside all other members, on two workers.
    small = {"shards": 1, "cache": {"size": "1Gi"}, "resources": {"requests": {"cpu": "50m"}}}
    lakebase, random = Lakebase(namespace, pageServers=small), Random(SEED)
    lakebase.wait_ready()
    sql(lakebase, "CREATE EXTENSION amcheck")
    with stock_standby(lakebase) as standby:
        pod = client_pod("tpcb", _TPCB, control_plane(), {"PGCONNECT_TIMEOUT": "2"})
        namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
        writer = Writer(lakebase, control_plane())
        wait_for("TPC-B runs", lambda: "initialised" in namespace.kubectl("logs", "tpcb"), 120)
        others = lakebase.pods("compute") | lakebase.pods("safekeeper")

        assert "3 page servers serve" in lakebase.command("reshard", "3")
        assert lakebase.pods("compute") | lakebase.pods("safekeeper") == others, "a change restarts no other member"
        lose_a_node_during_change(lakebase, writer, 7)
        change_with_kills(lakebase, random, 2, ("pageserver", "compute", "operator"))
        change_with_kills(lakebase, random, 1, ("pageserver", "compute", "safekeeper"))

        writer.wait_goes_on(len(writer.acknowledged()))
        namespace.kubectl("delete", "pod", "tpcb", "--grace-period=1")
        lakebase.wait_ready()
        print(f"{writer.stop_and_judge()} acknowledged rows are there")
        wait_old_shards_gone(lakebase)
        assert_a_new_replica_is_sound(lakebase)
        assert compare_with_export(lakebase, standby) > 5000
