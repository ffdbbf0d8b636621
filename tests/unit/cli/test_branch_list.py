"""The states of `branch list`, and the names that a refusal suggests."""

import pytest

from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.target import DOWN, BranchUse
from lakebase_operator.cli.values import branch_name
from lakebase_operator.cli.views.branch_list import ListedBranch
from lakebase_operator.view_model import from_status


@pytest.mark.parametrize(
    ("state", "phase", "expected"),
    [
        (BranchState.MADE, "Ready", "running"),
        (BranchState.MADE, "Asleep", "asleep"),
        (BranchState.MADE, DOWN, "down"),
        (BranchState.MADE, "Unavailable", "unavailable"),
        (BranchState.WAITING, "", "starting"),
        (BranchState.EXPIRED, DOWN, "expired"),
        (BranchState.UNCLAIMED, "", "unclaimed"),
    ],
)
def test_the_list_says_whether_a_branch_runs(state: BranchState, phase: str, expected: str) -> None:
    """Programs keep the key `state`, which tells only how far the branch is in storage."""
    [row] = from_status("demo", ClusterStatus(branches=(BranchEntry(name="dev", branch="b", state=state),))).branches

    listed = ListedBranch.of(row, BranchUse(phase, 7)).as_json()

    assert (listed["activity"], listed["state"], listed["diskBytes"]) == (expected, state, 7)


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [
        ("feature/login", "feature-login"),
        ("JIRA-123", "jira-123"),
        ("1234_fix", "b-1234-fix"),
        ("fix-ps", "fixps"),
        ("a" * 39 + "/long", "a" * 39),
    ],
)
def test_a_refused_name_comes_with_a_valid_one(typed: str, suggested: str) -> None:
    """People name a branch as they do in git or in their tracker."""
    with pytest.raises(ValueError, match=f"; try {suggested}$"):
        branch_name(typed)
    assert branch_name(suggested) == suggested
