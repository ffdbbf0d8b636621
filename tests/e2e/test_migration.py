"""`kubectl lakebase migrate` from a stock PostgreSQL in a pod, and back."""

import pytest
import yaml

from lakebase_testing.kubernetes import Lakebase, Namespace, client_pod, run, sql, wait_for

_OLD_SERVER = """
echo "postgres:x:$(id -u):0::/tmp:/bin/sh" > /tmp/passwd
export LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD=/tmp/passwd NSS_WRAPPER_GROUP=/etc/group
initdb --no-sync --username=postgres --auth=trust --encoding=UTF8 --locale=en_US.UTF-8 /tmp/data
echo 'host all all all scram-sha-256' >> /tmp/data/pg_hba.conf
exec postgres -D /tmp/data -k /tmp -c listen_addresses='*' -c wal_level=logical
"""
_SHOP = (
    "create role shop login replication password 'sesame' in role pg_create_subscription",
    "create database shop owner shop",
    r"\connect shop shop",
    "create table orders (id serial primary key); create table notes (note text)",
    "insert into orders select from generate_series(1, 1000)",
)
_ORDER = "insert into orders default values; insert into notes values ('')"
_COUNTS = "select max(id), count(*), (select count(*) from notes) from orders"


@pytest.mark.promise("On Kubernetes, a database moves in over a failover, and back")
def test_a_database_moves_in_over_a_failover_and_back(namespace: Namespace) -> None:
    """The password comes from a Secret, and the source reaches the lakebase by its Service."""
    old = dict.fromkeys(("PGUSER", "PGPASSWORD", "PGDATABASE"), "postgres") | {"PGHOST": "/tmp", "PGPORT": "5432"}
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(client_pod("old", _OLD_SERVER, environment=old)))
    namespace.kubectl("create", "secret", "generic", "old", "--from-literal=password=sesame")
    lakebase = Lakebase(namespace, postgres={"majorVersion": 17, "parameters": {"wal_level": "logical"}})
    lakebase.wait_ready()

    def at_source(*statements: str) -> str:
        line = ["psql", "-qAtX", "--set=ON_ERROR_STOP=1", *(f"--command={it}" for it in statements)]
        return namespace.kubectl("exec", "old", "--", *line).strip()

    def migrate(form: str, *options: str) -> str:
        said = run("kubectl-lakebase", "migrate", form, lakebase.name, "-n", namespace.name, *options, seconds=300)
        print(said)
        return said

    wait_for("the old server", lambda: "ready to accept" in namespace.kubectl("logs", "old"), 60)
    at_source(*_SHOP)
    address = namespace.kubectl("get", "pod", "old", "-o", "jsonpath={.status.podIP}")
    source = ("--from", f"postgresql://shop@{address}/shop", "--password-secret", "old", "--database", "app")

    assert "No obstacles" in migrate("check", *source)
    migrate("start", *source)
    lakebase.command("switchover")
    at_source(r"\connect shop shop", _ORDER)
    assert "app: following" in migrate("status")
    migrate("finish", "--yes", "--keep-source-current")

    assert sql(lakebase, f"{_ORDER}; {_COUNTS}").strip() == "1002|1002|2"

    migrate("back", "--yes")

    assert at_source(r"\connect shop shop", _ORDER, _COUNTS) == "1003|1003|3"
    assert at_source("table pg_replication_slots", "table pg_subscription") == ""
