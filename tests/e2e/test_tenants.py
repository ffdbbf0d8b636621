"""Applications in other namespaces declare Databases in one lakebase, as `docs/guides/users.md` shows."""

import json
from collections.abc import Iterator
from typing import cast

import pytest

from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import (
    CommandFailed,
    Document,
    Lakebase,
    Namespace,
    client_pod,
    control_plane,
    wait_for,
)

ALLOWED, REFUSED = ("orders", "invoices"), "outsider"


@pytest.fixture
def teams(lakebase: Lakebase) -> Iterator[dict[str, Namespace]]:
    """A namespace for each application, by the name of its Database. The lakebase allows two of them."""
    made = {name: Namespace(f"e2e-team-{name}", has_object_store=False) for name in (*ALLOWED, REFUSED)}
    lakebase.change(tenants={"namespaces": [made[name].name for name in ALLOWED]})
    yield made
    lakebase.change(tenants=None)
    for namespace in made.values():
        namespace.delete(wait=False)
    for name in ALLOWED:
        drops = (f"DROP DATABASE IF EXISTS {name} WITH (FORCE)", f"DROP ROLE IF EXISTS {name}")
        lakebase.command("psql", "--", *(f"--command={it}" for it in drops))


def application(name: str) -> Document:
    """Returns an idle pod with a Database's `uri`, which verifies the server with the `ca.crt` of the same Secret."""
    pod = client_pod("client", "sleep infinity", control_plane())
    spec, secret = cast("Document", pod["spec"]), f"{name}-database"
    [container] = cast("list[Document]", spec["containers"])
    settings = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/login/ca.crt", "PGCONNECT_TIMEOUT": "30"}
    container["env"] = [
        {"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": "uri"}}},
        *({"name": key, "value": value} for key, value in settings.items()),
    ]
    container["volumeMounts"] = [{"name": "login", "mountPath": "/login"}]
    spec["volumes"] = [{"name": "login", "secret": {"secretName": secret}}]
    return pod


def sql(namespace: Namespace, statement: str, database: str = "") -> str:
    """Runs a statement with a namespace's login, by default in its own database. Raises: CommandFailed."""
    uri = f"${{URI%/*}}/{database}" if database else "${URI%?sslmode=require}"
    return namespace.kubectl("exec", "client", "--", "bash", "-c", f'psql "{uri}" -qAtX -c "$0"', statement).strip()


@pytest.mark.promise("The owner of a Database reaches no other database")
def test_two_tenants_reach_only_their_own_databases(lakebase: Lakebase, teams: dict[str, Namespace]) -> None:
    """A third namespace is refused, and withdrawing the permission ends a login."""
    spec = {**cast("Document", example_manifest("database.yaml")["spec"]), "clusterNamespace": lakebase.namespace.name}
    for name, namespace in teams.items():
        database = {**example_manifest("database.yaml"), "metadata": {"name": name}, "spec": spec}
        namespace.kubectl("apply", "-f", "-", text=json.dumps(database))
    for name in ALLOWED:
        teams[name].kubectl("wait", f"lbdb/{name}", "--for=condition=Ready", "--timeout=60s")
        teams[name].kubectl("apply", "-f", "-", text=json.dumps(application(name)))

    for name, other in (ALLOWED, reversed(ALLOWED)):
        teams[name].kubectl("wait", "pod/client", "--for=condition=Ready", "--timeout=100s")
        assert sql(teams[name], "CREATE TABLE t AS SELECT current_user::text; TABLE t") == name
        with pytest.raises(CommandFailed, match="permission denied for database"):
            sql(teams[name], "SELECT 1", other)
    with pytest.raises(CommandFailed, match="may connect only to its own database"):
        sql(teams["orders"], "SELECT 1", "app")
    refusal = "--for=jsonpath={.status.conditions[0].reason}=NotAllowed"
    teams[REFUSED].kubectl("wait", f"lbdb/{REFUSED}", refusal, "--timeout=60s")
    assert teams[REFUSED].find("secret", f"{REFUSED}-database") is None

    lakebase.change(tenants={"namespaces": [teams["orders"].name]})
    login = ("--", "-AtX", "--command=SELECT rolcanlogin FROM pg_roles WHERE rolname = 'invoices'")
    wait_for("the login has ended", lambda: lakebase.command("psql", *login).strip() == "f", 60)
    with pytest.raises(CommandFailed, match="password authentication failed"):
        sql(teams["invoices"], "SELECT 1")
    assert sql(teams["orders"], "TABLE t") == "orders"
