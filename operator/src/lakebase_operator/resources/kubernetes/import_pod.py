"""The pod that creates a lakebase, by importing a database into object storage (`docs/guides/import.md`).

The database is new, or lies in a backup or on a volume. The pod reads a volume as the user that owns the files: no other user
may read them, and the policy `restricted` forbids root.
"""

import re
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.bootstrap import VolumeClaimReference
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import Identity
from lakebase_operator.api.stream import SealedState
from lakebase_operator.resources.backup import first_shards_variables, restore_arguments
from lakebase_operator.resources.initdb import OPTIONS
from lakebase_operator.resources.kubernetes.job import (
    SCRATCH,
    SCRATCH_MOUNTS,
    SCRATCH_VOLUMES,
    UNDISTURBED,
    job_spec,
    literal,
    new_job_pod,
    place_of_computes,
    shell,
)
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.object_storage import with_backup_storage, with_object_storage
from lakebase_operator.resources.kubernetes.overlay import merged
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE, PodSite
from lakebase_operator.resources.kubernetes.templates import Defaults

IMPORT = "import"
_SOURCE = "/source"

# The operator's role is created in single-user mode, so that no server ever runs without it. `initdb` and `postgres` need the
# name of their system user. A user ID that the cluster chose has no name, so libnss_wrapper provides one.
_FRESH = f"""
bin=$1
shift
if ! getent passwd "$(id -u)" >/dev/null; then
  echo "lakebase:x:$(id -u):$(id -g)::/nonexistent:/usr/sbin/nologin" >/tmp/passwd
  export LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD=/tmp/passwd NSS_WRAPPER_GROUP=/etc/group
fi
"$bin/initdb" --pgdata={SCRATCH}/pgdata {" ".join(OPTIONS)}
echo 'CREATE ROLE {OPERATOR_ROLE} SUPERUSER LOGIN' | "$bin/postgres" --single -D {SCRATCH}/pgdata postgres
unset LD_PRELOAD
exec lakebase import --from-pgdata {SCRATCH}/pgdata --scratch {SCRATCH} "$@"
"""

# The engine's messages go to the pod's log at once. They also go to the termination log, because they must outlive the pod even
# after a success: they list what was left out. The shell stays until `tee` has written all, and passes on the signal to stop.
_RUN_ENGINE = f"""
[ -w /dev/stdout ] && set -- "$@" --progress-to /dev/stdout
mkfifo /tmp/messages
tee /dev/termination-log </tmp/messages >&2 &
trap 'kill $!' TERM
lakebase "$@" --scratch {SCRATCH} 2>/tmp/messages &
wait $! && status=0 || status=$?
wait
exit $status
"""
# `stat` shows the owner even of a directory that the script may not enter.
_EXISTING = f"""
pgdata=$1
shift
place=$pgdata/PG_VERSION
until user=$(stat -c %u "$place" 2>/dev/null); do place=$(dirname "$place"); done
if [ ! -r "$place" ] || {{ [ -d "$place" ] && [ ! -x "$place" ]; }}; then
  echo "$place belongs to user $user, and nobody else may read it" >&2
  exit 1
fi
set -- import --from-pgdata "$pgdata" "$@"{_RUN_ENGINE}"""
_OWNER = re.compile(r"belongs to user ([1-9][0-9]*),")


def reader(message: str) -> int | None:
    """Returns the user ID of the files' owner from the message of an import that could not read them; never root."""
    found = _OWNER.search(message)
    return int(found[1]) if found else None


def import_pod(
    cluster: Declared,
    owner: Owner,
    identity: Identity,
    shards: int,
    key: str,
    defaults: Defaults,
    *,
    user: int | None = None,
    sealed: SealedState | None = None,
) -> Object:
    """Returns the import pod. key: identifies the attempt, in an annotation; user: the owner of the source files, if known."""
    name, storage = naming.import_job(owner.name), cluster.spec.object_storage
    declared = cluster.spec.bootstrap.import_
    claim = declared.source.volume_claim if declared is not None else None
    assert (claim is None) == (declared is None), "a manifest of Kubernetes names no other source"
    restore = cluster.spec.bootstrap.restore
    if restore is not None:
        script, arguments = _RUN_ENGINE, literal(restore_arguments(restore, identity, shards, storage.url, sealed))
    else:
        programs = PodSite.postgres_bin_dir(cluster.spec.postgres.major_version)
        script, given = (_FRESH, programs) if claim is None else (_EXISTING, f"{_SOURCE}/{claim.path}".rstrip("/"))
        arguments = [given, "--object-storage", storage.url, "--shards", str(shards)]
        arguments += ["--cluster", identity.cluster, "--branch", identity.branch]
    mounts, volumes = list(SCRATCH_MOUNTS), list(SCRATCH_VOLUMES)
    if claim is not None:
        mounts.append({"name": "source", "mountPath": _SOURCE, "readOnly": True})
        volumes.append(_source(claim))
    image, where = cluster.spec.postgres.image or defaults.engine_image, place_of_computes(cluster.spec)
    if restore is not None and image != defaults.engine_image:
        # A restore runs no PostgreSQL, and the engine in the computes' image may be too old to read the backup.
        image, of_servers = defaults.engine_image, cast("Object", cluster.spec.overlay.page_servers.get("spec") or {})
        if secrets := of_servers.get("imagePullSecrets"):
            where = merged(where, {"imagePullSecrets": secrets})
    container = shell(IMPORT, image, script, arguments, mounts)
    spec = job_spec(container, cluster.spec.page_servers.resources, where, defaults)
    if claim is not None:
        # With fsGroup, Kubernetes would change the group and modes of the source files, and PostgreSQL would not start on
        # them.
        security = cast("Object", spec["securityContext"])
        kept = {name: value for name, value in security.items() if not name.startswith("fsGroup")}
        spec["securityContext"] = kept if user is None else {**kept, "runAsUser": user, "runAsGroup": user}
    meta = metadata(owner, name, role=IMPORT, annotations={naming.ANNOTATION_REVISION: key, **UNDISTURBED})
    document = new_job_pod(cluster.spec, meta, {**spec, "volumes": volumes})
    document = with_object_storage(document, storage, first_shards_variables(cluster.spec))
    return document if restore is None else with_backup_storage(document, restore.storage)


def _source(claim: VolumeClaimReference) -> Object:
    return {"name": "source", "persistentVolumeClaim": {"claimName": claim.claim_name, "readOnly": True}}
