"""Keeps a page server or a safekeeper running until the scheduler has found room for its next pod.

As for computes (`plan/core/room_trial.py`), only the scheduler knows whether a pod fits. But the next pod needs the name and the
volume of the present one, so trial pods stand in for it (`pod_room.py`). They run nothing, and go once they have a node. If none
gets one, the role keeps its former pods (`former_pods.py`).
"""

from collections import deque
from collections.abc import Callable, Sequence
from http import HTTPStatus

from lakebase_operator import naming
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.former_pods import FormerPods
from lakebase_operator.platform.kubernetes.ownership import is_ours
from lakebase_operator.platform.kubernetes.pod_room import TRIAL, more_requested, trial_pods
from lakebase_operator.platform.kubernetes.pod_status import (
    is_at_work,
    lacks_only_volume,
    node_of,
    why_no_node_fits,
    why_unscheduled,
)
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import CLAIM_ROLES, pod
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.member_manifest import Manifest, digest
from lakebase_operator.resources.site import Role

_ANY_SECONDS = float("-inf")
_DELETED_MAX = 8
"""One member restarts at a time, and has two trial pods."""


class StorageTrials:
    """The trial pods of one lakebase. The next operator continues with those that it finds."""

    def __init__(self, writer: ObjectWriter, former_pods: FormerPods) -> None:
        self._writer, self._former_pods = writer, former_pods
        # UIDs of the last deleted ones; the watch reports a deletion only later.
        self._deleted = deque[object](maxlen=_DELETED_MAX)

    async def permit_stop(self, manifest: Manifest, declared: Template, live: Object) -> bool:
        """Returns whether a member's pod may go for the next one; False while the scheduler has not answered.

        Raises: CallRefused while no node has room; ApiFailed.
        """
        if manifest.role not in CLAIM_ROLES or not is_at_work(live):
            return True
        used, key = self._former_pods.template(manifest, declared), _key(live, declared)
        following = pod(manifest, self._writer.owner, used)
        if more_requested(following, live) or self._former_pods.changes_overlay(manifest.role, used):
            try:
                if not await self._has_room(manifest, declared, trial_pods(following, live, self._writer.owner, key)):
                    return False
            except ApiFailed as error:
                # A rollout needs no spare room in a quota. Without a trial, the former pod remains to fall back on.
                if not error.is_refusal:
                    raise
        await self._end(key)
        return True

    async def clear(self, declared: Callable[[Role], Template]) -> None:
        """Deletes the trial pods whose member has stopped, or is declared otherwise by now. Raises: ApiFailed."""
        if not (keys := {*map(_key_of, self._present())}):
            return
        for found in self._pods():
            if (role := labels(found).get(naming.LABEL_ROLE)) in CLAIM_ROLES and is_at_work(found):
                keys.discard(_key(found, declared(Role(role))))
        for key in keys:
            await self._end(key)

    async def _has_room(self, manifest: Manifest, declared: Template, trials: Sequence[Object]) -> bool:
        """Creates each trial pod once the one before has found no node. Answers and errors are those of `permit_stop`."""
        present = {(metadata(it)["name"], _key_of(it)): it for it in self._present()}
        now, found, why = self._writer.api.now(), Object(), ""
        for wanted in trials:
            if (found := present.get((metadata(wanted)["name"], _key_of(wanted)))) is None:
                # If that of an earlier change has the name, `clear` removes it first.
                await self._writer.create(wanted)
                return False
            if not (why := why_unscheduled(found, _ANY_SECONDS, now)):
                return bool(node_of(found))
        if lacks_only_volume(why):
            # The overlay moves the member to other nodes, where it gets a new volume.
            return True
        if in_vain := why_no_node_fits(found, now):
            self._former_pods.give_up(manifest, declared, found, in_vain)
            await self._end(_key_of(found))
        text = f"keeps its pod, since no node takes the next one: {why}"
        raise CallRefused(HTTPStatus.CONFLICT, "Unschedulable", text)

    async def _end(self, key: str) -> None:
        """Deletes a trial's pods, by force: the member's next pod needs their room at once."""
        for found in [it for it in self._present() if _key_of(it) == key]:
            await self._writer.delete_pod(found, force=True)
            self._deleted.append(metadata(found)["uid"])

    def _present(self) -> list[Object]:
        trials = (it for it in self._pods() if labels(it).get(naming.LABEL_ROLE) == TRIAL)
        return [it for it in trials if metadata(it)["uid"] not in self._deleted]

    def _pods(self) -> list[Object]:
        owner = self._writer.owner
        return [it for it in self._writer.objects.of("Pod", owner.namespace, owner.key) if is_ours(it, owner)]


def _key(live: Object, declared: Template) -> str:
    """Identifies a trial: the pod that would go, and what is declared in its place."""
    return digest(str(metadata(live)["uid"]), declared.digest, str(declared.volume.size))


def _key_of(trial: Object) -> str:
    return annotations(trial).get(naming.ANNOTATION_REVISION, "")
