"""Imports an existing database from a volume that belongs to another user. The import only reads the volume."""

from typing import cast

import pytest
import yaml

from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, client_pod, sql, wait_for

OWNER = 999
"""The user ID of PostgreSQL in its official image. The engine image has no user with this ID."""
LOCALE = "en_US.utf8"
"""The locale of the imported databases. PostgreSQL does not start on their configuration if the image lacks the locale."""
PASSWD = f"root:x:0:0::/:/bin/sh\npostgres:x:{OWNER}:{OWNER}::/tmp:/bin/sh\n"
BEGIN = """
export PATH=/usr/lib/postgresql/17/bin:$PATH PGHOST=/tmp PGUSER=postgres PGDATA=/old/pgdata
start() { pg_ctl start --wait --silent --log=/tmp/log -o "-k /tmp -c listen_addresses=''" || { cat /tmp/log; exit 1; }; }
"""
MAKE = f"""{BEGIN}
initdb --auth=trust --data-checksums --locale={LOCALE} --username=postgres
start
psql -c 'CREATE DATABASE app' -c "CREATE ROLE visitor LOGIN PASSWORD 'kept'"
psql -d app -c 'CREATE TABLE kept AS SELECT generate_series(1, 100000) AS id' -c 'GRANT SELECT ON kept TO visitor'
pg_ctl stop --wait
"""
LOOK = f"""{BEGIN}
start
psql -d app -qAtX -c 'SELECT count(*) FROM kept'
pg_ctl stop --wait --silent
"""


def run_old_server(namespace: Namespace, name: str, script: str, **security: object) -> str:
    """Runs a script as the old server's user, with the old volume at /old, and returns the output."""
    pod = client_pod(name, script)
    spec = cast("Document", pod["spec"])
    container = cast("list[Document]", spec["containers"])[0]
    del container["env"]
    container["command"] = ["bash", "-ec", script]
    container["volumeMounts"] = [
        {"name": "old", "mountPath": "/old"},
        # PostgreSQL requires a passwd entry for its user.
        {"name": "passwd", "mountPath": "/etc/passwd", "subPath": "passwd"},
    ]
    spec["securityContext"] = {
        "runAsNonRoot": True,
        "runAsUser": OWNER,
        "runAsGroup": OWNER,
        "seccompProfile": {"type": "RuntimeDefault"},
        **security,
    }
    spec["volumes"] = [
        {"name": "old", "persistentVolumeClaim": {"claimName": "old-postgres"}},
        {"name": "passwd", "configMap": {"name": "passwd"}},
    ]
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    wait_for(f"{name} ends", lambda: _phase(namespace, name) in ("Succeeded", "Failed"), 180)
    said = namespace.kubectl("logs", name)
    assert _phase(namespace, name) == "Succeeded", said
    # A finished pod would keep the volume attached to its node.
    namespace.kubectl("delete", "pod", name)
    return said


def _phase(namespace: Namespace, pod: str) -> str:
    return namespace.kubectl("get", "pod", pod, "-o", "jsonpath={.status.phase}")


@pytest.mark.promise("A database on a volume is imported with its roles, and the volume is only read")
def test_import_keeps_data_and_roles(namespace: Namespace) -> None:
    """The import works whichever user ID owns the files, and the old server can still start afterwards."""
    claim: Document = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "old-postgres"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    users: Document = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "passwd"},
        "data": {"passwd": PASSWD},
    }
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump_all([claim, users]))
    run_old_server(namespace, "make", MAKE, fsGroup=OWNER)

    lakebase = Lakebase(namespace, bootstrap=example_field("import.yaml", "bootstrap"))
    lakebase.wait_ready()

    assert sql(lakebase, "SELECT count(*), sum(id) FROM kept").strip() == "100000|5000050000"
    assert sql(lakebase, "SELECT datcollate FROM pg_database WHERE datname = current_database()").strip() == LOCALE
    visitor = {"PGUSER": "visitor", "PGPASSWORD": "kept"}
    pod = client_pod("visitor", "psql -qAtX -c 'SELECT count(*) FROM kept'", environment=visitor)
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    wait_for("the visitor has looked", lambda: _phase(namespace, "visitor") in ("Succeeded", "Failed"), 60)
    assert namespace.kubectl("logs", "visitor").strip() == "100000"
    wait_for("the pod of the import is gone", lambda: lakebase.pod(f"{lakebase.name}-import") is None, 30)
    assert "Imported" in namespace.kubectl("get", "events", "-o", "jsonpath={.items[*].reason}")
    assert run_old_server(namespace, "look", LOOK).strip() == "100000"
