"""Secrets with logins. They have the keys that tools for CloudNativePG and for the Service Binding specification expect.

A user may change `password` in such a Secret, or create the Secret with only that key. The operator first gives the password to
PostgreSQL, and then writes it into `uri`. So if `uri` has another password than `password`, PostgreSQL does not know the new
one yet. No other record is needed, and the next operator can continue.

A Secret of another controller, such as External Secrets, *supplies* the password if it has the lakebase's label. That controller
would undo any write, so the operator only reads it, and keeps the login with all keys in a second Secret.
"""

import asyncio
import base64
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.model import NAME_TAKEN
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import check_ours, is_controlled, is_kept, is_ours, name_taken
from lakebase_operator.platform.kubernetes.role_secrets import LABEL, POLL_SECONDS
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata, texts_of
from lakebase_operator.postgres.conninfo import InvalidConninfo, conninfo_to_dict
from lakebase_operator.postgres.login import Login, draw_password
from lakebase_operator.resources.kubernetes.meta import Object, new_object
from lakebase_operator.resources.kubernetes.meta import metadata as new_metadata
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port

_ANSWER_SECONDS = 0.5
SUPERUSER = "postgres"
_NO_TEXT = "\N{REPLACEMENT CHARACTER}"
_ADDRESS_KEYS = ("host", "uri", "jdbc-uri", "pgpass")


@dataclass(frozen=True)
class StoredLogin:
    """A login, and the Secret that holds it."""

    name: str
    """The Secret's name."""
    login: Login
    secret: Object | None
    """None if the Secret does not exist yet; the password is then a new random one, unless it is supplied."""
    is_supplied: bool = False
    """The password comes from another controller's Secret, and this is the second one."""

    @property
    def is_known(self) -> bool:
        """Whether PostgreSQL got this password before. It is not set again: a user may have changed it with `ALTER ROLE`."""
        try:
            return conninfo_to_dict(texts_of(self.secret).get("uri", "")).get("password") == self.login.password
        except InvalidConninfo:
            return False

    @property
    def is_complete(self) -> bool:
        """Whether the Secret has all keys, with the right values."""
        return secret_keys(self.login).items() <= texts_of(self.secret).items()


class Logins:
    """The Secrets with logins of one lakebase."""

    def __init__(self, writer: ObjectWriter, requires_tls: Callable[[], bool]) -> None:
        self._writer, self._requires_tls = writer, requires_tls
        self._api, self._objects, self._owner = writer.api, writer.objects, writer.owner
        # For each Secret: the version last read, and whether it was complete and its password known to PostgreSQL.
        self._checked: dict[str, tuple[object, bool]] = {}

    async def are_whole(self, spec: ClusterSpec) -> bool:
        """Returns whether each declared Secret exists and is complete, and PostgreSQL knows its password."""
        return all([await self._is_whole(name, *whose) for name, whose in self._declared(spec).items()])

    async def read(self, spec: ClusterSpec) -> dict[str, StoredLogin]:
        """Returns the declared logins, keyed by user.

        Raises: ApiFailed; CallRefused if a Secret of that name contains something else.
        """
        return {whose[0]: await self._read(name, *whose) for name, whose in self._declared(spec).items()}

    async def write(self, stored: StoredLogin) -> None:
        """Creates the Secret, or adds missing keys. Raises: ApiFailed, also if the Secret has changed since it was read."""
        if not stored.is_supplied:
            # Its record of what PostgreSQL knows would be out of date if a password is supplied again.
            await self._writer.delete("Secret", naming.supplied_login(stored.name))
        if stored.secret is not None and stored.is_complete:
            self._objects.put(stored.secret)
            return
        meta = new_metadata(self._owner, stored.name, annotations={naming.ANNOTATION_GENERATED: "true"})
        data = {name: base64.b64encode(text.encode()).decode() for name, text in secret_keys(stored.login).items()}
        if stored.secret is None:
            made = new_object("Secret", meta, data=data)
            self._objects.put(await self._api.create(made))
            return
        # The operator watches objects with these labels. The owner does not change: a Secret that a user created is not deleted
        # with the lakebase.
        noted = {"resourceVersion": metadata(stored.secret)["resourceVersion"], "labels": meta["labels"]}
        where = "Secret", self._owner.namespace, stored.name
        self._objects.put(await self._api.merge(*where, {"metadata": noted, "data": data}))

    def _declared(self, spec: ClusterSpec) -> dict[str, tuple[str, str]]:
        """Returns the user and the database for each Secret that must exist, by the Secret's name."""
        found: dict[str, tuple[str, str]] = {}
        if spec.bootstrap.login:
            database, user = spec.bootstrap.login
            found[naming.application(self._owner.name)] = user, database
        if spec.postgres.superuser_access:
            found[naming.superuser(self._owner.name)] = SUPERUSER, SUPERUSER
        return found

    async def _is_whole(self, name: str, user: str, database: str) -> bool:
        """Checks one Secret. The watch delivers only metadata, so the contents are read again when the version changes."""
        known, second = (
            self._objects.get("Secret", self._owner.namespace, it) for it in (name, naming.supplied_login(name))
        )
        if known is None and second is None:
            return False
        # No watch reports the changes of a Secret that supplies a password.
        period = second and time.monotonic() // POLL_SECONDS
        version = (period, *(it and metadata(it)["resourceVersion"] for it in (known, second)))
        checked_version, is_whole = self._checked.get(name, (None, True))
        if checked_version == version:
            return is_whole
        try:
            # Read the Secret with a short timeout: a failover must not wait for it.
            async with asyncio.timeout(_ANSWER_SECONDS):
                stored = await self._read(name, user, database)
        except CallRefused:
            is_whole = False
        except ApiFailed, TimeoutError:
            # The Secret cannot be read now: keep the last result, and let the next round read it again.
            return is_whole
        else:
            is_whole = stored.is_known and stored.is_complete
        self._checked[name] = version, is_whole
        return is_whole

    async def _read(self, name: str, user: str, database: str) -> StoredLogin:
        secret = await self._api.get("Secret", self._owner.namespace, name)
        found = texts_of(secret)
        if _NO_TEXT in found.get("password", ""):
            raise CallRefused(422, "no_text", f"the password in Secret {name} is no text in UTF-8: write another one")
        host = f"{naming.read_write(self._owner.name)}.{self._owner.namespace}"
        password = found.get("password") or draw_password()
        login = Login(host, PORTS[Port.POSTGRES], user, password, database, self._requires_tls())
        if self._is_supplied(name, secret):
            return await self._read_supplied(name, secret, login)
        if secret is not None and not is_ours(secret, self._owner):
            if is_controlled(secret):
                # The Secret belongs to another controller, and probably holds the login for another database.
                hint = f"; or label it {LABEL}={self._owner.name}, to use its `password`" if is_kept(secret) else ""
                raise CallRefused(409, NAME_TAKEN, f"{name_taken(secret, self._owner)}{hint}")
            whose = {found[key] for key in ("user", "username") if key in found}
            is_nothing_else = found.keys() <= secret_keys(login).keys()
            if "password" not in found or (whose != {user} if whose else not is_nothing_else):
                text = f"there is a Secret {name} that is no login of user {user}: remove it, or have it hold `password` only"
                raise CallRefused(409, NAME_TAKEN, text)
            for key in _ADDRESS_KEYS:
                if not all(self._is_read_write(named) for named in _hosts(key, found.get(key, "").strip())):
                    text = (
                        f"Secret {name} names another server than {host} in `{key}`: give the Secret or the lakebase "
                        f"another name, or remove `{key}` to make the Secret a login for this lakebase"
                    )
                    raise CallRefused(409, NAME_TAKEN, text)
        return StoredLogin(name, login, secret)

    def _is_supplied(self, name: str, secret: Object | None) -> bool:
        if secret is None:
            # Its controller is about to create it again, and would refuse one of the operator's.
            return self._objects.get("Secret", self._owner.namespace, naming.supplied_login(name)) is not None
        return is_controlled(secret) and is_kept(secret) and labels(secret).get(LABEL) == self._owner.name

    async def _read_supplied(self, name: str, secret: Object | None, login: Login) -> StoredLogin:
        """Returns the login with the supplied password; while that Secret is missing, with the last one."""
        second = await self._api.get("Secret", self._owner.namespace, naming.supplied_login(name))
        if second is not None:
            check_ours(second, self._owner)
        found = texts_of(secret or second)
        if not found.get("password") or any(found.get(key, login.user) != login.user for key in ("user", "username")):
            text = f"Secret {name} is no login of user {login.user}: give it a `password`, and no other `username`"
            raise CallRefused(409, NAME_TAKEN, text)
        supplied = replace(login, password=found["password"])
        return StoredLogin(naming.supplied_login(name), supplied, second, is_supplied=True)

    def _is_read_write(self, host: str) -> bool:
        """Whether a host, with or without a port, is the read-write Service, under any DNS domain of a cluster."""
        parts = host.partition(":")[0].lower().rstrip(".").split(".")[:3]
        return parts == [naming.read_write(self._owner.name), self._owner.namespace, "svc"][: len(parts)]


def stored_passwords(logins: Mapping[str, StoredLogin]) -> dict[str, str]:
    """Returns the passwords that are in a Secret, by user. The others were just drawn."""
    return {
        user: it.login.password for user, it in logins.items() if it.is_supplied or texts_of(it.secret).get("password")
    }


def _hosts(key: str, text: str) -> list[str]:
    """Returns the hosts that the value of an address key names. An unreadable value counts as one unknown host."""
    if key == "pgpass":
        return [line.partition(":")[0] for line in text.splitlines() if line and not line.startswith(("*:", "#"))]
    if key != "host":
        try:
            text = str(conninfo_to_dict(text).get("host", ""))
        except InvalidConninfo:
            # libpq does not read the URIs of other drivers: `jdbc:postgresql://`, `postgresql+asyncpg://`.
            authority = re.search(r"://([^/?]*)", text)
            text = authority[1].rpartition("@")[2] if authority else "?"
    return text.split(",") if text else []


def secret_keys(login: Login) -> dict[str, str]:
    """Returns the keys of a Secret. Some values are there under several names, for different tools."""
    return {
        **{key: str(value) for key, value in login.parts.items()},
        "uri": login.uri,
        "username": login.user,
        "database": login.dbname,
        "jdbc-uri": login.jdbc_uri,
        "pgpass": login.pgpass,
        "type": "postgresql",
        "provider": "lakebase",
    }
