"""The tables of a lakebase reach Iceberg in the cluster's S3 server, also when the pods on their way are deleted."""

import json
import re
import subprocess
from base64 import b64decode
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Lakebase, Namespace, Writer, run, sql, wait_for
from lakebase_testing.lake import allow_s3, reader


@contextmanager
def _object_store(namespace: Namespace) -> Generator[None]:
    """Lets DuckDB read the namespace's S3 server."""
    secret = json.loads(namespace.kubectl("get", "secret", "objectstore", "--output=json"))["data"]
    command = ["kubectl", "--namespace", namespace.name, "port-forward", "service/objectstore", ":9000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
        try:
            assert forward.stdout is not None
            (address,) = re.findall(r"127\.0\.0\.1:\d+", forward.stdout.readline())
            allow_s3({name: b64decode(text).decode() for name, text in secret.items()} | {"AWS_ENDPOINT_URL": address})
            yield
        finally:
            forward.terminate()


@pytest.mark.promise("On Kubernetes, rows reach the lake once while pods are deleted")
def test_rows_reach_the_lake_once_while_pods_are_deleted(namespace: Namespace) -> None:
    """The mirror, its replica and the primary go in turn, under load. Without the field, both pods go."""
    lakebase = Lakebase(namespace, compute={"replicas": 1, "cache": {"size": "1Gi"}}, pageServers={"shards": 1})
    lakebase.wait_ready()
    computes, writer = lakebase.pods("compute"), Writer(lakebase)
    lakebase.change(lakehouse=example_field("lakehouse.yaml", "lakehouse"))
    wait_for(
        "the lake",
        lambda: lakebase.condition("Lakehouse").startswith("TablesCurrent"),
        180,
        lambda: str(lakebase.status()),
    )
    assert lakebase.pods("compute") == computes

    def command(*words: str) -> str:
        return run("kubectl-lakebase", "--namespace", namespace.name, "lakehouse", *words, lakebase.name)

    for pod in ("demo-lakehouse", "demo-lake", lakebase.primary()):
        namespace.kubectl("delete", "pod", pod)
        print(command("sync"))
    writer.stop_and_judge()

    (table,) = json.loads(command("sync", "--json"))
    with _object_store(namespace):
        found = (
            reader().execute("select count(*) || '|' || sum(id) from iceberg_scan(?)", [table["location"]]).fetchall()
        )
    assert found == [(sql(lakebase, f"select count(*) || '|' || sum(id) from {table['table']}").strip(),)]
    assert ": equal, " in command("verify")
    lakebase.change(lakehouse=None)
    wait_for("both pods to go", lambda: not lakebase.pods("lakehouse") and not lakebase.pods("lake-replica"), 120)
