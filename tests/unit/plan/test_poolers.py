"""Poolers as members, and their pause around planned changes of the primary."""

from collections.abc import Callable

import pytest

from control_plane.acceptor import Refused
from control_plane.loop import Call
from control_plane.scenes import serving
from control_plane.steps import Answer, Steps
from control_plane.world import World
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import RestorePhase
from lakebase_operator.plan.branch.pooler_pause import PAUSE_MS_MAX, WAIT_MS_MAX
from lakebase_operator.plan.model import (
    EnsureMember,
    Request,
    RequestKind,
)
from lakebase_operator.resources.site import Role

CHANGES: dict[str, Callable[[World], None]] = {
    "switchover": lambda world: setattr(world, "request", Request("r", RequestKind.SWITCHOVER)),
    "cordon": lambda world: setattr(world.agents["demo-0"], "is_cordoned", True),
    "eviction": lambda world: setattr(world.agents["demo-0"], "leaves_at_ms", world.now + 3000),
    "setting": lambda world: world.declare(postgres={"parameters": {"max_connections": "200"}}),
}


def is_paused(world: World) -> bool:
    """Whether every pooler holds new transactions."""
    return bool(world.proxies) and all(proxy.pause for proxy in world.proxies.values())


@pytest.mark.parametrize("has_local_proxy", [True, False])
@pytest.mark.parametrize(
    ("change", "replicas", "spares"),
    [*((name, 1, 0) for name in CHANGES), *((name, 0, 1) for name in CHANGES), ("setting", 0, 0), ("eviction", 0, 0)],
)
def test_a_planned_change_happens_within_a_pause(
    change: str, replicas: int, spares: int, has_local_proxy: bool
) -> None:
    """The primary serves until the last transaction has ended, and the poolers resume only when the next one serves."""
    world = serving(has_local_proxy=has_local_proxy, pooler={}, compute={"replicas": replicas, "spares": spares})
    primary, busy = world.agents["demo-0"], world.proxies["demo-pooler-0"]
    before, busy.has_transaction = (world.status.term, primary.instance), True
    CHANGES[change](world)
    world.until("pausing for a while", lambda: is_paused(world) and world.now > busy.paused_ms + 500)
    assert (world.status.term, primary.instance) == before
    busy.has_transaction = False
    world.until("resumed", lambda: not is_paused(world))
    assert (world.status.term, primary.instance) != before
    assert world.agents[world.host.endpoints.read_write].role == "primary"
    world.settle()
    assert world.status.pause is None


def test_clients_do_not_wait_for_a_pod_that_is_refused() -> None:
    """Regression: the poolers were paused for 30 s at a time, and not during the restart that followed."""

    class Refusing(Steps):
        refusals = 20

        def carry_out(self, call: Call, now: int) -> Answer:
            if self.refusals and isinstance(call.step, EnsureMember) and call.step.manifest.role is Role.COMPUTE:
                self.refusals -= 1
                raise Refused("quota")
            return super().carry_out(call, now)

    world = serving(pooler={}, compute={"replicas": 0})
    before = world.agents["demo-0"].instance
    world.steps = platform = Refusing(world.rules, world.jobs, world.sizes)
    CHANGES["setting"](world)
    world.until("paused", lambda: is_paused(world))
    assert (platform.refusals, world.agents["demo-0"].instance) == (0, before)
    world.until("resumed", lambda: not is_paused(world))
    assert world.agents["demo-0"].instance != before


def test_clients_are_not_resumed_onto_a_primary_that_stops() -> None:
    """Regression: one round without the safekeepers' answers ended the pause."""
    world = serving(pooler={}, compute={"replicas": 0})
    CHANGES["eviction"](world)
    world.until("paused", lambda: is_paused(world))
    world.operators[0].cut_off.update(grant.name for grant in world.status.safekeepers)
    world.round(world.operators[0])
    assert is_paused(world)


def test_the_switch_of_a_restore_waits_for_the_pause() -> None:
    """Clients go on with the old state until then, so it is a planned change."""
    world = serving(pooler={})
    busy, before = world.proxies["demo-pooler-0"], world.storage.list.main
    busy.has_transaction = True
    world.ask(RequestKind.RESTORE, format_lsn(Lsn(world.storage.data[before].end - 1)))
    world.until("pausing for a while", lambda: is_paused(world) and world.now > busy.paused_ms + 500)
    assert world.status.restore is not None
    assert world.status.restore.phase is RestorePhase.START
    busy.has_transaction = False
    world.until("resumed", lambda: not is_paused(world))
    assert world.agents[world.host.endpoints.read_write].branch != before


def test_an_operator_that_was_away_pauses_again_before_it_switches() -> None:
    """The poolers have resumed by themselves, and a new operator does not even have their reports at first."""
    world = serving(pooler={})
    operator = world.operators[0]
    CHANGES["switchover"](world)
    world.until("paused", lambda: is_paused(world))
    operator.crash()
    world.tick(220)
    operator.cut_off |= set(world.proxies)
    world.round(operator)
    assert not is_paused(world)
    operator.cut_off.clear()
    world.until("begun", lambda: world.status.failover)
    assert is_paused(world)


def test_a_long_transaction_delays_a_change_for_a_bounded_time() -> None:
    """All other clients wait meanwhile."""
    world = serving(pooler={})
    world.proxies["demo-pooler-1"].has_transaction, began_ms = True, world.now
    CHANGES["switchover"](world)
    world.until("begun", lambda: world.status.failover, ticks=5)
    assert WAIT_MS_MAX <= world.now - began_ms <= WAIT_MS_MAX + 500


def test_the_pause_of_a_stuck_change_is_renewed_and_then_ends() -> None:
    """Clients then get the proxy's reason instead of waiting for ever."""
    world = serving(pooler={})
    began_ms = world.now
    CHANGES["switchover"](world)
    world.until("begun", lambda: world.status.failover)
    world.operators[0].cut_off |= set(world.acceptors)
    world.until("resumed", lambda: not is_paused(world), ticks=20)
    assert PAUSE_MS_MAX <= world.now - began_ms <= PAUSE_MS_MAX + 2000


@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_neither_a_failover_nor_session_mode_waits_for_a_pause(mode: str) -> None:
    """A dead primary ends no transaction, and sessions do not end at all."""
    world = serving(pooler={"mode": mode})
    if mode == "session":
        CHANGES["switchover"](world)
    else:
        world.agents["demo-0"].kill(world.now)
    world.until("begun", lambda: world.status.failover)
    assert world.status.pause is None
    world.settle()


def test_poolers_follow_the_spec_and_restart_one_at_a_time() -> None:
    """Other parameters restart none, since a restart breaks its clients' connections."""
    world = serving(pooler={"instances": 3})
    started_ms = world.now
    world.declare(pooler={"instances": 2, "parameters": {"default_pool_size": "5"}})
    world.settle()
    assert [proxy.since_ms < started_ms for proxy in world.proxies.values()] == [True, True]
    world.members.revisions |= dict.fromkeys(world.proxies, "other pod")
    world.settle()
    first, second = (proxy.since_ms for proxy in world.proxies.values())
    assert started_ms < first < second
    assert (world.status.members.poolers, world.status.not_in_force) == ("2/2", ())
    world.declare(pooler=None)
    world.settle()
    assert (world.proxies, world.status.members.poolers) == ({}, None)
