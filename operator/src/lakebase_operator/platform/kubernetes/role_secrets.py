"""The Secrets with the passwords of declared roles.

A Secret counts only if its label names the lakebase. Otherwise whoever may edit a manifest could have the operator store the
verifier of any password of the namespace, and read it as a superuser.
"""

import base64
import logging
import time
from collections.abc import Mapping
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.plan.roles_model import secret_of
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata
from lakebase_operator.postgres.scram_verifiers import NoPassword, read_password
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

LABEL = f"{naming.API_GROUP}/password-for"
POLL_SECONDS = 10.0
"""The operator's watch has only its own Secrets. One list of metadata covers all passwords of a lakebase."""


class RoleSecrets(Background):
    """The Secrets that are labelled for one lakebase. The operator never writes them."""

    def __init__(self, api: Api, owner: Owner, poll_seconds: float = POLL_SECONDS) -> None:
        self._api = api
        self._owner = owner
        self._poll_seconds = poll_seconds
        self._versions: Mapping[str, str] | None = None
        self._poll_at = 0.0
        self._has_failed = False

    def versions(self, spec: ClusterSpec) -> Mapping[str, str] | None:
        """Returns `Observed.password_versions` as last listed, and starts another list in the background if one is due."""
        if self._owner.host or not any(map(secret_of, spec.roles)):
            return None
        if time.monotonic() >= self._poll_at and not self.is_busy:
            self._poll_at = time.monotonic() + self._poll_seconds
            self.spawn(self._list())
        return self._versions

    async def read(self, name: str, role: str) -> str | None:
        """Returns a role's password; None for the poolers, which have certificates. Raises: NoPassword."""
        if name == POOLER_ROLE:
            return None
        try:
            secret = await self._api.get("Secret", self._owner.namespace, name)
        except ApiFailed as error:
            raise NoPassword(f"Secret {name} cannot be read: {error}") from error
        if secret is None or labels(secret).get(LABEL) != self._owner.name:
            raise NoPassword(f"there is no Secret {name} with the label {LABEL}={self._owner.name}")
        data = cast("dict[str, str]", secret.get("data") or {})
        if "username" in data and base64.b64decode(data["username"]) != role.encode():
            raise NoPassword(f"`username` in Secret {name} is not {role}: correct it, or leave it out")
        return read_password(base64.b64decode(data.get("password", "")), f"`password` in Secret {name}")

    async def _list(self) -> None:
        owner = self._owner
        try:
            found = await self._api.list("Secret", owner.namespace, f"{LABEL}={owner.name}", only_metadata=True)
        except ApiFailed as error:
            if not self._has_failed:
                _log.warning("changed passwords of declared roles go unnoticed: %s", error)
            self._has_failed = True
            return
        self._has_failed = False
        listed = map(metadata, cast("list[Object]", found.get("items") or []))
        self._versions = {str(meta["name"]): str(meta["resourceVersion"]) for meta in listed}
