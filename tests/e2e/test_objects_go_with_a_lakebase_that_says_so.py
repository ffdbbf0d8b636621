"""`deletionPolicy: Delete` removes a deleted lakebase's objects from object storage, and no objects of other lakebases."""

from typing import cast

import pytest

from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Lakebase, wait_for

ANOTHER = "/data/lakebase/demo/another/cluster.json"


def stored(lakebase: Lakebase) -> list[str]:
    """Returns the file paths of all objects in the example S3 server."""
    found = lakebase.namespace.kubectl("exec", "deployment/objectstore", "--", "find", "/data/lakebase", "-type", "f")
    return found.split()


@pytest.mark.promise("With `deletionPolicy: Delete`, a lakebase's objects go with it")
def test_deletion_policy_delete_removes_stored_objects(lakebase: Lakebase) -> None:
    """A Job in the lakebase's namespace removes the objects with the lakebase's credentials, and logs the result."""
    identity = cast("dict[str, str]", lakebase.status()["identity"])["cluster"]
    make = f"mkdir -p $(dirname {ANOTHER}) && echo . > {ANOTHER}"
    lakebase.namespace.kubectl("exec", "deployment/objectstore", "--", "sh", "-c", make)
    assert any(identity in path for path in stored(lakebase))
    name = f"demo-remove-{identity[:8]}"
    job = f"job/{name}"
    lakebase.change(deletionPolicy=example_field("deletion-policy.yaml", "deletionPolicy"))
    # The operator writes the removal Secret in two steps. The Secret takes effect only once `made-for` is set.
    made_for = "jsonpath={.metadata.annotations.lakebase\\.dev/made-for}"
    wait_for("its end is prepared", lambda: lakebase.namespace.kubectl("get", f"secret/{name}", "-o", made_for), 60)

    lakebase.delete()
    wait_for("the removal begins", lambda: lakebase.namespace.kubectl("get", job, "-o", "name"), 110)
    lakebase.namespace.kubectl("wait", job, "--for=condition=Complete", "--timeout=60s")

    assert [path for path in stored(lakebase) if identity in path] == []
    assert ANOTHER in stored(lakebase)
    assert "objects of" in lakebase.namespace.kubectl("logs", job)
