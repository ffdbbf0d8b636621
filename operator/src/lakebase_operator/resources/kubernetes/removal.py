"""Removes a lakebase from object storage after its deletion with `deletionPolicy: Delete`: a note, and later a Job.

The note is a Secret that exists from the creation of the lakebase. A deletion does not wait for the operator, and afterwards
only the note says which objects to remove and how to reach them. A suspended Job cannot take the note's place: a controller
that resumes suspended Jobs, as Kueue does even with Jobs not assigned to it, would remove the objects of a live lakebase.

If the namespace is deleted, the note goes with it and the objects stay, because no pod can start in such a namespace.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from pydantic import TypeAdapter

from lakebase_operator import naming
from lakebase_operator.api.container import Resources
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.resources.kubernetes.job import job_spec, mesh_opt_outs, place
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata, new_object
from lakebase_operator.resources.kubernetes.object_storage import with_object_storage
from lakebase_operator.resources.kubernetes.overlay import merged
from lakebase_operator.resources.kubernetes.templates import Defaults

REMOVAL = "removal"
_ATTEMPTS_MAX = 2**31 - 1
"""The most that Kubernetes takes. Nothing else remembers the objects, so the Job must not give up while the bucket is away."""
_DAY_SECONDS = 86_400
"""How long a finished Job is kept."""


@dataclass(frozen=True)
class Remains:
    """The contents of the note: what a lakebase leaves in object storage."""

    note: str
    """UID of the note. A copy restored from a backup has another UID and is ignored, since the lakebase may live on elsewhere."""
    lakebase: str
    """UID of the LakebaseCluster."""
    identity: str
    """UUID of the lakebase in object storage."""
    storage: ObjectStorage
    place: Object = field(default_factory=Object)
    """The nodes, the image registry and the user of the lakebase's computes, and their `mesh_opt_outs`."""
    resources: Resources = field(default_factory=Resources)
    """The resources of the lakebase's page servers."""

    def text(self) -> str:
        """Returns the JSON text that `read_remains` parses."""
        return _TEXT.dump_json(self, by_alias=True).decode()


_TEXT = TypeAdapter(Remains)


def read_remains(text: str) -> Remains:
    """Parses the text of a note. Raises: ValueError if the text has another format."""
    return _TEXT.validate_json(text)


def removal_note(owner: Owner, identity: str) -> Object:
    """Returns the still empty Secret that records what to remove from object storage. identity: the lakebase's UUID.

    This note contains nothing secret, but it makes a pod run with credentials. It is a Secret because users that may write
    Secrets can do that anyway, while more users may write ConfigMaps.
    """
    meta = metadata(owner, naming.removal(owner.name, identity), role=REMOVAL, owned=False)
    return new_object("Secret", meta)


def removal_job(owner: Owner, remains: Remains, defaults: Defaults, known: Mapping[str, str]) -> Object:
    """Returns the removal Job, which starts at once. owner: the deleted cluster; known: variables that identify the store.

    A user who may write Secrets, but not create pods, could have written the note. So only a part of `place` counts. And with
    a service account, the container gets no other variables from a Secret: they could send the account's token to another
    host.
    """
    container: Object = {
        "name": REMOVAL,
        "image": defaults.engine_image,
        "command": ["lakebase", "remove"],
        "args": ["--object-storage", remains.storage.url, "--cluster", remains.identity],
    }
    spec: Object = {
        **job_spec(container, remains.resources, place(remains.place), defaults),
        # The kubelet repeats it in one pod, with pauses of up to five minutes. Failed pods would pile up.
        "restartPolicy": "OnFailure",
        # The removal is safe to kill at any moment, and must not delay the deletion of a namespace.
        "terminationGracePeriodSeconds": 1,
    }
    storage, given = remains.storage, dict[str, str]()
    if storage.service_account_name:
        storage, given = storage.model_copy(update={"credentials": None}), dict(known)
    meta = metadata(owner, naming.removal(owner.name, remains.identity), role=REMOVAL, owned=False)
    # The pod gets the labels, too, because network policies may select by them.
    pod = merged({"metadata": {"labels": meta["labels"]}, "spec": spec}, mesh_opt_outs(remains.place))
    job: Object = {
        "backoffLimit": _ATTEMPTS_MAX,
        "ttlSecondsAfterFinished": _DAY_SECONDS,
        "template": with_object_storage(pod, storage, given),
    }
    return new_object("Job", meta, spec=job)
