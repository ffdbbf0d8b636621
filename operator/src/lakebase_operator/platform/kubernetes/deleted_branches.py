"""Asks the API server whether a Branch that the watch does not have was deleted on its own. Only then its data may go.

Branches also vanish when their namespace or their CustomResourceDefinition is deleted, perhaps before their lakebase does. With
`deletionPolicy: Retain` their data has to stay then. So it has if the watch has not reported the deletion: a status from a
backup may list Branches that were not restored, and a definition may have been replaced while no operator ran.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Set

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.custom_resources import branch_id
from lakebase_operator.platform.kubernetes.watch_cache import cluster_of, metadata
from lakebase_operator.resources.kubernetes.meta import BRANCH, LAKEBASE, Owner, new_object
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

_INVALID = 422
_NOT_ADMITTED = (403, 404, 405)
"""The answers to a new Branch while its namespace or its definition is being deleted, or is gone."""
_RETRY_SECONDS = 2.0


class DeletedBranches(Background):
    """The proofs of deletion for the branches of one lakebase. Requests run in the background, so they delay no failover."""

    def __init__(self, api: Api, lakebase: Owner, decided: Callable[[], None]) -> None:
        """decided: called when `proven` has a new answer."""
        self._api = api
        self._lakebase = lakebase
        self._decided = decided
        self._unproven: dict[str, str] = {}
        self._gone: set[str] = set()
        self._doubt = ""

    def seen_to_go(self, names: Mapping[str, str]) -> None:
        """Takes the Branches whose deletion the watch has just reported. names: by the branch's UUID."""
        self._unproven |= names
        # At once: the proof would also succeed with a definition that was installed again.
        if not self.is_busy:
            self.spawn(self._ask(names))

    def proven(self, missing: Set[str]) -> Set[str] | None:
        """Returns those of the missing branches that were deleted on their own; None while that is being asked."""
        self._gone &= missing
        self._unproven = {branch: name for branch, name in self._unproven.items() if branch in missing}
        if self._unproven and not self.is_busy:
            self.spawn(self._ask(dict(self._unproven)))
        return None if self._unproven else self._gone

    async def _ask(self, names: Mapping[str, str]) -> None:
        try:
            doubt = await self._find_doubt(names)
        except ApiFailed as error:
            doubt = str(error)
            if error.status in _NOT_ADMITTED:
                _log.warning("the data of %s stays: %s", ", ".join(sorted(names.values())), doubt)
                self._unproven.clear()
                self._decided()
                return
        if doubt and doubt != self._doubt:
            _log.warning("no branch is made or removed for now: %s", doubt)
        self._doubt = doubt
        if doubt:
            # The next observation after this pause asks again.
            await asyncio.sleep(_RETRY_SECONDS)
            return
        self._gone |= {branch for branch in names if self._unproven.pop(branch, None)}
        self._decided()

    async def _find_doubt(self, names: Mapping[str, str]) -> str:
        """Returns why the data of these Branches has to stay; empty if it may go. Raises: ApiFailed."""
        owner = self._lakebase
        for branch, name in names.items():
            found = await self._api.get(BRANCH, owner.namespace, name)
            # The name may belong to a later Branch.
            if found is not None and (cluster_of(found), branch_id(found)) == (owner.name, branch):
                return f"Branch {name} exists, and the watch has not reported it yet"
        # The order matters: what has deleted the Branches began before they were seen to be gone, and so shows now.
        lakebase = await self._api.get(LAKEBASE, owner.namespace, owner.name)
        if lakebase is None or metadata(lakebase)["uid"] != owner.uid or "deletionTimestamp" in metadata(lakebase):
            return "the lakebase is being deleted"
        await self._check_admits_branches(min(names.values()))
        return ""

    async def _check_admits_branches(self, name: str) -> None:
        """Raises: ApiFailed unless both the namespace and the definition of Branches exist, and are not being deleted.

        An operator with rights in some namespaces may read neither. But the API server checks both before it validates a new
        object, and asks quotas and validating policies only after that. So the refusal of a Branch without a spec is the proof.
        """
        empty = new_object(BRANCH, {"name": name, "namespace": self._lakebase.namespace})
        try:
            await self._api.create(empty, dry_run=True)
        except ApiFailed as error:
            if error.status != _INVALID:
                raise
