"""How long writes stop when the primary is lost without warning, by the clock of a client. `pytest -s` shows the figures."""

from statistics import median

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, control_plane, wait_for, without_power
from lakebase_testing.kubernetes_operator import leader, operator_kubectl, wait_operator

RUNS = 10
MEDIAN_MS_MAX = 5_000
NODE_LOSS_MS_MAX = 10_000


def node_of(lakebase: Lakebase, name: str) -> str:
    """Returns the node of a member's pod."""
    pod = lakebase.pod(name)
    assert pod is not None
    return pod.node


def pause_ms(lakebase: Lakebase, writer: Writer, old: str, since: int) -> int:
    """Waits until another primary takes writes; returns the longest time without an acknowledged one."""
    wait_for("another compute is the primary", lambda: lakebase.primary() != old, 120)
    writer.wait_goes_on(len(writer.acknowledged()))
    return writer.longest_pause_ms(since)


@pytest.mark.promise("On Kubernetes, a failover takes seconds, also when a node loses its power")
@pytest.mark.timeout(1800)
def test_half_of_the_killed_primaries_are_replaced_within_five_seconds(lakebase: Lakebase) -> None:
    """Kills ten primaries, one after the other."""
    writer = Writer(lakebase)
    pauses: list[int] = []

    for _ in range(RUNS):
        old, since = lakebase.primary(), len(writer.acknowledged())
        lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
        pauses.append(pause_ms(lakebase, writer, old, since))
        lakebase.wait_ready()

    print(f"no writes for {sorted(pauses)} ms")
    writer.stop_and_judge()
    assert median(pauses) <= MEDIAN_MS_MAX


@pytest.mark.promise("On Kubernetes, a failover takes seconds, also when a node loses its power")
@pytest.mark.parametrize("is_with_leader", [False, True])
def test_a_primary_whose_node_has_no_power_is_replaced(lakebase: Lakebase, is_with_leader: bool) -> None:
    """The failover waits neither for the node's kubelet, nor for a page server on it, nor for the lease of a leader on it."""
    # The previous test may have powered off the node of the operator's standby.
    wait_operator()
    place = operator_kubectl("get", "pod", leader(), "-o", "jsonpath={.spec.nodeName}")
    pages = {node_of(lakebase, name) for name in lakebase.pods("pageserver")}
    there = [name for name in lakebase.pods("compute") if (node_of(lakebase, name) == place) is is_with_leader]
    old = max(there, key=lambda name: node_of(lakebase, name) in pages)
    if old != lakebase.primary():
        lakebase.command("switchover", "--to", old)
        lakebase.wait_ready()
    writer = Writer(lakebase, control_plane())
    since = len(writer.acknowledged())

    with without_power(node_of(lakebase, old)):
        pause = pause_ms(lakebase, writer, old, since)

    print(f"no writes for {pause} ms")
    lakebase.wait_ready()
    writer.stop_and_judge()
    assert pause <= NODE_LOSS_MS_MAX
