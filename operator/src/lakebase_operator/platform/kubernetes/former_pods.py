"""Leaves page servers or safekeepers their former pod if no node takes the changed one.

Usually a trial shows that while the member runs (`storage_trials.py`). But the member may have stopped for another reason, or its
room may be gone after the trial. The planner then replaces the waiting pod. This module says which pod the role gets next.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.pod_status import since, why_no_node_fits
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.overlay import merged
from lakebase_operator.resources.kubernetes.templates import Template, without_cache_request
from lakebase_operator.resources.member_manifest import Manifest, digest
from lakebase_operator.resources.site import Role

_NO_DISK = "Insufficient ephemeral-storage"
_LATE_NODE_SECONDS = 900.0
"""How long after a pod's creation a new node may be the one that was ordered for it: Cluster Autoscaler's own limit."""


@dataclass(frozen=True)
class _Attempt:
    """A declared pod that no node took."""

    change: str
    mark: str
    """That of the `restart` which it was part of. Another one tries the pod again."""
    why: str
    """The scheduler's words; empty if the former pod has found no node either, so that the declared one has the next turn."""
    made_at: str = ""
    """When the pod was created, while a new node is a reason to try again. That costs a restart, so it happens once."""


class FormerPods:
    """The roles of one lakebase whose declared pod found no node."""

    def __init__(self, accepted: Mapping[Role, Template]) -> None:
        """accepted: see `PreviousSpec.templates`."""
        self._accepted = accepted
        # The next operator reads these from the annotations of former pods.
        self._failed: dict[Role, _Attempt] = {}
        # The last change of each role that was tried again for a new node.
        self._repeated: dict[Role, str] = {}

    def observe(self, role: Role, pod: Object, declared: Template, now: datetime) -> tuple[str, bool]:
        """Returns `ObservedMember.former_pod` and `gives_way`."""
        notes, waits = annotations(pod), why_no_node_fits(pod, now)
        noted, _, why = notes.get(naming.ANNOTATION_UNPLACED, "").partition(" ")
        if not (waits or noted or role in self._failed):
            return "", False
        change, made_from = _change(declared), notes.get(naming.ANNOTATION_TEMPLATE, "")
        attempt = _Attempt(change, _mark(notes.get(naming.ANNOTATION_REVISION, "")), why if noted == change else "")
        if declared.is_noted_as(made_from):
            gives_way = bool(waits) and self._former(role, declared, waits).digest != declared.digest
            if gives_way:
                self._fail(role, replace(attempt, why=waits), pod)
            return "", gives_way
        if attempt.why and waits:
            self._failed[role] = replace(attempt, why="")
            return why, True
        if attempt.why and (role not in self._failed or self._failed[role].change != change):
            self._failed[role] = attempt
        why = self._why(role, declared, "")
        # A pod that differs in more, such as its image, restarts as usual, and then has the former template.
        return why if why and self._former(role, declared, why).is_noted_as(made_from) else "", False

    def give_up(self, manifest: Manifest, declared: Template, trial: Object, why: str) -> None:
        """Notes that no node has taken a trial pod."""
        self._fail(manifest.role, _Attempt(_change(declared), _mark(manifest.revision), why), trial)

    def changes_overlay(self, role: Role, used: Template) -> bool:
        """Whether a template has another overlay than the last one for which all members of the role had a node."""
        return self._accepted.get(role, used).overlay != used.overlay

    def try_new_node(self, role: Role, declared: Template, nodes: Nodes, now: datetime) -> None:
        """Gives the declared pod another turn if a node has joined too late for it. Call it for a pod that has a node."""
        failed = self._failed.get(role)
        if failed is None or not failed.made_at or since(failed.made_at, now) > _LATE_NODE_SECONDS:
            return
        if nodes.has_joined_since(failed.made_at, declared.overlay):
            self._failed[role], self._repeated[role] = replace(failed, why="", made_at=""), failed.change

    def forget(self, role: Role) -> None:
        """Notes that all members of a role have a node for the declared pod."""
        self._failed.pop(role, None)

    def template(self, manifest: Manifest, declared: Template) -> Template:
        """Returns the template of a member's next pod. A drain, a wake or a new image does not try the same change again."""
        why = self._why(manifest.role, declared, _mark(manifest.revision))
        return self._former(manifest.role, declared, why) if why else declared

    def noted(self, document: Object, manifest: Manifest, declared: Template) -> Object:
        """Returns a new pod, with the reason if it is a former one."""
        if not (why := self._why(manifest.role, declared, _mark(manifest.revision))):
            return document
        return merged(
            document, {"metadata": {"annotations": {naming.ANNOTATION_UNPLACED: f"{_change(declared)} {why}"}}}
        )

    def _fail(self, role: Role, attempt: _Attempt, waiting: Object) -> None:
        made_at = "" if self._repeated.get(role) == attempt.change else str(metadata(waiting)["creationTimestamp"])
        self._failed[role] = replace(attempt, made_at=made_at)

    def _why(self, role: Role, declared: Template, mark: str) -> str:
        failed = self._failed.get(role)
        return failed.why if failed and failed.change == _change(declared) and mark in ("", failed.mark) else ""

    def _former(self, role: Role, declared: Template, why: str) -> Template:
        """Takes back only what decides about the node. An older image might not understand the member's files."""
        before = self._accepted.get(role, declared)
        former = replace(declared, resources=before.resources, overlay=before.overlay)
        return without_cache_request(former) if declared.is_on_node and _NO_DISK in why else former


def _change(declared: Template) -> str:
    """Identifies the declared pod, whatever its image."""
    return digest(replace(declared, image="").digest, str(declared.is_on_node and declared.volume.size))


def _mark(revision: str) -> str:
    """See `plan/core/restart_marks.py`."""
    return revision.partition("+")[2]
