"""`spec.roles` and `spec.databases`, and what the status records about them. The keys are those of CloudNativePG."""

import re
from collections import Counter
from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Self

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, model_validator
from pydantic.config import JsonDict

from lakebase_operator.api.locales import IcuRules, LocaleName, LocaleProvider, is_unset, locale_of
from lakebase_operator.api.model import Model, OperatorModel, rules
from lakebase_operator.api.point_in_time import check_moment

ENTRIES_MAX = 100
"""Most entries of each list. The status has a record for each role and database."""
_NAME_BYTES_MAX = 63
"""PostgreSQL cuts longer names off, so two entries could mean the same role."""
_OPERATOR_PREFIX = "lakebase_"
_RESERVED_ROLES = ["postgres", "public", "none"]
_RESERVED_DATABASES = ["postgres", "template0", "template1"]
_RESERVED = "PostgreSQL or the operator uses this name: write another"
_ONE_PASSWORD = "write either passwordSecret or disablePassword, not both"
_NO_PASSWORD = "a role with clientCertificate cannot log in with a password: leave passwordSecret out"
_NEEDS_OWNER = "write the role that is to own the database as owner"
_BY_NAME: JsonDict = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}


def _name(value: str) -> str:
    if not value.isprintable() or len(value.encode()) > _NAME_BYTES_MAX:
        raise ValueError(f"{value!r}: write at most {_NAME_BYTES_MAX} bytes, without control characters")
    return value


def _other_than(names: Sequence[str], *prefixes: str) -> AfterValidator:
    def check(value: str) -> str:
        if value in names or value.startswith(prefixes):
            raise ValueError(f"{value!r}: {_RESERVED}")
        return value

    return AfterValidator(check)


def _other_than_rule(names: list[str], *prefixes: str) -> JsonDict:
    return rules((" && ".join([f"!(self in {names})", *(f"!self.startsWith('{it}')" for it in prefixes)]), _RESERVED))


def _time(written: object) -> object:
    if written and re.match(r"[0-9]{4}-.*:", str(written)) is None:
        raise ValueError(f"{str(written)!r}: write a time as in 2027-06-30T00:00:00Z")
    return check_moment(written)


Name = Annotated[str, Field(min_length=1, max_length=_NAME_BYTES_MAX), AfterValidator(_name)]
"""A name in PostgreSQL, as if written in double quotes."""
_Owner = Annotated[Name, _other_than((), _OPERATOR_PREFIX)]
_ConnectionLimit = Annotated[int, Field(ge=-1, le=(1 << 31) - 1)]


class Ensure(StrEnum):
    """`absent` drops the object; deleting the entry from the manifest does not."""

    PRESENT = "present"
    ABSENT = "absent"


class _Entry(Model):
    name: Name
    ensure: Ensure = Ensure.PRESENT


def _distinct(entries: Sequence[_Entry]) -> Sequence[_Entry]:
    for name, count in Counter(entry.name for entry in entries).items():
        if count > 1:
            raise ValueError(f"{name!r} has {count} entries: write one")
    return entries


_LIST = Field(max_length=ENTRIES_MAX, json_schema_extra=_BY_NAME)


class PasswordSecret(Model):
    """A Secret of the same namespace with the key `password`, and with the lakebase's name in the label
    `lakebase.dev/password-for`. On one machine: the file `secrets/roles/NAME` in the lakebase's directory.
    """

    name: str = Field(pattern=r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$", max_length=200)


class DeclaredRole(_Entry):
    """A PostgreSQL role. Attributes that are left out get their defaults, also in a role that exists already."""

    model_config = ConfigDict(
        json_schema_extra=rules(
            ("!(has(self.passwordSecret) && has(self.disablePassword) && self.disablePassword)", _ONE_PASSWORD),
            ("!(has(self.passwordSecret) && has(self.clientCertificate) && self.clientCertificate)", _NO_PASSWORD),
        )
    )

    name: Annotated[Name, _other_than(_RESERVED_ROLES, "pg_", _OPERATOR_PREFIX)] = Field(
        json_schema_extra=_other_than_rule(_RESERVED_ROLES, "pg_", _OPERATOR_PREFIX)
    )
    login: bool = False
    superuser: bool = False
    createdb: bool = False
    createrole: bool = False
    inherit: bool = True
    replication: bool = False
    bypassrls: bool = False
    connection_limit: _ConnectionLimit = -1
    """-1: no limit."""
    in_roles: tuple[Annotated[Name, _other_than(_RESERVED_ROLES, _OPERATOR_PREFIX)], ...] = Field(
        default=(), max_length=ENTRIES_MAX
    )
    """The roles that this one is a member of. Other memberships are revoked, except in roles that it has ADMIN on."""
    valid_until: Annotated[str, BeforeValidator(_time)] = ""
    """When the password expires, as in `2027-06-30T00:00:00Z`. Empty: never."""
    comment: str = Field(default="", max_length=1000)
    password_secret: PasswordSecret | None = None
    """Unset: the password stays as it is."""
    disable_password: bool = False
    """Removes the password."""
    client_certificate: bool = Field(default=False, exclude_if=lambda value: not value)
    """The role logs in with the certificate in the Secret LAKEBASE-ROLE-client-cert: not with a password, through the pooler,
    or to a branch.
    """

    @model_validator(mode="after")
    def _one_password(self) -> Self:
        if self.password_secret is not None and self.disable_password:
            raise ValueError(_ONE_PASSWORD)
        if self.password_secret is not None and self.client_certificate:
            raise ValueError(_NO_PASSWORD)
        return self


class DeclaredSchema(_Entry):
    """A schema. `ensure: absent` drops it only if it is empty."""

    name: Annotated[Name, _other_than(("lakebase", "information_schema"), "pg_")]
    owner: _Owner | None = None
    """Unset: the owner of the database."""


class DeclaredExtension(_Entry):
    """An extension that the computes' PostgreSQL has. It is dropped only if nothing depends on it."""

    version: Name | None = None
    """Unset: the default version at its creation, and no update later."""
    schema_: Name | None = Field(default=None, validation_alias="schema", serialization_alias="schema")
    """Unset: the schema that the extension requires, or else `public`."""


class DeclaredDatabase(_Entry):
    """A PostgreSQL database."""

    model_config = ConfigDict(
        json_schema_extra=rules(("has(self.owner) || (has(self.ensure) && self.ensure == 'absent')", _NEEDS_OWNER))
    )

    name: Annotated[Name, _other_than(_RESERVED_DATABASES)] = Field(
        json_schema_extra=_other_than_rule(_RESERVED_DATABASES)
    )
    owner: _Owner | None = None
    connection_limit: _ConnectionLimit = -1
    """-1: no limit."""
    template: Name | None = None
    """Read only when the database is created. Unset: `template1`, or `template0` with an encoding or a locale."""
    encoding: Name | None = None
    """Like the locale, it cannot change: the entry fails if the database has another one."""
    locale: Name | None = None
    locale_provider: LocaleProvider | None = Field(default=None, exclude_if=is_unset)
    locale_collate: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """The C library's locale for sorting, in place of `locale`."""
    locale_c_type: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """The C library's locale for letters and their case, in place of `locale`."""
    icu_locale: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """With `localeProvider: icu`: a locale such as `de-DE`."""
    icu_rules: IcuRules | None = Field(default=None, exclude_if=is_unset)
    """With `localeProvider: icu`: further rules for sorting."""
    builtin_locale: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """With `localeProvider: builtin`: a locale such as `C.UTF-8`."""
    schemas: Annotated[tuple[DeclaredSchema, ...], _LIST, AfterValidator(_distinct)] = ()
    extensions: Annotated[tuple[DeclaredExtension, ...], _LIST, AfterValidator(_distinct)] = ()
    """Created in this order, with those that they require, and dropped in the reverse order. The operator preloads their
    libraries and makes the settings that they need, which restarts the computes one by one.
    """

    @property
    def options(self) -> dict[str, str]:
        """The options of CREATE DATABASE, besides the owner."""
        return ({"TEMPLATE": self.template} if self.template else {}) | dict(locale_of(self))

    @model_validator(mode="after")
    def _has_owner(self) -> Self:
        if self.owner is None and self.ensure is Ensure.PRESENT:
            raise ValueError(_NEEDS_OWNER)
        return self


DeclaredRoles = Annotated[tuple[DeclaredRole, ...], _LIST, AfterValidator(_distinct)]
DeclaredDatabases = Annotated[tuple[DeclaredDatabase, ...], _LIST, AfterValidator(_distinct)]


class Inheritance(StrEnum):
    """What is known of an entry that the manifest had when a state began with existing data."""

    KEPT = "kept"
    """The data continues that of another lakebase or major version, so the entry changes nothing."""
    DONE = "done"
    """It was carried out in this data."""
    RECENT = "recent"
    """It was carried out in this data only if the database's own record says so."""
    FOUND = "found"
    """It may also have been carried out by a release that kept no such record."""


class EntryRecord(OperatorModel):
    """What became of a declared role or database."""

    entry: str
    """`role NAME`, `database NAME` or `Database NAMESPACE/NAME`."""
    digest: str = ""
    """Digest of the entry that was applied last. Empty while a change is being applied."""
    attributes_digest: str = ""
    """Digest of a role's entry without `passwordSecret`, or of a drop, if all that was applied. While it fits, only the password
    is set.
    """
    generation: int = 0
    """The generation of the spec at the last failed attempt. A later one brings another attempt at once."""
    password_version: str = ""
    """The version of the Secret or file that was applied last. It is not derived from the password."""
    keeps_password: bool = Field(default=False, exclude_if=lambda value: not value)
    """A promotion has found this version unconfirmed, so it does not replace the password that the role has."""
    inherited: Inheritance | None = Field(default=None, exclude_if=lambda value: value is None)
    """Set until the entry is in force, or is changed."""
    inherited_form: str = Field(default="", exclude_if=lambda value: not value)
    """Digest of the entry that was inherited."""
    is_recent: bool = Field(default=False, exclude_if=lambda value: not value)
    """It was applied by a release that records that in the database."""
    problem: str = ""
    failures: int = 0
    """Failed attempts in a row."""
    failed_ms: int = 0
    """Unix time of the last failed attempt, in milliseconds."""


class Supply(StrEnum):
    """Whether the operator makes the settings that an extension needs."""

    SUPPLIED = "supplied"
    """It does, unless the extension is not installed or the manifest loads its library."""
    UNCONFIRMED = "unconfirmed"
    """It does once the primary has found the extension's libraries."""
    PLAIN = "plain"
    """It does not, since an earlier release has created the extension without them."""


class ExtensionRecord(OperatorModel):
    """How a declared extension with a library to load is treated."""

    name: str
    supply: Supply = Supply.SUPPLIED
    databases: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)
    """The databases that are unusable without its library. They keep it loaded until they say `ensure: absent`."""
    is_dropped: bool = Field(default=False, exclude_if=lambda value: not value)
    """All of them have dropped it. Branches may still have it, so the library stays loaded until the entry is deleted."""


def check_against_bootstrap(entry: DeclaredRole | DeclaredDatabase, database: str, owner: str) -> None:
    """Raises ValueError if the entry would break the login that the operator keeps for `spec.bootstrap`."""
    if entry.name != (owner if isinstance(entry, DeclaredRole) else database):
        return
    if entry.ensure is Ensure.ABSENT:
        raise ValueError(f"{entry.name!r} is declared in spec.bootstrap, and cannot be absent")
    if isinstance(entry, DeclaredRole) and entry.client_certificate:
        raise ValueError(f"{owner!r} is the owner in spec.bootstrap, who needs its password: certify another role")
    if isinstance(entry, DeclaredRole) and (not entry.login or entry.password_secret or entry.disable_password):
        raise ValueError(
            f"{owner!r} is the owner in spec.bootstrap, whose password the operator keeps: "
            "write login: true, and neither passwordSecret nor disablePassword"
        )
