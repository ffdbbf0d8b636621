"""A manifest change that is invalid, or that means the same as before, leaves running pods alone."""

import json

import pytest

from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Document, Lakebase, wait_for
from lakebase_testing.waiting import hold

_ROUNDS_SECONDS = 3.0
"""Long enough for several reconciliation rounds, in which the operator could do harm."""


def requesting(cpu: str) -> Document:
    """Returns an overlay with this CPU request. No schema validates the pod spec in an overlay."""
    return {"spec": {"containers": [{"name": "compute", "resources": {"requests": {"cpu": cpu}}}]}}


@pytest.mark.parametrize(
    ("overlay", "words"),
    [
        pytest.param({"spec": {"nodeSelector": {"ssd": True}}}, "cannot unmarshal bool", id="400"),
        pytest.param(requesting("two"), "quantities must match the regular expression", id="400 of a quantity"),
        pytest.param({"metadata": {"labels": {"team": "a b"}}}, "a valid label must be", id="422"),
        pytest.param({"spec": {"priorityClassName": "none-such"}}, "no PriorityClass with name none-such", id="403"),
        pytest.param({"spec": {"hostNetwork": True}}, "violates PodSecurity", id="403 of a policy"),
    ],
)
def test_invalid_overlay_stops_no_pod_and_reports_the_api_servers_error(
    lakebase: Lakebase, overlay: Document, words: str
) -> None:
    """Regression: the only primary was deleted and could not be recreated, and the status did not say why."""
    present = lakebase.pods()

    lakebase.change(overlay={"compute": overlay})

    def is_told() -> bool:
        return words in lakebase.condition("Degraded")

    wait_for("the status has its words", is_told, 30, tell=lambda: json.dumps(lakebase.status()))
    hold(_ROUNDS_SECONDS)
    wait_for(
        "the refusal to be named still", lambda: lakebase.condition("Degraded").startswith("CannotStart: demo-"), 30
    )
    assert lakebase.pods() == present
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


def test_pod_lost_under_an_invalid_overlay_is_recreated_as_it_was(lakebase: Lakebase) -> None:
    """Otherwise a node drain, possibly days after the bad edit, would remove a member permanently."""
    before = lakebase.pod("demo-sk-1")
    lakebase.change(overlay={"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}})
    wait_for("the status says so", lambda: "cannot unmarshal bool" in lakebase.condition("Degraded"), 30)

    lakebase.namespace.kubectl("delete", "pod", "demo-sk-1")

    wait_for("there is another one", lambda: lakebase.pod("demo-sk-1") not in (before, None), 60)
    wait_for("all safekeepers answer", lambda: lakebase.condition("WriteQuorum").startswith("AllMembers"), 60)
    present = lakebase.pods()
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


def test_equivalent_quantity_restarts_no_pod(lakebase: Lakebase) -> None:
    """`0.1` and `100m` are the same CPU request, for safekeepers and computes alike."""
    present = lakebase.pods()

    for cpu in ("0.1", "100m"):
        asked = {"resources": {"requests": {"cpu": cpu}}}
        lakebase.change(safekeepers=asked, compute=asked)
        lakebase.wait_ready()
        hold(_ROUNDS_SECONDS)

    assert not lakebase.status().get("notInForce")
    assert lakebase.pods() == present


def test_rollout_proceeds_under_a_full_quota(lakebase: Lakebase) -> None:
    """The quota counts the old pod too, so waiting for room for an additional pod would block the rollout forever."""
    present, computes, quota = lakebase.pods(), lakebase.pods("compute"), ["quota", "full"]
    lakebase.namespace.kubectl("create", *quota, f"--hard=pods={len(present)}")
    path = "jsonpath={.status.used.pods}"
    wait_for(
        "all pods are counted",
        lambda: lakebase.namespace.kubectl("get", *quota, "-o", path) == str(len(present)),
        60,
    )

    lakebase.change(overlay=example_field("overlay.yaml", "overlay"))

    lakebase.wait_replaced("compute", computes)
    lakebase.namespace.kubectl("delete", *quota)
