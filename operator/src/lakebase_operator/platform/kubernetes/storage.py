"""The environment in which the operator runs the engine's program to read a lakebase's object storage.

Users choose the store, but the program runs in the operator's pod, which has a token for the API server and may have a cloud
role. So the program gets only the variables listed here: any other could send those tokens to a host that a user chose.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from lakebase_operator.api.object_storage import ObjectStorage, SecretReference
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import texts_of
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.kubernetes.object_storage import AUTHORITY_KEY, variables

_KEYS = frozenset(
    {
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        "AZURE_STORAGE_ACCOUNT_KEY",
        "AZURE_STORAGE_SAS_TOKEN",
        "AZURE_STORAGE_CLIENT_ID",
        "AZURE_STORAGE_CLIENT_SECRET",
        "AZURE_STORAGE_TENANT_ID",
    }
)
"""Credentials that the operator takes from the Secret of a lakebase."""
_PLACES = frozenset(
    {
        "AWS_REGION",
        "AWS_DEFAULT_REGION",
        "AWS_ENDPOINT_URL",
        "AWS_ENDPOINT_URL_S3",
        "AWS_ALLOW_HTTP",
        "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
        "AZURE_STORAGE_ACCOUNT_NAME",
    }
)
"""Variables from that Secret that locate the store. None may name a file or an address that hands out credentials."""
_IDENTITY = (
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    # Set by IAM roles for service accounts (IRSA) on AWS.
    "AWS_ROLE_ARN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    # EKS Pod Identity.
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    # Azure's workload identity.
    "AZURE_AUTHORITY_HOST",
    "AZURE_CLIENT_ID",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_TENANT_ID",
)
"""Variables from the operator's own environment, which clouds inject into pods that have a role. Google Cloud needs none."""

_HOSTS = frozenset({"AWS_REGION", "AWS_DEFAULT_REGION", "AZURE_STORAGE_ACCOUNT_NAME"})
"""Variables that become part of a host name, as in `sts.REGION.amazonaws.com`. The engine sends tokens there, so the values are
checked.
"""
_HOST = re.compile("[A-Za-z0-9_.-]+")


def qualify_endpoint(endpoint: str, namespace: str) -> str:
    """Qualifies a short Service name in `endpoint` with its namespace, so that it resolves from the operator's namespace."""
    try:
        parts = urlsplit(endpoint)
        host, port = parts.hostname or "", f":{parts.port}" if parts.port else ""
    except ValueError:
        # A malformed URL from a Secret: pass it on, and the engine reports the error.
        return endpoint
    if not host or "." in host or ":" in host:
        return endpoint
    return parts._replace(netloc=f"{host}.{namespace}{port}").geturl()


async def environment(api: Api, owner: Owner, storage: ObjectStorage, directory: Path) -> dict[str, str]:
    """Returns the environment; directory: where the file with the store's authority is written.

    Raises: ApiFailed, which names a Secret that is missing; OSError.
    """
    secret = await _secret(api, owner, storage.credentials, "credentials")
    found = {name: secret[name] for name in _KEYS & secret.keys()}
    # The cloud's variables override those of the Secret, as they do in members' pods.
    own = {} if found else {name: os.environ[name] for name in _IDENTITY if name in os.environ}
    found |= _places(secret) | own
    authority = directory / "object-storage.pem"
    if storage.certificate_authority is not None:
        known = await _secret(api, owner, storage.certificate_authority, "certificateAuthority")
        if AUTHORITY_KEY not in known:
            name = storage.certificate_authority.secret_name
            text = f"Secret {name} has no {AUTHORITY_KEY}: objectStorage.certificateAuthority names it"
            raise ApiFailed(404, "NotFound", text)
        authority.write_text(known[AUTHORITY_KEY])
    # The manifest overrides the Secret, as it does in members' pods.
    found |= {"PATH": os.environ.get("PATH", ""), **variables(storage, str(authority))}
    for name in {"AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"} & found.keys():
        found[name] = qualify_endpoint(found[name], owner.namespace)
    return found


async def places(api: Api, owner: Owner, storage: ObjectStorage) -> dict[str, str]:
    """Returns the variables in a lakebase's Secret that locate the store. Raises: ApiFailed."""
    return _places(await _secret(api, owner, storage.credentials, "credentials"))


async def _secret(api: Api, owner: Owner, declared: SecretReference | None, field: str) -> dict[str, str]:
    """Returns the contents of a Secret that the manifest names; nothing if it names none."""
    if declared is None:
        return {}
    found = await api.get("Secret", owner.namespace, declared.secret_name)
    if found is None:
        raise ApiFailed(404, "NotFound", f"there is no Secret {declared.secret_name}: objectStorage.{field} names it")
    return texts_of(found)


def _places(secret: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that locate the store, except values that could redirect requests to another host."""
    found = {name: secret[name] for name in _PLACES & secret.keys()}
    return {name: value for name, value in found.items() if name not in _HOSTS or _HOST.fullmatch(value)}
