"""Empties a deleted lakebase's object storage.

With `deletionPolicy: Delete`, a removal note (a Secret that outlives the lakebase) records what to remove. Once the lakebase is
gone, the operator starts a Job for the note.
"""

import asyncio
import base64
import logging
from collections.abc import Container
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec, DeletionPolicy
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed, items_of
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import is_left_over
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.platform.kubernetes.storage import places
from lakebase_operator.platform.kubernetes.watch_cache import Objects, annotations, labels, metadata
from lakebase_operator.resources.kubernetes.job import mesh_opt_outs, place_of_computes
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.removal import REMOVAL, Remains, read_remains, removal_job, removal_note

_log = logging.getLogger("lakebase.operator")


class Removal:
    """Maintains the removal note of one lakebase."""

    def __init__(self, writer: ObjectWriter) -> None:
        self._writer = writer
        self._api, self._objects, self._owner = writer.api, writer.objects, writer.owner
        # Members are created concurrently, and each of those steps ensures the note.
        self._lock = asyncio.Lock()
        # UID of the note that was just deleted; the watch reports the deletion only later.
        self._deleted_uid = ""

    def is_as_declared(self, spec: ClusterSpec, identity: str) -> bool:
        """Returns whether the note is current with `Delete`, or absent with `Retain`. identity: the lakebase's UUID."""
        if self._owner.host:
            # A Branch never has a note: the Job would remove the objects of its whole lakebase.
            return True
        found, kept = self._present(identity), spec.deletion_policy is DeletionPolicy.RETAIN
        if found is None or kept:
            return kept == (found is None)
        return annotations(found).get(naming.ANNOTATION_MADE_FOR) == self._text(found, spec, identity)

    async def ensure(self, spec: ClusterSpec, identity: str) -> None:
        """Creates, updates or deletes the note to match the deletion policy. Raises: ApiFailed."""
        async with self._lock:
            if self.is_as_declared(spec, identity):
                return
            found, where = self._present(identity), ("Secret", self._owner.namespace, self._name(identity))
            if spec.deletion_policy is DeletionPolicy.DELETE:
                note = removal_note(self._owner, identity)
                found = found or await self._writer.apply(note)
                text = {naming.ANNOTATION_MADE_FOR: self._text(found, spec, identity)}
                self._objects.put(await self._api.annotate(*where, text))
            elif found is not None:
                uid = str(metadata(found)["uid"])
                await self._api.delete(*where, uid)
                self._deleted_uid = uid

    def _text(self, note: Object, spec: ClusterSpec, identity: str) -> str:
        uid, place = str(metadata(note)["uid"]), place_of_computes(spec) | mesh_opt_outs(spec.overlay.compute)
        of = spec.page_servers.resources
        return Remains(uid, self._owner.uid, identity, spec.object_storage, place, of).text()

    def _name(self, identity: str) -> str:
        return naming.removal(self._owner.name, identity)

    def _present(self, identity: str) -> Object | None:
        found = self._objects.get("Secret", self._owner.namespace, self._name(identity))
        return None if found is None or metadata(found)["uid"] == self._deleted_uid else found


async def begin_removals(
    api: Api, objects: Objects, settings: Settings, present: Container[str], kept: Container[str]
) -> None:
    """Starts a removal Job for each note whose lakebase was deleted, then deletes the note.

    present: UIDs of existing lakebases; kept: UIDs of deleted lakebases whose data is retained.
    """
    await objects.ready()
    for note in objects.all("Secret"):
        if labels(note).get(naming.LABEL_ROLE) != REMOVAL:
            continue
        namespace, name, uid = (str(metadata(note)[key]) for key in ("namespace", "name", "uid"))
        try:
            remains = read_remains(annotations(note).get(naming.ANNOTATION_MADE_FOR, ""))
            owner = Owner(labels(note).get(naming.LABEL_CLUSTER, ""), namespace, remains.lakebase)
            if remains.note != uid or remains.lakebase in present:
                continue
            if remains.lakebase not in kept:
                if await _is_anything_left(api, objects, settings, owner, remains):
                    continue
                known = await places(api, owner, remains.storage) if remains.storage.service_account_name else {}
                await _create_job(api, removal_job(owner, remains, settings.pods, known))
                _log.info("%s/%s: the lakebase was deleted: removing its objects", namespace, name)
            # The UID precondition protects a newer note of the same name.
            await api.delete("Secret", namespace, name, uid)
        except ApiFailed as error:
            _log.info("%s/%s: cannot tell yet whether the removal is due: %s", namespace, name, error)
        except ValueError:
            # Skip a malformed note: otherwise a user of one namespace could block the removals in all namespaces.
            continue


async def _is_anything_left(api: Api, objects: Objects, settings: Settings, owner: Owner, remains: Remains) -> bool:
    """Whether the lakebase still exists, could be recreated, or still writes to object storage. Raises: ApiFailed, ValueError."""
    # The authority survives `kubectl delete --cascade=orphan` and restores; with it, the same manifest finds its data again.
    authority = await api.get("Secret", owner.namespace, naming.authority(owner.name))
    data = cast("dict[str, str]", (authority or {}).get("data") or {})
    if base64.b64decode(data.get("cluster", "")).decode().strip() == remains.identity:
        return True
    # Includes pods on unreachable nodes: objects that they write after the removal would stay for ever.
    pods = objects.of("Pod", owner.namespace, owner.name)
    if any(labels(pod).get(naming.LABEL_ROLE) != REMOVAL and not is_left_over(pod, owner) for pod in pods):
        return True
    # The pods of its Branches do not go with the lakebase, but when the operator deletes them.
    of_branches = (pod for pod in objects.all("Pod") if metadata(pod)["namespace"] == owner.namespace)
    if any(annotations(pod).get(naming.ANNOTATION_LAKEBASE) == remains.identity for pod in of_branches):
        return True
    # Check all lakebases, whatever their names: a copy restored from a backup uses the same object storage.
    for namespace in settings.namespaces or ("",):
        async for page in api.pages("LakebaseCluster", namespace):
            if any(_has(found, remains) for found in items_of(page)):
                return True
    return False


def _has(lakebase: Object, remains: Remains) -> bool:
    status = cast("dict[str, dict[str, str] | None]", lakebase.get("status") or {})
    identity = (status.get("identity") or {}).get("cluster")
    return metadata(lakebase)["uid"] == remains.lakebase or identity == remains.identity


async def _create_job(api: Api, job: Object) -> None:
    try:
        await api.create(job)
    except ApiFailed as error:
        # The Job exists if an operator was interrupted between creating it and deleting the note.
        if error.reason != "AlreadyExists":
            raise
