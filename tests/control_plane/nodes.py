"""Nodes in zones, and a scheduler that keeps limits and otherwise spreads each role. Without nodes, members have no place."""

from collections import Counter
from dataclasses import dataclass

from lakebase_operator.api.survival import Survives
from lakebase_operator.plan.model import Location
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import ENGINE_ROLES, Role


@dataclass
class Node:
    """One node."""

    zone: str
    is_cordoned: bool = False
    is_full: bool = False
    """Only the scheduler knows this."""


class Nodes:
    """The nodes, and which member is on which. A member keeps its node until it is removed."""

    def __init__(self) -> None:
        """Starts without nodes."""
        self.by_name: dict[str, Node] = {}
        self.pending: dict[str, Manifest] = {}
        """The members that wait for a node, with the manifests of their pods."""
        self.are_readable = True
        self.keeps_limits = True
        """False: as with a webhook that removes the limit and chooses the first node."""
        self._placed: dict[str, tuple[Role, str]] = {}

    def add(self, *names: str, are_cordoned: bool = False) -> None:
        """Adds nodes, or replaces their state. The first letter of a name is the node's zone."""
        self.by_name |= {name: Node(name[0], are_cordoned) for name in names}

    def schedule(self, manifest: Manifest) -> bool:
        """Gives a member a node unless it has one; returns whether it may start."""
        name, role, apart = manifest.name, manifest.role, manifest.apart
        if not self.by_name or name in self._placed:
            return True
        among = apart.among if apart is not None and apart.among else self._placed
        others = [node for other, (kind, node) in self._placed.items() if kind is role and other in among]
        in_node, in_zone = Counter(others), Counter(self.by_name[node].zone for node in others)
        usable = [
            (in_node[node], in_zone[it.zone], node)
            for node, it in self.by_name.items()
            if not it.is_cordoned and not it.is_full
        ]
        if apart is not None and self.keeps_limits:
            usable = [it for it in usable if (it[1] if apart.across is Survives.ZONE else it[0]) < apart.most]
        if not usable:
            self.pending[name] = manifest
            return False
        self.pending.pop(name, None)
        self._placed[name] = role, (min(usable) if self.keeps_limits else usable[0])[2]
        return True

    def remove(self, member: str) -> None:
        """Forgets a member."""
        self._placed.pop(member, None)
        self.pending.pop(member, None)

    def is_cordoned(self, member: str) -> bool:
        """Whether the member's node is."""
        return member in self._placed and self.by_name[self._placed[member][1]].is_cordoned

    def location(self, member: str) -> Location:
        """A member's place as the operator sees it."""
        _, node = self._placed.get(member, (None, ""))
        return Location(node, self.by_name[node].zone if node and self.are_readable else "")

    def room(self) -> dict[Role, tuple[Location, ...]] | None:
        """`Observed.room`."""
        found = tuple(Location(name, it.zone) for name, it in self.by_name.items() if not it.is_cordoned)
        return dict.fromkeys(ENGINE_ROLES, found) if self.by_name and self.are_readable else None
