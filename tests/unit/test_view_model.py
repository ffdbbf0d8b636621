"""The view of a lakebase that the terminal and the web page show."""

import json
from dataclasses import asdict

from pydantic import BaseModel
from rich.console import Console

from control_plane import observations
from control_plane.scenes import look, ready
from lakebase_operator.api.branch_status import BranchEntry, BranchState, RestoreKind, RestoreRecord
from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.cli.views.status import picture
from lakebase_operator.plan.model import Observed
from lakebase_operator.view_model import Member, Moment, from_observed, from_status


def members(moment: Moment) -> dict[str, Member]:
    """Returns the members by name."""
    return {member.name: member for member in moment.members}


def lines(moment: Moment) -> list[str]:
    """Returns the lines that a terminal would show."""
    console = Console(color_system=None, highlight=False, width=200)
    with console.capture() as capture:
        console.print(picture(moment), soft_wrap=True)
    return [line.rstrip() for line in capture.get().splitlines()]


def test_members_keep_their_order_across_a_failover() -> None:
    """Rows must not jump while a user watches a failover."""
    before, after = from_observed(observations.well()), from_observed(observations.changed())

    assert [member.name for member in before.members] == [member.name for member in after.members]
    assert [member.role for member in before.members[:3]] == ["primary", "replica", "replica"]
    assert [member.role for member in after.members[:3]] == ["replica", "primary", "replica"]


def test_no_member_is_shown_as_primary_during_a_failover() -> None:
    """The old primary may be dead, and the new primary does not serve yet."""
    moment = from_observed(observations.changing())

    assert [member.role for member in moment.members[:3]] == ["old primary", "new primary", "replica"]
    assert members(moment)["demo-0"].end == "killed by SIGKILL"
    assert members(moment)["demo-0"].silence == "silent for 1.7 s (refused)"
    assert members(moment)["demo-0"].clients == ""


def test_a_change_under_way_shows_how_long_its_steps_took_so_far() -> None:
    """The running step is included, or the failover would look stalled."""
    change = from_observed(observations.changing()).change

    assert change is not None
    assert change.phase == "promote"
    assert [(step.name, step.milliseconds) for step in change.steps] == [
        ("detect", 1508),
        ("fence", 10),
        ("promote", 180),
    ]
    assert change.total_ms == 1698


def test_steps_are_in_the_order_in_which_they_happen() -> None:
    """The failover record stores the steps in a different order."""
    last = from_observed(observations.changed()).changes[0]

    assert [step.name for step in last.steps] == ["detect", "fence", "promote", "switch"]
    assert (last.total_ms, last.acknowledged_commits_lost) == (1865, 0)


def test_lag_is_measured_against_committed_wal() -> None:
    """A safekeeper that holds uncommitted WAL has a lag of zero, not a negative lag."""
    found = members(from_observed(observations.well()))

    assert found["demo-0"].lag_bytes is None
    assert (found["demo-1"].lag_bytes, found["demo-2"].lag_bytes) == (0, 312)
    assert found["demo-sk-0"].lag_bytes == 0
    assert found["demo-ps-1"].lag_bytes == 41_000


def test_view_contains_no_identities_addresses_or_paths() -> None:
    """The web page has no login, so it must not reveal anything that helps to call the members."""

    def text(observed: Observed) -> str:
        return json.dumps(asdict(from_observed(observed)), default=BaseModel.model_dump)

    observed = look(ready())
    assert observed.stored is not None
    identity = observed.stored.status.identity
    assert identity is not None
    secrets = [identity.cluster, identity.branch, observed.site.object_storage_url, "/tls/", "7001"]
    secrets += [grant.writer for grant in observed.stored.status.computes]

    assert len(observed.members) == 7
    assert all(name in text(observed) for name in observed.members)
    assert [secret for secret in secrets if secret in text(observed)] == []


def test_healthy_conditions_are_not_shown() -> None:
    """The view of a healthy lakebase contains only its members and its history."""
    well = lines(from_observed(observations.well()))
    changing = lines(from_observed(observations.changing()))

    assert well[0].startswith("lakebase demo  Ready  primary demo-0  term 1  committed to 2/5A28D0F8  safekeepers 3/3")
    assert well[1].split() == ["member", "role", "process", "state", "position", "lag"]
    assert len([line for line in well if "=" in line]) == 0
    assert well[-1] == "Bootstrap: demo-0 started as the primary in 631 ms, term 1"
    assert "Available=False FailoverInProgress: term 2 goes to demo-1" in changing
    assert "Progressing=True Failover: phase promote" in changing
    assert "waiting  failover: demo-1 is promoting" in changing


def test_local_and_kubectl_views_agree() -> None:
    """`kubectl lakebase status` has no observation and so lists no members, but all other lines are the same."""
    observed = observations.changing()
    assert observed.stored is not None
    of_local, of_kubectl = lines(from_observed(observed)), lines(from_status("demo", observed.stored.status))

    assert of_kubectl[1:] == [line for line in of_local[1:] if not line.startswith(("member ", "demo-"))]


def test_a_long_list_of_what_waits_is_cut() -> None:
    """A terminal shows only the top of a view that is taller than the window."""
    status = ClusterStatus(
        waiting=tuple(f"member {number}" for number in range(20)),
        conditions=(Condition(type="Ready", status="True", reason="Ready"),),
    )

    assert lines(from_status("demo", status))[-2:] == ["waiting  member 7", "waiting  for 12 more"]


def test_status_shows_history_restore_kept_states_and_the_tree() -> None:
    """`orphan` was made of an earlier `pr-1`, so it is no child of the present one."""
    shown = lines(from_observed(observations.restoring()))
    begin = next(place for place, line in enumerate(shown) if line.startswith("history"))

    assert shown[begin : begin + 9] == [
        "history back to 2025-12-31 12:00:00 UTC, 1.5 GiB in addition to the current data",
        "restore to position 2/50 is under way: starting the members of the new state",
        "kept state 0a1b2c3d: the database as of 2026-01-01 11:00:00 UTC, kept until 2026-01-01 13:00:00 UTC",
        "branch     state    parent  as of                    expires                  in object storage",
        "orphan     Made     pr-1    1/10                     never                    -",
        "pr-1       Made     demo    2026-01-01 11:00:00 UTC  2026-01-01 13:00:00 UTC  12 MiB",
        "  audit    Made     pr-1    2/10                     never                    0 B",
        "    later  Waiting  audit   -                        never                    -",
        "later: audit is not ready",
    ]


def test_members_and_logs_of_other_states_do_not_look_like_trouble() -> None:
    """Their positions belong to other logs, and they start or end as planned."""
    moment, well = from_observed(observations.restoring()), from_observed(observations.well())
    others = [member for member in moment.members if member.of_state]

    assert [(each.name, each.of_state, each.state, each.end + each.silence) for each in others] == [
        ("demo-3", "new", "starts", ""),
        ("demo-ps-9", "old", "is being removed", ""),
    ]
    assert tuple(member for member in moment.members if not member.of_state) == well.members
    assert moment.commit_lsn == well.commit_lsn


def test_branches_that_name_each_other_as_parents_are_shown() -> None:
    """Two manifests can say so, and their author needs to see them."""
    pair = [BranchEntry(name=a, branch=a, parent=b, state=BranchState.WAITING) for a, b in ("xy", "yx")]

    tree = from_status("demo", ClusterStatus(branches=tuple(pair))).branches

    assert [(branch.name, branch.depth) for branch in tree] == [("x", 0), ("y", 1)]


def test_status_says_what_the_last_restore_left_out_or_why_it_failed() -> None:
    """Others than the person who asked need to know that rows are gone."""
    done = RestoreRecord(
        kind=RestoreKind.RESTORE,
        request="r",
        from_branch="a",
        branch="b",
        lsn="0/30",
        lost_after_lsn="0/30",
        end_of_log="0/90",
        standstill_ms=120,
        milliseconds=2100,
        finished_ms=observations.NOW_MS,
    )
    failed = done.model_copy(update={"kind": RestoreKind.UNDO, "problem": "no node"})

    assert lines(from_status("demo", ClusterStatus(restores=(done, failed))))[1:] == [
        "restore to position 0/30, done at 2026-01-01 12:00:00 UTC",
        "  2100 ms, writes were blocked for 120 ms; without the commits after 0/30, up to 0/90",
    ]
    assert lines(from_status("demo", ClusterStatus(restores=(failed, done))))[1:] == [
        "undo to position 0/30 failed at 2026-01-01 12:00:00 UTC, and changed nothing: no node"
    ]
