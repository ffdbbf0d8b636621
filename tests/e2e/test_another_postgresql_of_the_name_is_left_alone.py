"""The namespace already has a PostgreSQL whose Service has the name that the lakebase needs."""

import json
from typing import cast

import pytest
import yaml

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, client_pod, wait_for

CONNECTIONS = 20
OLD = """
export PATH=/usr/lib/postgresql/17/bin:$PATH PGDATA=/tmp/pgdata
initdb --auth=trust --username=postgres
echo 'host all all all trust' >> $PGDATA/pg_hba.conf
exec postgres -k /tmp -c "listen_addresses=*" -c cluster_name=old
"""
ASK = f"""
for _ in $(seq {CONNECTIONS}); do
  psql -h demo-rw -U postgres -d postgres -qAtX -c "SELECT current_setting('cluster_name')"
done
true  # A lakebase wants a password.
"""


def run_old(namespace: Namespace) -> None:
    """Starts the existing PostgreSQL and its Service `demo-rw`."""
    pod = client_pod("old", OLD)
    container = cast("list[Document]", cast("Document", pod["spec"])["containers"])[0]
    # The client's environment refers to a lakebase, and no lakebase exists yet.
    del container["env"]
    cast("Document", pod["metadata"])["labels"] = {"postgresql": "old"}
    spec = {"selector": {"postgresql": "old"}, "ports": [{"port": 5432}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "demo-rw"}, "spec": spec}
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump_all([pod, service]))


@pytest.mark.promise("Another PostgreSQL's objects with the lakebase's names are left alone")
def test_all_connections_reach_the_other_postgresql_until_its_service_is_removed(namespace: Namespace) -> None:
    """Regression: the operator took over the Service, so only 11 of 20 connections reached the existing server, and
    deleting the lakebase deleted the Service.
    """

    def answers() -> list[str]:
        return namespace.kubectl("exec", "old", "--", "bash", "-c", ASK).split()

    run_old(namespace)
    wait_for("the old one answers", lambda: answers() == ["old"] * CONNECTIONS, 120)
    lakebase = Lakebase(namespace)

    def is_named() -> bool:
        return "NameTaken: Service demo-rw belongs to" in lakebase.condition("Degraded")

    wait_for("the status names the Service", is_named, 300, tell=lambda: json.dumps(lakebase.status()))
    assert answers() == ["old"] * CONNECTIONS
    lakebase.delete()
    assert answers() == ["old"] * CONNECTIONS

    again = Lakebase(namespace)
    namespace.kubectl("delete", "service", "demo-rw")
    again.wait_ready()
    assert "old" not in answers()
