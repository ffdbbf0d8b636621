"""Walks through the simulated world: a seed draws a list of acts (`acts.py`), and afterwards all has to become as declared.

A *mix* says how often each act is drawn. `EVERYTHING` has most; the others get deeper into one subject in the same time.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random

from control_plane.acts import ACTS, BACKUP, DEEPLY_SLEEPY, SLEEPY
from control_plane.clusters import demo
from control_plane.maintenance import WINDOW
from control_plane.sizes import AUTOSCALE
from control_plane.violation import Violation
from control_plane.world import HOUR_MS, Planner, World
from lakebase_operator.plan.client_model import Sessions
from lakebase_operator.plan.planner import plan

Act = tuple[str, int, int]
"""The act's name, and two numbers that choose its target."""
LENGTH = 60


@dataclass(frozen=True)
class Mix:
    """The spec that a walk begins with, and the weights of its acts."""

    spec: Mapping[str, object]
    always: Mapping[str, int]
    sometimes: Mapping[str, int] = field(default_factory=dict[str, int])
    """Each walk leaves out half of these, so that the others get far."""


_ROUNDS = {"time": 4, "rounds": 24, "rough rounds": 14, "part of a round": 12, "deliver": 8}
_FAULTS = {
    "lose call": 3,
    "crash operator": 3,
    "cut operator": 5,
    "reset status": 2,
    "change primary": 3,
    "declare": 1,
    "fence or pause": 2,
    "kill": 3,
    "kill primary": 5,
    "freeze": 4,
    "leave": 2,
    "lose machine": 2,
    "cordon": 2,
    "cut agent": 3,
    "lose page servers": 1,
    "safekeeper fault": 4,
    "disk fails": 2,
}
_BRANCHING = {
    "crash operator": 2,
    "cut operator": 3,
    "reset status": 4,
    "long time": 2,
    "declare branch": 8,
    "delete branch": 3,
    "restore": 3,
    "undo": 3,
    "whole restore": 6,
    "declare": 2,
    "reshard": 2,
    "fence or pause": 2,
    "kill": 3,
    "freeze": 1,
    "page server fault": 3,
    "break successor": 2,
    "safekeeper fault": 5,
}
_SIZING = {"load": 14, "fill node": 5}
_CLIENTS = {"quiet": 30, "client": 6, "proxy fault": 4, "declare features": 3}

FAILOVERS = Mix({}, {**_ROUNDS, **_FAULTS, "time": 20, "part of a round": 24, "deliver": 24})
_BUSY = {**FAILOVERS.always, "rounds": 40, "rough rounds": 30, "reset status": 4}
RESHARDING = Mix({}, {**_BUSY, "reshard": 16, "page server fault": 8})
SLEEP = Mix({"compute": SLEEPY, "pooler": {}}, {**_BUSY, **_CLIENTS})
BRANCHES = Mix({"compute": {"replicas": 1}}, _ROUNDS, _BRANCHING)
_OF_OTHER_MIXES = ("upgrade", "rehearse", "migrate", "store outage", "maintain", "next hour", *_SIZING)
EVERYTHING = Mix(
    {**SLEEP.spec, "backup": BACKUP},
    {**_ROUNDS, "quiet": 6, "night": 6, "declare branch": 3, "whole restore": 5},
    {
        **dict.fromkeys((it for it in ACTS if it not in _OF_OTHER_MIXES), 1),
        "restore": 3,
        "reshard": 3,
        "back up": 3,
        "client": 3,
        "safekeeper fault": 2,
    },
)
STORAGE_SLEEP = Mix(
    {**EVERYTHING.spec, "compute": DEEPLY_SLEEPY},
    {**EVERYTHING.always, "night": 16},
    {**EVERYTHING.sometimes, "reset status": 3, "page server fault": 3},
)
SIZES = Mix(
    {**EVERYTHING.spec, "compute": {**SLEEPY, "autoscale": AUTOSCALE}},
    {**EVERYTHING.always, **_SIZING, "night": 2, "client": 6},
    {**EVERYTHING.sometimes, "upgrade": 1, "long time": 3},
)
SPARES = Mix({"compute": {"replicas": 1, "spares": 1}}, {**_BUSY, "declare": 3, "change primary": 6})
UPGRADES = Mix(
    {"compute": {"replicas": 1}, "pooler": {}},
    {**_ROUNDS, "upgrade": 8},
    {**_BRANCHING, "rehearse": 2, "job fault": 4, "kill primary": 2, "cut agent": 2, "lose machine": 1, "lose call": 2},
)
SURROUNDINGS = Mix(
    {"compute": DEEPLY_SLEEPY},
    {**_ROUNDS, "store outage": 6, "migrate": 10, "declare": 5, "whole restore": 2, "client": 4},
    {**dict.fromkeys(_BRANCHING, 1), "night": 6, "upgrade": 1, "kill primary": 1, "lose call": 1},
)
WINDOWS = Mix(
    {**EVERYTHING.spec, "compute": {**DEEPLY_SLEEPY, "autoscale": AUTOSCALE}, "maintenance": WINDOW},
    {**EVERYTHING.always, "maintain": 12, "next hour": 3},
    {**EVERYTHING.sometimes, **dict.fromkeys(_SIZING, 2), "upgrade": 1, "kill primary": 3},
)
MIXES = {
    "windows": WINDOWS,
    "surroundings": SURROUNDINGS,
    "upgrades": UPGRADES,
    "failovers": FAILOVERS,
    "resharding": RESHARDING,
    "sleep": SLEEP,
    "storage sleep": STORAGE_SLEEP,
    "branches": BRANCHES,
    "everything": EVERYTHING,
    "spares": SPARES,
    "sizes": SIZES,
}


def walk(mix: Mix, seed: int, planner: Planner = plan, heal: Callable[[World], None] = World.heal) -> World:
    """Runs the walk of a seed; every third is on one machine, and every fourth has unlogged rows. Raises: Violation."""
    world = World(demo(**mix.spec), planner, has_local_proxy=seed % 3 == 2)
    world.members.fills_unlogged = seed % 4 == 1
    try:
        run(world, draw(mix, seed), heal)
    except Violation as violation:
        raise Violation(f"seed {seed}: {violation}") from violation
    return world


def draw(mix: Mix, seed: int) -> list[Act]:
    """The acts of a seed."""
    random = Random(seed)
    weights = {**{name: weight * random.choice((0, 0, 1, 3)) for name, weight in mix.sometimes.items()}, **mix.always}
    names = random.choices(list(weights), weights=list(weights.values()), k=LENGTH)
    return [(name, random.randrange(1 << 16), random.randrange(1 << 16)) for name in names]


def run(world: World, acts: Sequence[Act], heal: Callable[[World], None] = World.heal, *, is_up: bool = False) -> None:
    """Brings the lakebase up, runs the acts and ends the faults. It then has to serve, and if declared, to sleep and wake.

    is_up: the acts begin at once, in whatever is under way. Raises: Violation.
    """
    if not is_up:
        world.settle()
        if world.cluster.spec.compute.sleep_after:
            world.tick(100)
    for name, first, second in acts:
        ACTS[name](world, first, second)
    heal(world)
    for loop in world.loops:
        loop.waiting, loop.sessions = 1, (Sessions("app", "client"),)
    if not world.storage.list.version:
        # Only restores and branches have waits so long that time must be skipped.
        world.settle()
    if world.members.held:
        return
    world.converge()
    if world.cluster.spec.compute.autoscale and not world.site.local_proxy:
        world.until("sized", lambda: not any(next(world.sizes.differences(it), "") for it in world.loops))
    if world.cluster.spec.maintenance:
        # A branch that lives for an hour must not expire while the last client waits for it.
        world.now += HOUR_MS
        world.open_window()
        world.converge()
    if world.cluster.spec.compute.sleep_after:
        for loop in world.loops:
            loop.sessions = ()
        world.fall_asleep()
        # A branch that waits for a parent which is not there keeps the page servers running.
        if world.cluster.spec.compute.storage_sleep_after and not any(it.status.waiting for it in world.loops):
            world.stop_storage()
            world.stop_safekeepers()
        world.connect()
