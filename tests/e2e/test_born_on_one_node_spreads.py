"""A lakebase that is made while only one node takes pods."""

from collections.abc import Iterator

import pytest

from lakebase_testing.kubernetes import Lakebase, Namespace, Writer, control_plane, kubectl, wait_for, workers


@pytest.fixture
def cordoned() -> Iterator[list[str]]:
    """All workers but one, cordoned."""
    others = workers()[1:]
    kubectl("cordon", *others)
    yield others
    kubectl("uncordon", *others)


@pytest.mark.promise("Members of one role run on different nodes")
def test_a_lakebase_born_on_one_node_warns_and_then_spreads_under_load(
    namespace: Namespace, cordoned: list[str]
) -> None:
    """Regression: it kept all three safekeepers on that node, said only `Well`, and went down with the node."""
    lakebase = Lakebase(namespace, compute={"replicas": 0, "cache": {"size": "1Gi"}}, pageServers={"shards": 1})
    lakebase.wait_ready()
    assert lakebase.status()["survives"] == "Nothing"
    assert "The loss of one node or zone would stop the database" in lakebase.command("status")
    assert "SafekeepersTogether" in namespace.kubectl("get", "events", "--field-selector=type=Warning")
    writer, computes = Writer(lakebase, control_plane()), lakebase.pods("compute")

    kubectl("uncordon", *cordoned)

    def has_spread() -> bool:
        return lakebase.status()["survives"] == "Zone" and len(lakebase.pods("safekeeper")) == 3

    wait_for("it survives a zone", has_spread, 400, tell=lambda: lakebase.condition("FaultTolerant"))
    lakebase.wait_ready()
    writer.wait_goes_on(len(writer.acknowledged()))
    print(f"no writes for at most {writer.longest_pause_ms()} ms")
    writer.stop_and_judge()
    assert len({pod.node for name in lakebase.pods("safekeeper") if (pod := lakebase.pod(name))}) == 3
    assert lakebase.pods("compute") == computes
    assert "survives    the loss of a zone" in lakebase.command("status")
