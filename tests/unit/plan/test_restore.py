"""Restores in the world of `tests/control_plane`: what bad input is told, and situations that are rare in walks."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from control_plane.acceptor import Refused
from control_plane.page_service import ShardMaps
from control_plane.scenes import look, serving, until
from control_plane.world import HOUR_MS, World
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.status import ClusterStatus, FailoverCause, ReshardPhase, RestorePhase
from lakebase_operator.plan.client_model import ActivityReport
from lakebase_operator.plan.cluster import left_moments
from lakebase_operator.plan.core.computes import highest_commit_lsn_seen
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import observe_log
from lakebase_operator.plan.model import Observed, Plan, Request, RequestKind
from lakebase_operator.plan.operations.restore import phases as restoring
from lakebase_operator.plan.operations.restore import saved_restores as restore_records
from lakebase_operator.plan.operations.restore.step_types import ReadRestores
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, PageServerProgress
from lakebase_operator.resources.site import Role


def ask_for_restore(world: World) -> Request:
    """Asks to go back by one commit."""
    return world.ask(RequestKind.RESTORE, format_lsn(Lsn(world.storage.data[world.storage.list.main].end - 1)))


def reach(world: World, phase: RestorePhase) -> ClusterStatus:
    """Returns the first status in this phase."""
    until(world, lambda: world.host.status.restore is not None and world.host.status.restore.phase is phase)
    return world.host.status


def restore(world: World) -> None:
    """Goes back by one commit."""
    ask_for_restore(world)
    world.converge()


def undo(world: World) -> None:
    """Returns to the state that was left last."""
    world.ask(RequestKind.UNDO)
    world.converge()


def in_a_left_state(world: World, later_ms: int = 0) -> Request:
    """Names a time whose commits a restore has left behind."""
    ask_for_restore(world)
    world.now += 5_000
    left_ms = world.now - 2_000
    world.converge()
    world.now += later_ms
    world.converge()
    return world.ask(RequestKind.RESTORE, format_time(left_ms))


def asked_long_ago(world: World) -> Request:
    """No operator ran when the request was made."""
    world.request = replace(ask_for_restore(world), asked_ms=world.now - HOUR_MS)
    return world.request


def during_another(world: World) -> Request:
    """Asks while a restore is starting its successor."""
    ask_for_restore(world)
    reach(world, RestorePhase.START)
    return ask_for_restore(world)


def while_fenced(world: World) -> Request:
    """Asks together with the fence."""
    world.declare(fenced=True)
    return ask_for_restore(world)


def with_a_lost_status(world: World) -> Request:
    """The operator cannot tell whether the request is new."""
    world.reset_status(world.host, ClusterStatus())
    return ask_for_restore(world)


def before_the_new_log(world: World) -> Request:
    """Names a position that only the left state has. In the engine a restored state's log begins behind a gap."""

    def with_a_gap(cluster: Declared, observed: Observed) -> Plan:
        assert observed.description is not None
        return plan(cluster, replace(observed, description=replace(observed.description, start_lsn=Lsn(at + 50))))

    restore(world)
    at = parse_lsn(world.host.status.restores[0].lsn)
    world.tick(200)
    world.planner = with_a_gap
    return world.ask(RequestKind.RESTORE, format_lsn(Lsn(at + 1)))


BAD_REQUESTS: list[tuple[Callable[[World], Request], str]] = [
    (lambda world: world.ask(RequestKind.PREVIEW, "2030-01-01T00:00:00Z"), "is in the future, it is 2027-01-15T"),
    (lambda world: world.ask(RequestKind.RESTORE, "2027-01-15 08:00"), "has no time zone: add Z for UTC"),
    (lambda world: world.ask(RequestKind.RESTORE, "7/0"), "7/0 is not written yet: the WAL ends at 0/"),
    (lambda world: world.ask(RequestKind.RESTORE, "0/3E8", world.id()), "another restore has taken effect meanwhile"),
    (lambda world: world.ask(RequestKind.UNDO), "no earlier state is kept: a restore can be undone only for"),
    (in_a_left_state, "go back to that state with restore --undo first"),
    (lambda world: in_a_left_state(world, 25 * HOUR_MS), "is not kept any more: name a time up to 2027-01-15T"),
    (before_the_new_log, "Z: go back to that state with restore --undo first"),
    (asked_long_ago, "ask again, and check the clocks"),
    (during_another, "another restore is under way"),
    (while_fenced, "the lakebase is fenced: release it first"),
    (with_a_lost_status, "does not say whether it was done: look at the data before you ask again"),
]


@pytest.mark.parametrize(("ask", "sentence"), BAD_REQUESTS, ids=[sentence[:24] for _, sentence in BAD_REQUESTS])
def test_a_refused_request_says_what_to_do(ask: Callable[[World], Request], sentence: str) -> None:
    """The requester waits for an answer with the id of the request."""
    world = serving()
    request = ask(world)
    until(world, lambda: world.host.status.restore_answer is not None)
    answer = world.host.status.restore_answer
    assert answer is not None
    assert answer.request == request.id
    assert sentence in answer.problem


def refusal_of(world: World, time_ms: int) -> str:
    """Why a restore to this time would be refused; empty if it would not."""
    request = world.ask(RequestKind.PREVIEW, format_time(time_ms))
    until(world, lambda: world.host.status.last_request == request.id)
    answer = world.host.status.restore_answer
    assert answer is not None
    return answer.problem


def a_while(world: World) -> int:
    """Lets clients commit for three seconds, and returns a time in the middle."""
    world.tick(60)
    return world.now - 1000


@pytest.mark.long
@pytest.mark.parametrize("later_ms", [0, 25 * HOUR_MS], ids=["kept", "expired"])
@pytest.mark.parametrize("is_backup", [False, True], ids=["emptied", "from a backup"])
@pytest.mark.parametrize("undos", [0, 1, 2])
def test_a_time_of_a_left_state_is_refused_after_a_lost_status(undos: int, is_backup: bool, later_ms: int) -> None:
    """Regression: only the status knew of such times, so a restore or a branch silently had the rows of an earlier one."""
    world = serving()
    status = world.host.status if is_backup else ClusterStatus()
    target_ms, left_ms = a_while(world), a_while(world)
    world.ask(RequestKind.RESTORE, format_time(target_ms))
    world.converge()
    for _ in range(undos):
        left_ms = a_while(world)
        world.reset_status(world.host, status)
        world.converge()
        undo(world)
    served_ms = a_while(world)
    world.now += later_ms
    world.converge()
    before = refusal_of(world, left_ms)

    world.reset_status(world.host, status)
    branch = world.declare_branch("a", at=format_time(left_ms))
    world.converge()

    assert "belongs to a state that was left" in before
    assert refusal_of(world, left_ms).rpartition("Z")[2] == before.rpartition("Z")[2]
    assert "belongs to a state that was left" in branch.status.summary
    assert refusal_of(world, served_ms) == refusal_of(world, target_ms) == ""


def test_a_status_that_is_lost_during_the_switch_forgets_no_time() -> None:
    """The new state has the record before it becomes the main one."""
    world = serving()
    first, target_ms, left_ms = world.storage.list.main, a_while(world), a_while(world)
    world.ask(RequestKind.RESTORE, format_time(target_ms))
    until(world, lambda: world.storage.list.main != first)
    world.reset_status(world.host, ClusterStatus())
    world.converge()
    assert "belongs to a state that was left" in refusal_of(world, left_ms)


@pytest.mark.long
@pytest.mark.parametrize("answers", [True, False], ids=["read late", "never read"])
@pytest.mark.parametrize("kind", [RequestKind.RESTORE, RequestKind.UNDO])
def test_a_restore_before_the_records_are_read_forgets_no_time(kind: RequestKind, answers: bool) -> None:
    """Regression: they were read from the new state, which lacks the later ones. A broken primary must not stop a restore."""

    def unread(cluster: Declared, observed: Observed) -> Plan:
        return plan(cluster, replace(observed, outcomes=tuple(it for it in observed.outcomes if it.step != read)))

    world = serving()
    target_ms, left_ms = a_while(world), a_while(world)
    world.ask(RequestKind.RESTORE, format_time(target_ms))
    world.converge()
    served_ms = a_while(world)
    restore(world)
    position = format_lsn(Lsn(world.storage.data[world.storage.list.main].end))
    read = ReadRestores(world.host.status.primary)
    world.planner = unread
    world.reset_status(world.host, ClusterStatus())
    until(world, lambda: world.host.status.lacks_restores and bool(world.host.status.kept))

    world.ask(kind, position if kind is RequestKind.RESTORE else "")
    reach(world, RestorePhase.START)
    world.planner = plan if answers else unread
    world.now += 0 if answers else 30_000
    world.converge()

    assert not world.host.status.restores[0].problem
    assert ("a state that was left" if answers else "name an LSN") in refusal_of(world, left_ms)
    assert refusal_of(world, served_ms if answers else a_while(world)) == ""


@pytest.mark.parametrize("was_restored", [True, False])
@pytest.mark.long
def test_a_branch_at_a_time_does_not_wait_for_the_primary_of_a_fenced_lakebase(was_restored: bool) -> None:
    """Regression: with an outdated status it waited for ever."""
    world = serving()
    if was_restored:
        restore(world)
    outdated, time_ms = world.host.status, a_while(world)
    world.declare(fenced=True)
    until(world, lambda: world.host.status.is_fenced)
    world.rounds(5)
    world.reset_status(world.host, outdated)
    branch = world.declare_branch("a", at=format_time(time_ms))
    world.rounds(20)
    assert ("name an LSN" in branch.status.summary) == was_restored


@pytest.mark.long
def test_a_time_before_the_oldest_record_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the times that a restore had left were accepted again once its record was dropped."""
    world = serving()
    for module in (left_moments, restoring, restore_records):
        monkeypatch.setattr(module, "RECORDS_MAX", 1)
    target_ms, left_ms = a_while(world), a_while(world)
    world.ask(RequestKind.RESTORE, format_time(target_ms))
    world.converge()
    for _ in range(2):
        world.ask(RequestKind.RESTORE, format_time(a_while(world)))
        world.converge()
    assert "an earlier one may have left it: name an LSN" in refusal_of(world, left_ms)


def test_the_standstill_lasts_until_connections_come_through() -> None:
    """Regression: it ended when the endpoint was written, seconds before the nodes followed."""
    world = serving()
    ask_for_restore(world)
    until(world, lambda: bool(world.host.status.restores))
    # These probes reach the old primary.
    world.rounds(3)
    world.planner = lambda cluster, seen: plan(cluster, replace(seen, read_write_probe=LastReport[bool](failures=2)))
    world.rounds(1)
    world.tick(80)
    world.rounds(3)
    assert world.host.status.reopening is not None

    world.planner = plan
    world.converge()
    assert 4000 < world.host.status.restores[0].standstill_ms < 5000


@pytest.mark.parametrize(("subscriptions", "age_ms", "is_sealed"), [(0, 0, False), (1, 0, True), (0, 9000, True)])
@pytest.mark.long
def test_an_undo_is_sealed_only_if_subscriptions_may_run(subscriptions: int, age_ms: int, is_sealed: bool) -> None:
    """Regression: every undo restarted its new primary, to end a seal that had held nothing back."""
    world = serving()
    kept = world.storage.list.main
    activities = {world.host.status.primary: LastReport(ActivityReport(1, subscriptions=subscriptions), age_ms=age_ms)}
    world.planner = lambda cluster, observed: plan(cluster, replace(observed, activities=activities))
    restore(world)
    world.ask(RequestKind.UNDO)
    until(world, lambda: any(member.branch == kept for member in world.agents.values()))
    assert {world.members.is_sealed(member.name) for member in world.agents.values() if member.branch == kept} == {
        is_sealed
    }


@pytest.mark.parametrize("parameters", [{}, {"shared_preload_libraries": "pg_cron,timescaledb"}])
@pytest.mark.long
def test_jobs_start_only_after_the_switch(parameters: dict[str, str]) -> None:
    """Regression: a job ran in both states. Without the manifest's libraries, ALTER SYSTEM may still load pg_cron."""
    world = serving(postgres={"parameters": parameters})

    def holds_jobs(branch: str) -> set[bool]:
        files = (world.members.manifests[it.name].files for it in world.agents.values() if it.branch == branch)
        return {"cron.launch_active_jobs" in it["compute.toml"] for it in files}

    for ask in (lambda: ask_for_restore(world), lambda: world.ask(RequestKind.UNDO)):
        ask()
        state = reach(world, RestorePhase.COMMIT).restore
        assert state is not None
        assert (holds_jobs(state.from_branch), holds_jobs(state.branch)) == ({False}, {True})
        until(world, lambda: world.host.status.restore is None)
        assert not world.members.is_sealed(world.host.status.primary)
        world.converge()
        assert holds_jobs(state.branch) == {False}


def without_activity(cluster: Declared, observed: Observed) -> Plan:
    """Plans without knowing whether subscriptions run, so that an undo is sealed."""
    return plan(cluster, replace(observed, activities={}))


@pytest.mark.long
def test_the_end_of_a_seal_is_no_failure_of_the_primary() -> None:
    """Regression: the new pod had no grant, which was recorded as `PrimaryUnreachable`."""
    world = serving(without_activity)
    restore(world)
    world.ask(RequestKind.UNDO)
    until(
        world,
        lambda: any(it and it.successor and it.successor.bootstrap.declared for it in [world.host.status.restore]),
    )
    [sealed] = filter(world.members.is_sealed, world.agents)
    world.agents[sealed].disk = ""
    world.converge()
    assert [it.cause for it in world.host.status.failovers] == [FailoverCause.BOOTSTRAP, FailoverCause.FENCE_RELEASED]


@pytest.mark.long
def test_a_successor_that_never_starts_is_given_up() -> None:
    """The database is as it was, and nothing is left of the successor."""
    world = serving()
    before = world.host.status
    ask_for_restore(world)
    state = reach(world, RestorePhase.START).restore
    assert state is not None
    world.members.broken.add(state.branch)
    observed = look(world)
    late = replace(observed, now_ms=observed.now_ms + 3_600_000)
    loading = replace(late, progress={"demo-ps-1": PageServerProgress(0, is_advancing=True)})
    assert [plan(world.cluster, it).status.restore is None for it in (late, loading)] == [True, False]
    world.converge()
    after = world.host.status
    assert after.restores[0].problem.startswith("the new state was not ready after 10 minutes: ")
    assert (after.identity, after.term, after.primary) == (before.identity, before.term, before.primary)
    assert world.storage.list.removed == (state.branch,)


@pytest.mark.long
@pytest.mark.parametrize("later_ms", [0, HOUR_MS])
@pytest.mark.parametrize("phase", [RestorePhase.START, RestorePhase.COMMIT])
def test_a_backup_from_the_middle_of_an_undone_restore_changes_nothing(phase: RestorePhase, later_ms: int) -> None:
    """Regression: the restore was done once more; or it ran out of time, and its state was removed although it was kept."""
    world = serving()
    ask_for_restore(world)
    backup = reach(world, phase)
    world.converge()
    undo(world)
    listed = world.storage.list
    world.now += later_ms
    world.reset_status(world.host, backup)
    world.converge()
    assert world.storage.list == listed
    assert len(world.host.status.kept) == 1


@pytest.mark.long
def test_a_backup_does_not_shorten_the_time_of_a_kept_state() -> None:
    """Regression: a state that had served again was removed at the time of its first stay."""
    world = serving()
    restore(world)
    backup = world.host.status
    undo(world)
    world.now += 20 * HOUR_MS
    undo(world)
    world.now += 20 * HOUR_MS
    world.reset_status(world.host, backup)
    world.converge()
    assert not world.storage.list.removed


@pytest.mark.long
def test_a_lost_status_takes_no_commit_position_from_another_state() -> None:
    """Regression: the position was beyond the end of the log, so the next failover would have stopped."""
    world = serving()
    world.tick(200)
    restore(world)
    world.ask(RequestKind.UNDO)
    reach(world, RestorePhase.COMMIT)
    world.reset_status(world.host, ClusterStatus())
    world.rounds(1)
    assert parse_lsn(world.host.status.commit_lsn) <= world.storage.data[world.storage.list.main].end
    world.converge()


def test_an_old_report_under_a_reused_name_gives_no_commit_position() -> None:
    """Regression: an operator that had slept through a restore took the old primary's last report for a new replica's."""
    world = serving()
    world.tick(200)
    world.rounds(1, operator=1)
    restore(world)
    world.declare(compute={"replicas": 3})
    world.converge()
    world.host.operators[1].cut_off.add("demo-0")
    world.declare(paused=True)
    world.rounds(2, operator=1)
    assert world.agents["demo-0"].branch == world.storage.list.main
    assert parse_lsn(world.host.status.commit_lsn) <= world.storage.data[world.storage.list.main].end


@pytest.mark.parametrize("role", [Role.COMPUTE, Role.PAGE_SERVER])
@pytest.mark.long
def test_a_removed_member_of_the_left_state_gives_no_commit_position(role: Role) -> None:
    """Regression: a pod outlived the ConfigMap with its labels. Its position came into the status, and no replica reached it."""
    world = serving()
    world.tick(200)
    seen: list[tuple[Declared, Observed]] = []

    def noting(cluster: Declared, observed: Observed) -> Plan:
        seen.append((cluster, observed))
        return plan(cluster, observed)

    world.planner = noting
    restore(world)
    (_, before), (cluster, after) = seen[0], seen[-1]
    name = next(name for name, member in sorted(before.members.items()) if member.role is role)
    reports = "computes" if role is Role.COMPUTE else "page_servers"
    last, far = getattr(before, reports)[name], Lsn(1 << 40)
    ending = replace(
        after,
        members={**after.members, "ending": replace(before.members[name], name="ending", labels={})},
        **{reports: {**getattr(after, reports), "ending": replace(last, report=replace(last.report, commit_lsn=far))}},
    )
    draft = Draft(cluster, ending)
    log = observe_log(draft.observed, draft.stored.identity, draft.stored.membership)
    assert 0 < highest_commit_lsn_seen(draft, log) < far
    assert "ending" in draft.observed.members, "its removal goes on"


@pytest.mark.long
def test_clients_are_not_switched_to_a_primary_that_cannot_commit_yet() -> None:
    """Regression: after the restart that ends a seal, writes stood still for the rest of the old process's lease."""
    world = serving()
    ask_for_restore(world)
    primary = reach(world, RestorePhase.START).primary

    def without_lease(cluster: Declared, observed: Observed) -> Plan:
        others = {
            name: replace(last, report=last.report and replace(last.report, lease_remaining_ms=0))
            for name, last in observed.computes.items()
            if name != primary
        }
        return plan(cluster, replace(observed, computes={**observed.computes, **others}))

    world.planner = without_lease
    world.rounds(100)
    assert world.host.status.primary == primary

    world.planner = plan
    world.converge()
    assert world.host.status.primary != primary


def test_the_time_for_an_undo_counts_from_the_switch() -> None:
    """Regression: a long phase `commit` used it up."""
    world = serving()
    ask_for_restore(world)
    reach(world, RestorePhase.COMMIT)
    world.now += 25 * HOUR_MS
    world.converge()
    kept = world.host.status.kept[0]
    assert kept.until_ms == kept.left_ms + 24 * HOUR_MS
    assert kept.until_ms - world.storage.list.branches[0].expires_ms <= 60_000


def test_a_restore_whose_state_is_removed_fails() -> None:
    """Regression: the phase `commit` has no time limit, and waited for ever for a page server that could not start."""
    world = serving()
    before = world.host.status
    ask_for_restore(world)
    backup = reach(world, RestorePhase.COMMIT)
    world.request = None
    world.reset_status(world.host, before)
    world.converge()
    world.reset_status(world.host, backup)
    world.converge()
    assert world.host.status.restores[0].problem == "its state was removed from object storage"


def test_a_restore_leaves_the_numbers_of_granted_heirs_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the new state's page server got the name of an heir whose shard map was being stored."""

    def lose(*_: object) -> None:
        raise Refused("unavailable")

    world = serving()
    world.declare(page_servers={"shards": 2})
    until(world, lambda: world.host.status.resharding is not None)
    monkeypatch.setattr(ShardMaps, "step", lose)
    ask_for_restore(world)
    status = reach(world, RestorePhase.BRANCH)
    assert status.resharding is not None
    assert status.resharding.phase is ReshardPhase.BEGIN
    assert status.restore is not None
    assert status.restore.first_shard == 3


@pytest.mark.long
def test_a_kept_state_survives_the_replacement_of_all_safekeepers() -> None:
    """Regression: once no present safekeeper had the kept log, those that had it were removed."""
    world = serving()
    first = world.storage.list.main
    restore(world)
    for name in ("demo-sk-0", "demo-sk-1", "demo-sk-2"):
        world.host.operators[0].cut_off.add(name)
        world.rounds(1)
        world.now += HOUR_MS
        until(world, lambda name=name: all(grant.name != name for grant in world.host.status.safekeepers))
        world.heal()
        world.converge()
    undo(world)
    assert world.storage.list.main == first
    assert list(world.safekeepers) == ["demo-sk-3", "demo-sk-4", "demo-sk-5"]


@pytest.mark.long
def test_an_undo_starts_the_kept_state_sealed() -> None:
    """Regression: its subscriptions ran at once, and took changes from slots that the present state was using."""
    world = serving(without_activity)
    kept = world.storage.list.main
    restore(world)
    world.ask(RequestKind.UNDO)
    until(world, lambda: any(member.branch == kept for member in world.agents.values()))
    assert {world.members.is_sealed(member.name) for member in world.agents.values() if member.branch == kept} == {True}
    world.converge()
    assert world.storage.list.main == kept


@pytest.mark.parametrize("at", ["", "0/3E9"], ids=["now", "a position"])
@pytest.mark.parametrize("phase", list(RestorePhase))
@pytest.mark.long
def test_a_branch_that_waited_for_a_restore_is_refused(phase: RestorePhase, at: str) -> None:
    """Regression: it was made of the restored state, and lacked commits that were acknowledged before its declaration."""
    world = serving()
    ask_for_restore(world)
    reach(world, phase)
    branch = world.declare_branch("a", at=at)
    world.converge()
    assert branch.status.summary.startswith("Refused: demo was restored before the branch was made")


@pytest.mark.long
@pytest.mark.parametrize("at", ["", "0/3E9"], ids=["now", "a position"])
@pytest.mark.parametrize("is_backup", [False, True])
def test_a_branch_that_waited_for_a_restore_is_refused_after_a_lost_status(is_backup: bool, at: str) -> None:
    """Regression: only the status knew which state the branch was declared in."""
    world = serving()
    status = world.host.status if is_backup else ClusterStatus()
    ask_for_restore(world)
    reach(world, RestorePhase.START)
    branch = world.declare_branch("a", at=at)
    reach(world, RestorePhase.FENCE)
    world.reset_status(world.host, status)
    until(world, lambda: branch.status.phase in ("Refused", "Ready"))
    assert branch.status.summary.startswith("Refused: demo was restored before the branch was made")
    world.now += 30_000
    later = world.declare_branch("b")
    world.converge()
    assert later.status.phase == "Ready"


@pytest.mark.long
def test_a_branch_at_a_time_is_made_after_a_restore() -> None:
    """A time before the restore's target means the same in both states."""
    world = serving()
    world.tick(40)
    at = format_time(world.now)
    world.tick(40)
    ask_for_restore(world)
    reach(world, RestorePhase.START)
    branch = world.declare_branch("a", at=at)
    world.converge()
    assert branch.status.phase == "Ready"
