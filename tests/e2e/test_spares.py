"""A spare on Kubernetes: its pod waits without PostgreSQL, and takes over from a primary whose pod is gone."""

from typing import cast

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, wait_for


@pytest.mark.promise("On Kubernetes, a spare takes over without a restart")
def test_a_spare_takes_over_without_a_restart(lakebase: Lakebase) -> None:
    """There is no replica that the failover could prefer. Afterwards another spare waits."""
    lakebase.change(compute={"replicas": 0, "spares": 1})
    wait_for("a spare", lambda: cast("dict[str, str]", lakebase.status()["members"]).get("spares") == "1/1", 180)
    wait_for("the replicas are gone", lambda: len(lakebase.pods("compute")) == 2, 180)
    lakebase.wait_ready()
    writer, old, before = Writer(lakebase), lakebase.primary(), lakebase.pods("compute")
    (spare,) = set(before) - {old}

    lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")

    wait_for("the spare is the primary", lambda: lakebase.primary() == spare, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    wait_for("another spare", lambda: set(lakebase.pods("compute")) - {old, spare}, 180)
    lakebase.wait_ready()
    assert lakebase.pods("compute")[spare] == before[spare]
    assert lakebase.succession(old)["acknowledgedCommitsLost"] == 0
    writer.stop_and_judge()
