"""The chart and the images of the last release are upgraded to today's, as `docs/operations/upgrading.md` says.

`scripts/e2e` builds the release's images from git, and loads them onto the nodes.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.examples import example_field
from lakebase_testing.helm import CHART, NAMESPACE, RELEASE, USUAL, helm, install
from lakebase_testing.kubernetes import (
    ENGINE_IMAGE,
    TOP,
    Document,
    Lakebase,
    Namespace,
    control_plane,
    kubectl,
    run,
    sql,
    wait_for,
)
from lakebase_testing.kubernetes_branch import Branch
from lakebase_testing.kubernetes_operator import operator_kubectl, wait_operator
from lakebase_testing.kubernetes_tellers import pooled_client, unnoticed

RELEASED = "1dd8abc1"
_OPERATOR_IMAGE = ENGINE_IMAGE.replace("/engine:", "/operator:")
# Eight members restart one at a time, on nodes that share two cores with the load.
_ROLLOUT_SECONDS = 600


@pytest.fixture(scope="module")
def released(usual_release: None) -> Iterator[None]:
    """Installs the definitions, the chart and the images of the release."""
    del usual_release  # Requested only so that today's chart is installed afterwards.
    source = Path(run(str(TOP / "scripts" / "released"), RELEASED).strip())
    kubectl("apply", "-f", str(source / "crds"))
    try:
        images = (f"images.{name}=lakebase/{name}:{RELEASED}" for name in ("engine", "operator"))
        install(USUAL, *images, chart=source / "charts" / CHART.name)
        # Otherwise today's operator could still lead, and make the lakebase.
        wait_for("today's operators are gone", lambda: operator_images() == {f"lakebase/operator:{RELEASED}"}, 120)
        yield
    finally:
        kubectl("apply", "-f", str(TOP / "crds"))


@pytest.fixture(scope="module")
def lakebase(released: None, namespace: Namespace) -> Lakebase:
    """A lakebase of the release, with a pooler and logical decoding."""
    del released  # Requested only so that the release is installed.
    found = Lakebase(
        namespace,
        postgres={"parameters": {"wal_level": "logical"}},
        pooler={"instances": 1},
        compute={"replicas": 1},
        pageServers={"shards": 1},
        overlay={"pooler": {"spec": {"nodeName": control_plane()}}},
    )
    found.wait_ready()
    return found


def operator_images() -> set[str]:
    """Returns the images of the operator's pods."""
    which = f"--selector=app.kubernetes.io/name={RELEASE}"
    return set(operator_kubectl("get", "pods", which, "-o", "jsonpath={.items[*].spec.containers[0].image}").split())


def engine_images(namespace: Namespace) -> set[str]:
    """Returns the images of the members of the lakebase and of its branch. Running poolers keep their image."""
    pods = namespace.listed("pods", "app.kubernetes.io/component in (safekeeper,pageserver,compute)")
    return {cast("list[dict[str, str]]", pod["spec"]["containers"])[0]["image"] for pod in pods}


def upgrade() -> None:
    """Runs the commands of the manual."""
    kubectl("apply", "--filename", str(TOP / "crds"))
    images = ("--set", f"images.operator={_OPERATOR_IMAGE}", "--set", f"images.engine={ENGINE_IMAGE}")
    helm(
        "upgrade",
        RELEASE,
        str(CHART),
        "--namespace",
        NAMESPACE,
        "--reset-then-reuse-values",
        "--wait",
        *images,
        seconds=320,
    )
    wait_operator()


@pytest.mark.promise("An upgrade from the last release on Kubernetes loses no commit and fails no pooled client")
def test_upgrade_under_load_keeps_commits_clients_branch_slot_and_backup(lakebase: Lakebase) -> None:
    """Old and new members work together while they restart one by one, and today's open what the release has stored."""
    namespace, client = lakebase.namespace, pooled_client(lakebase)
    branch = Branch(lakebase, "trial").apply()
    branch.wait_ready()
    sql(branch, "CREATE TABLE of_the_branch AS SELECT generate_series(1, 1000) AS id")
    sql(lakebase, "SELECT pg_create_logical_replication_slot('kept', 'test_decoding')")
    to = cast("Document", example_field("backup.yaml", "backup"))["to"]
    verify = {"sql": "SELECT count(*) = 100000 FROM pgbench_accounts"}
    lakebase.change(backup={"to": to, "schedule": "0 0 29 2 *", "prove": "never", "verify": verify})
    namespace.kubectl("wait", "lakebase/demo", "--for=condition=BackedUp", "--timeout=240s", seconds=260)
    lakebase.wait_ready()
    assert engine_images(namespace) == {f"lakebase/engine:{RELEASED}"}

    with unnoticed(lakebase, client):
        upgrade()
        wait_for(
            "all members have today's image",
            lambda: engine_images(namespace) == {ENGINE_IMAGE},
            _ROLLOUT_SECONDS,
            lambda: str(lakebase.status()),
        )
        lakebase.wait_ready()
        branch.wait_ready()

    assert operator_images() == {_OPERATOR_IMAGE}
    assert sql(branch, "SELECT count(*) FROM of_the_branch").strip() == "1000"
    inserts = "pg_logical_slot_get_changes('kept', NULL, NULL) WHERE data LIKE 'table public.pgbench_history: INSERT%'"
    assert sql(lakebase, f"SELECT count(*) FROM {inserts}") == sql(lakebase, "SELECT count(*) FROM pgbench_history")
    # This backup reuses the layers that the release has copied, and its verification reads them all.
    assert "verified" in lakebase.command("backup", "--prove")
