"""A cache of the operator's Kubernetes objects, kept current by one list-and-watch per kind. Knows nothing about their purpose.

kopf watches the LakebaseClusters, but misses objects deleted between two of its watches, and a pod that seems to exist would
never be recreated. Here, each new list replaces the cache.

Branches and Databases are cached, too, but nothing waits for them: an installation may lack their definitions, or the right to
read them.
"""

import asyncio
import base64
import logging
import math
import sys
import time
from collections.abc import Callable, Iterable
from http import HTTPStatus
from typing import cast

import aiohttp

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import PAGE_OBJECTS, Api, ApiFailed, items_of, key_of
from lakebase_operator.platform.kubernetes.compute_labels import ComputeLabels
from lakebase_operator.resources.kubernetes.drift import is_as_applied
from lakebase_operator.resources.kubernetes.meta import BRANCH, DATABASE, Object, is_owner_reference, owner_key
from lakebase_operator.tasks import cancel

_log = logging.getLogger("lakebase.operator")

SELECTOR = f"{naming.LABEL_MANAGER}={naming.MANAGER}"
_MEMBER_KINDS = ("Safekeeper", "PageServerShard", "Compute")
KINDS = ("Pod", "PersistentVolumeClaim", "Service", "EndpointSlice", *_MEMBER_KINDS)
BUDGET = "PodDisruptionBudget"
"""Those of users are cached, too, under the owner "", if they may select a compute. Each has its `selector` and its `limits`
beside its metadata.
"""
_BUDGET_LIMITS = ("minAvailable", "maxUnavailable")
_OWNER_LABELS = (naming.LABEL_MANAGER, naming.LABEL_CLUSTER, naming.LABEL_BRANCH, naming.LABEL_BRANCH_OF)
_IDENTITY = ("name", "namespace", "uid", "resourceVersion", "ownerReferences")
"""All the metadata that is kept of a user's budget."""
METADATA_KINDS = ("ConfigMap", "Secret", BUDGET, "NetworkPolicy")
"""Only metadata is cached for these kinds, and a budget's selector: enough to know that an object exists, its hash, and whether
it was edited. All but Secrets are fetched whole.
"""
_SECRETS = "Secret"
"""The API server is asked only for the metadata of Secrets, so keys and passwords never reach the cache."""
_OF_USERS = {BRANCH: "Branches", DATABASE: "Databases"}
"""The kinds that users write, with their plurals. They have none of the operator's labels."""
_UNHASHED = ("Pod", "PersistentVolumeClaim", _SECRETS, *_OF_USERS)
"""Kinds for which edits by other clients are not detected."""
# A watch that is silent for this long counts as dead: the API server sends a bookmark each minute.
_SILENCE_SECONDS = 75.0
_REWATCH_SECONDS = 0.1
_RETRY_SECONDS = 0.5
_RETRY_SECONDS_MAX = 10.0
_CORRECTION_SECONDS = 10.0
"""The least time from the operator's write of an object to a correction of it. Limits the write rate when another controller
keeps reverting the object.
"""

Key = tuple[str, str, str]
"""Kind, namespace, name."""
Listener = Callable[[Object, bool], None]
"""Called with an object's current or last state, and whether it was deleted."""


class Objects:
    """The cached objects of all lakebases."""

    def __init__(self, api: Api, namespaces: Iterable[str], listener: Listener) -> None:
        """namespaces: the namespaces to watch; empty for all."""
        self._api = api
        self._namespaces = tuple(namespaces) or ("",)
        self._listener = listener
        self._cache: dict[Key, Object] = {}
        # An index by kind, namespace and lakebase, because every round asks for its own lakebase's objects.
        # Within it, a name alone would not do: the Databases of one lakebase are in several namespaces.
        self._by_lakebase: dict[Key, dict[Key, Object]] = {}
        # Objects in which another client has changed fields that the operator applied.
        self._altered: set[Key] = set()
        # When the operator last wrote each object, by the monotonic clock.
        self._written_at: dict[Key, float] = {}
        self._listed = {
            (kind, namespace): asyncio.Event() for kind in (*KINDS, *METADATA_KINDS) for namespace in self._namespaces
        }
        # For each kind and namespace, the resource version up to which the cache is complete.
        of_users = ((kind, namespace) for kind in _OF_USERS for namespace in self._namespaces)
        self._synced_version = dict.fromkeys((*self._listed, *of_users), 0)
        # The kinds and namespaces that were listed, and whose watch has not failed since.
        self._current: set[tuple[str, str]] = set()
        self._compute_labels = {namespace: ComputeLabels() for namespace in self._namespaces}

    async def run(self) -> None:
        """Watches until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for kind, namespace in self._synced_version:
                tasks.create_task(self._list_and_watch(kind, namespace))

    async def ready(self, namespace: str = "") -> None:
        """Returns when everything in a namespace, by default in all, was listed once.

        A watched namespace that was deleted is never listed, since the operator's rights have gone with it.
        """
        for (_, where), event in self._listed.items():
            if not namespace or where in ("", namespace):
                await event.wait()

    def has_branches(self, namespace: str) -> bool:
        """Returns whether the Branches of a namespace are being watched. If not, the cached ones may be out of date."""
        return any((BRANCH, where) in self._current for where in ("", namespace))

    def has_listed(self, kind: str, namespaces: Iterable[str]) -> bool:
        """Returns whether a kind was ever listed in those of the namespaces that are watched."""
        return all(self._synced_version.get((kind, where)) != 0 for where in ("", *namespaces))

    def get(self, kind: str, namespace: str, name: str) -> Object | None:
        """Returns an object as it was last seen."""
        return self._cache.get((kind, namespace, name))

    def has(self, document: Object) -> bool:
        """Returns whether this document (from `hashed`) is the one last applied, and is still in place."""
        found = self.get(*key_of(document))
        wanted = annotations(document)[naming.ANNOTATION_HASH]
        return (
            found is not None
            and annotations(found).get(naming.ANNOTATION_HASH) == wanted
            and self.is_in_place(*key_of(document))
        )

    def is_in_place(self, kind: str, namespace: str, name: str) -> bool:
        """Returns whether an object exists as last applied. An edited object counts as such until its correction is due."""
        key = kind, namespace, name
        if key not in self._altered:
            return key in self._cache
        return time.monotonic() - self._written_at.get(key, -math.inf) < _CORRECTION_SECONDS

    def is_only_for_people(self, found: Object) -> bool:
        """Returns whether this is a member's resource as the operator has applied it. No round depends on its status."""
        return found["kind"] in _MEMBER_KINDS and key_of(found) not in self._altered

    def of(self, kind: str, namespace: str, owner: str) -> list[Object]:
        """Returns all objects of a kind that belong to a lakebase or a branch; owner: its `Owner.key`.

        A Branch or a Database belongs to the lakebase that its manifest names, and is found by that lakebase's namespace.
        """
        return list(self._by_lakebase.get((kind, namespace, owner), {}).values())

    def within(self, kind: str, namespace: str) -> list[Object]:
        """Returns the objects of a kind that belong to the lakebases and branches of a namespace."""
        owned = (found for key, found in self._by_lakebase.items() if key[:2] == (kind, namespace))
        return [each for found in owned for each in found.values()]

    def all(self, kind: str) -> list[Object]:
        """Returns all objects of a kind."""
        return [found for (of_kind, _, _), found in self._cache.items() if of_kind == kind]

    def put(self, found: Object) -> None:
        """Caches the response to a request, unless the watch has already delivered a newer version or the deletion."""
        kind, namespace, _ = key = key_of(found)
        synced = max(self._synced_version.get((kind, where), 0) for where in ("", namespace))
        is_watched = kind in _OF_USERS or labels(found).get(naming.LABEL_MANAGER) == naming.MANAGER
        if is_watched and version(found) <= synced and key not in self._cache:
            # The object has been deleted since. No further event would come, so it would stay cached for ever.
            return
        self._store(found)
        if version(self._cache[key]) == version(found):
            # This is the newest version. If a webhook mutated it, writing it again would change nothing.
            self._altered.discard(key)
            self._written_at[key] = time.monotonic()

    def _store(self, found: Object) -> None:
        key = key_of(found)
        known = self._cache.get(key)
        if known is not None and version(known) >= version(found):
            return
        if key[0] == "Pod":
            self._labels_in(key[1]).add(labels(found))
        elif is_budget_of_user(found) and not self._may_matter(found):
            self._forget(key)
            return
        # Do not cache `managedFields`: it is half of an object's size, and is needed only once, to detect edits by other clients.
        kept: Object = {"metadata": {name: value for name, value in metadata(found).items() if name != "managedFields"}}
        if key[0] == BUDGET:
            spec = cast("Object", found.get("spec") or {})
            kept["selector"] = spec.get("selector")
            kept["limits"] = {name: spec[name] for name in _BUDGET_LIMITS if name in spec}
        if is_budget_of_user(found):
            kept["metadata"] = _identity(found)
        self._forget(key)
        stored = {"kind": key[0], **kept} if key[0] in METADATA_KINDS else {**found, **kept}
        stored = self._cache[key] = cast("Object", _with_shared_texts(stored))
        self._by_lakebase.setdefault(_owner(stored), {})[key] = stored
        if key[0] not in _UNHASHED and not is_as_applied(found):
            self._altered.add(key)
        self._listener(stored, False)

    def _may_matter(self, budget: Object) -> bool:
        """Whether a user's budget may select a compute, or claims to be a lakebase's, as one of ours that lost a label does."""
        owners = cast("list[Object]", metadata(budget).get("ownerReferences") or [])
        selector = cast("dict[str, Object]", budget.get("spec") or {}).get("selector")
        is_claimed = bool(owner_key(labels(budget))) or any(map(is_owner_reference, owners))
        return is_claimed or self._labels_in(str(metadata(budget)["namespace"])).may_match(selector)

    def _labels_in(self, namespace: str) -> ComputeLabels:
        return self._compute_labels.get(namespace) or self._compute_labels[self._namespaces[0]]

    def _drop(self, found: Object) -> None:
        key = key_of(found)
        known = self._cache.get(key)
        # The cache may already hold a newer object of the same name, from the response to its creation.
        if known is not None and metadata(known)["uid"] == metadata(found)["uid"]:
            self._forget(key)
            self._written_at.pop(key, None)
        self._listener(found, True)

    def _forget(self, key: Key) -> None:
        known = self._cache.pop(key, None)
        self._altered.discard(key)
        if known is not None:
            # Use the cached object's label, which may differ from the current one.
            siblings = self._by_lakebase[_owner(known)]
            del siblings[key]
            if not siblings:
                del self._by_lakebase[_owner(known)]

    async def _list_and_watch(self, kind: str, namespace: str) -> None:
        pause, said = _RETRY_SECONDS, ""
        while True:
            try:
                await (self._list_budgets(namespace) if kind == BUDGET else self._list(kind, namespace))
                pause, said = _RETRY_SECONDS, ""
                await (self._watch_budgets(namespace) if kind == BUDGET else self._watch(kind, namespace))
            except (ApiFailed, aiohttp.ClientError, ValueError) as error:
                self._current.discard((kind, namespace))
                text = str(error) or type(error).__name__
                if kind not in _OF_USERS or not _is_not_installed(error):
                    # Warn if the first list fails, say for a missing permission: no lakebase there is reconciled until then.
                    is_first = kind not in _OF_USERS and not self._listed[kind, namespace].is_set()
                    _log.log(logging.WARNING if is_first else logging.INFO, "watch of %s: %s: restarting", kind, text)
                elif text != said:
                    _log.warning(
                        "%s are not managed until the CRDs and the chart of this version are installed: %s",
                        _OF_USERS[kind],
                        text,
                    )
                said = text
            await asyncio.sleep(pause)
            pause = min(2 * pause, _RETRY_SECONDS_MAX)

    async def _list_budgets(self, namespace: str) -> None:
        await self._listed["Pod", namespace].wait()
        self._compute_labels[namespace].reset(map(labels, self.all("Pod")))
        await self._list(BUDGET, namespace)

    async def _watch_budgets(self, namespace: str) -> None:
        """Returns when the budgets have to be listed again, because a compute has a label that none had before."""
        watching = asyncio.create_task(self._watch(BUDGET, namespace))
        growing = asyncio.create_task(self._compute_labels[namespace].have_grown.wait())
        try:
            await asyncio.wait({watching, growing}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            growing.cancel()
            await cancel(watching)

    async def _list(self, kind: str, namespace: str) -> None:
        """Replaces the cached objects of a kind, except those created while the list was in flight."""
        # Branches and Databases come in one piece: nothing waits for their list, so a part could pass for the whole.
        limit, present, synced = 0 if kind in _OF_USERS else PAGE_OBJECTS, set[str](), 0
        async for page in self._api.pages(
            kind, namespace, _selector(kind), only_metadata=kind == _SECRETS, limit=limit
        ):
            synced = version(page)
            for item in items_of(page):
                present.add(str(metadata(item)["uid"]))
                # Items of a list response lack `kind`.
                self._store({**item, "kind": kind})
        self._synced_version[kind, namespace] = synced
        gone = [
            known
            for (of_kind, where, _), known in self._cache.items()
            if of_kind == kind
            and namespace in ("", where)
            and metadata(known)["uid"] not in present
            and version(known) <= synced
        ]
        for known in gone:
            self._drop(known)
        self._current.add((kind, namespace))
        if kind not in _OF_USERS:
            self._listed[kind, namespace].set()

    async def _watch(self, kind: str, namespace: str) -> None:
        """Applies watch events, resuming whenever the stream ends. Raises: ApiFailed once the version is too old to resume."""
        only_metadata = kind == _SECRETS
        while True:
            since = str(self._synced_version[kind, namespace])
            async with self._api.watch(
                kind, namespace, _selector(kind), since, _SILENCE_SECONDS, only_metadata=only_metadata
            ) as events:
                async for event in events:
                    found = cast("Object", event["object"])
                    if event["type"] == "ERROR":
                        raise ApiFailed(int(str(found.get("code", 0))), "", str(found.get("message", "")))
                    self._synced_version[kind, namespace] = version(found)
                    if event["type"] == "DELETED":
                        self._drop({**found, "kind": kind})
                    elif event["type"] != "BOOKMARK":
                        self._store({**found, "kind": kind})
            # The API server ends every stream after some minutes.
            await asyncio.sleep(_REWATCH_SECONDS)


def _identity(found: Object) -> Object:
    """Returns only that metadata of an object which says what it is, and whose."""
    meta, noted = metadata(found), labels(found)
    owners = {name: noted[name] for name in _OWNER_LABELS if name in noted}
    return {name: meta[name] for name in _IDENTITY if name in meta} | ({"labels": owners} if owners else {})


def _with_shared_texts(value: object) -> object:
    """Returns a copy of parsed JSON whose keys and frequent texts exist once. That saves more than half of the cache's memory."""
    if isinstance(value, dict):
        return {sys.intern(key): _with_shared_texts(part) for key, part in cast("Object", value).items()}
    if isinstance(value, list):
        return [*map(_with_shared_texts, cast("list[object]", value))]
    return sys.intern(value) if isinstance(value, str) else value


def _selector(kind: str) -> str:
    if kind == "EndpointSlice":
        # Kubernetes copies the labels of a member's Service to the slice that it keeps for it.
        return f"{naming.LABEL_SLICE_MANAGER}={naming.MANAGER}"
    return "" if kind in _OF_USERS or kind == BUDGET else SELECTOR


def _is_not_installed(error: Exception) -> bool:
    return isinstance(error, ApiFailed) and error.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


def _owner(found: Object) -> Key:
    """Returns the index key: kind, namespace and `Owner.key` (empty if the object's labels name no owner)."""
    if found["kind"] == DATABASE:
        return DATABASE, *lakebase_of(found)
    if is_budget_of_user(found):
        return BUDGET, str(metadata(found)["namespace"]), ""
    owner = cluster_of(found) if found["kind"] == BRANCH else owner_key(labels(found))
    return str(found["kind"]), str(metadata(found)["namespace"]), owner


def is_budget_of_user(found: Object) -> bool:
    """Whether this is a PodDisruptionBudget without the operator's label. It may well have that of a lakebase."""
    return found["kind"] == BUDGET and labels(found).get(naming.LABEL_MANAGER) != naming.MANAGER


def cluster_of(branch: Object) -> str:
    """Returns the name of the LakebaseCluster that a Branch names."""
    return str(cast("Object", branch["spec"])["cluster"])


def lakebase_of(database: Object) -> tuple[str, str]:
    """Returns the namespace and the name of the LakebaseCluster that a Database names."""
    namespace = cast("Object", database["spec"]).get("clusterNamespace") or metadata(database)["namespace"]
    return str(namespace), cluster_of(database)


def metadata(found: Object) -> Object:
    """Returns the metadata of an object."""
    return cast("Object", found["metadata"])


def labels(found: Object) -> dict[str, str]:
    """Returns the labels of an object."""
    return cast("dict[str, str]", metadata(found).get("labels") or {})


def annotations(found: Object) -> dict[str, str]:
    """Returns the annotations of an object."""
    return cast("dict[str, str]", metadata(found).get("annotations") or {})


def status_of(found: Object) -> Object:
    """Returns the status of an object; empty if it has none yet."""
    return cast("Object", found.get("status") or {})


def conditions(found: Object) -> dict[str, dict[str, str]]:
    """Returns the conditions of an object by their types."""
    return {each["type"]: each for each in cast("list[dict[str, str]]", status_of(found).get("conditions") or [])}


def texts_of(secret: Object | None) -> dict[str, str]:
    """Returns the contents of a Secret. What is not UTF-8 is replaced."""
    data = cast("dict[str, str]", (secret or {}).get("data") or {})
    return {key: base64.b64decode(value).decode(errors="replace") for key, value in data.items()}


def version(found: Object) -> int:
    """Returns the `resourceVersion` as a number. It only grows, in every existing API server."""
    return int(str(metadata(found)["resourceVersion"]))
