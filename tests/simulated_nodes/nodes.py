"""Plays scheduler, kubelet and containers for the operator's pods: binds, starts, serves and stops them."""

import asyncio
import base64
import itertools
import json
import logging
import shutil
import ssl
import tomllib
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

import aiohttp

from control_plane.acceptor import START_LSN
from control_plane.agent import Agent
from lakebase_operator import naming
from lakebase_operator.addresses import IpFamily
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.plan.reports import ComputeRole
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.pod_room import TRIAL
from lakebase_operator.platform.kubernetes.watch_cache import SELECTOR, labels, metadata
from lakebase_operator.resources.kubernetes.import_pod import IMPORT
from lakebase_operator.resources.kubernetes.meta import KINDS, Object
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_operator.resources.kubernetes.removal import REMOVAL
from lakebase_operator.resources.site import Role
from simulated_nodes.members import Lakebase, Member
from simulated_nodes.pods import address_of, ended, running

NODE = "simulated"
_SILENCE_SECONDS = 90.0
_RETRY_SECONDS = 0.5
# How many times a deleted primary checks whether a replica has taken over: 8 s in total.
_HAND_OVER_LOOKS = 16
# Most pod exits reported concurrently. A deleted namespace has hundreds, which must not delay pods that are starting.
_ENDS_MAX = 16
# Statuses that mean the pod was deleted or changed meanwhile, so a watch event will follow. 403: the namespace is
# terminating. 422: the pod has another UID.
_WENT = (403, 404, 409, 422)
_KILLED = 137
_HASHES = 1 << 32
_LOG = logging.getLogger(__name__)


class Kubelet(Api):
    """The calls that only nodes and the scheduler make."""

    async def join(self) -> None:
        """Registers the single simulated node."""
        node: Object = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}}
        try:
            await self._request("POST", "/api/v1/nodes", None, node)
        except ApiFailed as error:
            if not error.is_conflict:
                raise

    async def bind(self, pod: Object) -> None:
        """Binds a pod to the node."""
        binding: Object = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": metadata(pod)["name"]}}
        target = {"apiVersion": "v1", "kind": "Node", "name": NODE}
        await self._request("POST", _path(pod, "binding"), None, {**binding, "target": target})

    async def report(self, pod: Object, status: Object) -> Object:
        """Writes a pod's status and returns the updated pod."""
        # The UID guards against a newer pod with the same name.
        body: Object = {"metadata": {"uid": metadata(pod)["uid"]}, "status": status}
        return await self._request(
            "PATCH", _path(pod, "status"), None, body, {"Content-Type": "application/merge-patch+json"}
        )


@dataclass(frozen=True)
class Container:
    """The simulated member that runs in a pod."""

    pod: Object
    address: str
    certificate: ssl.SSLContext
    lakebase: Lakebase
    member: Member


class Nodes:
    """Runs all of the operator's pods, in every namespace."""

    def __init__(self, api: Kubelet, now: Callable[[], int], families: Sequence[IpFamily] = (IpFamily.IPV4,)) -> None:
        """now: a monotonic clock in milliseconds; families: those of each pod's addresses."""
        self._families = families
        self._api = api
        self._now = now
        self._events: asyncio.Queue[tuple[Object, bool]] = asyncio.Queue()
        self._containers: dict[str, Container] = {}
        """Running containers, by pod UID."""
        self._gone: set[str] = set()
        self._lakebases: dict[tuple[str, str], Lakebase] = {}
        self._numbers = itertools.count()
        self._ending: set[str] = set()
        self._reporting_ends = asyncio.Semaphore(_ENDS_MAX)
        self._tasks = asyncio.TaskGroup()
        self.at: dict[str, Container] = {}
        """Running containers, by pod address."""
        self.powerless: dict[str, str] = {}
        """The addresses of the pods whose node is lost, by pod UID."""
        self.certificates: dict[str, ssl.SSLContext] = {}
        """Members' TLS contexts, by server name. Lakebase names must therefore be unique across namespaces."""

    async def run(self) -> None:
        """Runs until cancelled, retrying after API errors. Raises: ApiFailed, if the node cannot register."""
        await self._api.join()
        async with self._tasks:
            self._tasks.create_task(self._watch())
            self._tasks.create_task(self._work())

    async def kill(self, name: str) -> None:
        """Stops a compute as SIGKILL would."""
        found = [container for container in self._containers.values() if metadata(container.pod)["name"] == name]
        assert len(found) == 1, f"{len(found)} pods {name} run"
        assert isinstance(found[0].member, Agent), f"{name} would be started again by its node"
        await self._end(found[0], _KILLED)

    def cut_power(self, names: Collection[str]) -> None:
        """Stops these pods' members without a report, and no longer completes the pods' deletion."""
        for uid, container in list(self._containers.items()):
            if metadata(container.pod)["name"] in names:
                self.powerless[uid] = container.address
                self._stop(container.pod)

    def asked(self, container: Container, method: str, path: str, body: Object) -> Object:
        """Returns a member's response to an admin request. Raises: Refused."""
        answer = container.lakebase.answer(container.member, method, path, body, self._now())
        for life in container.lakebase.deposed():
            # A deposed primary exits, as the engine does with `end_with_term`.
            self._end_aside(self._containers[life], 0)
        return answer

    # --- Pods ------------------------------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        while True:
            try:
                await self._follow(await self._list())
            except aiohttp.ClientError:
                continue  # The API server ends each stream after some minutes.
            except ApiFailed as error:
                _LOG.warning("pods are listed again: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)

    async def _list(self) -> str:
        """Queues an event for every present or vanished pod, and returns the resource version to watch from."""
        listed = await self._api.list("Pod", "", SELECTOR)
        pods = cast("list[Object]", listed["items"])
        present = {str(metadata(pod)["uid"]) for pod in pods}
        gone = [container.pod for uid, container in self._containers.items() if uid not in present]
        for pod, is_gone in [*((pod, True) for pod in gone), *((pod, False) for pod in pods)]:
            self._events.put_nowait((pod, is_gone))
        return str(metadata(listed)["resourceVersion"])

    async def _follow(self, since: str) -> None:
        async with self._api.watch("Pod", "", SELECTOR, since, _SILENCE_SECONDS) as events:
            async for event in events:
                if event["type"] == "ERROR":
                    return
                if event["type"] != "BOOKMARK":
                    self._events.put_nowait((cast("Object", event["object"]), event["type"] == "DELETED"))

    async def _work(self) -> None:
        while True:
            pod, is_gone = await self._events.get()
            try:
                await self._tend(pod, is_gone)
            except ApiFailed as error:
                if error.status not in _WENT:
                    _LOG.warning("%s is tended again: %s", metadata(pod)["name"], error)
                    self._tend_later(pod)

    def _tend_later(self, pod: Object) -> None:
        asyncio.get_running_loop().call_later(_RETRY_SECONDS, self._events.put_nowait, (pod, False))

    async def _tend(self, pod: Object, is_gone: bool) -> None:
        """Takes the next step in a pod's life cycle."""
        uid, status = str(metadata(pod)["uid"]), cast("Object", pod["status"])
        container = self._containers.get(uid)
        if is_gone or uid in self.powerless:
            self._stop(pod)
        elif "deletionTimestamp" in metadata(pod):
            if container is not None:
                self._end_aside(container, 0, hand_over=True)
            else:
                await self._remove(pod)
        elif container is not None or uid in self._gone or status.get("phase") in ("Failed", "Succeeded"):
            return
        elif "nodeName" not in cast("Object", pod["spec"]):
            if not cast("Object", pod["spec"]).get("schedulingGates"):
                await self._api.bind(pod)
        elif (job := _JOBS.get(labels(pod)[naming.LABEL_ROLE])) is not None:
            job(cast("list[dict[str, list[str]]]", cast("Object", pod["spec"])["containers"])[0].get("args", []))
            await self._report(pod, ended(pod, 0, datetime.now(UTC)))
        elif not await self._start(pod):
            # Retry later, as a kubelet does while a Secret is missing.
            self._tend_later(pod)

    async def _start(self, pod: Object) -> bool:
        """Starts a member from its ConfigMap and Secret. Returns False if an object that the member needs is missing."""
        meta, role = metadata(pod), labels(pod)[naming.LABEL_ROLE]
        namespace, name = str(meta["namespace"]), str(meta["name"])
        files = await self._api.get("ConfigMap", namespace, name)
        secret = await self._api.get("Secret", namespace, certificate(name))
        if files is None or secret is None:
            return False
        self.certificates[name] = shown = _context(cast("dict[str, str]", secret["data"]))
        host = labels(pod).get(naming.LABEL_BRANCH_OF) or labels(pod)[naming.LABEL_CLUSTER]
        lakebase = self._lakebases.setdefault((namespace, host), Lakebase())
        told = tomllib.loads(cast("dict[str, str]", files["data"])[f"{role}.toml"])
        if role == Role.SAFEKEEPER:
            claim = await self._api.get("PersistentVolumeClaim", namespace, name)
            if claim is None:
                return False
            member = lakebase.start_safekeeper(name, told["member"], str(metadata(claim)["uid"]), self._now())
        elif role == Role.PAGE_SERVER:
            objects = Path(told["object_storage"].removeprefix("file://")) / told["cluster"]
            member = lakebase.start_page_server(told["shard"], told["generation"], told["branch"], objects)
        else:
            member = lakebase.start_compute(
                name,
                told["writer"],
                told["branch"],
                str(meta["uid"]),
                self._now(),
                is_spare=told.get("standby") is False,
            )
        number = next(self._numbers)
        address, *further = (address_of(number, family) for family in self._families)
        # Keep the start time. Without it the pod would seem to have crashed at once, and the operator would back off.
        status = running(pod, address, datetime.now(UTC), *further)
        container = Container({**pod, "status": status}, address, shown, lakebase, member)
        self._containers[str(meta["uid"])] = self.at[address] = container
        await self._report(pod, status)
        return True

    def _end_aside(self, container: Container, exit_code: int, *, hand_over: bool = False) -> None:
        """Stops a container in the background, because a primary's hand-over needs other pods to make progress."""
        uid = str(metadata(container.pod)["uid"])
        if uid not in self._ending:
            self._ending.add(uid)
            self._tasks.create_task(self._end(container, exit_code, hand_over=hand_over))

    async def _end(self, container: Container, exit_code: int, *, hand_over: bool = False) -> None:
        member = container.member
        for _ in range(_HAND_OVER_LOOKS if hand_over else 0):
            # The operator no longer asks the members of a deleted lakebase, so no request advances their model.
            container.lakebase.tick(self._now())
            # As the real hook does, stop waiting for a primary that has no quorum.
            if not isinstance(member, Agent) or member.role is not ComputeRole.PRIMARY or not member.quorum:
                break
            await asyncio.sleep(_RETRY_SECONDS)
        self._stop(container.pod)
        status = ended(container.pod, exit_code, datetime.now(UTC))
        # Errors are harmless: either the pod is gone, or the watch event of this status update retries the removal.
        with suppress(ApiFailed):
            async with self._reporting_ends:
                pod = await self._report(container.pod, status)
                if "deletionTimestamp" in metadata(pod):
                    await self._remove(pod)

    async def _report(self, pod: Object, status: Object) -> Object:
        """Writes a pod's status, with retries, and returns the pod. Raises: ApiFailed, with a status in `_WENT`."""
        while True:
            try:
                return await self._api.report(pod, status)
            except ApiFailed as error:
                if error.status in _WENT:
                    raise
                _LOG.warning("%s is reported again: %s", metadata(pod)["name"], error)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _remove(self, pod: Object) -> None:
        """Completes a pod's deletion, as the kubelet does once the containers have stopped."""
        meta = metadata(pod)
        await self._api.delete("Pod", str(meta["namespace"]), str(meta["name"]), str(meta["uid"]), force=True)

    def _stop(self, pod: Object) -> None:
        """Stops a pod's member and remembers the pod, so that stale events do not start the member again."""
        uid = str(metadata(pod)["uid"])
        self._gone.add(uid)
        container = self._containers.pop(uid, None)
        if container is not None:
            del self.at[container.address]
            container.lakebase.stop(container.member, self._now())


def _import(arguments: Sequence[str]) -> None:
    """Writes the `cluster.json` that an import leaves (`docs/formats/object-store.md`), unless the file exists."""
    told, directory = _told(arguments)
    count = int(told["--shards"])
    bounds = [_HASHES * shard // count for shard in range(count + 1)]
    description: Object = {
        "version": 1,
        "cluster": told["--cluster"],
        "branch": told["--branch"],
        "system_id": "7012345678901234567",
        "postgres_version": 170011,
        "checksums": True,
        "segment_bytes": 16 << 20,
        "start_lsn": format_lsn(START_LSN),
        "timeline": 1,
        "next_full_xid": "743",
        "stripe_blocks": 2048,
        "shards": [{"shard": shard, "begin": bounds[shard], "end": bounds[shard + 1]} for shard in range(count)],
    }
    directory.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError), (directory / "cluster.json").open("x") as file:
        json.dump(description, file)


def _remove_objects(arguments: Sequence[str]) -> None:
    """Deletes a lakebase's objects like `lakebase remove`. Idempotent, because a pod's event may arrive twice."""
    shutil.rmtree(_told(arguments)[1], ignore_errors=True)


_JOBS: dict[str, Callable[[Sequence[str]], None]] = {IMPORT: _import, REMOVAL: _remove_objects, TRIAL: lambda _: None}
"""What the pods that run to completion do, by role."""


def _told(arguments: Sequence[str]) -> tuple[dict[str, str], Path]:
    """Returns a command's options and the directory of its lakebase's objects."""
    told = {name: text for name, text in pairwise(arguments) if name.startswith("--")}
    return told, Path(told["--object-storage"].removeprefix("file://")) / told["--cluster"]


def _path(pod: Object, subresource: str) -> str:
    return KINDS["Pod"].path(str(metadata(pod)["namespace"]), str(metadata(pod)["name"]), subresource)


def _context(data: dict[str, str]) -> ssl.SSLContext:
    """Returns a member's server-side TLS context, which requires a client certificate from the same authority."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    with TemporaryDirectory() as directory:
        for name in ("tls.crt", "tls.key", "ca.crt"):
            (Path(directory) / name).write_bytes(base64.b64decode(data[name]))
        context.load_cert_chain(Path(directory) / "tls.crt", Path(directory) / "tls.key")
        context.load_verify_locations(Path(directory) / "ca.crt")
    return context
