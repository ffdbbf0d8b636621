"""Changes of the number of page servers: their order, what they wait for, giving up, and a status that is lost meanwhile."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from control_plane.page_service import numbers
from control_plane.scenes import (
    acts,
    cluster,
    conditions,
    look,
    made_once,
    ready,
    silent,
    status_of,
    with_compute,
    with_status,
)
from control_plane.world import World
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus, ReshardPhase
from lakebase_operator.plan.branch.lost_page_servers import TAKEOVER_STEP
from lakebase_operator.plan.model import HASHES, Applied, Observed, Outcome, Plan, PushShardMap, Result
from lakebase_operator.plan.operations.reshard import phases as resharding
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, MapStep
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, PageServerProgress

FORWARD = [phase for phase in ReshardPhase if phase is not ReshardPhase.GIVE_UP]
MIB = 1 << 20


def phase_of(status: ClusterStatus) -> ReshardPhase | None:
    """The phase of the change under way."""
    return status.resharding.phase if status.resharding else None


def run_until(world: World, is_reached: Callable[[ClusterStatus], object]) -> list[Plan]:
    """Runs rounds until the stored status fulfils a condition; returns their plans."""
    plans: list[Plan] = []
    while not is_reached(status_of(world)):
        decided = world.round(world.operators[0])
        world.tick()
        assert decided is not None
        plans.append(decided)
        assert len(plans) < 200, decided.waiting
    return plans


@made_once
def changing(phase: ReshardPhase, count: int = 3) -> World:
    """A lakebase whose change from one page server to `count` has just reached a phase."""
    world = ready()
    world.declare_shards(count)
    run_until(world, lambda status: phase_of(status) is phase)
    return world


def about_to_switch() -> World:
    """A lakebase whose three heirs are ready."""
    world = changing(ReshardPhase.FILL)
    world.round(world.operators[0])
    world.tick()
    assert MapStep.SWITCH in sent(plan(world.cluster, look(world)))
    return world


def sent(decided: Plan) -> set[MapStep]:
    """The steps of the stored map in a plan."""
    return {step.step for step in decided.steps if isinstance(step, ChangeShardMap)}


def with_report(observed: Observed, name: str, **changes: object) -> Observed:
    """The same observation, but with changes to what a page server said."""
    report = observed.page_servers[name].report
    assert report is not None
    changed = LastReport(replace(report, **changes))  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
    return replace(observed, page_servers={**observed.page_servers, name: changed})


def later(observed: Observed, elapsed_ms: int, *, was_stopped: bool = False) -> Observed:
    """The same observation at a later time. was_stopped: all members have only just started."""
    running_ms = 100 if was_stopped else elapsed_ms
    members = {name: replace(member, running_ms=running_ms) for name, member in observed.members.items()}
    return replace(observed, now_ms=observed.now_ms + elapsed_ms, members=members)


def restore(world: World, status: ClusterStatus) -> None:
    """Replaces the stored status, and restarts the operator."""
    world.reset_status(world.host, status)
    world.operators[0].crash()


def test_any_number_follows_any_other_and_no_other_member_restarts() -> None:
    """Shard numbers are never reused, and the ranges are even."""
    world = ready()
    lives = {name: agent.instance for name, agent in world.agents.items()}, dict(world.members.revisions)

    for count, expected in ((3, [1, 2, 3]), (5, [4, 5, 6, 7, 8]), (2, [9, 10]), (1, [11])):
        world.declare_shards(count)
        world.settle()
        shards = status_of(world).shards
        assert [shard.shard for shard in shards] == expected
        assert all(abs(shard.end - shard.begin - HASHES / count) < 1 for shard in shards)

    assert {name: agent.instance for name, agent in world.agents.items()} == lives[0]
    assert lives[1].items() <= world.members.revisions.items()
    assert (status_of(world).term, plan(world.cluster, look(world)).steps) == (1, ())


def test_a_change_takes_few_rounds_and_tells_what_it_does() -> None:
    """No step waits for a timer. Commands wait until `notInForce` is empty, so it must not be empty in between."""
    world = ready()
    world.declare_shards(4)

    plans = run_until(world, lambda status: status.last_resharding)

    assert len(plans) <= 14
    assert list(dict.fromkeys(phase_of(each.status) for each in plans)) == [*FORWARD, None]
    reasons = [event.reason for each in plans for event in each.events]
    assert reasons == ["ReshardingStarted", "ReshardingSwitched", "ReshardingFinished"]
    assert {conditions(each)["Progressing"].reason for each in plans[:-1]} == {"Resharding"}
    assert {each.status.phase for each in plans} == {"Ready"}
    assert all(each.status.not_in_force for each in plans[1:-1])


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"standing": None}, "a newer engine on demo-ps-0"),
        ({"lost_layers": 1}, "demo-ps-0, which has lost data files"),
        ({"generation": 0}, "demo-ps-0 to answer"),
    ],
)
def test_a_change_waits_until_all_page_servers_can_take_part(changes: dict[str, object], text: str) -> None:
    """An older engine would delete layers that its heirs share."""
    decided = plan(cluster(pageServers={"shards": 2}), with_report(look(ready()), "demo-ps-0", **changes))

    assert decided.status.resharding is None
    assert any(line.startswith(f"page servers 1 -> 2: waits for {text}") for line in decided.waiting)


@pytest.mark.parametrize("start", ["steady", "begin", "ready"])
def test_a_change_neither_begins_nor_switches_while_the_writer_changes(start: str) -> None:
    """The next primary needs pages at once. The failover itself goes on, and the change after it."""
    world = {"steady": ready, "begin": lambda: changing(ReshardPhase.BEGIN), "ready": about_to_switch}[start]()
    before, steps = phase_of(status_of(world)), list(world.shard_maps.steps)
    world.declare_shards(3)
    world.agents["demo-0"].kill(world.now)

    plans = run_until(world, lambda status: status.term == 2 and status.failover is None)

    assert all(each.status.failover is not None for each in plans[:-1])
    assert (phase_of(status_of(world)), world.shard_maps.steps) == (before, steps)
    world.settle()
    assert len(status_of(world).shards) == 3


@pytest.mark.parametrize(
    ("changes", "elapsed_ms", "switches"),
    [
        ({"is_ready": False}, 0, False),
        ({"ingested_lsn": Lsn(100 * MIB - MIB)}, 0, True),
        ({"ingested_lsn": Lsn(100 * MIB - 2 * MIB)}, 0, False),
        ({"ingested_lsn": Lsn(100 * MIB - 2 * MIB)}, 11_000, True),
        ({"ingested_lsn": Lsn(100 * MIB - 17 * MIB)}, 11_000, False),
    ],
)
def test_the_switch_waits_until_every_heir_is_warm_and_as_far_as_its_parent(
    changes: dict[str, object], elapsed_ms: int, switches: bool
) -> None:
    """The parent is itself 900 MiB behind the log, which may be the reason for the split."""
    world = about_to_switch()
    observed = later(look(world), elapsed_ms)
    for name in observed.page_servers:
        observed = with_report(observed, name, ingested_lsn=Lsn(100 * MIB), commit_lsn=Lsn(1000 * MIB))

    decided = plan(world.cluster, with_report(observed, "demo-ps-2", **changes))

    assert (MapStep.SWITCH in sent(decided)) is switches


def test_computes_keep_the_parents_until_every_heir_admits_readers() -> None:
    """An heir that crashes at the switch costs no read, and an export is pointed at the shards that object storage names."""
    world = changing(ReshardPhase.SWITCH)
    world.page_servers["demo-ps-2"].running = False
    world.members.held.add("demo-ps-2")

    for _ in range(5):
        world.round(world.operators[0])

    assert {agent.shards for agent in world.agents.values()} == {(0,)}
    assert [grant.shard for grant in status_of(world).serving_shards] == [1, 2, 3]
    world.members.held.clear()
    world.settle()


def test_parents_stay_for_a_silent_compute_and_for_hours_for_other_readers() -> None:
    """A primary that only the operator cannot reach still reads from them, and an export cannot move to the heirs."""
    world = changing(ReshardPhase.DRAIN)
    world.round(world.operators[0])
    observed = look(world)
    read = with_report(observed, "demo-ps-0", readers=1)

    def phase(seen: Observed) -> ReshardPhase | None:
        return phase_of(plan(world.cluster, seen).status)

    assert phase(observed) is ReshardPhase.RETIRE
    assert phase(with_compute(observed, "demo-1", shard_map_version=1, shards=(0,))) is ReshardPhase.DRAIN
    assert phase(silent(later(observed, resharding.READERS_MS_MAX), "demo-0", 60_000)) is ReshardPhase.DRAIN
    assert phase(later(read, resharding.READERS_MS_MAX - 60_000)) is ReshardPhase.DRAIN
    assert phase(later(read, resharding.READERS_MS_MAX)) is ReshardPhase.RETIRE


@pytest.mark.parametrize("phase", [ReshardPhase.BEGIN, ReshardPhase.FILL])
def test_a_wish_that_is_taken_back_before_the_switch_leaves_the_parent(phase: ReshardPhase) -> None:
    """That is no failure: the next wish need not wait."""
    world = changing(phase)

    world.declare_shards(1)
    world.settle()

    # Even `begin` is stored first: a step that the operator has sent may be stored at any later time.
    assert world.shard_maps.steps == [MapStep.BEGIN, MapStep.GIVE_UP, MapStep.FINISH]
    status = status_of(world)
    assert ([grant.shard for grant in status.shards], list(world.page_servers)) == ([0], ["demo-ps-0"])
    assert status.last_resharding is not None
    assert (status.last_resharding.is_done, status.last_resharding.problem, status.phase) == (False, "", "Ready")
    world.declare_shards(2)
    world.settle()
    assert len(status_of(world).shards) == 2


@pytest.mark.promise("A split whose new page server does not start is given up, and tried again later")
def test_a_change_whose_heir_does_not_start_is_given_up_and_tried_again_after_a_pause() -> None:
    """A corrected manifest ends the pause."""
    world = ready()
    world.members.held.add("demo-ps-2")
    world.declare_shards(3)
    run_until(world, lambda status: "2 of 3 new ones are ready" in " ".join(status.waiting))
    stopped = later(look(world), resharding.START_MS_MAX, was_stopped=True)
    assert phase_of(plan(world.cluster, stopped).status) is ReshardPhase.FILL, "time without members does not count"

    world.now += resharding.START_MS_MAX
    world.tick(2)
    run_until(world, lambda status: status.reason("ReshardingFailed"))

    failed = status_of(world).reason("ReshardingFailed")
    assert failed is not None
    assert failed.message == "from 1 to 3 page servers: after 15 minutes demo-ps-2 has not started"
    observed = look(world)
    assert plan(world.cluster, observed).status.resharding is None
    for again in (later(observed, resharding.RETRY_MS), replace(observed, generation=2)):
        change = plan(world.cluster, again).status.resharding
        assert change is not None
        assert [heir.shard for heir in change.joining] == [4, 5, 6]


def test_a_long_fill_survives_a_late_answer() -> None:
    """Regression: after 15 minutes one missed observation counted as an heir that never started, and the change was given up."""
    world = about_to_switch()
    observed = later(look(world), resharding.START_MS_MAX + 60_000)
    late = replace(observed.page_servers["demo-ps-2"], age_ms=500, silent_ms=400, failures=2)

    decided = plan(world.cluster, replace(observed, page_servers={**observed.page_servers, "demo-ps-2": late}))

    assert phase_of(decided.status) is ReshardPhase.FILL


@pytest.mark.parametrize(("accepted", "changes"), [(2, False), (1, True)])
def test_an_unrelated_edit_during_an_upgrade_changes_no_shards(accepted: int, changes: bool) -> None:
    """The older operator ran one shard, whatever its last manifest said. Only an edit of that number is a wish."""
    world = ready()
    older = {"declared_shards": 0, "splits_by_size": False, "accepted_spec": {"pageServers": {"shards": accepted}}}
    restore(world, status_of(world).model_copy(update=older))
    observed = look(world)

    decided = plan(cluster(pageServers={"shards": 2}), replace(observed, generation=observed.generation + 1))

    assert decided.status.ignores_declared_shards is not changes


def test_a_change_that_the_page_server_refuses_is_dropped_with_the_reason() -> None:
    """Nothing was stored, and repeating the step would not help."""
    world = changing(ReshardPhase.BEGIN)
    observed = look(world)
    [step] = acts(plan(world.cluster, observed))
    refused = Applied(step, Outcome(Result.REFUSED, "not_ready", "demo-ps-0: layers are lost"))

    status = plan(world.cluster, replace(observed, outcomes=(refused,))).status

    assert status.resharding is None
    assert status.summary == "ReshardingFailed: from 1 to 3 page servers: demo-ps-0: layers are lost"


def test_heirs_that_answer_get_longer_to_fetch_their_layers() -> None:
    """A large shard needs more than the time for a start."""
    world = about_to_switch()
    cold = with_report(look(world), "demo-ps-1", is_ready=False)

    assert phase_of(plan(world.cluster, later(cold, resharding.START_MS_MAX)).status) is ReshardPhase.FILL
    assert phase_of(plan(world.cluster, later(cold, resharding.FILL_MS_MAX)).status) is ReshardPhase.GIVE_UP
    fetching = replace(cold, progress={"demo-ps-1": PageServerProgress(0, is_advancing=True)})
    assert phase_of(plan(world.cluster, later(fetching, 9 * resharding.FILL_MS_MAX)).status) is ReshardPhase.FILL


@pytest.mark.parametrize("name", ["demo-ps-0", "demo-ps-2"])
def test_a_parent_or_heir_that_loses_its_disk_gets_the_next_generation(name: str) -> None:
    """The change goes on with it."""
    world = about_to_switch()
    world.page_servers[name].running, world.page_servers[name].disk = False, ""

    world.settle()

    assert (world.storage.list.main, int(name[-1]), 2) in world.rules.generations
    assert numbers(world.shard_maps.newest.serving) == {1, 2, 3}


@pytest.mark.parametrize("phase", FORWARD)
@pytest.mark.parametrize("backup", ["none", "before", "same"])
def test_the_stored_map_outranks_a_lost_or_restored_status(phase: ReshardPhase, backup: str) -> None:
    """`none` and `before`: the change in progress is finished, not repeated. `same`: it is restored after a later change."""
    before = status_of(ready())
    world = changing(phase)
    status = {"none": ClusterStatus(), "before": before, "same": status_of(world)}[backup]
    if backup == "same":
        world.settle()
        world.declare_shards(2)
        world.settle()

    restore(world, status)
    world.settle()

    assert [grant.shard for grant in status_of(world).shards] == ([4, 5] if backup == "same" else [1, 2, 3])
    assert {server.generation for server in world.page_servers.values()} == {1}, "no page server has lost its cache"


def test_a_deleted_lakebase_is_found_again_with_the_shards_of_its_stored_map() -> None:
    """No page server is left to ask."""
    world = ready()
    world.declare_shards(2)
    world.settle()
    world.page_servers.clear()

    restore(world, ClusterStatus())
    world.settle()

    assert [(grant.shard, grant.generation) for grant in status_of(world).shards] == [(1, 2), (2, 2)]


def test_an_outdated_status_does_not_send_computes_back_to_retired_shards() -> None:
    """Its version may be the higher one, after new generations, before the operator has read the stored map."""
    observed = with_status(look(ready()), shard_map_version=9)

    decided = plan(cluster(), with_compute(observed, "demo-1", shard_map_version=2, shards=(1, 2)))

    assert [step.member for step in acts(decided) if isinstance(step, PushShardMap)] == ["demo-0", "demo-2"]


def test_a_safekeeper_that_was_away_forgets_the_retired_shard_later() -> None:
    """Otherwise it would keep WAL for ever."""
    world = ready()
    away = world.acceptors["demo-sk-2"]
    world.safekeepers[away.name].stop()
    world.members.held.add(away.name)
    world.declare_shards(2)
    world.settle()
    assert 0 in away.shards

    world.members.held.clear()
    world.safekeepers[away.name].start(world.now)
    world.settle()

    assert 0 not in away.shards


def test_a_number_that_an_older_operator_ignored_stays_ignored_until_it_changes() -> None:
    """A lakebase that was deleted and applied again with another number kept its shards. An upgrade must not split it."""
    world = ready()
    restore(world, status_of(world).model_copy(update={"declared_shards": 0, "splits_by_size": False}))
    assert plan(world.cluster, look(world)).steps == (), "with the right number, an upgrade does not even write"
    world.declare_shards(4)

    world.settle()

    status = status_of(world)
    assert (len(status.shards), status.not_in_force, status.phase) == (1, (), "Ready")
    assert "was 4 before the operator could change page servers" in status.shards_note
    assert plan(world.cluster, replace(look(world), generation=2)).status.resharding is None, "another field changed"
    world.declare_shards(3)
    world.settle()
    assert (len(status_of(world).shards), status_of(world).shards_note) == (3, "")


def test_heirs_of_a_copy_that_took_over_begin_above_the_generations_of_the_original() -> None:
    """If the original runs after all, it adopts the copy's heirs, and would take them over with its second generation."""
    observed = with_report(look(ready()), "demo-ps-0", generation=TAKEOVER_STEP)
    assert observed.stored is not None
    shards = tuple(grant.model_copy(update={"generation": TAKEOVER_STEP}) for grant in observed.stored.status.shards)

    change = plan(cluster(pageServers={"shards": 2}), with_status(observed, shards=shards)).status.resharding

    assert change is not None
    assert {heir.generation for heir in change.joining} == {TAKEOVER_STEP + 1}
