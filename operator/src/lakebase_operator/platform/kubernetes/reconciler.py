"""Reconciles one lakebase, or one branch whose lakebase is there: runs rounds periodically, and at once after a change."""

import asyncio
import logging
import shutil
import time
from collections.abc import Callable
from datetime import UTC, datetime

from prometheus_client import CollectorRegistry

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan import pace
from lakebase_operator.plan.model import Event
from lakebase_operator.plan.planner import plan
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.custom_resources import AcceptedBranch, AcceptedManifest, owner_of
from lakebase_operator.platform.kubernetes.family import Family
from lakebase_operator.platform.kubernetes.kubernetes_platform import KubernetesPlatform
from lakebase_operator.platform.kubernetes.member_statuses import MemberStatusWriter
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.platform.kubernetes.turns import Turns
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata, version
from lakebase_operator.platform.rounds import Rounds, TimeShare
from lakebase_operator.platform.top_statements import running_primary
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role
from lakebase_operator.view_model import Snapshot

_log = logging.getLogger("lakebase.operator")

# The pause between rounds or polls of the primary: a fifth of the shortest usual detection time.
_ROUND_SECONDS = 0.3
# How often the members' statuses are updated, at most, for all lakebases together: one of 300 every 2 s.
_TOLD_PER_SECOND = 150
# The most events being posted at once; further events appear only in the log.
_EVENTS_MAX = 32
RESTART_SECONDS = 5.0
"""The pause before a reconciler that has crashed begins again."""


class ClusterReconciler:
    """The reconcile loop of one lakebase or branch, with its metrics and events."""

    def __init__(
        self,
        api: Api,
        objects: Objects,
        nodes: Nodes,
        found: Object,
        settings: Settings,
        share: TimeShare,
        family: Family,
        turns: Turns,
        host: ClusterReconciler | None = None,
    ) -> None:
        """found: the LakebaseCluster or the Branch; host: the reconciler of a Branch's lakebase."""
        self.family = family
        self._share = share
        self.registry = CollectorRegistry()
        metrics = Metrics(self.registry)
        self._api = api.counting(metrics.wrote)
        self._owner = owner_of(found)
        self._directory = settings.directory / self._owner.uid
        self._declared = AcceptedManifest(self._record) if host is None else AcceptedBranch(self._record, host.manifest)
        of_host = host._platform if host is not None else None
        self._platform = KubernetesPlatform(
            self._api, objects, nodes, found, settings, self._declared, family, of_host, turns
        )
        # The manifest in force, and the object that it was read from.
        self._manifest: tuple[Object, Declared] | None = None
        self._rounds = Rounds(self._platform, plan, metrics, self._record, _ROUND_SECONDS, share)
        self._platform.observer.poller.on_knock = self._rounds.wake
        self._platform.observer.poller.branch_knocks.on_knock = family.wake
        self._platform.budget.record = self._record
        self.tenancy = self._platform.parts.tenancy
        self.tenancy.on_change = self._rounds.wake
        self._member_statuses = MemberStatusWriter(self._api, objects, self._owner.namespace, self._record)
        self._posting: set[asyncio.Task[None]] = set()

    @property
    def found(self) -> Object:
        """The LakebaseCluster or the Branch as it was last seen."""
        return self._platform.found

    @property
    def snapshot(self) -> Snapshot | None:
        """The last observation and recent events; None before the first round. Safe to read from any thread."""
        return self._rounds.snapshot

    def page_servers(self) -> Servers:
        """Returns the serving page servers, for one search in the history. Raises: CommandFailed."""
        stored = self.snapshot.observed.stored if self.snapshot is not None else None
        return Servers(self._owner.name, stored.status if stored else None, self._platform.parts.clients.ask_history)

    def primary(self) -> str:
        """Returns the operator's connection string for the primary. Raises: CommandFailed, CallFailed."""
        stored = self.snapshot.observed.stored if self.snapshot is not None else None
        return self._platform.parts.superuser_at(running_primary(stored.status if stored else None))

    def manifest(self) -> Declared:
        """Returns a lakebase's manifest in force, for its branches. Raises: ManifestError if none was ever valid."""
        if self._manifest is None or self._manifest[0] is not self.found:
            self._manifest = self.found, self._declared.read(self.found)
        return self._manifest[1]

    def wake(self) -> None:
        """Starts a round."""
        self._rounds.wake()

    def seen(self, found: Object) -> None:
        """Stores a changed LakebaseCluster or Branch and starts a round, unless this is the echo of a status write."""
        if self._owner.host or version(found) > version(self.found):
            self._rounds.wake()
        self._platform.seen(found)

    def changed(self, found: Object, is_gone: bool) -> None:
        """Starts a round because one of the lakebase's objects has changed."""
        if is_gone:
            self._platform.gone(found)
        self._rounds.wake()
        if found["kind"] != "Pod" or labels(found).get(naming.LABEL_ROLE) != Role.PROXY:
            return
        self._platform.observer.poller.renew_knocks()
        if not self._owner.host:
            # The Services of sleeping branches lead to this pod, and their next round may be minutes away.
            self.family.wake_all()

    async def run(self, goes_on: Callable[[], bool] = lambda: True) -> None:
        """Runs rounds until cancelled, or until `goes_on` returns False."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        tell_at = 0.0
        try:
            while goes_on():
                await self._rounds.make(lambda: self._declared.read(self._platform.found))
                now, snapshot = time.monotonic(), self.snapshot
                due_at = tell_at + (pace.GIVE_WAY_SECONDS_MAX if self._share.is_needed(now) else 0)
                # The next round of a sleeping branch may be minutes away.
                if snapshot is not None and (now >= due_at or snapshot.observed.status.is_asleep):
                    tell_at = now + self._share.lakebases() / _TOLD_PER_SECOND
                    self._member_statuses.tell(snapshot.observed)
                if not self._declared.has_accepted:
                    await self._platform.report_mistake()
        finally:
            self._rounds.close()
            await self._member_statuses.close()
            await self._platform.close()
            if not self._owner.host:
                await self.family.close()
            shutil.rmtree(self._directory, ignore_errors=True)

    def _record(self, event: Event, about: Object | None = None) -> None:
        """Posts an event in the background. about: a member's resource; None for the LakebaseCluster or the Branch."""
        if len(self._posting) < _EVENTS_MAX:
            task = asyncio.ensure_future(self._post(event, about or self._platform.found))
            self._posting.add(task)
            task.add_done_callback(self._posting.discard)

    async def _post(self, event: Event, about: Object) -> None:
        now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
        meta = metadata(about)
        reference = {"kind": about["kind"], "name": meta["name"], "namespace": meta["namespace"], "uid": meta["uid"]}
        document: Object = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"generateName": f"{meta['name']}.", "namespace": meta["namespace"]},
            "involvedObject": {"apiVersion": f"{naming.API_GROUP}/{naming.API_VERSION}", **reference},
            "type": "Warning" if event.warning else "Normal",
            "reason": event.reason,
            "message": event.message,
            "source": {"component": naming.MANAGER},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        try:
            await self._api.create(document)
        except ApiFailed as error:
            _log.warning("event %s: not posted: %s", event.reason, error)
