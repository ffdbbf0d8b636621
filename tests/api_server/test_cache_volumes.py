"""An encrypted class for the computes' caches, on a real API server."""

import json
from typing import Any

from lakebase_testing.kubernetes import Lakebase, wait_for


def listed(lakebase: Lakebase, *what: str) -> dict[str, Any]:
    """Returns objects by name."""
    items = json.loads(lakebase.namespace.kubectl("get", *what, "-o", "json"))["items"]
    return {each["metadata"]["name"]: each for each in items}


def test_cache_with_a_storage_class_leaves_the_nodes_disk(lakebase: Lakebase) -> None:
    """Kubernetes makes a claim of that class for each compute, which goes with its pod. No other member restarts."""
    computes, others = lakebase.pods("compute"), lakebase.pods("safekeeper") | lakebase.pods("pageserver")

    lakebase.change(compute={"cache": {"size": "1Gi", "storageClass": "encrypted"}})

    lakebase.wait_replaced("compute", computes)
    assert lakebase.pods("safekeeper") | lakebase.pods("pageserver") == others
    pods = listed(lakebase, "pods", "--selector=lakebase.dev/member")
    assert all(
        volume.get("emptyDir", {"medium": "Memory"}).get("medium") == "Memory"
        for pod in pods.values()
        for volume in pod["spec"]["volumes"]
    )

    def classes() -> dict[str, str]:
        claims = [each for name, each in listed(lakebase, "pvc").items() if name.endswith("-data")]
        return {each["metadata"]["ownerReferences"][0]["uid"]: each["spec"]["storageClassName"] for each in claims}

    wanted = {pods[name]["metadata"]["uid"]: "encrypted" for name in lakebase.pods("compute")}
    wait_for("a claim for each compute", lambda: classes() == wanted, 60, lambda: str(classes()))
