"""The Secret and the status of one Database. `tenancy.py` decides which Databases get which."""

import base64
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.login_secrets import secret_keys
from lakebase_operator.platform.kubernetes.watch_cache import (
    Objects,
    conditions,
    labels,
    lakebase_of,
    metadata,
    status_of,
    texts_of,
)
from lakebase_operator.postgres.login import Login, draw_password
from lakebase_operator.postgres.scram_verifiers import NoPassword, read_password
from lakebase_operator.resources.kubernetes.meta import DATABASE, KINDS, Object, new_object
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port

LABEL = f"{naming.API_GROUP}/database"
"""On a Secret: the Database whose login it holds. The contents of a Secret without it are neither read nor written."""
READY = "Applied"
_MESSAGE_CHARACTERS = 600


@dataclass(frozen=True)
class Verdict:
    """The condition `Ready` of a Database."""

    reason: str
    message: str
    secret_version: str = ""


@dataclass(frozen=True)
class Address:
    """What a Secret says about the lakebase."""

    host: str
    pooler_host: str
    """Empty without a pooler."""
    authority: str
    """The certificates that clients trust, in PEM."""


@dataclass(frozen=True)
class StoredPassword:
    """A password, and the `resourceVersion` of the Secret that has it."""

    version: str
    password: str = field(repr=False)


def secret_name(database: Object) -> str:
    """Returns the name of a Database's Secret. No Secret of a lakebase has that ending."""
    return f"{metadata(database)['name']}-database"


async def ensure_secret(api: Api, objects: Objects, database: Object, name: str, address: Address) -> StoredPassword:
    """Creates the Secret, or fits its other keys to its password. name: that of the database in PostgreSQL.

    Raises: ApiFailed; NoPassword if the Secret is not the Database's, or its password is unusable.
    """
    meta, secret = metadata(database), await _own_secret(api, database)
    namespace, called = str(meta["namespace"]), secret_name(database)
    written = cast("dict[str, str]", (secret or {}).get("data") or {}).get("password")
    password = (
        read_password(base64.b64decode(written), f"`password` in Secret {called}") if written else draw_password()
    )
    login = Login(address.host, PORTS[Port.POSTGRES], name, password, name)
    texts = {**secret_keys(login), "ca.crt": address.authority}
    if address.pooler_host:
        texts["pooler-uri"] = replace(login, host=address.pooler_host).uri
    data = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
    # The operator's watch selects by the first label.
    noted = {naming.LABEL_MANAGER: naming.MANAGER, LABEL: str(meta["name"])}
    present = texts_of(secret)
    if secret is None:
        owner = {"apiVersion": KINDS[DATABASE].api_version, "kind": DATABASE, "name": meta["name"], "uid": meta["uid"]}
        own: Object = {"name": called, "namespace": namespace, "labels": noted}
        own["ownerReferences"] = [{**owner, "controller": True}]
        secret = await api.create(new_object("Secret", own, data=data))
    elif (
        any(present.get(key) != texts.get(key) for key in (*texts, "pooler-uri"))
        or noted.items() - labels(secret).items()
    ):
        # With the version, the write fails if the Secret was replaced since it was checked.
        checked = {"resourceVersion": metadata(secret)["resourceVersion"], "labels": noted}
        secret = await api.merge(
            "Secret", namespace, called, {"metadata": checked, "data": {"pooler-uri": None, **data}}
        )
    objects.put({**secret, "kind": "Secret"})
    return StoredPassword(str(metadata(secret)["resourceVersion"]), password)


async def _own_secret(api: Api, database: Object) -> Object | None:
    """Returns the Database's Secret; None if the name is free. Raises: ApiFailed, NoPassword."""
    meta, called = metadata(database), secret_name(database)
    namespace, selector, fields = str(meta["namespace"]), f"{LABEL}={meta['name']}", f"metadata.name={called}"
    # A list, so that the API server sends the contents only of a Secret with the label.
    for secret in cast("list[Object]", (await api.list("Secret", namespace, selector, fields=fields))["items"]):
        for owner in cast("list[Object]", metadata(secret).get("ownerReferences") or []):
            if owner.get("controller") and owner["uid"] != meta["uid"]:
                raise NoPassword(
                    f"Secret {called} belongs to another {owner['kind']} {owner['name']}: remove the Secret"
                )
        return secret
    if (await api.list("Secret", namespace, "", fields=fields, only_metadata=True))["items"]:
        raise NoPassword(
            f"there is a Secret {called} already: remove it, give the Database another metadata.name, or label the Secret "
            f"{selector} to use its `password`"
        )
    return None


def without_lakebase(database: Object) -> Verdict:
    """Returns the verdict if the lakebase is missing or forbids the namespace. Another namespace does not learn which."""
    (namespace, cluster), own = lakebase_of(database), metadata(database)["namespace"]
    if namespace == own:
        return Verdict("NoLakebase", f"there is no LakebaseCluster {cluster} in this namespace")
    text = f"this operator has no LakebaseCluster {cluster} in the namespace {namespace} with {own} in spec.tenants.namespaces"
    return Verdict("NotAllowed", text)


def with_verdict(database: Object, verdict: Verdict) -> Object | None:
    """Returns the Database with this verdict in its status; None if it has it already."""
    before, generation = conditions(database).get("Ready", {}), metadata(database)["generation"]
    answer, message = str(verdict.reason == READY), verdict.message[:_MESSAGE_CHARACTERS]
    now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    ready = {
        "type": "Ready",
        "status": answer,
        "reason": verdict.reason,
        "message": message,
        "observedGeneration": generation,
        "lastTransitionTime": before["lastTransitionTime"] if before.get("status") == answer else now,
    }
    status = {
        "observedGeneration": generation,
        "summary": message,
        "secretVersion": verdict.secret_version,
        "conditions": [ready],
    }
    return None if status == status_of(database) else {**database, "status": status}


async def report(api: Api, objects: Objects, database: Object, verdict: Verdict) -> None:
    """Writes a verdict into the status, unless that has it already. Raises: ApiFailed."""
    if (changed := with_verdict(database, verdict)) is not None:
        objects.put(await api.replace(changed, "status"))
