"""Branches, their expiry, restore and undo on a real cluster, while a client writes."""

import time
from collections.abc import Mapping
from datetime import UTC, datetime
from itertools import pairwise

import pytest
import yaml

from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import Lakebase, Writer, client_pod, sql, wait_for
from lakebase_testing.kubernetes_branch import Branch, listed_branches, typed_status

_PEOPLE = """
SET ROLE app;
DROP TABLE IF EXISTS customers, payments;
CREATE TABLE customers AS SELECT 7 AS id, 'Ana Silva' AS name, 'ana@silva.test' AS email;
CREATE TABLE payments AS SELECT 7 AS customer, 100 AS cents
"""
_NAMES = "SELECT name FROM customers"


def now_ms() -> int:
    """The Unix time in milliseconds. The nodes of kind share this machine's clock."""
    return time.time_ns() // 1_000_000


def rows(database: Lakebase) -> set[int]:
    """The writer's rows in a lakebase or a branch."""
    return set(map(int, sql(database, "SELECT id FROM written").split()))


def written_between(acknowledged: Mapping[int, int], begin_ms: int, end_ms: int) -> set[int]:
    """The rows that were both sent and acknowledged in this period. A row is sent after the one before is acknowledged."""
    in_order = pairwise(sorted(acknowledged.items()))
    return {row for (_, sent_ms), (row, done_ms) in in_order if begin_ms < sent_ms and done_ms < end_ms}


def as_client(database: Lakebase, query: str) -> str:
    """Runs a query from a pod that has only the login's Secret, through the read-write Service."""
    name, namespace = f"client-of-{database.name}", database.namespace
    # A new Service takes a moment to reach the nodes.
    pod = client_pod(name, f'until psql -qAtX -c "{query}" 2>/dev/null; do sleep 0.5; done', of=database.name)
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    try:
        namespace.kubectl("wait", f"pod/{name}", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s")
        return namespace.kubectl("logs", name).strip()
    finally:
        namespace.kubectl("delete", "pod", name, "--wait=false")


def stored_branches(lakebase: Lakebase) -> set[str]:
    """The UUIDs of the branches that have any object in the bucket."""
    identity = typed_status(lakebase).identity
    assert identity is not None
    top = f"/data/lakebase/demo/{identity.cluster}"
    found = lakebase.namespace.kubectl("exec", "deployment/objectstore", "--", "find", top, "-type", "f")
    return {path.removeprefix(f"{top}/").partition("/")[0] for path in found.split()}


@pytest.mark.promise("An expired Branch loses its members and its data")
def test_branches_have_what_was_acknowledged_and_go_when_they_expire_or_are_deleted(lakebase: Lakebase) -> None:
    """One branch is made by the command, one by examples/branch-anonymous.yaml. Neither changes the lakebase."""
    sql(lakebase, _PEOPLE)
    writer, members = Writer(lakebase), lakebase.pods()
    before = set(writer.acknowledged())

    anonymous = Branch(lakebase, "staging").apply(example_manifest("branch-anonymous.yaml"))
    said = lakebase.command("branch", "--name", "pr-1")
    ready_ms, plain = now_ms(), Branch(lakebase, "pr-1")
    sql(plain, "UPDATE customers SET name = 'changed in the branch'")
    anonymous.wait_phase("Ready", 120)

    assert "branch pr-1 is ready" in said
    assert as_client(anonymous, _NAMES) == "Customer 7"
    assert sql(anonymous, "SELECT count(*) FROM payments").strip() == "0"
    assert sql(lakebase, _NAMES).strip() == "Ana Silva"
    writer.wait_goes_on(len(writer.acknowledged()))
    later = written_between(writer.acknowledged(), ready_ms, now_ms())
    assert later
    assert before <= rows(plain)
    assert not later & rows(plain)
    assert listed_branches(lakebase) == {"pr-1": "Made", "staging": "Made"}
    made = {entry.branch for entry in typed_status(lakebase).branches}
    assert made <= stored_branches(lakebase)

    anonymous.change(expiresAfter="1s")
    lakebase.command("branch", "--name", "pr-1", "--delete")

    anonymous.wait_phase("Expired")
    wait_for("their members are gone", lambda: not anonymous.pods() and not plain.objects(), 120)
    wait_for("their objects are gone from the bucket", lambda: not made & stored_branches(lakebase), 120)
    assert listed_branches(lakebase) == {"staging": "Expired"}
    anonymous.delete()
    assert lakebase.pods() == members
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a restore and its undo under load keep every acknowledged row")
def test_after_a_restore_and_its_undo_every_acknowledged_row_is_where_the_record_says(lakebase: Lakebase) -> None:
    """The client keeps its address and its password throughout."""
    sql(lakebase, _PEOPLE)
    writer, target_ms = Writer(lakebase), now_ms()
    sql(lakebase, "DELETE FROM customers")
    writer.wait_goes_on(len(writer.acknowledged()))
    target = datetime.fromtimestamp(target_ms / 1000, UTC).isoformat(timespec="milliseconds")

    lakebase.command("restore", "--to", target, "--yes")

    restore = typed_status(lakebase).restores[0]
    writer.wait_goes_on(len(writer.acknowledged()))
    so_far = writer.acknowledged()
    restored = rows(lakebase)
    kept = written_between(so_far, 0, target_ms)
    left = written_between(so_far, target_ms, restore.left_ms)
    new = written_between(so_far, restore.finished_ms, now_ms())
    assert min(map(len, (kept, left, new))) > 0
    assert kept | new <= restored
    assert not left & restored
    assert sql(lakebase, _NAMES).strip() == "Ana Silva"

    lakebase.command("restore", "--undo", "--yes")

    undo = typed_status(lakebase).restores[0]
    writer.wait_goes_on(len(writer.acknowledged()))
    newest = written_between(writer.acknowledged(), undo.finished_ms, now_ms())
    writer.stop()
    back = rows(lakebase)
    assert (undo.branch, undo.from_branch) == (restore.from_branch, restore.branch)
    assert newest
    assert kept | left | newest <= back
    assert not new & back
    assert so_far.keys() <= restored | back
    assert sql(lakebase, _NAMES).strip() == ""
    lakebase.wait_ready()
    granted = typed_status(lakebase)
    wait_for("the left states' computes are gone", lambda: len(lakebase.pods("compute")) == len(granted.computes), 120)
