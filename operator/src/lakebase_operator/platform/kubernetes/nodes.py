"""Tracks which nodes are cordoned (`kubectl cordon`) or down, their zones, and which of them admit members.

Nodes are cluster-scoped. An operator restricted to some namespaces may not list them, and then knows none of this.
"""

import asyncio
import json
import logging
import sys
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

from lakebase_operator.api.cluster import Overlay
from lakebase_operator.plan.model import Location
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, items_of
from lakebase_operator.platform.kubernetes.watch_cache import conditions, metadata
from lakebase_operator.resources.kubernetes.eligible_nodes import Node, admits, node_from
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role

_log = logging.getLogger("lakebase.operator")

_POLL_SECONDS = 10.0
"""Slow polling is enough: a drain right after the cordon terminates the pods, which the pod watch reports at once."""
_SUSPECT_SECONDS = 120.0
"""How long a node is polled after the last question about it. The rounds of a lakebase are at most 45 s apart."""
_LISTED_PER_SECOND = 5
"""All nodes are listed at this mean rate at most: with each poll in a cluster of 50, and every 200 s in one of 1,000."""
_ROOM_PER_ZONE = 6
"""One more node than a lakebase has safekeepers. Further ones would only slow each plan."""


class Nodes:
    """What is known about nodes, shared by all lakebases."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self.cordoned: frozenset[str] = frozenset()
        """Names of the cordoned nodes, as of the last poll."""
        # When `is_down` was last asked about each node (monotonic).
        self._asked_at: dict[str, float] = {}
        self._down: frozenset[str] = frozenset()
        # None until the first list. It outlives a failed poll: zones do not change, and the scheduler checks the rest.
        self._all: dict[str, Node] | None = None
        self._next_list_at = 0.0
        # Nodes of members that the last list did not have.
        self._new: set[str] = set()
        # By overlay, as JSON; for the present `_all`.
        self._room: dict[str, tuple[Location, ...]] = {}

    def zone_of(self, name: str) -> str:
        """Returns a node's zone; empty if it has none, or is unknown. The next poll reads a node that is new."""
        if self._all is None or not name:
            return ""
        if name not in self._all:
            self._new.add(name)
            return ""
        return self._all[name].zone

    def is_leaving(self, name: str) -> bool:
        """Returns whether a node is cordoned, or was missing in the last list."""
        return name in self.cordoned or (self._all is not None and name not in self._all)

    def room(self, overlay: Overlay) -> dict[Role, tuple[Location, ...]] | None:
        """Returns `Observed.room` for a lakebase with these overlays."""
        if self._all is None:
            return None
        by_role = {
            Role.SAFEKEEPER: overlay.safekeepers,
            Role.PAGE_SERVER: overlay.page_servers,
            Role.COMPUTE: overlay.compute,
        }
        return {role: self._room_for(self._all, patch) for role, patch in by_role.items()}

    def _room_for(self, nodes: Mapping[str, Node], patch: Mapping[str, object]) -> tuple[Location, ...]:
        key = json.dumps(patch.get("spec"))
        if key not in self._room:
            found, counts = list[Location](), Counter[str]()
            for node in nodes.values():
                if counts[node.zone] < _ROOM_PER_ZONE and admits(node, patch):
                    counts[node.zone] += 1
                    found.append(Location(node.name, node.zone))
            self._room[key] = tuple(found)
        return self._room[key]

    def mount_images(self, patch: Mapping[str, object]) -> bool:
        """Returns whether all nodes that may take a pod with this overlay are known to be new enough for image volumes."""
        found = [it for it in (self._all or {}).values() if admits(replace(it, is_open=True), patch)]
        return bool(found) and all(it.mounts_images for it in found)

    def has_joined_since(self, time: str, patch: Mapping[str, object]) -> bool:
        """Returns whether a node that takes pods with this overlay was created after a time that the API server wrote."""
        return any(it.created > time and admits(it, patch) for it in (self._all or {}).values())

    def is_down(self, name: str) -> bool:
        """Returns whether the last poll found the node not ready, and includes the node in the next polls.

        The first answer is False. No selector finds the nodes that are down, and a list of all nodes can have many megabytes.
        """
        self._asked_at[name] = time.monotonic()
        return name in self._down

    async def run(self) -> None:
        """Polls until cancelled."""
        last_error = ""
        while True:
            try:
                await self.refresh()
                last_error = ""
            except ApiFailed as error:
                # A node may have come back meanwhile, and must not lose every page server that starts on it.
                self._down = frozenset()
                if str(error) != last_error:
                    last_error = str(error)
                    _log.info("nodes cannot be read: %s", last_error)
            await asyncio.sleep(_POLL_SECONDS)

    async def refresh(self) -> None:
        """Lists the cordoned nodes once, reads those that were asked about, and lists all if that is due. Raises: ApiFailed."""
        oldest = time.monotonic() - _SUSPECT_SECONDS
        self._asked_at = {name: at for name, at in self._asked_at.items() if at > oldest}
        pages = self._api.pages("Node", fields="spec.unschedulable=true", only_metadata=True)
        self.cordoned = frozenset([str(metadata(node)["name"]) async for page in pages for node in items_of(page)])
        # Observers add names during the requests, hence the copy.
        self._down = frozenset([name for name in tuple(self._asked_at) if await self._read_is_down(name)])
        new, self._new = self._new, set()
        if self._all is None or time.monotonic() >= self._next_list_at:
            listed_nodes = [_compact(node) async for page in self._api.pages("Node") for node in items_of(page)]
            self._all, self._room = {node.name: node for node in listed_nodes}, {}
            self._next_list_at = time.monotonic() + len(listed_nodes) / _LISTED_PER_SECOND
        elif added := {name: _compact(node) for name in new for node in await self._read(name)}:
            self._all, self._room = self._all | added, {}

    async def _read(self, name: str) -> list[Object]:
        """Returns the node, if it exists. The chart grants `list` on nodes, but not `get`."""
        return items_of(await self._api.list("Node", "", "", fields=f"metadata.name={name}"))

    async def _read_is_down(self, name: str) -> bool:
        ready = (conditions(node).get("Ready") for node in await self._read(name))
        return any(each is not None and each["status"] != "True" for each in ready)


def _compact(document: Object) -> Node:
    """Reads a Node so that it shares the texts of its labels with the others. A node of a cloud has dozens, nearly all common."""
    node = node_from(document)
    return replace(node, labels={sys.intern(key): sys.intern(value) for key, value in node.labels.items()})
