"""The pod that exports a lakebase to a volume, as of the present or an earlier moment (`docs/guides/export.md`)."""

from collections.abc import Sequence

from lakebase_operator import naming
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.compute import Volume
from lakebase_operator.api.status import Identity
from lakebase_operator.resources.kubernetes.job import (
    job_spec,
    new_job_pod,
    place_of_computes,
    reader_certificate,
    shell,
)
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata, new_object
from lakebase_operator.resources.kubernetes.object_storage import with_object_storage
from lakebase_operator.resources.kubernetes.pod import claim_spec
from lakebase_operator.resources.kubernetes.site import CERTIFICATES, PORTS
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.site import Port

EXPORT = "export"
DIRECTORY = "pgdata"
"""The exported data directory within the volume; the `path` for a later `bootstrap.import`."""
_TO = "/exported"
_SCRIPT = """
[ -w /dev/stdout ] && set -- "$@" --progress-to /dev/stdout
exec lakebase export "$@"
"""


def export_pod(
    cluster: Declared,
    owner: Owner,
    identity: Identity,
    shards: Sequence[int],
    defaults: Defaults,
    claim: str,
    at: str,
) -> Object:
    """Returns the export pod.

    shards: those that serve; claim: the volume claim to write to; at: a time or WAL position in the format of `lakebase export`,
    or empty for the present.
    """
    storage = cluster.spec.object_storage
    servers = [naming.page_server(owner.name, shard) for shard in shards]
    arguments = ["--to", f"{_TO}/{DIRECTORY}", "--object-storage", storage.url]
    arguments += ["--cluster", identity.cluster, "--branch", identity.branch]
    for shard, name in zip(shards, servers, strict=True):
        arguments += ["--shard", f"{shard}={name}:{PORTS[Port.PAGES]}"]
    arguments += ["--tls-dir", CERTIFICATES, "--tls-name", "own", *(["--at", at] if at else [])]
    mounts: list[Object] = [
        {"name": "to", "mountPath": _TO},
        {"name": "certificates", "mountPath": CERTIFICATES, "readOnly": True},
    ]
    container = shell(EXPORT, defaults.engine_image, _SCRIPT, arguments, mounts)
    spec = job_spec(container, cluster.spec.page_servers.resources, place_of_computes(cluster.spec), defaults)
    spec["volumes"] = [
        {"name": "to", "persistentVolumeClaim": {"claimName": claim}},
        reader_certificate(servers[0]),
    ]
    meta = metadata(owner, naming.export_job(owner.name), role=EXPORT)
    return with_object_storage(new_job_pod(cluster.spec, meta, spec), storage)


def new_claim(name: str, namespace: str, size_bytes: int) -> Object:
    """Returns a volume claim for an export. It has no owner, so it outlives the lakebase."""
    return new_object(
        "PersistentVolumeClaim", {"name": name, "namespace": namespace}, spec=claim_spec(Volume(size=size_bytes))
    )
