"""When the page servers of a sleeping lakebase stop, and what starts them without a compute."""

from dataclasses import replace

import pytest

from control_plane.acts import BACKUP, DEEPLY_SLEEPY, SLEEPY
from control_plane.scenes import look, made_once, serving
from control_plane.world import World
from lakebase_operator.api.client_status import Erasure
from lakebase_operator.api.compute import Compute
from lakebase_operator.plan.branch_model import FlushLayers
from lakebase_operator.plan.model import Observed, RemoveMember, RequestKind
from lakebase_operator.plan.operations.sleep.erasure import UPKEEP_MS
from lakebase_operator.plan.operations.sleep.storage import UPKEEP_EVERY_MS
from lakebase_operator.plan.planner import plan


@made_once
def stopped(backup: object = None) -> World:
    """A lakebase without computes and page servers."""
    world = serving(compute=DEEPLY_SLEEPY, backup=backup)
    world.stop_storage()
    world.rounds(2)
    world.events.clear()
    return world


@made_once
def flushing() -> World:
    """A sleeping lakebase whose page servers are about to be told to upload."""
    world = serving(compute=DEEPLY_SLEEPY)
    world.until("flushing", lambda: (it := world.status.sleep) and it.storage and it.storage.lsn, ticks=10)
    return world


def with_page_servers(observed: Observed, **changes: object) -> Observed:
    """The same observation, with changes to what every page server said."""
    said = {
        name: replace(last, report=replace(last.report, **changes))  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
        for name, last in observed.page_servers.items()
        if last.report is not None
    }
    return replace(observed, page_servers=said)


def reasons(world: World) -> set[str]:
    """The reasons of the events so far."""
    return {event.reason for event in world.events}


def test_storage_sleep_needs_the_sleep_of_computes() -> None:
    """Alone it would silently have no effect."""
    with pytest.raises(ValueError, match="add sleepAfter"):
        Compute.model_validate({"storageSleepAfter": "1h"})


def test_sleeping_storage_is_ready_and_writes_no_status() -> None:
    """No alert may fire, and nothing is taken for lost."""
    world = stopped()
    before = world.host.stored

    assert world.rounds(20, ticks=100) == []
    assert world.host.stored == before
    assert (world.status.phase, world.status.holds("Ready"), world.status.members.page_servers) == (
        "Asleep",
        True,
        "0/0",
    )


@pytest.mark.parametrize("rounds", range(7))
def test_a_client_is_served_in_every_phase_and_no_shard_counts_as_lost(rounds: int) -> None:
    """It arrives before, during and after the upload and the removal."""
    world = flushing()
    world.rounds(rounds)
    since = len(world.host.history)

    world.connect()

    assert "ShardMoved" not in reasons(world)
    assert all(status.holds("PageService") for status in world.host.history[since:])


@pytest.mark.parametrize("answers", [True, False])
def test_a_page_server_from_before_the_sleep_does_not_count(answers: bool) -> None:
    """Its pod takes seconds to go. Regression: `psql` then tried to enter that pod, and the lakebase was not ready."""
    world = serving(compute=DEEPLY_SLEEPY)
    world.now += 3_600_000
    world.until("the stop", lambda: world.status.is_storage_asleep, ticks=10)
    before = look(world)
    old = {"demo-ps-0": replace(before.members["demo-ps-0"], leaving=True)}
    said = {name: last for name, last in before.page_servers.items() if answers}
    world.planner = lambda cluster, it: plan(cluster, replace(it, members={**it.members, **old}, page_servers=said))
    world.rounds()
    assert world.status.members.page_servers == "0/0"
    world.ask(RequestKind.WAKE_STORAGE)

    for _ in range(4):
        world.rounds(ticks=40)
        assert (world.status.are_pages_on_demand, world.status.holds("Ready")) == (True, True)
    assert not world.status.is_storage_asleep


@pytest.mark.parametrize("changes", [{"is_ready": False}, {"ingested_lsn": 0}, {"readers": 1}])
def test_a_page_server_that_is_new_lags_or_has_a_reader_does_not_stop(changes: dict[str, object]) -> None:
    """A generation without a manifest holds up the removal of shared layers; a reader is an export."""
    world = flushing()

    assert any(isinstance(step, FlushLayers) for step in plan(world.cluster, look(world)).steps)
    decided = plan(world.cluster, with_page_servers(look(world), **changes))
    assert not any(isinstance(step, FlushLayers | RemoveMember) for step in decided.steps)
    assert not decided.status.is_storage_asleep


def test_a_status_from_a_backup_removes_no_page_server_of_a_later_term() -> None:
    """The safekeepers show that a writer has come since."""
    world = stopped()
    old = world.status
    world.connect()
    world.reset_status(world.host, old)

    removed = {step.name for step in world.rounds(10) if isinstance(step, RemoveMember)}

    assert not any("-ps-" in name for name in removed)


def test_a_branch_is_made_and_removed_without_the_parents_compute() -> None:
    """Each wakes the page servers, which then sleep again."""
    world = stopped()
    term = world.status.term

    branch = world.declare_branch("preview")
    world.until("ready", lambda: branch.status.phase == "Ready")
    world.stop_storage()
    world.delete_branch("preview")
    world.until("removed", lambda: len(world.storage.list.branches) == 1)
    world.stop_storage()

    assert world.status.term == term
    assert all(len(safekeeper.logs) == 1 for safekeeper in world.safekeepers.values())


def test_a_backup_is_complete_without_page_servers() -> None:
    """With `schedule: continuous` they would never sleep otherwise."""
    world = stopped(backup=BACKUP)
    count = len(world.jobs.backups)

    world.ask(RequestKind.BACKUP)
    world.until("backed up", lambda: len(world.jobs.backups) > count)
    world.rounds(5, ticks=5)

    state = world.status.backup
    assert state is not None
    assert (state.backups.running, state.complete_ms) == (None, state.backups.started_ms)
    assert "StorageWaking" not in reasons(world)


@pytest.mark.long
def test_backups_that_are_more_frequent_than_the_period_do_not_prevent_the_sleep() -> None:
    """Regression: each one began the period anew."""
    world = serving(compute={**SLEEPY, "storageSleepAfter": "5min"}, backup={**BACKUP, "schedule": "continuous"})
    world.fall_asleep()
    count = len(world.jobs.backups)

    for _ in range(12):
        world.now += 30_000
        world.rounds(8, ticks=5)

    assert len(world.jobs.backups) > count + 2
    assert world.status.is_storage_asleep


def test_the_period_counts_from_the_end_of_a_slow_start() -> None:
    """Regression: page servers that took longer than the period went back to sleep before the command had seen them."""
    world = stopped()
    world.members.held |= {f"demo-ps-{grant.shard}" for grant in world.status.shards}
    world.ask(RequestKind.WAKE_STORAGE)
    world.rounds(3)
    world.now += 10_000
    world.rounds(3)

    world.members.held.clear()
    world.rounds(10)

    assert world.status.sleep is not None
    assert world.status.sleep.storage is not None
    assert (world.status.sleep.storage.lsn, world.status.are_pages_on_demand) == ("", False)


def test_a_command_wakes_the_page_servers_alone() -> None:
    """`history` and `export` ask them directly."""
    world = stopped()

    request = world.ask(RequestKind.WAKE_STORAGE)
    world.until("serving", lambda: world.status.reason("AllShardsServe"))

    assert (world.status.last_request, world.agents) == (request.id, {})


def test_page_servers_run_long_enough_for_their_upkeep_each_week() -> None:
    """Short wakes do not count: a page server gives up history and removes garbage only ten minutes after its start."""
    world = stopped()
    # The history keeps all writes for weeks yet, so nothing is to be erased.
    world.reset_status(world.host, world.status.but(erasure=Erasure(tried_ms=world.now, since_ms=world.now)))
    world.now += UPKEEP_EVERY_MS - 60_000
    world.connect()
    world.stop_storage()

    world.now += 60_000
    world.until("serving", lambda: world.status.reason("AllShardsServe"))
    world.now += UPKEEP_MS - 60_000
    world.rounds(20, ticks=10)
    assert world.page_servers

    world.now += 60_000
    world.stop_storage()
    world.rounds(10, ticks=100)
    assert not world.page_servers


def test_page_servers_return_when_the_field_is_removed() -> None:
    """The computes sleep on."""
    world = stopped()

    world.declare(compute=SLEEPY)
    world.until("serving", lambda: world.status.reason("AllShardsServe"))

    assert world.status.sleep is not None
    assert (world.status.sleep.storage, world.agents) == (None, {})
