"""A planned change of the primary keeps unlogged rows: the primary stops before the fence, and only when it can save them."""

from collections.abc import Callable, Mapping

import pytest

from control_plane.acts import SLEEPY
from control_plane.agent import Agent
from control_plane.scenes import serving
from control_plane.world import World
from lakebase_operator.plan.branch.unlogged_rows import STOP_MS_MAX
from lakebase_operator.plan.model import RequestKind
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max


def with_rows(compute: Mapping[str, object] | None = None) -> tuple[World, Agent]:
    """A lakebase whose primary has unlogged rows, and that primary."""
    world = serving(compute=compute or {"replicas": 1})
    primary = world.agents[world.status.primary]
    primary.fills_unlogged = True
    return world, primary


def switch_over(world: World) -> None:
    """Asks for a switchover."""
    world.request = world.ask(RequestKind.SWITCHOVER)


def change_a_setting(world: World) -> None:
    """Declares a setting that needs a restart."""
    world.declare(postgres={"parameters": {"max_connections": "90"}})


def cordon(world: World) -> None:
    """Cordons the primary's node."""
    world.agents[world.status.primary].is_cordoned = True


@pytest.mark.parametrize("change", [switch_over, change_a_setting, cordon])
def test_primary_stops_before_the_fence_once_object_storage_answers(change: Callable[[World], None]) -> None:
    """Regression: the fence came first, and PostgreSQL was killed."""
    world, primary = with_rows()
    term, world.storage.is_away = world.status.term, True
    change(world)
    world.until("the wait", lambda: any("waits for object storage" in line for line in world.status.waiting))
    world.rounds(5)
    assert world.status.term == term

    world.storage.is_away = False
    world.until("switched", lambda: world.status.primary != primary.name)

    assert primary.clean_stops == 1


def test_switchover_without_unlogged_rows_waits_for_nothing() -> None:
    """Neither for object storage, nor for a stop."""
    world = serving()
    primary, world.storage.is_away = world.agents[world.status.primary], True
    switch_over(world)

    world.until("switched", lambda: world.status.primary != primary.name)

    assert primary.clean_stops == 0


@pytest.mark.parametrize("fault", ["hangs", "frozen", "killed"])
def test_stop_that_fails_holds_up_the_fence_for_a_limited_time(fault: str) -> None:
    """A primary that fails meanwhile is fenced as soon as in any failover."""
    world, primary = with_rows()
    primary.stop_steps = 1 << 30
    switch_over(world)
    world.until("stopping", lambda: primary.state == "stopping")
    began_ms, primary.frozen = world.now, fault == "frozen"
    if fault == "killed":
        primary.kill(world.now)

    world.until("switched", lambda: world.status.primary != primary.name, ticks=40 if fault == "hangs" else 1)

    assert world.now - began_ms < (STOP_MS_MAX + 15_000 if fault == "hangs" else 5000)


def test_forced_failover_waits_for_no_stop() -> None:
    """It treats the primary as lost."""
    world, primary = with_rows()
    world.request = world.ask(RequestKind.FAILOVER)

    world.until("failed over", lambda: world.status.primary != primary.name)

    assert primary.clean_stops == 0


def test_no_sleep_begins_while_object_storage_is_away() -> None:
    """The stop could not save the rows. Regression: clients were sent to the proxy and back, again and again."""
    world, _ = with_rows(compute=SLEEPY)
    world.storage.is_away, world.host.sessions = True, ()
    for _ in range(100):
        world.rounds(1, ticks=20)
        assert world.status.sleep is None
    assert "object storage" in str(world.status.reason("UnloggedTables"))
    assert activity_age_ms_max(world.cluster.spec, world.status) == 0, "the store's answer must meet a new report"

    world.storage.is_away = False
    world.fall_asleep()
