"""What a pod needs to use the store of its lakebase or of a backup: address, keys or a service account, and an authority."""

from collections.abc import Mapping
from typing import cast

from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.resources.backup import KEYS_PREFIX
from lakebase_operator.resources.encryption import address_variables, kms_variables
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.overlay import merged

_AUTHORITY = "/etc/lakebase-object-storage"
_BACKUP_AUTHORITY = "/etc/lakebase-backup-storage"
_SYSTEM_AUTHORITIES = "/etc/ssl/certs"
AUTHORITY_KEY = "ca.crt"
"""The key in the Secret with the store's authority. cert-manager uses the same name."""


def with_object_storage(pod: Object, storage: ObjectStorage, known: Mapping[str, str] | None = None) -> Object:
    """Returns the pod, or pod template, with all that its first container needs to use the store.

    known: further environment variables for that container.
    """
    given = {**(known or {}), **variables(storage, f"{_AUTHORITY}/{AUTHORITY_KEY}")}
    return _with_store(pod, storage, "object-storage", _AUTHORITY, given)


def with_backup_storage(pod: Object, storage: ObjectStorage, *, is_optional: bool = False) -> Object:
    """Returns the pod with all that its first container needs to use the store of a backup, in addition to what it has.

    A pod has only one service account: that of this store replaces any other. is_optional: the pod starts without the Secrets.
    """
    # Without any variable of the prefix, the engine would take the first store's address and keys. It never reads a profile.
    given = {
        f"{KEYS_PREFIX}{name}": value
        for name, value in {"AWS_PROFILE": "", **address_variables(storage.endpoint)}.items()
    }
    given |= kms_variables(storage.kms_key, KEYS_PREFIX)
    if storage.certificate_authority is not None:
        given["SSL_CERT_DIR"] = f"{_SYSTEM_AUTHORITIES}:{_BACKUP_AUTHORITY}"
    return _with_store(pod, storage, "backup-storage", _BACKUP_AUTHORITY, given, KEYS_PREFIX, is_optional=is_optional)


def variables(storage: ObjectStorage, authority: str) -> dict[str, str]:
    """Returns the environment variables that the engine needs for a store, apart from the credentials.

    authority: path of the file with the store's certificate authority, used if the manifest declares one.
    """
    found = address_variables(storage.endpoint) | kms_variables(storage.kms_key)
    if storage.certificate_authority is not None:
        # Trust the system's authorities, too: the cloud's own services, such as Amazon's STS, have certificates from these.
        found |= {"SSL_CERT_FILE": authority, "SSL_CERT_DIR": _SYSTEM_AUTHORITIES}
    return found


def started_with(storage: ObjectStorage) -> dict[str, str]:
    """Returns the settings that a pod reads only when it starts. If one of them changes, the pod must restart."""
    found = variables(storage, AUTHORITY_KEY)
    if storage.credentials is not None:
        found["credentials"] = storage.credentials.secret_name
    if storage.certificate_authority is not None:
        found["certificateAuthority"] = storage.certificate_authority.secret_name
    if storage.service_account_name:
        found["serviceAccountName"] = storage.service_account_name
    return found


def _with_store(
    pod: Object,
    storage: ObjectStorage,
    volume: str,
    directory: str,
    given: Mapping[str, str],
    prefix: str = "",
    *,
    is_optional: bool = False,
) -> Object:
    """volume, directory: where the store's authority is mounted; given: variables; prefix: for the variables of its Secret."""
    optional = {"optional": True} if is_optional else {}
    first = cast("dict[str, list[Object]]", pod["spec"])["containers"][0]
    container: Object = {"name": first["name"], "env": [{"name": name, "value": text} for name, text in given.items()]}
    spec: Object = {"containers": [container]}
    labels: Object = {}
    if storage.credentials is not None:
        source: Object = {"secretRef": {"name": storage.credentials.secret_name, **optional}}
        container["envFrom"] = [{"prefix": prefix, **source} if prefix else source]
    if storage.certificate_authority is not None:
        # Every user may read this file: it is public, and the import of an existing database runs without `fsGroup`.
        entries = [{"key": AUTHORITY_KEY, "path": AUTHORITY_KEY}]
        secret = {"secretName": storage.certificate_authority.secret_name, "defaultMode": 0o444, "items": entries}
        container["volumeMounts"] = [{"name": volume, "mountPath": directory, "readOnly": True}]
        spec["volumes"] = [{"name": volume, "secret": {**secret, **optional}}]
    if storage.service_account_name:
        spec["serviceAccountName"] = storage.service_account_name
        # Azure gives a role only to pods with this label. Other clouds ignore it.
        labels["azure.workload.identity/use"] = "true"
    return merged(pod, {"metadata": {"labels": labels}, "spec": spec})
