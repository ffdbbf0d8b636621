"""Branches in the world of `tests/control_plane`: what bad input is told, and situations that are rare in walks."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from control_plane.acceptor import Refused
from control_plane.loop import Loop
from control_plane.scenes import serving, until
from control_plane.world import HOUR_MS, World
from lakebase_operator.api.branch import BranchPageServers
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Observed, Plan
from lakebase_operator.plan.planner import plan


def fill_a_disk(world: World) -> None:
    """One safekeeper has no space left."""
    world.safekeepers["demo-sk-1"].is_full = True


def leave_unclaimed(world: World) -> None:
    """The manifest of a branch `a` goes together with the status."""
    world.declare_branch("a")
    world.converge()
    world.delete_branch("a")
    world.reset_status(world.host, ClusterStatus())
    world.converge()


def fence_under_load(world: World) -> None:
    """The last commit is acknowledged, and the safekeepers have not heard of that."""
    world.declare(fenced=True)
    until(world, lambda: world.host.status.holds("Fenced"))
    for acceptor in world.members.acceptors(world.storage.list.main):
        acceptor.commit -= 1


@pytest.mark.parametrize(
    ("before", "at", "sentence"),
    [
        (None, "2030-01-01T00:00:00Z", "2030-01-01T00:00:00Z is in the future, it is 2027-01-15T08:00:"),
        (None, "7/0", "7/0 is not written yet: the WAL ends at 0/"),
        (None, "0/1", "before_history"),
        (fill_a_disk, "", "the disk of demo-sk-1 has no room for the WAL of another branch: make space, and try again"),
        (leave_unclaimed, "", "unclaimed branch a: choose another name, or take it up with spec.id: 0000"),
        (fence_under_load, "", "only a primary can confirm: release it first, or make the branch at 0/"),
    ],
)
def test_a_refused_branch_says_what_to_do_and_leaves_nothing(
    before: Callable[[World], None] | None, at: str, sentence: str
) -> None:
    """Settling checks that no member, log or object is left."""
    world = serving()
    if before is not None:
        before(world)
    branch = world.declare_branch("a", at=at)
    until(world, lambda: branch.status.phase == "Refused")
    assert sentence in branch.status.summary
    world.heal()
    world.converge()
    assert world.storage.list.get(branch.declared.branch) is None


def test_a_branch_waits_for_a_newer_engine() -> None:
    """An older safekeeper would admit the branch's members to every log."""

    def with_older_engine(cluster: Declared, observed: Observed) -> Plan:
        last = observed.safekeepers["demo-sk-2"]
        assert last.report is not None
        older = replace(last, report=replace(last.report, checks_branches=False))
        return plan(cluster, replace(observed, safekeepers={**observed.safekeepers, "demo-sk-2": older}))

    world = serving()
    world.planner = with_older_engine
    branch = world.declare_branch("a")
    world.rounds(6)
    assert branch.status.waiting == ("branch: waits for a newer engine on demo-sk-2: this one cannot make branches",)
    world.planner = plan
    world.converge()
    assert branch.status.phase == "Ready"


def fail_to_make(world: World, monkeypatch: pytest.MonkeyPatch, word: str) -> Loop:
    """Declares a branch for which the page server always answers with this error code."""

    def refuse(*_: object) -> None:
        raise Refused(word)

    monkeypatch.setattr(world.storage, "make", refuse)
    return world.declare_branch("a")


def test_a_damaged_parent_refuses_the_branch(monkeypatch: pytest.MonkeyPatch) -> None:
    """A branch that stays unmade would hold up the removal of layers, and all later branches."""
    world = serving()
    branch = fail_to_make(world, monkeypatch, "damaged")
    world.converge()
    assert branch.status.phase == "Refused"


def test_a_call_that_keeps_failing_is_shown_and_costs_no_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even another operator changes the text."""
    world = serving()
    branch = fail_to_make(world, monkeypatch, "not_yet")
    world.rounds(8)
    assert branch.status.waiting == ("branch: waits for demo-ps-0, whose last call failed (not_yet): not_yet",)
    stored = world.host.stored
    world.host.operators[0].crash()
    world.rounds(8)
    assert world.host.stored == stored


def test_the_lakebase_learns_that_a_parent_has_refused_a_branch() -> None:
    """Regression: the tree showed such a branch as waiting for ever."""
    world = serving()
    world.declare_branch("a")
    world.declare_branch("b", parent="a", at="7/0")
    world.converge()
    entry = world.host.status.branches[1]
    assert entry.state is BranchState.REFUSED
    assert "7/0 is not written yet" in entry.problem


@pytest.mark.long
def test_a_branch_outlives_a_parent_that_is_deleted_before_the_lakebase_saw_it_made() -> None:
    """Regression: the lakebase's last list had the branch as not made, and its data was removed while it served."""
    world = serving()
    world.declare_branch("a")
    world.converge()
    child = world.declare_branch("b", parent="a")
    until(world, lambda: world.storage.list.get(child.declared.branch) is not None)
    made = world.storage.list
    unmade = replace(made, branches=(*made.branches[:-1], replace(made.branches[-1], is_made=False)))
    world.host.operators[0].branch_list = unmade
    for _ in range(30):
        for loop in world.branches.values():
            world.round(loop.operators[0])
        world.tick()
    assert child.status.phase == "Ready"
    world.delete_branch("a")
    world.converge()
    assert child.status.phase == "Ready"


@pytest.mark.long
def test_a_branch_takes_nothing_from_the_members_of_an_earlier_one() -> None:
    """Regression: pods of a deleted Branch that were still ending gave the new one their shard map."""
    world = serving()
    earlier = world.declare_branch("a")
    world.converge()
    assert earlier.manifest is not None
    spec = earlier.manifest.spec.model_copy(update={"page_servers": BranchPageServers(shards=2)})
    earlier.manifest = earlier.manifest.model_copy(update={"spec": spec})
    world.converge()
    world.delete_branch("a", keeps_members=True)
    branch = world.declare_branch("a")
    world.converge()
    assert branch.status.stored_map_version == 0


@pytest.mark.long
def test_a_branch_that_is_two_replacements_behind_catches_up() -> None:
    """Regression: it tried to leave out the member that still answered, and waited for ever for a quorum without that one."""
    world = serving()
    branch = world.declare_branch("a")
    world.converge()
    world.safekeepers["demo-sk-1"].lose_disk()
    for cut_off in ((), ("demo-sk-0",)):
        world.host.operators[0].cut_off.update(cut_off)
        for count in range(15):
            world.round(world.host.operators[0])
            world.now += HOUR_MS if count == 0 else 0
            world.tick()
    assert [grant.member for grant in world.host.status.safekeepers] == [3, 4, 5]
    world.heal()
    world.converge()
    assert [grant.member for grant in branch.status.safekeepers] == [3, 4, 5]


@pytest.mark.parametrize("is_forgotten", [False, True], ids=["declared", "gone from spec and status"])
@pytest.mark.long
def test_no_branch_has_the_data_from_before_its_parents_statements(is_forgotten: bool) -> None:
    """`onCreateSQL` makes data anonymous, and the parent's history has the moments before it."""
    world = serving()
    world.now += 5_000
    parent = world.declare_branch("a", onCreateSQL=["DELETE FROM secrets"])
    world.converge()
    if is_forgotten:
        assert parent.manifest is not None
        spec = parent.manifest.spec.model_copy(update={"on_create_sql": ()})
        parent.manifest = parent.manifest.model_copy(update={"spec": spec})
        world.reset_status(parent, ClusterStatus())
        world.converge()
    world.now += 5_000
    early = [world.declare_branch("b", parent="a", at="0/3E9")]
    early.append(world.declare_branch("c", parent="a", at=format_time(parent.created_ms)))
    late = world.declare_branch("d", parent="a", at=format_time(world.now))
    world.converge()
    for branch in early:
        assert "the onCreateSQL of a may not have run by then: name a moment from 0/" in branch.status.summary
    assert late.status.phase == "Ready"


@pytest.mark.long
def test_a_branch_from_a_backup_keeps_its_data_when_it_loses_its_status() -> None:
    """Regression: its UUID was only in that status, so the data counted as that of a deleted Branch."""
    world = serving()
    branch = world.declare_branch("a")
    world.converge()
    first = branch.declared.branch
    assert branch.manifest is not None
    metadata = branch.manifest.metadata.model_copy(update={"uid": world.id()})
    branch.manifest = branch.manifest.model_copy(update={"metadata": metadata})
    world.converge()
    world.reset_status(branch, ClusterStatus())
    until(world, lambda: branch.status.phase == "Refused")
    assert f"take it up with spec.id: {first}" in branch.status.summary
    world.delete_branch("a")
    again = world.declare_branch("a", id=first)
    world.converge()
    assert again.status.phase == "Ready"


@pytest.mark.long
def test_an_expired_branch_says_so_and_its_children_stay() -> None:
    """A child names its layers itself, and needs no parent."""
    world = serving()
    parent, child = world.declare_branch("a", expiresAfter="1h"), world.declare_branch("b", parent="a")
    world.converge()
    world.now += HOUR_MS
    world.converge()
    assert parent.status.summary.startswith("Expired: it expired at 2027-01-15T09:00:")
    assert child.status.phase == "Ready"


def test_a_branch_cannot_take_the_data_of_the_lakebase() -> None:
    """Anybody who may declare a Branch chooses `spec.id`."""
    world = serving()
    branch = world.declare_branch("a", id=world.storage.list.main, expiresAfter="1h")
    world.converge()
    assert branch.status.waiting[0].endswith("in object storage, under the name a")
    world.now += HOUR_MS
    world.delete_branch("a")
    world.converge()
    assert not world.storage.list.removed


@pytest.mark.parametrize(
    ("parameters", "is_sealed"),
    [({}, False), ({"shared_preload_libraries": "pg_cron"}, True), ({"cron.launch_active_jobs": "on"}, True)],
)
def test_a_branch_whose_manifest_allows_jobs_starts_sealed(parameters: dict[str, str], *, is_sealed: bool) -> None:
    """Regression: with pg_cron loaded by ALTER SYSTEM, the manifest's setting let the parent's jobs run in the branch."""
    world = serving()
    world.declare_branch("a", postgres={"parameters": parameters})
    until(world, lambda: any(world.members.owners[member.name] == "a" for member in world.agents.values()))
    assert {
        world.members.is_sealed(member.name)
        for member in world.agents.values()
        if world.members.owners[member.name] == "a"
    } == {is_sealed}


def test_a_branch_admits_no_password_until_the_parents_are_removed() -> None:
    """Regression: a branch that needed no seal accepted its parent's passwords on the compute's own port."""
    world = serving()
    world.declare_branch("a")

    def admits_passwords() -> set[bool]:
        names = [it.name for it in world.agents.values() if world.members.owners[it.name] == "a"]
        return {"scram-sha-256" in world.members.manifests[name].files["pg_hba.conf"] for name in names}

    until(world, lambda: bool(admits_passwords()))
    assert admits_passwords() == {False}
    world.converge()
    assert admits_passwords() == {True}


@pytest.mark.parametrize("parent", ["", "a"])
@pytest.mark.long
def test_branches_that_are_declared_at_once_keep_to_the_limit(monkeypatch: pytest.MonkeyPatch, parent: str) -> None:
    """Regression: those that got their positions in one round did not count each other."""
    world = serving()
    monkeypatch.setattr("lakebase_operator.plan.cluster.branch_lifecycle.BRANCHES_MAX", 3)
    world.declare_branch("a")
    world.converge()
    declared = [world.declare_branch(name, parent=parent) for name in "bcde"]
    world.converge()
    assert [branch.status.phase for branch in declared] == ["Ready", "Ready", "Refused", "Refused"]
    assert "at most 3 branches" in declared[-1].status.summary


@pytest.mark.long
def test_children_of_different_parents_keep_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: each parent counted only the branches that it knew to have begun."""
    monkeypatch.setattr("lakebase_operator.plan.cluster.branch_lifecycle.BRANCHES_MAX", 4)
    world = serving()
    world.declare_branch("a")
    world.declare_branch("b")
    world.converge()
    for name, parent in (("c", ""), ("d", "a"), ("e", "b")):
        world.declare_branch(name, parent=parent)
    world.converge()
    assert [branch.status.phase for branch in world.branches.values()] == [*["Ready"] * 4, "Refused"]


@pytest.mark.parametrize(("count", "is_damaged"), [(3, False), (5, False), (3, True), (5, True)])
@pytest.mark.long
def test_safekeeper_that_lost_only_the_log_of_a_branch_joins_it_again(count: int, is_damaged: bool) -> None:
    """Regression: a restore had given the safekeeper a new main log, so the lakebase did not replace it. The branch asked it for
    ever to create the lost or damaged log, which a member must refuse, and lived on with one copy less.
    """
    world = serving(safekeepers={"count": count})
    branch = world.declare_branch("a")
    world.converge()
    assert branch.status.identity is not None
    log = world.safekeepers["demo-sk-2"].acceptor(branch.status.identity.branch)
    log.has_log, log.is_damaged, log.entries, log.configuration = False, is_damaged, [], None

    until(world, lambda: bool(log.entries))
    world.converge()

    assert {it.name for it in branch.status.safekeepers} == {f"demo-sk-{number}" for number in range(count)}
    assert not branch.status.holds("Degraded")


@pytest.mark.long
def test_a_new_log_does_not_wait_for_a_safekeeper_whose_disk_is_broken() -> None:
    """Regression: the safekeeper answered, so the branch waited for it for ever, and kept it from being removed."""
    world = serving()
    world.safekeepers["demo-sk-0"].is_disk_broken = True
    branch = world.declare_branch("a")
    world.converge()
    assert [grant.name for grant in branch.status.safekeepers] == ["demo-sk-1", "demo-sk-2", "demo-sk-3"]
