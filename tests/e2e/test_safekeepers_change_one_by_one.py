"""Safekeeper membership changes while the log takes writes."""

from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Writer, wait_for


@pytest.mark.promise("On Kubernetes, replicas and safekeepers come and go while writes go on")
def test_safekeepers_become_five_and_three_again(lakebase: Lakebase) -> None:
    """One safekeeper joins or leaves at a time. Afterwards the disruption budget protects the new majority."""
    writer = Writer(lakebase)
    for count in (5, 3):
        lakebase.change(safekeepers={"count": count})

        wait_for(f"{count} safekeepers", lambda count=count: is_settled(lakebase, count), 400)
        lakebase.wait_ready()

        needed = lakebase.namespace.kubectl("get", "pdb", f"{lakebase.name}-sk", "-o", "jsonpath={.spec.minAvailable}")
        assert int(needed) == count // 2 + 1
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()


def is_settled(lakebase: Lakebase, count: int) -> bool:
    """Whether the log has `count` members, no change is in progress, and the pods of former members are gone."""
    membership = cast("Document", lakebase.status()["membership"])
    members = cast("list[Document]", membership["members"])
    return "newMembers" not in membership and len(members) == count and len(lakebase.pods("safekeeper")) == count
