"""Safekeepers with other addresses than in the log's configuration, as in a copied directory: no writer may use the old
addresses.
"""

from dataclasses import replace

from control_plane.scenes import acts, cluster, look, ready, status_of
from control_plane.site import SimulatedSite
from control_plane.world import World
from lakebase_operator.plan.model import EnsureMember, Fence, SetMembership
from lakebase_operator.plan.operations.failover.step_types import Grant
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.site import Place, Role


class Elsewhere(SimulatedSite):
    """A site where all members have new hosts."""

    def place(self, name: str, role: Role) -> Place:
        """See `Site`."""
        return replace(super().place(name, role), host=f"copy-{name}")


def copied() -> World:
    """A stopped cluster that was copied to another site, where no compute has run yet."""
    world = ready()
    world.site = Elsewhere()
    return world


def known_to(world: World) -> list[tuple[int, list[str]]]:
    """The generation and the hosts in each safekeeper's configuration."""
    found = [acceptor.configuration for _, acceptor in sorted(world.acceptors.items())]
    return [(c.generation, [member.address.partition(":")[0] for member in c.members]) for c in found if c is not None]


def test_the_log_learns_the_addresses_before_there_is_a_writer() -> None:
    """A compute that uses the log's old configuration would call the safekeepers of the original."""
    world = copied()
    generation = known_to(world)[0][0]
    observed = look(world)
    never_ran = {name: replace(m, running=False, instance="") for name, m in observed.members.items()}
    observed = replace(observed, members=never_ran, computes={})

    first = plan(cluster(), observed)
    stored = replace(observed, stored=replace(observed.stored, status=first.status)) if observed.stored else observed
    second = acts(plan(cluster(), stored))

    assert acts(first) == []
    assert first.status.membership is not None
    assert first.status.membership.generation == generation + 1
    assert sorted(step.member for step in second if isinstance(step, SetMembership)) == [
        f"demo-sk-{n}" for n in range(3)
    ]
    assert not any(isinstance(step, Fence | Grant) for step in second)
    started = [step.manifest for step in second if isinstance(step, EnsureMember)]
    assert {manifest.role for manifest in started} == {Role.SAFEKEEPER, Role.PAGE_SERVER}


def test_a_change_of_the_members_that_was_under_way_begins_anew() -> None:
    """The next set of members also has old addresses, where no safekeeper answers."""
    world = ready()
    world.safekeepers["demo-sk-1"].swap_disk("lost")
    for _ in range(40):
        world.round(world.operators[0])
        if all(a.configuration and a.configuration.new_members for a in world.acceptors.values() if a.has_log):
            break
    world.site = Elsewhere()

    world.settle()

    membership = status_of(world).membership
    assert membership is not None
    assert membership.new_members is None
    hosts = {member.address.partition("-")[0] for member in membership.members}
    assert (hosts, len(membership.members)) == ({"copy"}, 3)
