"""`kubectl lakebase drill` against a real cluster."""

import json
import subprocess

import pytest

from lakebase_testing.kubernetes import READY_SECONDS, Lakebase, run, sql
from lakebase_testing.kubernetes_branch import Branch, typed_status


def branches(lakebase: Lakebase) -> str:
    """Returns the Branch resources of the namespace."""
    return lakebase.namespace.kubectl("get", Branch.resource, "-o", "name")


@pytest.mark.promise("On Kubernetes, a drill stops no pod of the lakebase, and notices a lost commit")
def test_drill_passes_and_stops_no_pod_of_the_lakebase(lakebase: Lakebase) -> None:
    """The bucket is checked from the branch's page server, and the disks are read through the API server."""
    before = lakebase.pods(), typed_status(lakebase).term
    command = ["kubectl-lakebase", "drill", lakebase.name, "-n", lakebase.namespace.name, "--seconds=2", "--json"]

    report = json.loads(shown := run(*command, seconds=2 * READY_SECONDS))

    print(shown)
    assert [fault["kind"] for fault in report["faults"]] == ["kill", "fence"]
    assert report["acknowledgedCommits"] > 40
    assert (report["acknowledgedCommitsLost"], report["conditionalWrites"], report["notMeasured"]) == (0, True, [])
    measured = [each["compute"] for each in report["caches"] if each["readMs"] > 0]
    assert measured == [grant.name for grant in typed_status(lakebase).computes]
    assert (lakebase.pods(), typed_status(lakebase).term) == before
    assert branches(lakebase) == ""


@pytest.mark.promise("On Kubernetes, a drill stops no pod of the lakebase, and notices a lost commit")
def test_drill_fails_on_a_lost_commit(lakebase: Lakebase) -> None:
    """The test deletes the first row, well before the kill."""
    with lakebase.spawn("drill", "--seconds=8", output=subprocess.PIPE) as drill:
        assert drill.stderr is not None
        branch = Branch(lakebase, drill.stderr.readline().partition(";")[0].split()[-1])
        assert any("clients write" in line for line in drill.stderr)
        row = sql(branch, "DELETE FROM lakebase_drill.commits WHERE ctid = '(0,1)' RETURNING id").strip()
        shown, said = drill.communicate(timeout=READY_SECONDS)

    print(shown)
    assert drill.returncode == 1, said
    assert "acknowledged commits lost: 1 of " in shown
    assert f"missing test row has the id {row}" in said
    assert branches(lakebase) == ""
