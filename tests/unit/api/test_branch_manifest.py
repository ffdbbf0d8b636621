"""Reading the manifest of a Branch, and checking a change of it."""

import re

import pytest

from lakebase_operator.api.allowed_changes import check_branch_change
from lakebase_operator.api.branch import BranchSpec
from lakebase_operator.api.manifest import ManifestError, read_cluster, read_manifests

CLUSTER = "{apiVersion: lakebase.dev/v1alpha1, kind: LakebaseCluster, metadata: {name: demo}, spec: {}}\n"


def branch(spec: str = "", name: str = "pr-1") -> str:
    """Returns the text of a Branch of `demo`."""
    return f"{{apiVersion: lakebase.dev/v1alpha1, kind: Branch, metadata: {{name: {name}}}, spec: {{cluster: demo, {spec}}}}}\n"


def test_a_file_may_have_a_lakebase_and_its_branches() -> None:
    """The same file works with `kubectl apply`. A time needs no quotes."""
    text = f"{branch('at: 2026-12-22T08:00:00+01:00')}---\n{CLUSTER}---\n{branch(name='pr-2')}"

    cluster, branches = read_manifests(text, storage_url="file:///objects")

    assert cluster is not None
    assert [(each.metadata.name, each.spec.at) for each in branches] == [
        ("pr-1", "2026-12-22T08:00:00+01:00"),
        ("pr-2", ""),
    ]
    assert read_manifests(branch())[0] is None
    with pytest.raises(ManifestError, match="this is a Branch: name a file that has a LakebaseCluster"):
        read_cluster(branch())


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (branch("at: 2026-12-22 08:00"), "spec.at: '2026-12-22 08:00' has no time zone"),
        (branch("at: 10 minutes ago"), "spec.at: '10 minutes ago': write a time as in"),
        (branch("expiresAfter: 7"), "spec.expiresAfter: 7 is no duration"),
        (branch("onCreateSql: [a]"), "spec.onCreateSql: there is no such field"),
        (branch("onCreateSQL: SELECT 1"), "spec.onCreateSQL: 'SELECT 1': write a list, as in ['SELECT 1']"),
        (branch().replace("Branch", "branch"), "kind: 'branch': write 'Branch'"),
        (branch("parent: pr-1"), "spec.parent: 'pr-1': name another Branch"),
        (branch("parent: demo"), "leave it out for the lakebase"),
        (branch(name="demo"), "metadata.name: 'demo' is the name of the lakebase"),
        (f"{branch()}---\n{branch()}", "document 2: metadata.name: 'pr-1' appears twice"),
        (f"{CLUSTER}---\n{CLUSTER}", "2 documents: write exactly one LakebaseCluster"),
    ],
)
def test_a_mistake_names_its_field_and_what_to_write(text: str, problem: str) -> None:
    """The local platform has no API server to say it."""
    with pytest.raises(ManifestError, match=re.escape(problem)):
        read_manifests(text)


def test_what_chooses_the_data_of_a_branch_cannot_change() -> None:
    """The manifest would no longer describe the branch. Statements that have not run yet can be corrected."""
    before = BranchSpec(cluster="demo", at="0/30", on_create_sql=("SELEC 1",))

    def refused(*, is_prepared: bool = True, **changes: object) -> list[str]:
        return check_branch_change(before, before.model_copy(update=changes), is_prepared=is_prepared)

    assert refused(expires_after=1000) == refused(on_create_sql=("SELECT 1",), is_prepared=False) == []
    assert refused(at="", parent="pr-0") == [
        "spec.parent: it says which data the branch has: leave it out, or make another branch",
        "spec.at: it says which data the branch has: write '0/30', or make another branch",
    ]
    assert [line.partition(":")[0] for line in refused(on_create_sql=())] == ["spec.onCreateSQL"]
