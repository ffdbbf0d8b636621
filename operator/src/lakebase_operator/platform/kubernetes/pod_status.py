"""Reads the state of a member's process from its pod. A process counts as exited only if its node says so, never by silence."""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.kubernetes.extension_status import failure, why_waiting
from lakebase_operator.platform.kubernetes.watch_cache import (
    Objects,
    annotations,
    conditions,
    labels,
    metadata,
    status_of,
)
from lakebase_operator.resources.kubernetes.endpoints import Target
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.postgres_metrics import without_postgres_log
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import ENGINE_ROLES, Role

_STATELESS = tuple(role for role in Role if role not in ENGINE_ROLES)
_CONTAINERS: Mapping[str, str] = {role: record.container for role, record in ROLES.items()}
QUICK_SECONDS = 5.0
"""A process that exits sooner than this counts towards a crash loop."""
_ABANDONED_SECONDS = 10.0
"""A pod that still exists this long after its deletion deadline is on an unreachable node."""
_STRANDED_SECONDS = 5.0
"""How long a pod may be unschedulable: the scheduler retries within moments if the obstacle is temporary."""
_NEW_NODE_SECONDS = 120.0
"""The same if all nodes are full: an autoscaler needs a minute or two for another one in the volume's zone."""
_IS_FULL = re.compile("Insufficient|Too many pods")
_NAMES_VOLUME = re.compile("volume|prefilter", re.IGNORECASE)
"""In the scheduler's message: only the volume keeps the pod off some node. Kubernetes 1.30 names its prefilter instead."""
_STARTING_SECONDS = 15.0
"""The least age of a pod before its node is suspected. Most pods run by then, and a node that has come back was polled again."""
_NO_PROGRESS_SECONDS = 300.0
"""A live node reports on a container much sooner, even while it pulls the image. No volume takes this long to provision."""
PREPARED = "PodReadyToStartContainers"
"""The pod condition that says that volumes and network are ready. Older kubelets set it late: see `image_pulls.py`."""
_NODE_OF_VOLUME = "volume.kubernetes.io/selected-node"
"""Set on a claim whose volume was provisioned on its first pod's node. Without it, a new volume would be no better placed."""
_REFUSED_SECONDS = 10.0
"""The least age of a failed pod before it is replaced: a node that rejected or evicted it may do so again."""
_JOINING_SECONDS = 3.0
"""From a pod's readiness until nodes send it clients: kube-proxy waits up to a second, and Kubernetes rounds times down."""
_OVER = ("Failed", "Succeeded")
_MESSAGE_CHARACTERS = 300
_UNKNOWN_END = "ContainerStatusUnknown"
"""The kubelet's reason for a container that it has lost track of."""
NEVER = "1970-01-01T00:00:00Z"
"""The `startedAt` of a container that could not be started (`StartError`), for example because its program is missing."""


@dataclass(frozen=True)
class Process:
    """The state of the member's container in a pod."""

    uid: str
    instance: str
    running: bool
    """False is proof: the node saw the process exit, or never started it. The exception is an abandoned pooler or proxy, which
    does no harm if it runs on.
    """
    abandoned: bool = False
    """The node will not report on the process any more."""
    leaving: bool = False
    """The pod is terminating, so the process has only its grace period to hand over."""
    running_ms: int = 0
    ended_ms: int = 0
    quick_ends: int = 0
    exit: str = ""
    killed_for: str = ""
    """The node's words if it has ended the process, as in an eviction. They are in `exit`, too."""
    trouble: str = ""


def target_of(objects: Objects, namespace: str, name: str) -> Target:
    """Returns the address, UID and node of a member's pod. Raises: CallFailed if it has no address."""
    found = objects.get("Pod", namespace, name)
    if found is None or not (addresses := addresses_of(found)):
        raise CallFailed(CallProblem.UNREACHABLE, f"{name} has no pod with an address")
    return Target(name, addresses[0], str(metadata(found)["uid"]), node_of(found), *addresses[1:])


def addresses_of(pod: Object) -> list[str]:
    """Returns a pod's IP addresses: none yet, its first, or in a dual-stack cluster also that of the other family."""
    status = cast("Object", pod.get("status") or {})
    listed = [each["ip"] for each in cast("list[dict[str, str]]", status.get("podIPs") or [])]
    return [str(status["podIP"]), *listed[1:2]] if status.get("podIP") else []


def members_of_branches(objects: Objects, lakebase: Owner) -> list[tuple[str, Role]]:
    """Returns the name and role of each member of a lakebase's Branches whose container runs, and is not being stopped."""
    return sorted(
        (labels(pod)[naming.LABEL_MEMBER], Role(labels(pod)[naming.LABEL_ROLE]))
        for pod in objects.all("Pod")
        if (metadata(pod)["namespace"], labels(pod).get(naming.LABEL_BRANCH_OF)) == (lakebase.namespace, lakebase.name)
        and naming.LABEL_MEMBER in labels(pod)
        and is_at_work(pod)
    )


def is_at_work(pod: Object) -> bool:
    """Returns whether the member's container runs, and is not being stopped."""
    return "running" in state_of(container_of(pod)) and "deletionTimestamp" not in metadata(pod)


def is_unready(pod: Object, now: datetime) -> bool:
    """Returns whether the node reports the pod as not ready, or as ready for so short a time that Services may lack it."""
    ready = conditions(pod).get("Ready")
    if ready is None:
        return False
    return ready["status"] != "True" or abs(since(ready.get("lastTransitionTime") or NEVER, now)) < _JOINING_SECONDS


def node_of(pod: Object) -> str:
    """Returns the name of the pod's node; empty if it is not scheduled yet."""
    return str(cast("Object", pod.get("spec") or {}).get("nodeName", ""))


def container_of(pod: Object) -> Object:
    """Returns the status of the member's own container; empty if the node has reported none yet.

    Sidecars, added by the manifest or a webhook, are ignored: their exits prove nothing.
    """
    containers = cast("list[Object]", status_of(pod).get("containerStatuses") or [])
    role = labels(pod).get(naming.LABEL_ROLE, "")
    ours = _CONTAINERS.get(role) or role
    return next((container for container in containers if container["name"] == ours), Object())


def state_of(container: Object, which: str = "state") -> Mapping[str, Mapping[str, str]]:
    """Returns `running`, `waiting` or `terminated` of a container's status, with its details."""
    return cast("Mapping[str, Mapping[str, str]]", container.get(which) or {})


def process_of(pod: Object, now: datetime) -> Process:
    """Returns the state of the process in a pod."""
    process, why = _process_of(pod, now), _killed_for(pod)
    return replace(process, exit=why, killed_for=why) if why else process


def _killed_for(pod: Object) -> str:
    """Returns why the node has ended a pod that it had admitted, or its container; empty if it has not."""
    status, container = status_of(pod), container_of(pod)
    if container and status.get("phase") in _OVER and status.get("reason"):
        return f"{status['reason']}: {status.get('message', '')}".strip().removesuffix(":")[:_MESSAGE_CHARACTERS]
    if state_of(container).get("terminated", {}).get("reason") == "OOMKilled":
        return "OOMKilled: it ran out of memory"
    return ""


def _process_of(pod: Object, now: datetime) -> Process:
    meta, status = metadata(pod), status_of(pod)
    uid = str(meta["uid"])
    container = container_of(pod)
    restarts = int(str(container.get("restartCount", 0)))
    state = state_of(container)
    instance = f"{uid}.{restarts}"
    before = int(annotations(pod).get(naming.ANNOTATION_QUICK_ENDS, "0"))
    has_failed = status.get("phase") in _OVER
    if "terminated" in state and state["terminated"].get("reason") != _UNKNOWN_END:
        return _ended(uid, instance, state["terminated"], before, now)
    if has_failed and status.get("reason") == "Evicted" and "terminated" in state:
        # The kubelet reports an eviction only once it has stopped the containers, but has often removed them by then, and no
        # longer knows their times. The pod's own times take their place.
        unready_at = conditions(pod).get("Ready", {}).get("lastTransitionTime")
        times = {
            "startedAt": str(meta["creationTimestamp"]),
            "finishedAt": unready_at or str(meta["creationTimestamp"]),
        }
        return _ended(uid, instance, {**state["terminated"], **times}, before, now)
    if has_failed and not container:
        message = str(status.get("message") or status.get("reason") or "")
        if labels(pod).get(naming.LABEL_ROLE) != Role.COMPUTE:
            return Process(uid, instance, False, exit=message)
        # The node rejected the pod and may reject the next: count it as a quick exit, so that the back-off applies.
        since_ms = max(1, round(since(str(meta["creationTimestamp"]), now) * 1000))
        return Process(uid, instance, False, ended_ms=since_ms, quick_ends=before + 1, exit=message)
    if has_failed and labels(pod).get(naming.LABEL_ROLE) == Role.COMPUTE and (end := failure(pod)):
        # The compute has never started, and its next pod may fail alike.
        return replace(_ended(uid, instance, end, before, now), quick_ends=before + 1, exit=end["message"])
    gone_at = meta.get("deletionTimestamp")
    abandoned = has_failed or (gone_at is not None and since(str(gone_at), now) > _ABANDONED_SECONDS)
    if abandoned and labels(pod).get(naming.LABEL_ROLE) in _STATELESS:
        return Process(uid, instance, False, abandoned, exit="its node does not answer")
    if "running" in state:
        running_ms = max(1, round(since(state["running"]["startedAt"], now) * 1000))
        return Process(uid, instance, True, abandoned, gone_at is not None, running_ms)
    waiting = state.get("waiting", {})
    if waiting.get("reason") == "CrashLoopBackOff":
        ended = _ended(uid, instance, state_of(container, "lastState").get("terminated", {}), before, now)
        return Process(uid, instance, False, quick_ends=restarts, exit=ended.exit, ended_ms=ended.ended_ms)
    # Pending on a node, an image or volumes. It may start at any moment, so it counts as just started.
    return Process(uid, instance, True, abandoned, gone_at is not None, 1, trouble=_trouble(pod, waiting, now))


def is_over(pod: Object, now: datetime) -> bool:
    """Returns whether the pod of a member other than a compute is to be replaced: it was evicted, or refused by its node.

    The kubelet restarts a failed container, but nothing restarts a pod that has failed as a whole.
    """
    is_old = since(str(metadata(pod)["creationTimestamp"]), now) > _REFUSED_SECONDS
    return is_old and (status_of(pod).get("phase") in _OVER or is_abandoned_stateless(pod, now))


def is_abandoned_stateless(pod: Object, now: datetime) -> bool:
    """Returns whether this is the pod of a member without state, and its node will not confirm its end."""
    return labels(pod).get(naming.LABEL_ROLE) in _STATELESS and process_of(pod, now).abandoned


def is_stranded(pod: Object, claim: Object, now: datetime) -> bool:
    """Returns whether a pod is stuck because of its volume's node, which is cordoned, full or unreachable, or fails to mount it.

    An unreachable node may have died just before the scheduler chose it. A new volume would be provisioned where the pod can run,
    which suits a member whose disk is only a cache.
    """
    if _NODE_OF_VOLUME not in annotations(claim):
        return False
    if not container_of(pod) and since(str(metadata(pod)["creationTimestamp"]), now) > _NO_PROGRESS_SECONDS:
        return True
    if is_unprepared(pod, now):
        return True
    # `PodScheduled` stays false, with its old time, while the volume is made on the node that the scheduler has found at last.
    created = [datetime.fromisoformat(str(metadata(it).get("creationTimestamp", NEVER))) for it in (claim, pod)]
    if status_of(claim).get("phase") == "Pending" or (created[1] - created[0]).total_seconds() <= _STRANDED_SECONDS:
        return False
    why = why_unscheduled(pod, _STRANDED_SECONDS, now)
    is_full = _IS_FULL.search(why) and not _NAMES_VOLUME.search(why)
    return _lacks(pod, "PodScheduled", _NEW_NODE_SECONDS if is_full else _STRANDED_SECONDS, now)


def is_unprepared(pod: Object, now: datetime) -> bool:
    """Returns whether a pod's node has failed for minutes to report its volumes and its network as ready."""
    return _lacks(pod, PREPARED, _NO_PROGRESS_SECONDS, now)


def why_unscheduled(pod: Object, seconds: float, now: datetime) -> str:
    """Returns the scheduler's message if the pod has been without a node for longer than this; otherwise empty."""
    return conditions(pod)["PodScheduled"].get("message", "") if _lacks(pod, "PodScheduled", seconds, now) else ""


def why_no_node_fits(pod: Object, now: datetime) -> str:
    """Returns the scheduler's message if a pod has waited for a new node in vain, unless only its volume is in the way."""
    why = why_unscheduled(pod, _NEW_NODE_SECONDS, now)
    return "" if lacks_only_volume(why) else why[:_MESSAGE_CHARACTERS]


def lacks_only_volume(why: str) -> bool:
    """Returns whether, by the scheduler's message, some node would take the pod with another volume."""
    return bool(_NAMES_VOLUME.search(why)) and not _IS_FULL.search(why)


def waits_for_dead_node(pod: Object, claim: Object, is_down: Callable[[str], bool], now: datetime) -> bool:
    """Returns whether a pod's container does not run, and the node that is to start it or to provision its volume is dead.

    The pod's status looks the same during a slow image pull, so this takes Kubernetes' word: the node is not ready, or has not
    confirmed the pod's deletion. Kubernetes evicts the pods of a dead node after five minutes, which an operator that may not
    read nodes sees, too. A running page server is left to the planner: it may still answer while its kubelet does not.
    """
    meta, phase = metadata(pod), status_of(pod).get("phase")
    if phase in _OVER or "running" in state_of(container_of(pod)):
        return False
    gone_at = meta.get("deletionTimestamp")
    if gone_at is not None and since(str(gone_at), now) > _ABANDONED_SECONDS:
        return True
    # A pod gets its node only after its volume has been provisioned there.
    node = node_of(pod) or annotations(claim).get(_NODE_OF_VOLUME, "")
    return bool(node) and since(str(meta["creationTimestamp"]), now) > _STARTING_SECONDS and is_down(node)


def made_for(*documents: Object | None) -> dict[str, str]:
    """Returns a member's grants, from the first of the objects that has the `made-for` annotation."""
    texts = (annotations(document).get(naming.ANNOTATION_MADE_FOR) for document in documents if document is not None)
    return cast("dict[str, str]", json.loads(next((text for text in texts if text), "{}")))


def _ended(uid: str, instance: str, end: Mapping[str, str], before: int, now: datetime) -> Process:
    started, finished = end.get("startedAt"), end.get("finishedAt")
    was_quick = started == NEVER or (
        started is not None
        and finished is not None
        and since(started, datetime.fromisoformat(finished)) < QUICK_SECONDS
    )
    message = without_postgres_log(str(end.get("message") or "")).strip().splitlines()
    text = f"exit status {end.get('exitCode')}" + (f": {message[-1][:_MESSAGE_CHARACTERS]}" if message else "")
    ended_ms = max(1, round(since(finished, now) * 1000)) if finished else 1
    return Process(uid, instance, False, ended_ms=ended_ms, quick_ends=before + 1 if was_quick else 0, exit=text)


def _lacks(pod: Object, kind: str, seconds: float, now: datetime) -> bool:
    """Whether a condition has been False for longer than this."""
    return (lacked := lacked_seconds(pod, kind, now)) is not None and lacked > seconds


def lacked_seconds(pod: Object, kind: str, now: datetime) -> float | None:
    """Returns for how long a condition has been False; None if it is not. Its time is optional, and then the pod's counts."""
    condition = conditions(pod).get(kind, {})
    if condition.get("status") != "False":
        return None
    return since(condition.get("lastTransitionTime") or str(metadata(pod)["creationTimestamp"]), now)


def _trouble(pod: Object, waiting: Mapping[str, str], now: datetime) -> str:
    """Returns why a pod does not start, if its status says so: no node or no image, for example."""
    if why := why_waiting(pod):
        return why
    if waiting.get("reason") not in (None, "ContainerCreating", "PodInitializing"):
        return f"{waiting['reason']}: {waiting.get('message', '')}"[:_MESSAGE_CHARACTERS]
    if (condition := conditions(pod).get("PodScheduled", {})).get("status") == "False":
        return f"{condition.get('reason', '')}: {condition.get('message', '')}"[:_MESSAGE_CHARACTERS]
    if waiting and is_unprepared(pod, now):
        describe = f"kubectl describe pod {metadata(pod)['name']} -n {metadata(pod)['namespace']}"
        return f"its node does not get its volumes or its network ready: `{describe}` says why"
    return ""


def since(time: str, now: datetime) -> float:
    """Returns the seconds since a time that the API server wrote."""
    return (now - datetime.fromisoformat(time)).total_seconds()
