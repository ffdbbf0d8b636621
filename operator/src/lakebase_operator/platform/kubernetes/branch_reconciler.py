"""Reconciles one Branch while it exists: with rounds like a lakebase's, for as long as its lakebase is there.

Without its lakebase a branch has no safekeepers. The Branch stays and says why it does not run. Its members are deleted, as
Kubernetes deletes those of the lakebase, and start again if the lakebase comes back with its data.
"""

import asyncio
import logging
from collections.abc import Callable

from lakebase_operator import naming
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, key_of
from lakebase_operator.platform.kubernetes.copied_namespace import is_stray
from lakebase_operator.platform.kubernetes.custom_resources import Obstacle, owner_of, with_obstacle
from lakebase_operator.platform.kubernetes.ownership import is_left_over
from lakebase_operator.platform.kubernetes.reconciler import RESTART_SECONDS, ClusterReconciler
from lakebase_operator.platform.kubernetes.watch_cache import KINDS, METADATA_KINDS, Objects, labels, metadata, version
from lakebase_operator.resources.kubernetes.meta import LAKEBASE, Object
from lakebase_operator.tasks import wait_until

_log = logging.getLogger("lakebase.operator")

_CHECK_SECONDS = 5.0
"""How often a branch that cannot run is checked if nothing wakes it. A check that finds nothing to do makes no request."""


class BranchReconciler:
    """The reconcile loop of one Branch."""

    def __init__(
        self,
        api: Api,
        objects: Objects,
        found: Object,
        host: Callable[[], ClusterReconciler | None],
        begin: Callable[[Object, ClusterReconciler], ClusterReconciler],
    ) -> None:
        """host: returns the lakebase's reconciler, if it has one; begin: returns a reconciler for the Branch and that host."""
        self._api = api
        self._objects = objects
        self._found = found
        self._host = host
        self._begin = begin
        self._woken = asyncio.Event()
        self._last_error = ""
        self.owner = owner_of(found)
        self.running: ClusterReconciler | None = None
        """Makes the branch's rounds; None while the branch cannot run."""

    def seen(self, found: Object) -> None:
        """Stores a changed Branch and starts a round."""
        if version(found) > version(self._found):
            self._found = found
        if self.running is not None:
            self.running.seen(found)
        self._woken.set()

    def changed(self, found: Object, is_gone: bool) -> None:
        """Starts a round because one of the branch's objects has changed."""
        if self.running is not None:
            self.running.changed(found, is_gone)
        self._woken.set()

    def wake(self) -> None:
        """Starts a round because the lakebase or another branch has changed."""
        if self.running is not None:
            self.running.wake()
        self._woken.set()

    async def run(self) -> None:
        """Runs until cancelled."""
        await self._objects.ready(self.owner.namespace)
        while True:
            try:
                await self._run_until_change()
            except Exception:  # noqa: BLE001  # A bug in one branch's rounds must affect neither its lakebase nor other branches.
                _log.exception("the reconciler crashed, and restarts in %g s", RESTART_SECONDS)
                await asyncio.sleep(RESTART_SECONDS)

    async def _run_until_change(self) -> None:
        self._woken.clear()
        host = self._host()
        obstacle = self._obstacle(host)
        if obstacle is not None:
            await self._stand_by(obstacle, is_missing=host is None)
            await wait_until(self._woken, _CHECK_SECONDS)
            return
        assert host is not None, "a missing lakebase is an obstacle"
        try:
            self.running = self._begin(self._found, host)
            await self.running.run(lambda: self._host() is host and self._obstacle(host) is None)
        finally:
            self.running = None

    def _obstacle(self, host: ClusterReconciler | None) -> Obstacle | None:
        name = self.owner.host
        if host is None:
            text = f"there is no LakebaseCluster {name} in this namespace: apply it, or delete this Branch"
            return Obstacle("LakebaseMissing", text, ends_members=True)
        try:
            host.manifest()
        except ManifestError:
            return Obstacle(
                "LakebaseNotReady", f"the manifest of LakebaseCluster {name} is refused: its status says why"
            )
        for kind in ("Pod", "PersistentVolumeClaim", "ConfigMap"):
            known = self._objects.of(kind, self.owner.namespace, self.owner.key)
            # The planner would take these for members of this branch, since they have the same names.
            if left := [str(metadata(found)["name"]) for found in known if is_left_over(found, self.owner)]:
                return Obstacle("NameTaken", f"waits until {kind} {min(left)} of a deleted Branch of this name is gone")
        return host.family.obstacle(self.owner.name)

    async def _stand_by(self, obstacle: Obstacle, *, is_missing: bool) -> None:
        """Deletes the members if the obstacle says so, and writes the obstacle into the status."""
        members = self._member_objects() if obstacle.ends_members else []
        try:
            if not members and with_obstacle(self._found, obstacle) is None:
                return
            if is_missing and await self._has_lakebase():
                # The lakebase's reconciler is about to start, as it is after each start of the operator.
                return
            for found in members:
                # A page server from a backup would write to the original's object storage while it shuts down.
                force = found["kind"] == "Pod" and is_stray(found)
                await self._api.delete(*key_of(found), str(metadata(found)["uid"]), force=force)
            changed = with_obstacle(self._found, obstacle)
            if changed is not None:
                self._objects.put(await self._api.replace(changed, "status"))
        except (ApiFailed, StatusUnreadable) as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                _log.info("%s; %s", obstacle.message, error)

    async def _has_lakebase(self) -> bool:
        found = await self._api.get(LAKEBASE, self.owner.namespace, self.owner.host)
        return found is not None and "deletionTimestamp" not in metadata(found)

    def _member_objects(self) -> list[Object]:
        """The members' objects, pods first, and the EndpointSlices, whose addresses other pods will get. Logins stay."""
        kinds = (*KINDS, *METADATA_KINDS)
        return [
            found
            for kind in kinds
            for found in self._objects.of(kind, self.owner.namespace, self.owner.key)
            if (naming.LABEL_MEMBER in labels(found) or kind == "EndpointSlice")
            and "deletionTimestamp" not in metadata(found)
        ]
