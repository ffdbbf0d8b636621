"""Tracks which nodes are cordoned (`kubectl cordon`), because their pods are about to be evicted, and which are down.

Nodes are cluster-scoped. An operator restricted to some namespaces may not list them, and then sees neither.
"""

import asyncio
import logging
import time
from typing import cast

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import conditions, metadata
from lakebase_operator.resources.kubernetes.meta import Object

_log = logging.getLogger("lakebase.operator")

_POLL_SECONDS = 10.0
"""Slow polling is enough: a drain right after the cordon terminates the pods, which the pod watch reports at once."""
_SUSPECT_SECONDS = 120.0
"""How long a node is polled after the last question about it. The rounds of a lakebase are at most 45 s apart."""


class Nodes:
    """What is known about nodes, shared by all lakebases."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self.cordoned: frozenset[str] = frozenset()
        """Names of the cordoned nodes, as of the last poll."""
        # When `is_down` was last asked about each node (monotonic).
        self._asked_at: dict[str, float] = {}
        self._down: frozenset[str] = frozenset()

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
                    _log.info("nodes that are cordoned or down are not known: %s", last_error)
            await asyncio.sleep(_POLL_SECONDS)

    async def refresh(self) -> None:
        """Lists the cordoned nodes once, and reads those that `is_down` was asked about. Raises: ApiFailed."""
        oldest = time.monotonic() - _SUSPECT_SECONDS
        self._asked_at = {name: at for name, at in self._asked_at.items() if at > oldest}
        listed = await self._api.list("Node", "", "", fields="spec.unschedulable=true", only_metadata=True)
        self.cordoned = frozenset(str(metadata(node)["name"]) for node in cast("list[Object]", listed["items"]))
        # Observers add names during the requests, hence the copy.
        self._down = frozenset([name for name in tuple(self._asked_at) if await self._read_is_down(name)])

    async def _read_is_down(self, name: str) -> bool:
        # The chart grants `list` on nodes, but not `get`.
        listed = await self._api.list("Node", "", "", fields=f"metadata.name={name}")
        ready = (conditions(node).get("Ready") for node in cast("list[Object]", listed["items"]))
        return any(each is not None and each["status"] != "True" for each in ready)
