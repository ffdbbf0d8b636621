"""The backups' store on this machine: where it may be, and the variables that lead the engine to it."""

import os
from pathlib import Path

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.platform.local.directory import Directory, is_copy
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.state_files import read_manifest
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.resources.backup import KEYS_PREFIX
from lakebase_operator.resources.encryption import kms_variables
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Role

STORAGE_VARIABLES = ("AWS_", "AZURE_", "GOOGLE_")
"""The environment variables with the settings and credentials of object storage begin like this."""
_BACKUP_VARIABLES = tuple(f"{KEYS_PREFIX}{name}" for name in STORAGE_VARIABLES)


def check_places(root: Path, object_storage_url: str, spec: ClusterSpec) -> None:
    """Raises: NotReady if backups would be lost together with the lakebase in `root`, or with its objects."""
    for path in backup_directories(spec):
        if path.is_relative_to(root.resolve()):
            raise NotReady(f"{path}: `down --delete-data` would remove backups in {root}: keep them elsewhere")
    if spec.backup is None:
        return
    to, first = spec.backup.to, _path(object_storage_url)
    if first is not None and (path := _path(to.url)) is not None:
        is_within = path.is_relative_to(first)
    else:
        usual = os.environ.get("AWS_ENDPOINT_URL", "")
        endpoint = to.endpoint or os.environ.get(f"{KEYS_PREFIX}AWS_ENDPOINT_URL", usual)
        store = ObjectStorage.model_construct(url=object_storage_url, endpoint=usual)
        is_within = store.contains(to.model_copy(update={"endpoint": endpoint}))
    if is_within:
        raise NotReady(f"spec.backup.to.url: {to.url} would be lost together with {object_storage_url}: write another")


def check_copy(directory: Directory, spec: ClusterSpec) -> None:
    """Raises: NotReady if a copied directory would share backups or a hold with its original, whose UUID it has."""
    is_borrowing = any(directory.root.glob("objects/*/borrowed/*"))
    if (spec.backup is None and not is_borrowing) or not is_copy(directory, directory.settings()):
        return
    if spec.backup is None or is_borrowing:
        raise NotReady(
            f"{directory.root} was copied before it had all layers of the backup that it was restored from: copy it again "
            "when the original's status shows none left, or add --original-is-gone"
        )
    before, url = read_manifest(directory).spec.backup, spec.backup.to.url
    if before is not None and before.to.url.rstrip("/") == url.rstrip("/"):
        raise NotReady(
            f"{directory.root} is a copy, and its backups would replace those of the original in {url}: give `up -f` a "
            "manifest with another spec.backup.to.url or without backups, or add --original-is-gone"
        )


def backup_directories(spec: ClusterSpec) -> list[Path]:
    """Returns the directories that the manifest writes backups to, or restores from."""
    urls = (spec.backup and spec.backup.to.url, spec.bootstrap.restore and spec.bootstrap.restore.source)
    return [path for url in urls if url and (path := _path(url))]


def job_environment(storage: ObjectStorage | None, own_kms_key: str | None = None) -> dict[str, str]:
    """Returns the environment of a job that uses this store for backups, or none.

    own_kms_key: that of the lakebase's own store, if the job writes there. Raises: ProgramFailed if keys are missing.
    """
    if storage is None:
        return {**os.environ, **kms_variables(own_kms_key)}
    own = _variables(storage)
    if own and not any(name.startswith(f"{KEYS_PREFIX}AWS_") for name in os.environ):
        raise ProgramFailed(
            f"there are no keys for {storage.endpoint}: set {KEYS_PREFIX}AWS_ACCESS_KEY_ID and "
            f"{KEYS_PREFIX}AWS_SECRET_ACCESS_KEY, then stop the lakebase and start it again"
        )
    encrypting = kms_variables(own_kms_key) | kms_variables(storage.kms_key, KEYS_PREFIX)
    if encrypting and not any(name.startswith(_BACKUP_VARIABLES) for name in os.environ):
        # Both stores have the usual variables, but must not share a KMS key. Any variable with the prefix hides the usual ones.
        usual = {"AWS_PROFILE": "", **os.environ}
        own |= {f"{KEYS_PREFIX}{name}": value for name, value in usual.items() if name.startswith(STORAGE_VARIABLES)}
    return {**os.environ, **own, **encrypting}


def member_variables(spec: ClusterSpec, manifest: Manifest) -> dict[str, str]:
    """Returns the variables that a member needs beside the supervisor's. They are stored in a file, so none is a key."""
    store = ROLES[manifest.role].backup_store(spec)
    if not manifest.reads_backup or store is None:
        return {}
    own = _variables(store)
    if own or any(name.startswith(_BACKUP_VARIABLES) for name in os.environ):
        return own | kms_variables(store.kms_key, KEYS_PREFIX)
    # A variable with the prefix would hide the usual keys. A page server needs the usual KMS key for its own store.
    return {} if manifest.role is Role.PAGE_SERVER else kms_variables(store.kms_key)


def _variables(storage: ObjectStorage) -> dict[str, str]:
    if not storage.endpoint or not storage.url.startswith("s3://"):
        return {}
    is_plain = str(storage.endpoint.startswith("http://")).lower()
    return {f"{KEYS_PREFIX}AWS_ENDPOINT_URL": storage.endpoint, f"{KEYS_PREFIX}AWS_ALLOW_HTTP": is_plain}


def _path(url: str) -> Path | None:
    return Path(url.removeprefix("file://")).resolve() if url.startswith("file://") else None
