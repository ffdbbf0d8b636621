"""On Kubernetes the clients of all branches wait at the door of their lakebase."""

from control_plane.acts import SLEEPY
from control_plane.loop import Loop
from control_plane.scenes import made_once, serving
from control_plane.world import World

DOOR = "demo-door-0"


@made_once
def asleep(*, is_door_old: bool = False) -> tuple[World, Loop]:
    """A lakebase and a branch that both sleep."""
    world = serving(compute=SLEEPY)
    if is_door_old:
        world.doors[DOOR].branches = None
    world.rounds(2)
    branch = world.declare_branch("preview")
    world.until("ready", lambda: branch.status.phase == "Ready")
    world.fall_asleep()
    return world, branch


def test_a_branchs_client_wakes_that_branch_alone() -> None:
    """Its port tells it from those of the lakebase."""
    world, branch = asleep()
    assert (list(world.doors), branch.endpoints.door) == ([DOOR], DOOR)

    branch.waiting = 1
    world.until("served", lambda: not branch.waiting)

    assert world.status.is_asleep


def test_a_sleeping_branch_follows_a_new_door_without_waking() -> None:
    """The new process gives it other ports."""
    world, branch = asleep()
    before = branch.endpoints

    del world.doors[DOOR]
    world.rounds(6)

    assert (branch.endpoints.door, branch.status.is_asleep, list(world.doors)) == (DOOR, True, [DOOR])
    assert branch.endpoints.door_port != before.door_port
    world.connect()


def test_a_branch_keeps_its_own_door_until_the_lakebases_is_of_this_release() -> None:
    """A door's pod outlives an update of the operator."""
    world, branch = asleep(is_door_old=True)
    assert branch.endpoints.door == "preview-door-0"

    del world.doors[DOOR]
    world.until("one door", lambda: list(world.doors) == [DOOR])

    assert (branch.endpoints.door, branch.status.is_asleep) == (DOOR, True)
    world.connect()


def test_the_door_goes_when_sleep_is_switched_off_and_the_last_branch_has_woken() -> None:
    """Until then it holds that branch's clients."""
    world, branch = asleep()

    world.declare(compute={"replicas": 1})
    for _ in range(40):
        world.round(world.operators[0])
        world.tick()
    assert (world.status.sleep, list(world.doors)) == (None, [DOOR])
    world.converge()

    assert (world.doors, world.status.door_for_branches, branch.status.phase) == ({}, None, "Ready")


def test_the_ports_of_a_deleted_branch_are_closed() -> None:
    """Otherwise a thousand pull requests would use up all of them."""
    world, _ = asleep()

    world.delete_branch("preview")

    world.until("closed", lambda: world.doors[DOOR].branches == {})
