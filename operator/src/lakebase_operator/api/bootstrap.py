"""`spec.bootstrap` and `spec.standby`: where the first contents of a lakebase come from."""

import re
from typing import Annotated, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    ConfigDict,
    Field,
    field_validator,
    model_validator,
)

from lakebase_operator.api.backup import VerificationInterval, Verify
from lakebase_operator.api.locales import IcuRules, LocaleName, LocaleProvider, is_unset
from lakebase_operator.api.model import Model, rules
from lakebase_operator.api.object_storage import (
    Endpoint,
    KmsKey,
    ObjectStorage,
    SecretReference,
    Url,
    check_kms_key,
    kms_key_rule,
)
from lakebase_operator.api.point_in_time import MOMENT_PATTERN, check_moment
from lakebase_operator.api.postgres import TEXTS_MAX
from lakebase_operator.api.quantities import SizeBytes

UUID_PATTERN = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
RESTORE_FIXED = {"from": "''", "of": "''", "at": "''", "number": "0"}
"""The fields of `bootstrap.restore` that cannot change after the restore, each with its empty value in CEL."""
RESTORE_LOGIN = {"database": "''", "owner": "''"}
"""Like `RESTORE_FIXED`, but these can be corrected until the login exists."""

STANDBY_STAYS = "spec.standby: it can be neither added nor removed: use `promote`, or make a new lakebase"
STANDBY_FIXED = "spec.standby: `from` and `of` cannot change once a promotion has begun: leave them as they were"

_IDENTIFIER = re.compile(r"[a-z_][a-z0-9_]{0,62}")
_RESERVED = ("postgres", "template0", "template1")


def is_identifier(value: str) -> bool:
    """Whether `database` and `owner` can have this value."""
    return _IDENTIFIER.fullmatch(value) is not None and not value.startswith("pg_") and value not in _RESERVED


def _identifier(value: str) -> str:
    if not is_identifier(value):
        raise ValueError(
            f"{value!r}: write 1 to 63 characters a-z, 0-9 and '_', beginning with a letter, that PostgreSQL does not use itself"
        )
    return value


Identifier = Annotated[
    str,
    AfterValidator(_identifier),
    Field(
        json_schema_extra={
            "pattern": f"^{_IDENTIFIER.pattern}$",
            "maxLength": 63,
            **rules(
                (f"!(self in {list(_RESERVED)}) && !self.startsWith('pg_')", "PostgreSQL uses it itself: write another")
            ),
        }
    ),
]


class Initdb(Model):
    """Start with a new, empty database."""

    database: Identifier = "app"
    owner: Identifier = "app"
    encoding: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """The encoding of this database. Unset: `UTF8`."""
    locale: LocaleName | None = Field(default=None, exclude_if=is_unset)
    """The locale of this database. Unset: `C.UTF-8`. Each entry of `spec.databases` has its own."""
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
    post_init_sql: tuple[str, ...] = Field(
        default=(), max_length=TEXTS_MAX, validation_alias="postInitSQL", serialization_alias="postInitSQL"
    )
    """SQL statements that the superuser runs once in the new database. The objects that they create belong to the superuser,
    unless the first statement is `SET ROLE` to the owner.
    """


class VolumeClaimReference(Model):
    """A data directory on a volume of the same namespace, on Kubernetes."""

    claim_name: Annotated[str, Field(min_length=1, max_length=253)]
    """Name of the PersistentVolumeClaim. It is mounted read-only."""
    path: str = ""
    """Path of the data directory within the volume, such as `pgdata`. Empty: the root of the volume."""


class ImportSource(Model):
    """The data directory to import. PostgreSQL must have been shut down cleanly there. The import only reads it."""

    model_config = ConfigDict(
        json_schema_extra=rules(
            (
                "has(self.volumeClaim) && !has(self.path)",
                "pods do not see the directories of a machine: write volumeClaim: {claimName: NAME, path: pgdata}",
            )
        )
    )

    path: str | None = None
    """Absolute path of the data directory on this machine. Not for Kubernetes."""
    volume_claim: VolumeClaimReference | None = None

    @field_validator("path")
    @classmethod
    def _absolute(cls, value: str | None) -> str | None:
        if value is not None and not value.startswith("/"):
            raise ValueError(f"{value!r}: write the whole path of the data directory, beginning with /")
        return value

    @model_validator(mode="after")
    def _one_source(self) -> Self:
        if (self.path is None) == (self.volume_claim is None):
            raise ValueError("write either path, on one machine, or volumeClaim, on Kubernetes")
        return self


class Import(Model):
    """Start with an existing database and its users."""

    model_config = ConfigDict(
        json_schema_extra=rules(("has(self.database) == has(self.owner)", "write database and owner, or neither"))
    )

    source: ImportSource = Field(validation_alias="from", serialization_alias="from")
    database: Identifier | None = None
    owner: Identifier | None = None
    """The user that applications connect as; set it together with `database`. The operator sets the user's password, and
    creates the user if it is missing, but the database only if the data has no other. Unset: no user is created, and the
    imported users keep their passwords.
    """

    @model_validator(mode="after")
    def _database_with_owner(self) -> Self:
        if (self.database is None) != (self.owner is None):
            raise ValueError("write database and owner, or neither")
        return self


class Restore(Model):
    """Start from a backup. The lakebase serves within seconds, and copies the backup's layers while it runs."""

    model_config = ConfigDict(json_schema_extra=kms_key_rule("from"))

    source: Url = Field(validation_alias="from", serialization_alias="from")
    """The `backup.to.url` of the lakebase that was backed up."""
    endpoint: Endpoint = ""
    """`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3."""
    credentials: SecretReference | None = None
    """A Secret with the backup's credentials, such as `AWS_ACCESS_KEY_ID`. It is needed until all layers are copied."""
    certificate_authority: SecretReference | None = None
    """A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust it already."""
    kms_key: KmsKey | None = Field(default=None, exclude_if=lambda value: value is None)
    """The `backup.to.kmsKey`. Needed only if the backup's bucket refuses writes without that key, because a restore writes a
    marker there.
    """
    of: str = Field(default="", pattern=f"^({UUID_PATTERN})?$", max_length=36)
    """UUID of the lakebase that was backed up. Needed only if `from` has the backups of several."""
    at: Annotated[str, BeforeValidator(check_moment)] = Field(
        default="", json_schema_extra={"pattern": f"^({MOMENT_PATTERN})?$", "maxLength": 40}
    )
    """A time with its zone, as in `2026-12-22T08:00:00Z`, or a position in WAL. Empty: the end of the backup."""
    number: Annotated[int, Field(ge=1, strict=True)] | None = None
    """The number of the backup. Unset: a backup that covers `at`, or else the newest."""
    copy_first: bool = False
    """Copy all layers before the lakebase starts, so that page servers never get the backup's credentials."""
    database: Identifier = "app"
    """The application's database in the backup."""
    owner: Identifier = "app"
    """The user that applications connect as. It gets a new password; other users keep theirs."""

    @property
    def storage(self) -> ObjectStorage:
        """The store that has the backup."""
        return ObjectStorage(
            url=self.source,
            endpoint=self.endpoint,
            credentials=self.credentials,
            certificate_authority=self.certificate_authority,
            kms_key=self.kms_key,
        )

    @model_validator(mode="after")
    def _takes_key(self) -> Self:
        check_kms_key(self.source, self.kms_key)
        return self


class Standby(Model):
    """Wait without servers to take over from a lakebase with `backup.stream`. The field stays after `promote`."""

    model_config = ConfigDict(json_schema_extra=kms_key_rule("from"))

    source: Url = Field(validation_alias="from", serialization_alias="from")
    """That lakebase's `backup.to.url`."""
    endpoint: Endpoint = ""
    credentials: SecretReference | None = None
    """As in `bootstrap.restore`, but the keys must be allowed to write."""
    certificate_authority: SecretReference | None = None
    kms_key: KmsKey | None = Field(default=None, exclude_if=lambda value: value is None)
    of: str = Field(default="", pattern=f"^({UUID_PATTERN})?$", max_length=36)
    """That lakebase's UUID. Needed only if `from` has the backups of several."""
    prove: VerificationInterval = VerificationInterval.WEEKLY
    prove_budget: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """As in `backup`."""
    verify: Verify | None = None

    @property
    def restore(self) -> Restore:
        """The restore that follows a promotion."""
        return Restore.model_validate({name: value for name, value in self if name in Restore.model_fields})

    @property
    def storage(self) -> ObjectStorage:
        """The store that has the stream."""
        return self.restore.storage

    @model_validator(mode="after")
    def _takes_key(self) -> Self:
        check_kms_key(self.source, self.kms_key)
        return self


class Bootstrap(Model):
    """The initial contents of the lakebase: one of `initdb`, `import` and `restore`. Read once, when the lakebase is created."""

    initdb: Initdb | None = None
    import_: Import | None = Field(default=None, validation_alias="import", serialization_alias="import")
    restore: Restore | None = None

    @property
    def login(self) -> tuple[str, str] | None:
        """The database and the user that the operator creates and keeps a password for."""
        declared = self.initdb or self.import_ or self.restore
        return (declared.database, declared.owner) if declared and declared.database and declared.owner else None

    @property
    def source(self) -> str:
        """Names the initial data, by fields that cannot change afterwards. It is stored and compared, so keep its form."""
        if (restore := self.restore) is not None:
            chosen = {"from": restore.source, "of": restore.of, "at": restore.at, "number": restore.number}
            return " ".join(("restore", *(f"{name} {value}" for name, value in chosen.items() if value)))
        if self.import_ is None:
            return "initdb"
        claim = self.import_.source.volume_claim
        return f"import from {f'{claim.claim_name}/{claim.path}' if claim else self.import_.source.path}"

    @model_validator(mode="after")
    def _one_source(self) -> Self:
        if self.initdb is not None and self.import_ is not None:
            raise ValueError("write either initdb or import, not both")
        if self.restore is not None and (self.initdb or self.import_):
            raise ValueError("write restore without initdb and import")
        return self
