"""On Kubernetes the clients of all branches wait at the proxy of their lakebase."""

import pytest

from control_plane.acts import SLEEPY
from control_plane.loop import Loop
from control_plane.scenes import made_once, serving
from control_plane.world import World

PROXY = "demo-door-0"


@made_once
def asleep(*, is_proxy_old: bool = False) -> tuple[World, Loop]:
    """A lakebase and a branch that both sleep."""
    world = serving(compute=SLEEPY)
    if is_proxy_old:
        world.proxies[PROXY].branches = None
    world.rounds(2)
    branch = world.declare_branch("preview")
    world.until("ready", lambda: branch.status.phase == "Ready")
    world.fall_asleep()
    return world, branch


@pytest.mark.long
def test_a_branchs_client_wakes_that_branch_alone() -> None:
    """Its port tells it from those of the lakebase."""
    world, branch = asleep()
    assert (list(world.proxies), branch.endpoints.proxy) == ([PROXY], PROXY)

    branch.waiting = 1
    world.until("served", lambda: not branch.waiting)

    assert world.status.is_asleep


def test_a_sleeping_branch_follows_a_new_proxy_without_waking() -> None:
    """The new process gives it other ports."""
    world, branch = asleep()
    before = branch.endpoints

    del world.proxies[PROXY]
    world.rounds(6)

    assert (branch.endpoints.proxy, branch.status.is_asleep, list(world.proxies)) == (PROXY, True, [PROXY])
    assert branch.endpoints.proxy_port != before.proxy_port
    world.connect()


@pytest.mark.long
def test_a_branch_keeps_its_own_proxy_until_the_lakebases_is_of_this_release() -> None:
    """A proxy's pod outlives an update of the operator."""
    world, branch = asleep(is_proxy_old=True)
    assert branch.endpoints.proxy == "preview-door-0"

    del world.proxies[PROXY]
    world.until("one proxy", lambda: list(world.proxies) == [PROXY])

    assert (branch.endpoints.proxy, branch.status.is_asleep) == (PROXY, True)
    world.connect()


def test_the_proxy_goes_when_sleep_is_switched_off_and_the_last_branch_has_woken() -> None:
    """Until then it holds that branch's clients."""
    world, branch = asleep()

    world.declare(compute={"replicas": 1})
    for _ in range(40):
        world.round(world.operators[0])
        world.tick()
    assert (world.status.sleep, list(world.proxies)) == (None, [PROXY])
    world.converge()

    assert (world.proxies, world.status.door_for_branches, branch.status.phase) == ({}, None, "Ready")


def test_the_ports_of_a_deleted_branch_are_closed() -> None:
    """Otherwise a thousand pull requests would use up all of them."""
    world, _ = asleep()

    world.delete_branch("preview")

    world.until("closed", lambda: world.proxies[PROXY].branches == {})
