"""Changes of the number of page servers on a real API server: the objects that come and go, and the status that is stored."""

import re

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.kubernetes import Lakebase, wait_for
from lakebase_testing.waiting import hold

_QUIET_SECONDS = 5
"""Several rounds, each of which would write a status that the API server has changed or pruned."""


def page_servers(lakebase: Lakebase) -> set[str]:
    """The page servers that have any object."""
    text = lakebase.namespace.kubectl("get", "pods,pvc,services,configmaps,secrets,pageservershards", "--output=name")
    return set(re.findall(r"demo-ps-\d+", text))


def test_page_servers_come_and_go_with_all_their_objects(lakebase: Lakebase) -> None:
    """No other member restarts."""
    others = lakebase.pods("compute") | lakebase.pods("safekeeper")

    for count, expected in ((3, {"demo-ps-1", "demo-ps-2", "demo-ps-3"}), (1, {"demo-ps-4"})):
        assert f"-> {count}: " in lakebase.command("reshard", str(count))
        wait_for(f"only {expected} have objects", lambda expected=expected: page_servers(lakebase) == expected, 60)

    lakebase.wait_ready()
    assert lakebase.pods("compute") | lakebase.pods("safekeeper") == others


def test_autoscale_keeps_its_limits_and_writes_nothing_while_idle(lakebase: Lakebase) -> None:
    """The loads stay in the operator's memory."""
    lakebase.change(pageServers={"autoscale": {"min": 2, "max": 4}})

    wait_for("a verdict on the load", lambda: ClusterStatus.model_validate(lakebase.status()).shards_note, 60)
    lakebase.wait_ready()
    version = ["get", "lakebase", lakebase.name, "--output=jsonpath={.metadata.resourceVersion}"]
    before = lakebase.namespace.kubectl(*version)
    hold(_QUIET_SECONDS)

    assert lakebase.namespace.kubectl(*version) == before
    assert len(ClusterStatus.model_validate(lakebase.status()).shards) == 2
