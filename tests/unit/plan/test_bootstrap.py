"""Bootstrap: from nothing to a primary that acknowledges commits, whatever fails on the way."""

from dataclasses import replace

from control_plane.clusters import demo
from control_plane.scenes import acts, cluster, look, ready
from control_plane.world import World
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import DeclareDatabase, ImportJob, Observed, Plan
from lakebase_operator.plan.planner import plan


def test_a_cluster_comes_up_from_nothing() -> None:
    """Import, membership, log, shards, members, the first term and the declared database: each step waits for those that it
    needs.
    """
    world = World(demo())

    world.settle()

    assert world.host.stored is not None
    status = world.host.stored.status
    assert (status.primary, status.term, status.phase) == ("demo-0", 1, "Ready")
    assert world.acknowledged


def test_a_login_that_somebody_removed_is_made_again() -> None:
    """Applications read the login from the place where the operator writes it; a lost password is replaced by a new one."""
    observed = look(ready())

    assert not acts(plan(cluster(), observed))
    assert acts(plan(cluster(), replace(observed, lacks_login=True))) == [DeclareDatabase("demo-0", "app", "app", ())]


def test_a_disk_lost_during_the_import_does_not_block_the_bootstrap() -> None:
    """The operator once waited for ever for a log on the lost disk."""
    is_long = True

    def without_import(declared: Declared, observed: Observed) -> Plan:
        decided = plan(declared, observed)
        steps = tuple(step for step in decided.steps if not (is_long and isinstance(step, ImportJob)))
        return replace(decided, steps=steps)

    world = World(demo(), without_import)
    for _ in range(20):
        world.round(world.operators[0])
        world.tick()
    assert set(world.acceptors) == {"demo-sk-0", "demo-sk-1", "demo-sk-2"}

    world.safekeepers["demo-sk-1"].swap_disk(world.id())
    is_long = False

    world.settle()
