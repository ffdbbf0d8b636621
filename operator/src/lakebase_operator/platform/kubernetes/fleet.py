"""Starts, notifies and stops the reconciler of each lakebase and branch that one operator looks after.

Decides nothing about a lakebase. `handlers.py` runs a fleet while the operator leads, and feeds it the events of kopf's watch.
"""

import asyncio
import gc
import logging
from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import cast

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from lakebase_operator import naming
from lakebase_operator.api.cluster import DeletionPolicy
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.kubernetes.access import access_to
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.branch_reconciler import BranchReconciler
from lakebase_operator.platform.kubernetes.custom_resources import OVER, owner_of
from lakebase_operator.platform.kubernetes.database_objects import LABEL as LABEL_DATABASE
from lakebase_operator.platform.kubernetes.family import Family
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.pod_status import target_of
from lakebase_operator.platform.kubernetes.reconciler import RESTART_SECONDS, ClusterReconciler
from lakebase_operator.platform.kubernetes.removal import begin_removals
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.platform.kubernetes.tenancy import report_strays
from lakebase_operator.platform.kubernetes.turns import Turns
from lakebase_operator.platform.kubernetes.users_budgets import selects
from lakebase_operator.platform.kubernetes.watch_cache import Objects, is_budget_of_user, labels, lakebase_of, metadata
from lakebase_operator.platform.log_subject import about
from lakebase_operator.platform.measurements import Measurements, measure, read_port
from lakebase_operator.platform.rounds import TimeShare
from lakebase_operator.resources.kubernetes.meta import BRANCH, DATABASE, Object
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.summary.situation import Situation
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import Snapshot, from_observed

_log = logging.getLogger("lakebase.operator")

# Ended reconcilers are full of cycles, and Python's own full collection may be hours away. One stops the loop, so it is rare.
_UNFREED_MAX = 50
# Branches wait for their turn among themselves, so that fifty new ones delay no lakebase's round by more than a few of theirs.
_BRANCHES_OBSERVED_MAX = 4


class Fleet(Collector):
    """The reconcilers of all lakebases and branches. Also a Prometheus collector that merges their metrics."""

    def __init__(self, api: Api, settings: Settings) -> None:
        self._api = api
        self._settings = settings
        self.objects = Objects(api, settings.namespaces, self._changed)
        self.nodes = Nodes(api)
        self.turns = Turns(settings.rollouts_at_once, settings.pods.engine_image)
        self._reconcilers: dict[tuple[str, str], tuple[str, ClusterReconciler, asyncio.Task[None]]] = {}
        self._branches: dict[tuple[str, str], tuple[BranchReconciler, asyncio.Task[None]]] = {}
        # The tasks of deleted Branches, until they have cleaned up.
        self._ending: set[asyncio.Task[None]] = set()
        self._is_closed = False
        # The reconcilers that have ended since `free_memory` last had work.
        self._unfreed = 0
        self._measurements = Measurements()
        self._share = TimeShare(lambda: len(self._reconcilers) + len(self._branches))
        self._share_of_branches = TimeShare(self._share.lakebases, _BRANCHES_OBSERVED_MAX)
        # UIDs of lakebases deleted with `Retain`. Their removal note may still exist, if the policy changed just before the
        # deletion or while they were paused.
        self._retained: set[str] = set()
        # UIDs of the lakebases that kopf has reported, and of those in the last list that it had not.
        self._reported: set[str] = set()
        self._unreported: set[str] = set()

    async def seen(self, found: Object, is_gone: bool) -> None:
        """Handles a watch event for a LakebaseCluster: starts, notifies or stops its reconciler."""
        meta = metadata(found)
        key, uid = (str(meta["namespace"]), str(meta["name"])), str(meta["uid"])
        is_gone = is_gone or "deletionTimestamp" in meta
        (self._reported.discard if is_gone else self._reported.add)(uid)
        if is_gone and cast("Object", found["spec"]).get("deletionPolicy") != DeletionPolicy.DELETE:
            self._retained.add(uid)
        if is_gone:
            self.turns.gone(uid)
        else:
            self.turns.seen(found)
        await self.objects.ready(key[0])
        known = self._reconcilers.get(key)
        if is_gone and known is not None and known[0] != uid:
            # The deletion is of a predecessor with the same name: kopf handles the events of both concurrently.
            return
        if known is not None and (is_gone or known[0] != uid or known[2].done()):
            del self._reconcilers[key]
            self._unfreed += 1
            self._wake_branches(*key)
            known[2].cancel()
            await asyncio.wait({known[2]})
            if is_gone or known[0] != uid:
                # Until now, the answer to a write of its status could bring its turn back, which nothing would end.
                self.turns.gone(known[0])
            known = None
        if known is not None:
            known[1].seen(found)
        elif not is_gone:
            self._start(key, found)

    async def forget_vanished(self) -> None:
        """Stops reconcilers whose LakebaseCluster is gone: kopf misses deletions between two of its watches.

        Such a reconciler would keep recreating pods that the garbage collector deletes.

        Raises: ApiFailed; RuntimeError, which ends the process, if two lists in a row have a lakebase that kopf has not reported.
        """
        reconcilers = [reconciler.found for _, reconciler, _ in self._reconcilers.values()]
        listed = [*map(metadata, await self._listed())]
        present = {meta["uid"] for meta in listed}
        unreported = {str(meta["uid"]) for meta in listed if "deletionTimestamp" not in meta} - self._reported
        if unreported & self._unreported:
            # kopf asks once which kinds there are. An API server that is starting may leave out those of CRDs.
            raise RuntimeError(
                "the watch of LakebaseClusters has not reported one that exists: exiting, to be restarted"
            )
        self._unreported = unreported
        for found in reconcilers:
            if metadata(found)["uid"] not in present:
                await self.seen(found, True)

    async def free_memory(self) -> None:
        """Collects the garbage of deleted lakebases and branches, once there is enough of it."""
        if self._unfreed >= _UNFREED_MAX:
            self._unfreed = 0
            gc.collect()

    async def count_turns(self) -> None:
        """Lets rollouts begin once the watch has reported every lakebase that exists, and so every turn. Raises: ApiFailed."""
        if self.turns.at_once and not self.turns.knows_all:
            listed = [it for it in await self._listed() if "deletionTimestamp" not in metadata(it)]
            watched = {uid for uid, _, _ in self._reconcilers.values()}
            self.turns.knows_all = all(metadata(it)["uid"] in watched for it in listed)

    async def _listed(self) -> list[Object]:
        """Returns the metadata of all lakebases. Raises: ApiFailed."""
        found: list[Object] = []
        for namespace in self._settings.namespaces or ("",):
            listed = await self._api.list("LakebaseCluster", namespace, "", only_metadata=True)
            found += cast("list[Object]", listed["items"])
        return found

    async def remove_objects(self) -> None:
        """Empties the object storage of lakebases deleted with `deletionPolicy: Delete`, even while no operator was running."""
        present = {uid for uid, _, _ in self._reconcilers.values()}
        await begin_removals(self._api, self.objects, self._settings, present, self._retained)

    async def report_stray_databases(self) -> None:
        """Says in the status of each Database without a lakebase that it has none."""
        await report_strays(self._api, self.objects, self._settings.namespaces, self._reconcilers.__contains__)

    def _start(self, key: tuple[str, str], found: Object) -> None:
        if self._is_closed:
            return
        _log.info("reconciling %s/%s", *key)
        namespace, cluster = key
        family = Family(
            self._api,
            self.objects,
            found,
            wake=lambda branch: self._wake(namespace, cluster, branch),
            is_lakebase=lambda name: (namespace, name) in self._reconcilers,
        )
        reconciler = self._reconciler(found, family)
        task = asyncio.create_task(reconciler.run(), context=about("/".join(key)))
        self._reconcilers[key] = (str(metadata(found)["uid"]), reconciler, task)

        def ended(task: asyncio.Task[None]) -> None:
            # A bug that crashes one lakebase's reconciler must not affect the other lakebases.
            if not task.cancelled() and task.exception() is not None:
                _log.error("the reconciler crashed, and restarts in %g s", RESTART_SECONDS, exc_info=task.exception())
                asyncio.get_running_loop().call_later(RESTART_SECONDS, self._restart, key, task)

        task.add_done_callback(ended, context=about("/".join(key)))

    def _restart(self, key: tuple[str, str], ended: asyncio.Task[None]) -> None:
        if key in self._reconcilers and self._reconcilers[key][2] is ended:
            self._start(key, self._reconcilers[key][1].found)

    def _reconciler(self, found: Object, family: Family, host: ClusterReconciler | None = None) -> ClusterReconciler:
        share = self._share if host is None else self._share_of_branches
        return ClusterReconciler(
            self._api, self.objects, self.nodes, found, self._settings, share, family, self.turns, host
        )

    def _host(self, namespace: str, name: str) -> ClusterReconciler | None:
        """Returns the reconciler of a lakebase. One that has crashed has removed its keys, so it counts as none."""
        known = self._reconcilers.get((namespace, name))
        return None if known is None or known[2].done() else known[1]

    def _changed(self, found: Object, is_gone: bool) -> None:
        if found["kind"] == BRANCH:
            self._branch_changed(found, is_gone)
            return
        if not is_gone and self.objects.is_only_for_people(found):
            return
        if not is_gone and is_budget_of_user(found):
            for pod in self.objects.within("Pod", str(metadata(found)["namespace"])):
                if labels(pod).get(naming.LABEL_ROLE) == Role.COMPUTE and selects(found, pod):
                    self._changed(pod, False)
        namespace, noted = str(metadata(found)["namespace"]), labels(found)
        if found["kind"] == DATABASE or (found["kind"] == "Secret" and LABEL_DATABASE in noted):
            database = (
                found if found["kind"] == DATABASE else self.objects.get(DATABASE, namespace, noted[LABEL_DATABASE])
            )
            if database is not None and (host := self._host(*lakebase_of(database))) is not None:
                host.tenancy.changed()
        elif naming.LABEL_BRANCH_OF not in noted:
            host = self._host(namespace, noted.get(naming.LABEL_CLUSTER, ""))
            if host is not None:
                host.changed(found, is_gone)
        elif (known := self._branches.get((namespace, noted.get(naming.LABEL_BRANCH, "")))) is not None:
            known[0].changed(found, is_gone)
        elif is_gone and found["kind"] == "Pod":
            # The data of a deleted branch is removed when its page servers have stopped.
            self._wake(namespace, noted[naming.LABEL_BRANCH_OF], "")

    def _branch_changed(self, found: Object, is_gone: bool) -> None:
        """Starts, notifies or stops the reconciler of a Branch, and tells its family."""
        owner = owner_of(found)
        key, hosts = (owner.namespace, owner.name), {owner.host}
        # An event may be about a predecessor of the same name, so the cache decides.
        present = self.objects.get(BRANCH, *key) if is_gone else found
        wanted = None if present is None or "deletionTimestamp" in metadata(present) else owner_of(present)
        known = self._branches.get(key)
        if known is not None and known[0].owner != wanted:
            del self._branches[key]
            self._unfreed += 1
            hosts.add(known[0].owner.host)
            known[1].cancel()
            self._ending.add(known[1])
            known[1].add_done_callback(self._ending.discard)
        if present is not None and key in self._branches:
            self._branches[key][0].seen(present)
        elif present is not None and wanted is not None and not self._is_closed:
            self._start_branch(present)
        for name in hosts:
            if (host := self._host(owner.namespace, name)) is not None:
                host.family.branches_changed()

    def _start_branch(self, found: Object) -> None:
        owner = owner_of(found)
        _log.info("reconciling %s/%s", owner.namespace, owner.key)
        reconciler = BranchReconciler(
            self._api,
            self.objects,
            found,
            host=lambda: self._host(owner.namespace, owner.host),
            begin=lambda newest, host: self._reconciler(newest, host.family, host),
        )
        task = asyncio.create_task(reconciler.run(), context=about(f"{owner.namespace}/{owner.key}"))
        self._branches[owner.namespace, owner.name] = reconciler, task

    def _wake(self, namespace: str, cluster: str, branch: str) -> None:
        """Starts a round of a lakebase's branch, or of the lakebase itself if `branch` is empty."""
        if not branch and (host := self._host(namespace, cluster)) is not None:
            host.wake()
        elif (namespace, branch) in self._branches:
            self._branches[namespace, branch][0].wake()

    def _wake_branches(self, namespace: str, cluster: str) -> None:
        for found in self.objects.of(BRANCH, namespace, cluster):
            self._wake(namespace, cluster, str(metadata(found)["name"]))

    def _running(self) -> dict[tuple[str, str], ClusterReconciler]:
        """Returns the reconcilers that make rounds, by namespace and `Owner.key`. Safe to call from any thread."""
        found = {key: entry[1] for key, entry in list(self._reconcilers.items())}
        for branch, _ in list(self._branches.values()):
            if (running := branch.running) is not None:
                found[branch.owner.namespace, branch.owner.key] = running
        return found

    def snapshots(self) -> dict[str, Snapshot]:
        """Returns the snapshot of each lakebase and branch, keyed by `shop/demo` or `shop/demo/pr-1`. Safe in any thread."""
        return {
            "/".join(key): snapshot for key, each in self._running().items() if (snapshot := each.snapshot) is not None
        }

    def situation(self, name: str, snapshot: Snapshot) -> Situation:
        """Completes one of `snapshots` for the web page. Safe in any thread."""
        namespace, observed = name.partition("/")[0], snapshot.observed
        status, host = observed.status, observed.host.status if observed.host else None

        def read(member: str, path: str) -> str:
            return read_port(target_of(self.objects, namespace, member).address, PORTS[Port.METRICS], path)

        measured = self._measurements.latest(name, status, lambda: measure(status, host, read))
        reach, members = (
            access_to(observed.command, requires_tls=observed.site.requires_tls),
            from_observed(observed).members,
        )
        return Situation(observed.name, status, observed.now_ms, reach, snapshot.spec, host, members, measured)

    def page_servers(self, name: str) -> AbstractAsyncContextManager[Servers]:
        """Returns the page servers of a lakebase or a branch, named as in `snapshots`. Raises: CommandFailed."""
        return nullcontext(self._named(name).page_servers())

    def primary(self, name: str) -> str:
        """Returns the operator's connection string for a lakebase's or branch's primary. Raises: CommandFailed, CallFailed."""
        return self._named(name).primary()

    def _named(self, name: str) -> ClusterReconciler:
        for key, reconciler in self._running().items():
            if "/".join(key) == name:
                return reconciler
        raise CommandFailed(f"there is no lakebase or branch {name}")

    async def close(self) -> None:
        """Stops all reconcilers; the lakebases keep running."""
        self._is_closed = True
        tasks = {entry[-1] for entry in (*self._branches.values(), *self._reconcilers.values())}
        for task in tasks:
            task.cancel()
        tasks |= self._ending
        # A later event must not cancel a reconciler again, in the middle of its cleanup.
        self._reconcilers.clear()
        self._branches.clear()
        if tasks:
            await asyncio.wait(tasks)

    def collect(self) -> Iterable[Metric]:
        """Returns the metrics of all lakebases, labelled by namespace and cluster; `demo/pr-1` is a branch of `demo`."""
        merged: dict[str, Metric] = {}
        for (namespace, cluster), reconciler in self._running().items():
            if cast("Object", reconciler.found.get("status") or {}).get("phase") in OVER:
                # The conditions of an expired branch would look like an outage to the alerts.
                continue
            for metric in reconciler.registry.collect():
                into = merged.setdefault(metric.name, Metric(metric.name, metric.documentation, metric.type))
                for sample in metric.samples:
                    named = {"namespace": namespace, "cluster": cluster, **sample.labels}
                    into.samples.append(sample._replace(labels=named))
        return merged.values()
