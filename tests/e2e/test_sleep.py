"""An unused lakebase has no compute. A client wakes it, or is told in bounded time why that failed."""

import json
import shlex
import time
from collections.abc import Callable
from typing import cast

import pytest

from lakebase import kubernetes
from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, run_client, wait_for
from lakebase_testing.kubernetes_branch import Branch
from lakebase_testing.kubernetes_operator import without_operator

Client = Callable[[str], str]

CLIENTS = 100
SENTENCE_SECONDS_MAX = 45
"""The proxy holds a client for 30 s."""
_READ = "psql -AtXc 'SELECT id FROM kept'"


@pytest.fixture(scope="module")
def lakebase(namespace: Namespace) -> Lakebase:
    """Sleeps after the shortest permitted time."""
    compute = {**cast("Document", example_field("sleep.yaml", "compute")), "sleepAfter": "5s"}
    found = Lakebase(namespace, compute=compute, pageServers={"shards": 1})
    namespace.kubectl("wait", "lakebase/demo", "--for=condition=Ready", "--timeout=300s", seconds=320)
    return found


@pytest.fixture(scope="module")
def client(lakebase: Lakebase) -> Client:
    """Has committed one row."""
    found = run_client(lakebase, "visitor", {"PGCONNECT_TIMEOUT": "60", "PGSSLMODE": "require"})
    found("psql -Xc 'CREATE TABLE kept AS SELECT 7 AS id'")
    return found


def wait_asleep(lakebase: Lakebase) -> None:
    """Waits until the computes are gone."""
    wait_for(
        "the lakebase sleeps",
        lambda: lakebase.condition("Asleep").startswith("Unused") and not lakebase.pods("compute"),
        120,
        lambda: json.dumps(lakebase.status(), indent=1),
    )


def refusal(client: Client) -> str:
    """Returns what psql prints when the lakebase does not wake."""
    began_at = time.monotonic()
    said = client(f"! {_READ} 2>&1")
    assert time.monotonic() - began_at < SENTENCE_SECONDS_MAX
    print(said)
    return said


@pytest.mark.promise("On Kubernetes, clients wake a sleeping lakebase, and scaling does not")
def test_a_hundred_connections_wake_one_compute(lakebase: Lakebase, client: Client) -> None:
    """Every client gets its row, from the writer of the next term."""
    wait_asleep(lakebase)
    term = int(str(lakebase.status()["term"]))

    said = client(f"for _ in $(seq {CLIENTS}); do {_READ} 2>&1 & done; wait")

    assert said.splitlines() == ["7"] * CLIENTS
    assert len(lakebase.pods("compute")) == 1
    lakebase.wait_recorded()
    assert cast("Document", lakebase.failovers()[0]["to"])["term"] == term + 1


@pytest.mark.promise("On Kubernetes, clients wake a sleeping lakebase, and scaling does not")
def test_scaling_does_not_wake_and_a_reader_does(lakebase: Lakebase, client: Client) -> None:
    """`kubectl scale` means read replicas, which follow once the primary serves."""
    wait_asleep(lakebase)
    generation = lakebase.status()["observedGeneration"]

    lakebase.namespace.kubectl("scale", "lakebase/demo", "--replicas=1")

    wait_for("the operator has seen it", lambda: lakebase.status()["observedGeneration"] != generation, 30)
    assert "asleep" in lakebase.command("status").lower()
    assert not lakebase.pods("compute")
    row, seconds = client(f"TIMEFORMAT=%R; {{ time PGHOST=demo-ro {_READ}; }} 2>&1").split()
    print(f"first row after {seconds} s")
    assert row == "7"
    lakebase.wait_recorded()
    wait_for("the replica follows", lakebase.replicas, 60)
    lakebase.namespace.kubectl("scale", "lakebase/demo", "--replicas=0")


@pytest.mark.promise("A client that cannot wake a lakebase on Kubernetes is told why")
def test_client_is_told_that_no_operator_answers(lakebase: Lakebase, client: Client) -> None:
    """The next operator takes over the sleeping lakebase, and the plugin's psql wakes it."""
    wait_asleep(lakebase)

    with without_operator():
        assert "operator has not answered" in refusal(client)

    assert lakebase.command("psql", "--", "-Atc", "SELECT id FROM kept", text="").strip() == "7"


@pytest.mark.promise("A client that cannot wake a lakebase on Kubernetes is told why")
@pytest.mark.parametrize(
    ("container", "word"),
    [
        pytest.param({"resources": {"requests": {"cpu": "1000"}}}, "Insufficient cpu", id="full nodes"),
        pytest.param({"image": "lakebase/none-such:1", "imagePullPolicy": "Never"}, "none-such", id="no image"),
    ],
)
def test_client_is_told_why_no_compute_starts(
    lakebase: Lakebase, client: Client, container: Document, word: str
) -> None:
    """Correcting the manifest is enough to finish waking."""
    wait_asleep(lakebase)

    lakebase.change(overlay={"compute": {"spec": {"containers": [{"name": "compute", **container}]}}})

    try:
        assert word in refusal(client)
    finally:
        lakebase.change(overlay=None)
    assert client(_READ) == "7"


@pytest.mark.promise("On Kubernetes, sleeping storage leaves one pod, and every row comes back")
def test_sleeping_storage_leaves_only_one_proxy(lakebase: Lakebase, client: Client) -> None:
    """A branch from Python sleeps in the same way, and its connection string outlives a reset."""
    kubectl = lakebase.namespace.kubectl
    lakebase.change(compute={"storageSleepAfter": "5s"})

    def wait_stopped() -> None:
        def left() -> list[str]:
            found = kubectl("get", "pod,pvc", "-o", "name").split()
            return [it for it in found if "-ps-" in it or it.startswith("pod/demo-sk-")]

        wait_for("page servers and safekeepers are gone", lambda: not left(), 180, lambda: str(left()))

    def is_led_to_proxy(service: str) -> bool:
        uid = kubectl("get", "pod", "demo-door-0", "--ignore-not-found", "-o", "jsonpath={.metadata.uid}")
        return uid != "" and uid in kubectl("get", "endpointslice", service, "-o", "json")

    with kubernetes("demo", namespace=lakebase.namespace.name).branch("deep") as branch:
        in_branch = f"psql -qAtX {shlex.quote(branch.dsn)} -c"
        client(f"{in_branch} 'CREATE TABLE own AS SELECT 8 AS id'")
        wait_stopped()

        assert (list(lakebase.pods()), list(Branch(lakebase, "deep").pods())) == (["demo-door-0"], [])
        claims = kubectl("get", "pvc", "-o", "jsonpath={.items[*].metadata.name}").split()
        assert claims == ["demo-sk-0", "demo-sk-1", "demo-sk-2", "objectstore"]
        kubectl("delete", "pod", "demo-door-0")
        wait_for("the branch follows the new proxy", lambda: is_led_to_proxy("deep-rw"), 120)
        row, seconds = client(f"TIMEFORMAT=%R; {{ time {in_branch} 'TABLE own'; }} 2>&1").split()
        print(f"first row after {seconds} s")
        assert (row, lakebase.pods("compute")) == ("8", {})
        assert "+CREATE TABLE public.own (" in branch.diff()
        branch.reset()
        assert client(f"{in_branch} \"SELECT id, to_regclass('own') FROM kept\"") == "7|"

    wait_stopped()
    row, seconds = client(f"TIMEFORMAT=%R; {{ time {_READ}; }} 2>&1").split()
    print(f"first row after {seconds} s")
    assert row == "7"


@pytest.mark.promise("Sleeping safekeepers start when a node is cordoned, so that their budget holds")
def test_a_cordon_starts_sleeping_safekeepers(lakebase: Lakebase) -> None:
    """Their volumes are local here. Only with pods does the disruption budget hold up the drain of a second node."""
    lakebase.change(compute={"storageSleepAfter": "5s"})
    wait_for("only the proxy is left", lambda: list(lakebase.pods()) == ["demo-door-0"], 180)
    node = str(cast("list[Document]", lakebase.status()["safekeepers"])[0]["sleptOn"])

    lakebase.namespace.kubectl("cordon", node)
    try:
        wait_for("the safekeepers' pods", lambda: len(lakebase.pods("safekeeper")) == 3, 60)
    finally:
        lakebase.namespace.kubectl("uncordon", node)

    wait_for("they stop again", lambda: list(lakebase.pods()) == ["demo-door-0"], 180)
