"""The Secret and the status of one Database. `tenancy.py` decides which Databases get which."""

import base64
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import Api, items_of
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
STANDBY = "Standby"
"""The reasons with which the condition `Ready` holds. A standby can do no more, and a sync must not wait for its promotion."""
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
    requires_tls: bool


@dataclass(frozen=True)
class StoredPassword:
    """A password, and the `resourceVersion` of the Secret that has it."""

    version: str
    password: str = field(repr=False)
    is_supplied: bool = False
    """It comes from a Secret that the operator only reads, and whose changes no watch reports."""
    source_version: str = ""
    """That of the `passwordSecret`, if the password was copied from there."""


def secret_name(database: Object) -> str:
    """Returns the name of a Database's Secret. No Secret of a lakebase has that ending."""
    return f"{metadata(database)['name']}-database"


async def ensure_secret(
    api: Api, objects: Objects, database: Object, name: str, address: Address, known: StoredPassword | None
) -> StoredPassword:
    """Creates the Secret, or fits its other keys to its password. name: that of the database in PostgreSQL.

    A Secret of another controller, such as External Secrets, is only read: that controller would undo any write.
    known: the last result, if neither the Database, its own Secret nor the address have changed since.

    Raises: ApiFailed; NoPassword if the Secret is not the Database's, or its password is unusable.
    """
    meta, called = metadata(database), secret_name(database)
    namespace, supplied = str(meta["namespace"]), await _password_secret(api, database)
    if supplied is not None and metadata(supplied)["name"] == called:
        return _supplied_by(supplied)
    source_version = "" if supplied is None else str(metadata(supplied)["resourceVersion"])
    if known is not None and source_version and known.source_version == source_version:
        return known
    secret = await _own_secret(api, database)
    if secret is not None and any(it["uid"] != meta["uid"] for it in _controllers(secret)):
        return _supplied_by(supplied or secret)
    source = supplied or (secret if texts_of(secret).get("password") else None)
    password = draw_password() if source is None else _password_in(source)
    login = Login(address.host, PORTS[Port.POSTGRES], name, password, name, address.requires_tls)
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
    return StoredPassword(str(metadata(secret)["resourceVersion"]), password, supplied is not None, source_version)


async def _password_secret(api: Api, database: Object) -> Object | None:
    """Returns the Secret that `spec.passwordSecret` names; None without that field. Raises: ApiFailed, NoPassword."""
    named = cast("dict[str, dict[str, str]]", database["spec"]).get("passwordSecret")
    if named is None:
        return None
    if (secret := await _labelled(api, database, named["name"])) is None:
        raise NoPassword(f"there is no Secret {named['name']} with the label {LABEL}={metadata(database)['name']}")
    return secret


async def _own_secret(api: Api, database: Object) -> Object | None:
    """Returns the Database's Secret; None if the name is free. Raises: ApiFailed, NoPassword."""
    meta, called = metadata(database), secret_name(database)
    if (secret := await _labelled(api, database, called)) is not None:
        if any(it["kind"] == DATABASE and it["uid"] != meta["uid"] for it in _controllers(secret)):
            raise NoPassword(f"Secret {called} belongs to another Database, or a deleted one: remove the Secret")
        return secret
    fields = f"metadata.name={called}"
    if items_of(await api.list("Secret", str(meta["namespace"]), "", fields=fields, only_metadata=True)):
        raise NoPassword(
            f"there is a Secret {called} already: remove it, give the Database another metadata.name, or label the Secret "
            f"{LABEL}={meta['name']} to use its `password`"
        )
    return None


async def _labelled(api: Api, database: Object, name: str) -> Object | None:
    """Returns a Secret if it has the Database's label. A list, so that the API server sends the contents of no other."""
    meta = metadata(database)
    listed = await api.list("Secret", str(meta["namespace"]), f"{LABEL}={meta['name']}", fields=f"metadata.name={name}")
    return next(iter(items_of(listed)), None)


def _controllers(secret: Object) -> list[Object]:
    return [it for it in cast("list[Object]", metadata(secret).get("ownerReferences") or []) if it.get("controller")]


def _supplied_by(secret: Object) -> StoredPassword:
    return StoredPassword(str(metadata(secret)["resourceVersion"]), _password_in(secret), is_supplied=True)


def _password_in(secret: Object) -> str:
    written = cast("dict[str, str]", secret.get("data") or {}).get("password", "")
    return read_password(base64.b64decode(written), f"`password` in Secret {metadata(secret)['name']}")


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
    answer, message = str(verdict.reason in (READY, STANDBY)), verdict.message[:_MESSAGE_CHARACTERS]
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
