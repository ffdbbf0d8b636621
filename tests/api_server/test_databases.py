"""Databases with a real API server and the operator's process. All simulated computes lead to one real PostgreSQL."""

import json
from typing import cast

import pytest

from lakebase_operator.platform.kubernetes.watch_cache import conditions, texts_of
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import CommandFailed, Lakebase, Namespace, wait_for
from simulated_nodes.simulation import Simulation

_QUIET_SECONDS = 3.0


def declare(namespace: Namespace, called: str = "orders", **spec: str) -> None:
    """Applies the example under a name, with further fields."""
    document = example_manifest("database.yaml")
    document |= {"metadata": {"name": called}, "spec": {**cast("Object", document["spec"]), **spec}}
    namespace.kubectl("apply", "-f", "-", text=json.dumps(document))


def wait_reason(namespace: Namespace, reason: str) -> None:
    """Waits until the Database `orders` has this reason."""

    def ready() -> dict[str, str]:
        return conditions(cast("Object", namespace.get("databases", "orders"))).get("Ready", {})

    wait_for(reason, lambda: ready().get("reason") == reason, 60, lambda: str(ready()))


@pytest.mark.promise("A Database in another namespace needs the lakebase's permission")
def test_a_database_follows_its_permission_and_keeps_its_name(
    simulation: Simulation, lakebase: Lakebase, namespace: Namespace
) -> None:
    """The name stays with the first namespace after its Database is deleted, and the lakebase stays ready and quiet."""
    home = lakebase.namespace
    for name in ("postgres", "lakebase_operator"):
        with pytest.raises(CommandFailed, match="uses this name"):
            declare(namespace, name=name)
    declare(namespace)
    wait_reason(namespace, "NoLakebase")
    declare(namespace, clusterNamespace=home.name)
    wait_reason(namespace, "NotAllowed")
    assert namespace.find("secret", "orders-database") is None

    lakebase.change(tenants={"namespaces": [namespace.name]})
    namespace.kubectl("wait", "lbdb/orders", "--for=condition=Ready", "--timeout=60s")
    texts = texts_of(cast("Object", namespace.get("secret", "orders-database")))
    assert (
        texts["uri"] == f"postgresql://orders:{texts['password']}@demo-rw.{home.name}.svc:5432/orders?sslmode=require"
    )
    assert texts["ca.crt"] == texts_of(cast("Object", home.get("secret", "demo-ca")))["ca.crt"]
    assert "True" in namespace.kubectl("get", "lbdb", "--no-headers").split()

    # Regression: a database that was made again locked its owner out, and was open to all others.
    with simulation.postgres.connect() as connection:
        connection.execute("DROP DATABASE orders")
        connection.execute("CREATE DATABASE orders OWNER orders")
        is_open = "SELECT has_database_privilege('public', 'orders', 'CONNECT')"
        wait_for("it is closed again", lambda: connection.execute(is_open).fetchone() == (False,), 60)

    namespace.kubectl("delete", "lbdb/orders")
    declare(home)
    wait_reason(home, "NameTaken")
    declare(namespace, clusterNamespace=home.name)
    wait_reason(namespace, "Applied")
    assert texts_of(cast("Object", namespace.get("secret", "orders-database")))["password"] != texts["password"]
    lakebase.wait_ready()
    simulation.wait_quiet(_QUIET_SECONDS)

    lakebase.change(tenants=None)
    wait_reason(namespace, "NotAllowed")
    for place in (namespace, home):
        place.kubectl("delete", "lbdb/orders")
    lakebase.wait_ready()
