"""Which single loss a lakebase survives, judged by the places of its members. `spreading.py` acts on it.

A *place* is a node or a zone. Its loss is survived if a majority of the safekeepers answers elsewhere, and a page server and a
compute run or can start elsewhere. Their disks are caches, so they need a node, but no volume that they had.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from lakebase_operator.api.status import SafekeeperGrant
from lakebase_operator.api.survival import Survives
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log, all_members, is_majority
from lakebase_operator.plan.model import Location
from lakebase_operator.resources.site import Role


def place_in(location: Location, across: Survives) -> str:
    """The node or the zone of a location; empty if unknown."""
    return location.zone if across is Survives.ZONE else location.node


def place_of(draft: Draft, name: str, across: Survives) -> str:
    """The node or the zone of a member; empty if unknown."""
    member = draft.observed.members.get(name)
    return "" if member is None else place_in(Location(member.machine, member.zone), across)


def voters(draft: Draft) -> list[SafekeeperGrant]:
    """The safekeepers that the granted configuration lists; in a joint one, those of the old set."""
    membership = draft.stored.membership
    disks = {member.disk for member in membership.members} if membership is not None else set[str]()
    return [grant for grant in draft.stored.safekeepers if grant.disk in disks]


def most_per_place(count: int) -> int:
    """How many of `count` safekeepers may be lost at once."""
    return (count - 1) // 2


def crowds(draft: Draft, grants: Iterable[SafekeeperGrant], across: Survives) -> Counter[str]:
    """How many of these safekeepers each place has. Those whose place is unknown count under the empty name."""
    return Counter(place_of(draft, grant.name, across) for grant in grants)


def most_crowded(draft: Draft, grants: Sequence[SafekeeperGrant], first: Survives = Survives.ZONE) -> SafekeeperGrant:
    """The safekeeper that shares its zone or node with the most others; among equals, the one with the highest number."""
    counts = [(across, crowds(draft, grants, across)) for across in (first, Survives.NODE, Survives.ZONE)]
    return max(
        grants, key=lambda it: (*(crowd[place_of(draft, it.name, across)] for across, crowd in counts), it.member)
    )


def survived(draft: Draft, log: Log) -> Survives:
    """The largest loss that the lakebase would survive now."""
    for across in (Survives.ZONE, Survives.NODE):
        if _keeps_quorum(draft, log, across) and not confined_role(draft, across):
            return across
    return Survives.NOTHING


def confined_role(draft: Draft, across: Survives) -> str:
    """Names page servers or computes if they have only one place to run in; empty if not, or if the nodes are unknown."""
    room = draft.observed.room
    if room is None:
        return ""
    for role, name in ((Role.PAGE_SERVER, "page servers"), (Role.COMPUTE, "computes")):
        running = [it.name for it in draft.observed.members.values() if it.role is role and it.running and it.machine]
        used = {place_of(draft, member, across) for member in running}
        free = {place_in(location, across) for location in room[role]}
        # A running compute can take over on a cordoned node, too. A page server serves only its own shard.
        others = free | used if role is Role.COMPUTE else free
        if any(not others - {place} for place in used):
            return name
    return ""


def _keeps_quorum(draft: Draft, log: Log, across: Survives) -> bool:
    """Whether a majority answers outside each place. A safekeeper whose place is unknown may be in any, and does not count."""
    if log.configuration is None:
        return False
    listed = {member.disk for member in all_members(log.configuration)}
    places = {disk: place_of(draft, it.name, across) for disk, it in log.acceptors.items() if disk in listed}
    return bool(places) and all(
        is_majority(log.configuration, [disk for disk, place in places.items() if place not in ("", lost)])
        for lost in set(places.values())
    )
