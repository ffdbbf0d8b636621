"""The primary's pod is lost in several ways: no acknowledged commit is lost, writes resume, and a new replica starts."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, kill, wait_for


@pytest.mark.promise("A primary whose pod is deleted or whose node is cordoned hands over by a switchover")
def test_a_deleted_primary_hands_over_before_it_ends(lakebase: Lakebase) -> None:
    """A graceful deletion, as in a node drain, causes a switchover and not a failover."""
    writer, old = Writer(lakebase), lakebase.primary()

    lakebase.namespace.kubectl("delete", "pod", old, "--wait=false")

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    assert lakebase.succession(old)["cause"] == "Switchover"
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a lost primary is replaced, and no commit is lost")
def test_force_deleted_primary_is_replaced(lakebase: Lakebase) -> None:
    """A force-deleted pod may still be running. The operator does not wait for the pod to stop, and never reuses its name."""
    writer, old = Writer(lakebase), lakebase.primary()

    lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    assert lakebase.succession(old)["acknowledgedCommitsLost"] == 0
    assert lakebase.pod(old) is None
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a lost primary is replaced, and no commit is lost")
def test_a_primary_whose_processes_are_killed_is_replaced(lakebase: Lakebase) -> None:
    """Simulates an out-of-memory kill: the kubelet reports the exit, and the primary had no chance to hand over."""
    writer, old = Writer(lakebase), lakebase.pod(lakebase.primary())
    assert old is not None

    kill(old)

    wait_for("another one is the primary", lambda: lakebase.primary() != old.name, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    assert lakebase.succession(old.name)["cause"] == "PrimaryUnreachable"
    assert lakebase.succession(old.name)["acknowledgedCommitsLost"] == 0
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a switchover promotes the replica that was asked for")
def test_switchover_promotes_the_requested_replica(lakebase: Lakebase) -> None:
    """`kubectl lakebase switchover --to` chooses the new primary."""
    writer, target = Writer(lakebase), lakebase.replicas()[0]

    said = lakebase.command("switchover", "--to", target)

    assert f"{target} is the primary now" in said
    assert lakebase.primary() == target
    writer.wait_goes_on(len(writer.acknowledged()))
    assert writer.longest_pause_ms() < 15_000
    lakebase.wait_ready()
    writer.stop_and_judge()
