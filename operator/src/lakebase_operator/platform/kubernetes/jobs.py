"""Runs the import job that creates a lakebase's first data, as a pod. The job for deletion is in `removal.py`."""

from datetime import datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.objects import Objects, annotations, metadata
from lakebase_operator.platform.kubernetes.ownership import own
from lakebase_operator.platform.kubernetes.pods import container_of, process_of
from lakebase_operator.platform.kubernetes.removal import Removal
from lakebase_operator.platform.kubernetes.writing import create
from lakebase_operator.platform.programs import DENIED
from lakebase_operator.resources.kubernetes.import_pod import IMPORT, import_pod, reader
from lakebase_operator.resources.kubernetes.meta import Object, Owner, hashed
from lakebase_operator.resources.kubernetes.pod import Defaults

_MESSAGE_CHARACTERS = 500


class Jobs:
    """The jobs of one lakebase."""

    def __init__(self, api: Api, objects: Objects, owner: Owner, defaults: Defaults) -> None:
        self._api = api
        self._objects = objects
        self._owner = owner
        self._defaults = defaults
        self.removal = Removal(api, objects, owner)

    def seen(self) -> dict[str, ObservedJob]:
        """Returns the state of each job."""
        pod = self._pod()
        job = job_of(pod, self._api.now()) if pod is not None else None
        return {} if job is None else {IMPORT: job}

    async def start(self, cluster: LakebaseCluster, step: ImportJob) -> None:
        """Starts the import unless one with the same key is running or has succeeded. Raises: ApiFailed.

        A pod that has not started is replaced if its definition changed: it may wait for ever for a wrong image or Secret.
        """
        seen, pod = self.seen().get(IMPORT), self._pod()
        user = reader_of(pod) if pod is not None else None
        made = import_pod(cluster, self._owner, step.identity, step.shards, step.key, self._defaults, user=user)
        document = hashed(made)
        if seen is not None and seen.key == step.key and seen.state is not JobState.FAILED:
            has_begun = seen.state is not JobState.RUNNING or not seen.message
            if has_begun or self._objects.has(document):
                return
        await self.remove()
        await create(self._api, self._objects, self._owner, document)

    async def remove(self) -> None:
        """Removes the pod, if there is one. Raises: ApiFailed."""
        pod = self._pod()
        if pod is not None:
            # Forced deletion is safe, because a pod on an unreachable node writes only to its own branch. For a finished pod it
            # saves a second or two before the next pod can take the name.
            process = process_of(pod, self._api.now())
            force = process.abandoned or not process.running
            name, uid = str(metadata(pod)["name"]), str(metadata(pod)["uid"])
            await self._api.delete("Pod", self._owner.namespace, name, uid, force=force)

    def _pod(self) -> Object | None:
        return own(self._objects, self._owner, "Pod", naming.import_job(self._owner.name))


def job_of(pod: Object, now: datetime) -> ObservedJob | None:
    """Returns the state of a pod's job; None if it must be restarted under another user ID to read its source."""
    key, process, message = annotations(pod)[naming.ANNOTATION_REVISION], process_of(pod, now), _message(pod)
    if _end(pod).get("exitCode") == 0:
        return ObservedJob(IMPORT, key, JobState.SUCCEEDED, message)
    if process.abandoned:
        return ObservedJob(IMPORT, key, JobState.FAILED, "its node does not answer")
    if process.running:
        return ObservedJob(IMPORT, key, JobState.RUNNING, process.trouble)
    if reader_of(pod) != _user(pod):
        return None
    # Engines of version 0.1.0 report denied access only in the message.
    is_denied = _end(pod).get("exitCode") == DENIED or "check credentials" in message
    return ObservedJob(
        IMPORT, key, JobState.FAILED, message or process.exit, ended_ms=process.ended_ms, is_denied=is_denied
    )


def reader_of(pod: Object) -> int | None:
    """Returns the user ID for the job's next run; None for the default of all pods."""
    return reader(_message(pod)) or _user(pod)


def _user(pod: Object) -> int | None:
    """Returns the user ID of a pod; None if neither the operator nor the cluster chose one."""
    return cast("dict[str, dict[str, int]]", pod["spec"])["securityContext"].get("runAsUser")


def _end(pod: Object) -> Object:
    """Returns the container's `terminated` state; empty if it has not terminated."""
    return cast("dict[str, Object]", container_of(pod).get("state") or {}).get("terminated", {})


def _message(pod: Object) -> str:
    status = cast("Object", pod.get("status") or {})
    return str(_end(pod).get("message") or status.get("message") or "")[-_MESSAGE_CHARACTERS:].strip()
