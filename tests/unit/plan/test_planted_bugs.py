"""Bugs that are planted in the planner: the model check must find each of them, or it would not find real ones.

A planted bug replaces one decision of the planner; the rest of the planner and the simulated world stay the same.
The bugs that take many walks to find are marked `soak`.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

import pytest

from control_plane.scenes import ready, status_of
from control_plane.violation import Violation
from control_plane.walk import BRANCHES, EVERYTHING, FAILOVERS, RESHARDING, SURROUNDINGS, WINDOWS, Mix, walk
from control_plane.world import Planner, World
from lakebase_operator.api.branch_status import KeptState
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import ClusterStatus, Configuration, FailoverPhase, ReshardPhase, RestoreState
from lakebase_operator.plan import checks
from lakebase_operator.plan import planner as cluster
from lakebase_operator.plan.branch import bootstrap, rebuild_status, rollout, shard_maps
from lakebase_operator.plan.branch.shard_maps import newest_map
from lakebase_operator.plan.branch_model import BranchList
from lakebase_operator.plan.checks import grants_of
from lakebase_operator.plan.cluster import branch_lifecycle, branch_list, membership
from lakebase_operator.plan.core.computes import is_cordoned
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log, all_members
from lakebase_operator.plan.model import (
    Applied,
    Fence,
    FenceReply,
    Observed,
    Outcome,
    Plan,
    Result,
    Stored,
    WriteStatus,
)
from lakebase_operator.plan.operations.failover import decision as writer
from lakebase_operator.plan.operations.failover import detection
from lakebase_operator.plan.operations.failover import phases as failover
from lakebase_operator.plan.operations.maintenance import phases as maintenance
from lakebase_operator.plan.operations.reshard import phases as resharding
from lakebase_operator.plan.operations.restore import kept_states
from lakebase_operator.plan.operations.restore import requests as restore_requests
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ObservedMigrations, StoredShardMap

WALKS_MAX = 300
"""Most bugs below are found within one or two dozen walks; the real planner passes all of them (`test_model_check.py`)."""


def found(planner: Planner, heal: Callable[[World], None] = World.heal, mix: Mix = FAILOVERS) -> str:
    """The violation that the model check finds with this planner."""
    for seed in range(WALKS_MAX):
        try:
            walk(mix, seed, planner, heal)
        except Violation as violation:
            print(f"found by {violation}")
            return str(violation)
    raise AssertionError(f"{WALKS_MAX} walks did not find it")


def acts_with_the_grant(cluster: Declared, observed: Observed) -> Plan:
    """A planner that carries out steps in the same plan as the grant that would permit them."""
    decided = plan(cluster, observed)
    write = next((step for step in decided.steps if isinstance(step, WriteStatus)), None)
    before = observed.stored.status if observed.stored else ClusterStatus()
    if write is None or grants_of(write.status) == grants_of(before):
        return decided
    ahead = plan(cluster, replace(observed, stored=Stored(write.status, "ahead"), outcomes=()))
    return replace(
        decided, steps=(*decided.steps, *(step for step in ahead.steps if not isinstance(step, WriteStatus)))
    )


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.long
def test_grant_after_act_is_found() -> None:
    """Two operators may grant the same term, or one may die before its status is written: then the steps had no grant."""
    assert "granted" in found(acts_with_the_grant)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_a_stop_without_object_storage_is_found() -> None:
    """The planner takes every question to object storage for answered."""

    def trusting(cluster: Declared, observed: Observed) -> Plan:
        return plan(cluster, replace(observed, store_answered_for=observed.status.awaits_store_for or ""))

    assert "while object storage is away" in found(trusting, mix=SURROUNDINGS)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_a_restore_that_does_not_wait_for_the_migrations_is_found() -> None:
    """The planner takes a missing answer for an empty one."""

    def hasty(cluster: Declared, observed: Observed) -> Plan:
        return plan(cluster, replace(observed, migrations=ObservedMigrations(observed.migrations.found or ())))

    assert "breaks a migration" in found(hasty, mix=SURROUNDINGS)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
def test_a_rollout_outside_the_window_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The planner takes the window for open."""

    def nothing(_: Draft) -> tuple[str, str]:
        return "", ""

    monkeypatch.setattr(maintenance, "_obstacle", nothing)
    assert "outside the window" in found(plan, mix=WINDOWS)


def forgets_to_fence(cluster: Declared, observed: Observed) -> Plan:
    """A planner that takes the safekeepers' status for answers to a fence that it never sent."""
    failover_state = observed.stored.status.failover if observed.stored else None
    identity = observed.stored.status.identity if observed.stored else None
    if failover_state is not None and failover_state.phase is FailoverPhase.FENCE and identity is not None:
        made_up = tuple(
            Applied(
                Fence(name, identity, failover_state.term, failover_state.writer),
                Outcome(Result.DONE, answer=FenceReply(log.flush_lsn, log.term - 1, log.attempt, 1, 0)),
            )
            for name, heard in observed.safekeepers.items()
            if heard.now is not None
            for log in heard.now.logs
        )
        observed = replace(observed, outcomes=made_up)
    decided = plan(cluster, observed)
    return replace(decided, steps=tuple(step for step in decided.steps if not isinstance(step, Fence)))


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
def test_a_forgotten_fence_is_found() -> None:
    """The old writer could continue, and no majority would elect the new one."""
    assert "no majority is fenced" in found(forgets_to_fence)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_promotion_before_the_end_of_the_log_is_known_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A single acceptor's answer does not show what the others have: an acknowledged commit may be after its end."""

    def any_answer(configuration: object, disks: object) -> bool:
        del configuration
        return bool(disks)

    monkeypatch.setattr(failover, "is_majority", any_answer)

    violation = found(plan)

    assert "below acknowledged commits" in violation or "no majority is fenced" in violation


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_a_fence_that_waits_for_all_safekeepers_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A majority is enough: a safekeeper that stays down would block every failover."""

    def all_answers(configuration: Configuration, disks: Iterable[str]) -> bool:
        return {member.disk for member in all_members(configuration)} <= set(disks)

    monkeypatch.setattr(failover, "is_majority", all_answers)

    assert "does not end" in found(plan, World.heal_barely)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_acting_on_one_signal_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients may still write through an agent that only the operator does not reach."""
    monkeypatch.setattr(detection, "SOURCES_NEEDED", 1)

    violation = found(plan)

    # Or lost calls take the term from each new writer before its election.
    assert "but was well" in violation or "does not end" in violation


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_an_end_that_is_not_proven_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The new writer would not wait for the old one's read lease, so both could answer the same query differently."""

    def believed(draft: object, name: str) -> bool:
        del draft, name
        return True

    monkeypatch.setattr(failover, "has_ended", believed)

    assert "may answer reads" in found(plan)


def nothing_adopted(draft: object, log: object) -> bool:
    """Does not take over the terms of the safekeepers."""
    del draft, log
    return False


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_terms_of_a_restored_status_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A status from an old backup has lower terms than the safekeepers; with this status alone, the operator would grant a term
    twice.
    """

    def of_the_status(stored_term: int, acceptors_term: int) -> int:
        del acceptors_term
        return stored_term

    monkeypatch.setattr(rebuild_status, "_adopt_term", nothing_adopted)
    monkeypatch.setattr("lakebase_operator.plan.branch.terms.known_term", of_the_status)

    found(plan)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
def test_granting_an_outdated_term_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """No majority would elect the target in this term. A late call of the same change is harmless, and must be accepted."""
    world = ready()
    monkeypatch.setattr(rebuild_status, "_adopt_term", nothing_adopted)

    def lose(name: str) -> None:
        world.agents[name].kill(world.now)
        world.members.held.add(name)

    lose("demo-0")
    while (change := status_of(world).failover) is None or change.phase is not FailoverPhase.PROMOTE:
        world.round(world.operators[0])
        world.tick()
    backup = status_of(world)
    lose(change.target)
    world.settle()
    world.members.held.clear()
    world.agents[change.target].start(world.now)
    world.host.stored = Stored(backup, "from a backup")

    with pytest.raises(Violation, match=f"term {change.term} is given to {change.target}, but another writer has term"):
        world.settle()


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_reporting_a_fence_too_early_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """After the grant, the old writer continues until a majority of the safekeepers has accepted the fence."""

    def believed(log: Log, term: int, writer: str) -> bool:
        del log, term, writer
        return True

    monkeypatch.setattr(Log, "is_fenced", believed)

    assert "the status says that nobody does" in found(plan)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_moving_to_a_cordoned_machine_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """If all nodes are cordoned, the primary would move from one to the next for ever."""

    def only_the_present_one(draft: Draft, name: str) -> bool:
        return name == draft.stored.primary and is_cordoned(draft, name)

    monkeypatch.setattr(writer, "is_cordoned", only_the_present_one)

    assert "does not end" in found(plan)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_removing_parents_before_computes_have_the_new_map_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A primary that the operator cannot reach would be left without its pages."""

    def no_reader(draft: object, change: object) -> str:
        del draft, change
        return ""

    monkeypatch.setattr(resharding, "_needs_parents", no_reader)

    assert "reads from it" in found(plan, mix=RESHARDING)


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_retiring_heirs_before_giving_up_is_stored_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A late switch may still win, and then these heirs are the shards that serve."""

    def is_unwanted(status: ClusterStatus, shard: int) -> bool:
        change = status.resharding
        unwanted = change.joining if change is not None and change.phase is ReshardPhase.GIVE_UP else ()
        return shard_maps.is_retired(status, shard) or any(heir.shard == shard for heir in unwanted)

    for module in (resharding, checks):
        monkeypatch.setattr(module, "is_retired", is_unwanted)

    violation = found(plan, mix=RESHARDING)

    assert "the stored map needs it" in violation or "which is not retired" in violation


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_shards_of_the_status_alone_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a lost status, the shards of the import would be back, although they are retired."""

    def unless_outdated(draft: Draft) -> StoredShardMap | None:
        newest = newest_map(draft)
        return newest if newest is not None and newest.version <= draft.stored.stored_map_version + 1 else None

    for module in (bootstrap, resharding, shard_maps):
        monkeypatch.setattr(module, "newest_map", unless_outdated)

    assert "does not end" in found(plan, mix=RESHARDING)


def opens_before_the_fence(patch: pytest.MonkeyPatch) -> None:
    """Takes the old log for fenced."""

    def take_for_fenced(draft: Draft, state: KeptState, _: BranchList | None) -> KeptState:
        return state.model_copy(update={"end_of_log": format_lsn(kept_states.log_of(draft, state.branch).commit_lsn)})

    patch.setattr(kept_states, "_fence", take_for_fenced)


def branches_behind_the_last_commit(patch: pytest.MonkeyPatch) -> None:
    """Takes an earlier position for now."""

    def position(_: Draft, log: Log) -> Lsn:
        return Lsn(max(1000, log.commit_lsn - 10))

    patch.setattr(branch_lifecycle, "committed_now", position)


def never_seals(patch: pytest.MonkeyPatch) -> None:
    """Starts a branch with the declared access rules."""
    patch.setattr(rollout, "is_sealed", never)


def opens_a_branch_at_once(patch: pytest.MonkeyPatch) -> None:
    """Opens a branch's endpoints with its first primary."""

    def has_clients(draft: Draft) -> bool:
        return draft.observed.host is not None or real(draft)

    real: Callable[[Draft], bool] = vars(Draft)["has_clients"].fget
    patch.setattr(Draft, "has_clients", property(has_clients))


def removes_safekeepers_of_other_logs(patch: pytest.MonkeyPatch) -> None:
    """Looks at the lakebase's log only."""
    patch.setattr(membership, "_may_vote_elsewhere", never)


def takes_kept_states_for_leftovers(patch: pytest.MonkeyPatch) -> None:
    """Does not see that a state has served."""

    def without_times(draft: Draft) -> BranchList | None:
        found = branch_list.current_list(draft)
        return found and replace(found, branches=tuple(replace(it, expires_ms=0) for it in found.branches))

    patch.setattr(kept_states, "current_list", without_times)


def reuses_shard_numbers(patch: pytest.MonkeyPatch) -> None:
    """Numbers a restored state's shards from 0."""

    def from_zero(**fields: object) -> RestoreState:
        return RestoreState.model_construct(None, **{**fields, "first_shard": 0})

    patch.setattr(restore_requests, "RestoreState", from_zero)
    patch.setattr(cluster, "has_name_conflict", never)
    patch.setattr("lakebase_operator.plan.operations.restore.phases.has_name_conflict", never)


def repeats_a_restore_from_a_backup(patch: pytest.MonkeyPatch) -> None:
    """Goes on with whatever restore a status has."""
    patch.setattr(cluster, "drop_outdated_restore", never)


def leaves_logs_behind(patch: pytest.MonkeyPatch) -> None:
    """Removes neither the logs nor the members of a left state."""
    patch.setattr(branch_lifecycle, "remove_remains", never)


def takes_no_backup_after_a_restore(patch: pytest.MonkeyPatch) -> None:
    """Leaves the rejected state as the newest backup."""

    def unchanged(state: object, *_: object) -> object:
        return state

    patch.setattr("lakebase_operator.plan.operations.backup.runs._of_branch", unchanged)


def never(*_: object) -> bool:
    """Replaces a function that asks or does something."""
    return False


LOST_STATUSES = Mix(BRANCHES.spec, {"rounds": 4, "whole restore": 3, "reset status": 1})
NEW_SAFEKEEPERS = Mix(BRANCHES.spec, {**BRANCHES.always, "declare branch": 6, "whole restore": 3, "declare": 8})
"""These two reach in a few walks what takes `BRANCHES` dozens."""

BUGS: list[tuple[Callable[[pytest.MonkeyPatch], None], Mix, str]] = [
    (opens_before_the_fence, BRANCHES, "below acknowledged commits|clients have left"),
    (branches_behind_the_last_commit, BRANCHES, "lacks commits that were acknowledged"),
    (never_seals, BRANCHES, "admits clients before"),
    (opens_a_branch_at_once, BRANCHES, "open before its statements"),
    (removes_safekeepers_of_other_logs, NEW_SAFEKEEPERS, "is a member of the log"),
    (takes_kept_states_for_leftovers, LOST_STATUSES, "is kept"),
    (reuses_shard_numbers, BRANCHES, "two states have a member|does not end"),
    (repeats_a_restore_from_a_backup, LOST_STATUSES, "changes the main branch twice|clients have left"),
    (takes_no_backup_after_a_restore, EVERYTHING, "the newest backup has a state"),
    (leaves_logs_behind, BRANCHES, "does not end"),
]
"""Each bug, the mix that looks for it, and the violation."""


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
@pytest.mark.parametrize(("plant", "mix", "rule"), BUGS, ids=[plant.__name__ for plant, *_ in BUGS])
def test_a_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], mix: Mix, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A model check that misses these would miss real ones."""
    plant(monkeypatch)
    violation = found(plan, mix=mix)
    assert any(text in violation for text in rule.split("|"))


@pytest.mark.promise("The model check of the operator finds bugs that are planted in its planner")
@pytest.mark.soak
def test_the_real_planner_passes_the_same_walks() -> None:
    """Otherwise the simulated world itself might cause the violations above."""
    for seed in range(25):
        walk(FAILOVERS, seed)
    for seed in range(3):
        walk(LOST_STATUSES, seed)
        walk(NEW_SAFEKEEPERS, seed)
