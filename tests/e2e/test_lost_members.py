"""Safekeepers and page servers lose their pods and disks under load: writes continue, and the members are replaced."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, control_plane, wait_for, without_power


@pytest.mark.promise("A member whose pod is deleted comes back with its volume")
def test_a_safekeeper_that_is_deleted_comes_back_with_its_disk(lakebase: Lakebase) -> None:
    """Two of three safekeepers keep committing, and the third returns with its log intact."""
    writer, before = Writer(lakebase), lakebase.status()["safekeepers"]

    lakebase.namespace.kubectl("delete", "pod", "demo-sk-0")

    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    assert lakebase.status()["safekeepers"] == before
    writer.stop_and_judge()


@pytest.mark.promise("A page server that loses its volume is replaced by the next generation")
def test_page_server_that_loses_its_volume_gets_a_new_generation(lakebase: Lakebase) -> None:
    """The volume is only a cache of object storage and the log, so a new owner of the shard can start empty."""
    writer = Writer(lakebase)

    # Delete the pod first. Otherwise the operator, seeing the lost volume, removes the pod before kubectl does.
    lakebase.namespace.kubectl("delete", "pod/demo-ps-0", "pvc/demo-ps-0", "--wait=false")

    wait_for(
        "the shard has another owner",
        lambda: '"generation": 2' in str(lakebase.status()["shards"]).replace("'", '"'),
        120,
    )
    lakebase.wait_ready()
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a safekeeper that has lost its volume or its node is replaced")
def test_a_safekeeper_that_loses_its_volume_is_replaced_by_another_member(lakebase: Lakebase) -> None:
    """A safekeeper with an empty disk must not vote under its old ID: a new member joins, then the lost member leaves."""
    writer = Writer(lakebase)

    lakebase.namespace.kubectl("delete", "pod/demo-sk-1", "pvc/demo-sk-1", "--wait=false")

    wait_for("the fourth safekeeper is there", lambda: lakebase.pod("demo-sk-3") is not None, 120)
    lakebase.wait_ready()
    assert "demo-sk-1" not in str(lakebase.status()["safekeepers"])
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a safekeeper that has lost its volume or its node is replaced")
def test_safekeeper_on_a_lost_node_is_replaced_on_another_node(lakebase: Lakebase) -> None:
    """Neither the replacement nor the clean-up after the node returns needs manual action."""
    # Every worker already runs a safekeeper, so the replacement has to go to the control plane's node.
    tolerations = [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]
    before = lakebase.pods("safekeeper")
    lakebase.change(
        safekeepers={"replaceAfter": "1min"}, overlay={"safekeepers": {"spec": {"tolerations": tolerations}}}
    )
    lakebase.wait_replaced("safekeeper", before)
    name = max(before)
    lost = lakebase.pod(name)
    assert lost is not None
    writer = Writer(lakebase, control_plane())

    with without_power(lost.node):
        told = ["get", "safekeeper", name, "--output=jsonpath={.status.state} {.status.node}"]
        where = f"silent {lost.node}"
        wait_for("its resource says so", lambda: lakebase.namespace.kubectl(*told) == where, 60)
        wait_for("another one is a member", lambda: name not in str(lakebase.status()["safekeepers"]), 400)
        writer.wait_goes_on(len(writer.acknowledged()))
        present = {each: pod.node for each in lakebase.pods("safekeeper") if (pod := lakebase.pod(each)) is not None}

    assert list(present.values()).count(present[max(present)]) == 1, present
    lakebase.wait_ready()
    wait_for(
        "nothing is left of it",
        lambda: not lakebase.namespace.kubectl("get", f"pod/{name}", f"pvc/{name}", "--ignore-not-found"),
        180,
    )
    writer.stop_and_judge()
