"""The pods that make a backup and verify it (`docs/guides/backups.md`). The pod that restores one is in `import_pod.py`.

Each pod leaves its report in its termination message, and its progress in its log.
"""

from collections.abc import Sequence
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.backup import Backup
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.resources.backup import (
    BACKUP_JOB,
    VERIFICATION_JOB,
    create_arguments,
    create_variables,
    list_arguments,
    listed_pattern,
    verification_arguments,
)
from lakebase_operator.resources.kubernetes.job import (
    SCRATCH,
    SCRATCH_MOUNTS,
    literal,
    pod_beside_computes,
    shell,
)
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.object_storage import with_backup_storage, with_object_storage
from lakebase_operator.resources.kubernetes.overlay import merged
from lakebase_operator.resources.kubernetes.pod import Defaults
from lakebase_operator.resources.kubernetes.site import PodSite

ANNOTATION_SQL = f"{naming.API_GROUP}/verify-sql"
"""On a verification's pod: `backup.verify.sql`. The kubelet makes a file of it, so that no shell ever sees the text."""
_SQL_DIRECTORY = "/etc/lakebase-verify"
_SQL_FILE = "verify.sql"
_SCRATCH_SIZES = {BACKUP_JOB: "1Gi", VERIFICATION_JOB: "4Gi"}
"""A node that is short of disk first evicts the pods that use more than they request. A verification's caches take 2 GiB."""
_SCRIPT = f"""
[ -w /dev/stdout ] && set -- "$@" --progress-to /dev/stdout
exec lakebase "$@" --scratch {SCRATCH} --report /dev/termination-log
"""
_COPIES = "/lakebase-engine"
_COPIED_LIBRARY = f"{_COPIES}/liblakebase_vfs.so"
_COPY_ENGINE = f'cp "$(command -v lakebase)" {_COPIES}/lakebase; cp {PodSite.vfs_library} {_COPIED_LIBRARY}'
_SCRIPT_WITH_COPIES = f"""
if ! {_COPIES}/lakebase --version >/dev/null; then
  echo "lakebase: the operator's engine does not run in spec.postgres.image: build that image again from the new engine image" >&2
  exit 1
fi
PATH={_COPIES}:$PATH{_SCRIPT}"""


def backup_pod(
    spec: ClusterSpec,
    owner: Owner,
    backup: Backup,
    cluster: str,
    key: str,
    defaults: Defaults,
    keep_hours: int = 0,
    committed: tuple[str, int] | None = None,
) -> Object:
    """Returns the pod of a backup, which has the keys to both stores. cluster: the lakebase's UUID; key: identifies the run."""
    arguments = create_arguments(backup, owner.name, cluster, spec.object_storage.url)
    container = _container(BACKUP_JOB, defaults.engine_image, arguments)
    container["env"] = [
        {"name": name, "value": value} for name, value in create_variables(keep_hours, committed).items()
    ]
    return _with_both_stores(spec, owner, backup, key, defaults, container)


def lookup_pod(
    spec: ClusterSpec, owner: Owner, backup: Backup, cluster: str, key: str, defaults: Defaults, number: int
) -> Object:
    """Returns a pod that fails unless the store lists backup `number`. It has the name and the rights of `backup_pod`."""
    script = f"lakebase \"$@\" | grep '{listed_pattern(number)}'"
    container = _container(BACKUP_JOB, defaults.engine_image, list_arguments(backup, cluster), script)
    return _with_both_stores(spec, owner, backup, key, defaults, container)


def _with_both_stores(
    spec: ClusterSpec, owner: Owner, backup: Backup, key: str, defaults: Defaults, container: Object
) -> Object:
    notes = {naming.ANNOTATION_REVISION: key}
    meta = metadata(owner, naming.backup_job(owner.name), role=BACKUP_JOB, annotations=notes)
    return with_backup_storage(
        with_object_storage(pod_beside_computes(spec, meta, container, defaults), spec.object_storage), backup.to
    )


def verification_pod(
    spec: ClusterSpec,
    owner: Owner,
    backup: Backup,
    cluster: str,
    key: str,
    part: tuple[int, int],
    defaults: Defaults,
    majors: Sequence[int] = (POSTGRES_MAJOR,),
) -> Object:
    """Returns the pod of a verification. Arguments are those of `backup_pod`, and those of a `ProofJob`.

    It has the computes' image, for their extensions and locales. It has neither the address nor the keys of the first store.
    """
    arguments = verification_arguments(backup, spec, cluster, part, f"{_SQL_DIRECTORY}/{_SQL_FILE}")
    image = spec.postgres.image or defaults.engine_image
    is_custom = image != defaults.engine_image
    script, library = (_SCRIPT_WITH_COPIES, _COPIED_LIBRARY) if is_custom else (_SCRIPT, PodSite.vfs_library)
    arguments += [*(f"--postgres-bin={PodSite.postgres_bin_dir(it)}" for it in majors), f"--vfs-library={library}"]
    container = _container(VERIFICATION_JOB, image, arguments, script)
    notes, volumes = {naming.ANNOTATION_REVISION: key}, list[Object]()
    if backup.verify is not None:
        notes[ANNOTATION_SQL] = backup.verify.sql
        file = {"path": _SQL_FILE, "fieldRef": {"fieldPath": f"metadata.annotations['{ANNOTATION_SQL}']"}}
        volumes.append({"name": "verify", "downwardAPI": {"items": [file]}})
        container["volumeMounts"] = [*SCRATCH_MOUNTS, {"name": "verify", "mountPath": _SQL_DIRECTORY, "readOnly": True}]
    meta = metadata(owner, naming.verification_job(owner.name), role=VERIFICATION_JOB, annotations=notes)
    store = backup.to
    if store.credentials is None and not store.service_account_name:
        # The backup was then written with the role of the first store.
        store = store.model_copy(update={"service_account_name": spec.object_storage.service_account_name})
    pod = pod_beside_computes(spec, meta, container, defaults, volumes)
    return with_backup_storage(_with_engine_of(defaults.engine_image, pod) if is_custom else pod, store)


def _with_engine_of(image: str, pod: Object) -> Object:
    """Gives a verification the engine that wrote the backup, and its library. That of the computes may be too old to read it."""
    verification = cast("dict[str, list[Object]]", pod["spec"])["containers"][0]
    mount = {"name": "engine", "mountPath": _COPIES}
    copier: Object = {
        "name": "copy-engine",
        "image": image,
        "command": ["sh", "-ceu", _COPY_ENGINE],
        "volumeMounts": [mount],
        # Quotas and policies apply to init containers, too. Equal requests add nothing to those of the pod.
        **{key: verification[key] for key in ("resources", "securityContext", "terminationMessagePolicy")},
    }
    added: Object = {
        "initContainers": [copier],
        "containers": [{"name": VERIFICATION_JOB, "volumeMounts": [{**mount, "readOnly": True}]}],
        "volumes": [{"name": "engine", "emptyDir": {}}],
    }
    return merged(pod, {"spec": added})


def _container(job: str, image: str, arguments: Sequence[str], script: str = _SCRIPT) -> Object:
    container = shell(job, image, script, literal(arguments), SCRATCH_MOUNTS)
    return {**container, "resources": {"requests": {"ephemeral-storage": _SCRATCH_SIZES[job]}}}
