"""LakebaseCluster: the manifest of a lakebase, for `kubectl apply` and for `lakebase-operator local up` alike."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Literal, Self, cast

from pydantic import (
    AfterValidator,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    WithJsonSchema,
    field_validator,
    model_validator,
)
from pydantic.config import JsonDict

from lakebase_operator.api.backup import Backup, VerificationInterval, Verify
from lakebase_operator.api.container import Resources
from lakebase_operator.api.engine_config import COMPUTE_CACHE_BYTES_MIN, POSTGRES_MAJOR
from lakebase_operator.api.hba import check_hba
from lakebase_operator.api.lakehouse import Lakehouse
from lakebase_operator.api.majors import Major
from lakebase_operator.api.meta import ClusterMetadata
from lakebase_operator.api.model import ACCEPTED, Model, rules
from lakebase_operator.api.object_storage import (
    Endpoint,
    KmsKey,
    ObjectStorage,
    SecretReference,
    Url,
    check_kms_key,
    kms_key_rule,
)
from lakebase_operator.api.parameters import REFUSED, check_parameter, check_together
from lakebase_operator.api.pgbouncer_hba import check_behind_pooler
from lakebase_operator.api.point_in_time import MOMENT_PATTERN, check_moment
from lakebase_operator.api.pooler import Pooler
from lakebase_operator.api.postgres_metrics import PostgresMetrics
from lakebase_operator.api.quantities import SELF_MS, DurationMs, SizeBytes, size_in, within
from lakebase_operator.api.roles import DeclaredDatabases, DeclaredRoles, check_against_bootstrap
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.survival import Survives

SHARDS_MAX = 256
"""Most page servers of one lakebase. The engine accepts 4,096, but more than this limit have not been tested."""
REPLICAS_MAX = 16
"""Each replica holds a lease and a stream at the safekeepers; more replicas have not been measured."""
SPARES_MAX = 4
"""A used spare is replaced within seconds, so more of them would only hold the resources of their nodes."""
SpareCount = Annotated[int, Field(ge=0, le=SPARES_MAX, exclude_if=lambda count: count == 0)]
"""A stored manifest leaves out 0, so that a release without spares can still read it."""

PARAMETERS_MAX = 200
"""The API server needs a bound for a map whose entries it checks one by one. PostgreSQL has some 400 settings."""
TEXTS_MAX = 100
"""Most lines in `hba`, and most statements in `postInitSQL`."""

SLEEP_AFTER_MS_MIN = 5000
_SLEEP_AFTER_ADVICE = "write at least 5s, or leave it out for never"
_STORAGE_SLEEP_ADVICE = "storageSleepAfter counts from the sleep of the computes: add sleepAfter, or leave it out"
_REPLACE_AFTER_ADVICE = "each restart of a node would cost a copy of the log: write at least 1min"
_DETECTION_ADVICE = "below 500ms every hiccup is a failover, above 10min it is none: write a value between them"
PERIOD_MS_MAX = 3650 * 86_400_000
"""The longest history, and the longest life of a kept state or a branch."""

UUID_PATTERN = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
RESTORE_FIXED = {"from": "''", "of": "''", "at": "''", "number": "0", "database": "''", "owner": "''"}
"""The fields of `bootstrap.restore` that cannot change after the restore, each with its empty value in CEL."""

STANDBY_STAYS = "spec.standby: it can be neither added nor removed: use `promote`, or make a new lakebase"
STANDBY_FIXED = "spec.standby: `from` and `of` cannot change once a promotion has begun: leave them as they were"

_IDENTIFIER = re.compile(r"[a-z_][a-z0-9_]{0,62}")
_RESERVED = ("postgres", "template0", "template1")


def _identifier(value: str) -> str:
    if _IDENTIFIER.fullmatch(value) is None or value.startswith("pg_") or value in _RESERVED:
        raise ValueError(
            f"{value!r}: write 1 to 63 characters a-z, 0-9 and '_', beginning with a letter, that PostgreSQL does not use itself"
        )
    return value


def _text(value: object) -> object:
    if not isinstance(value, str):
        # YAML reads `off` as False.
        text = ("off", "on")[value] if isinstance(value, bool) else value
        raise ValueError(f'{value!r}: PostgreSQL\'s settings are texts: write "{text}" in quotes')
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


def _check_parameters(value: dict[str, str], info: ValidationInfo) -> dict[str, str]:
    problems = [problem for name, setting in value.items() if (problem := check_parameter(name, setting))]
    problems += [problem] if (problem := check_together(value)) else []
    if problems and info.context != ACCEPTED:
        raise ValueError("; ".join(problems))
    return value


Parameters = Annotated[
    dict[str, Annotated[str, BeforeValidator(_text)]],
    Field(
        max_length=PARAMETERS_MAX,
        json_schema_extra=rules(
            (
                f"self.all(name, !(name in {sorted(REFUSED)}))",
                "a setting that Lakebase makes itself: leave it out (docs/reference/compute.md lists them)",
            ),
            (
                "!('wal_level' in self) || self['wal_level'] != 'minimal'",
                "wal_level must be replica or logical: the log is what everything is made of",
            ),
            (
                "!('synchronous_standby_names' in self) || self['synchronous_standby_names'] == ''",
                "synchronous_standby_names: leave it out, the safekeepers are the synchronous copies",
            ),
        ),
    ),
    AfterValidator(_check_parameters),
]
"""PostgreSQL's settings, by name."""


class Postgres(Model):
    """The PostgreSQL that computes run."""

    major_version: Major = POSTGRES_MAJOR
    """The major version of a new database. To upgrade an existing one, run `lakebase upgrade`; changing this field is not
    enough.
    """
    image: str = ""
    """Container image of the computes, on Kubernetes. Empty: the operator's default engine image."""
    allow_untested_minor: bool = False
    """Skip the compatibility check that runs before a PostgreSQL minor release is started that Lakebase was not tested with."""
    hba: tuple[str, ...] = Field(default=(), max_length=TEXTS_MAX)
    """Lines of `pg_hba.conf`. They come before the default rule, which requires a password. A change needs no restart."""
    superuser_access: bool = False
    """Whether `postgres` may connect over the network, with the password of the Secret NAME-superuser."""
    parameters: Parameters = Field(default_factory=dict)
    """PostgreSQL settings; write each value as a string. Changing a setting that needs a restart restarts the computes one by
    one. `synchronous_standby_names` and the fixed settings in docs/reference/compute.md are refused.
    """
    metrics: PostgresMetrics | None = Field(default=None, exclude_if=lambda value: value is None)

    @field_validator("hba")
    @classmethod
    def _check_hba_lines(cls, value: tuple[str, ...], info: ValidationInfo) -> tuple[str, ...]:
        problems = [problem for line in value if (problem := check_hba(line))]
        if problems and info.context != ACCEPTED:
            raise ValueError("; ".join(problems))
        return value


class Initdb(Model):
    """Start with a new, empty database."""

    database: Identifier = "app"
    owner: Identifier = "app"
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
    """The user that applications connect as; set it together with `database`. The operator creates both if they are missing,
    and sets the user's password. Unset: no user is created, and the imported users keep their passwords.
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

    @model_validator(mode="after")
    def _one_source(self) -> Self:
        if self.initdb is not None and self.import_ is not None:
            raise ValueError("write either initdb or import, not both")
        if self.restore is not None and (self.initdb or self.import_):
            raise ValueError("write restore without initdb and import")
        return self


class Volume(Model):
    """Size and storage class of a disk."""

    size: SizeBytes
    storage_class: str = ""
    """The Kubernetes StorageClass. Empty: the default class, or for a compute its node's disk."""


def _only_grows(where: str, role: str) -> tuple[str, str]:
    """Returns the rule that a persistent disk cannot shrink below the size that all disks of its role have reached.

    A declared size that no disk ever had may be corrected.
    """
    known = f"self.status.volumes.{role}"
    is_known = f"has(self.status) && has(self.status.volumes) && has({known})"
    is_changed = f"self.spec.{where} != oldSelf.spec.{where}"
    fits = f"{size_in(f'self.spec.{where}')} >= quantity({known}).asApproximateFloat()"
    return (
        f"!({is_changed} && {is_known}) || {fits}",
        f"spec.{where}: a disk cannot shrink: write at least the former size",
    )


def _stays_after_restore(name: str, empty: str) -> tuple[str, str]:
    """Returns the rule that a field of `bootstrap.restore` may be corrected only until the restore has succeeded."""
    paths = [f"{of}.spec.bootstrap.restore" for of in ("self", "oldSelf")]
    is_same = " == ".join(f"(has({path}) && has({path}.{name}) ? {path}.{name} : {empty})" for path in paths)
    return (
        "!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.logCreated) && "
        f"self.status.bootstrap.logCreated) || {is_same}",
        f"spec.bootstrap.restore.{name}: it is read once, when the lakebase is made: leave it as it was",
    )


CHANGES = rules(
    _only_grows("safekeepers.storage.size", "safekeepers"),
    _only_grows("pageServers.cache.size", "pageServers"),
    (
        "!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.declared) && "
        "self.status.bootstrap.declared) || has(self.spec.bootstrap.restore) || self.spec.bootstrap == oldSelf.spec.bootstrap",
        "spec.bootstrap.initdb.postInitSQL: it was carried out when the lakebase was made: leave it as it was",
    ),
    *(_stays_after_restore(name, empty) for name, empty in RESTORE_FIXED.items()),
    ("has(self.spec.standby) == has(oldSelf.spec.standby)", STANDBY_STAYS),
    (
        "!(has(self.status) && has(self.status.standby) && has(self.spec.standby) && has(oldSelf.spec.standby)) || "
        "((!has(self.status.standby.promotion) || size(self.status.standby.promotion) == 0) && "
        "(!has(self.status.standby.seal) || size(self.status.standby.seal) == 0)) || "
        "(self.spec.standby.from == oldSelf.spec.standby.from && "
        "(has(self.spec.standby.of) ? self.spec.standby.of : '') == "
        "(has(oldSelf.spec.standby.of) ? oldSelf.spec.standby.of : ''))",
        STANDBY_FIXED,
    ),
)
"""Rules by which the API server compares a changed spec with the status, which says what is in force."""


class Compute(Model):
    """The computes: one primary, its read replicas, and spares."""

    model_config = ConfigDict(
        json_schema_extra=rules(
            (
                f"!has(self.cache) || {size_in('self.cache.size')} >= double({COMPUTE_CACHE_BYTES_MIN})",
                f"one query may need more than that at once: write at least cache: {{size: {COMPUTE_CACHE_BYTES_MIN >> 20}Mi}}",
            ),
            ("!has(self.storageSleepAfter) || has(self.sleepAfter)", _STORAGE_SLEEP_ADVICE),
        )
    )

    replicas: Annotated[int, Field(ge=0, le=REPLICAS_MAX)] = 2
    spares: SpareCount = 0
    """Computes that wait for a failover without running PostgreSQL. They serve no reads, and start with an empty cache."""
    resources: Resources = Resources()
    """Resource requests and limits of the container, as in a pod. On Kubernetes, the defaults of `shared_buffers`,
    `effective_cache_size` and `maintenance_work_mem` are derived from the memory.
    """
    cache: Volume = Volume(size=10 << 30)
    """Local disk for recently used pages, at least 16Mi. The whole disk is larger by `walSize`, `temporarySize`, and 512Mi
    for logs and small files.
    """
    wal_size: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """Limit for WAL on each compute's disk; values below 512Mi are raised to 512Mi. At the limit, statements wait for a
    checkpoint. Unset: twice `max_wal_size` plus room for slots, by default 2Gi, or 6Gi with `wal_level: logical`.
    """
    temporary_size: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """Limit for temporary files and tables on each compute's disk, at least 1Mi. A statement that would exceed it fails.
    Unset: a quarter of the cache, at least 256Mi, and more while the disk has free space.
    """
    sleep_after: Annotated[DurationMs, within(_SLEEP_AFTER_ADVICE, SLEEP_AFTER_MS_MIN)] | None = Field(
        default=None, json_schema_extra=rules((f"{SELF_MS} >= {SLEEP_AFTER_MS_MIN}", _SLEEP_AFTER_ADVICE))
    )
    """The computes stop when the database was unused for this long. The next connection starts one, and waits for it. Unset:
    never.
    """
    storage_sleep_after: Annotated[DurationMs, within(_SLEEP_AFTER_ADVICE, SLEEP_AFTER_MS_MIN)] | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        json_schema_extra=rules((f"{SELF_MS} >= {SLEEP_AFTER_MS_MIN}", _SLEEP_AFTER_ADVICE)),
    )
    """The page servers stop after the computes have slept this long. The safekeepers stop once no page server of the lakebase
    or its branches runs. Needs `sleepAfter`. Unset: never.
    """
    monitoring_roles: tuple[Annotated[str, Field(min_length=1, max_length=63)], ...] = Field(
        default=(), max_length=TEXTS_MAX
    )
    """Roles whose sessions do not keep the lakebase awake. Their connections still wake it."""
    sleep_empties_unlogged_tables: bool = False
    """Whether the lakebase may sleep while an unlogged table has rows, which are then lost."""

    @property
    def count(self) -> int:
        """How many computes are declared, the primary included."""
        return 1 + self.replicas + self.spares

    @property
    def has_only_spares(self) -> bool:
        """Whether a replaced primary can only come back as a spare."""
        return self.spares > 0 and self.replicas == 0

    @model_validator(mode="after")
    def _computes_sleep_first(self) -> Self:
        if self.storage_sleep_after is not None and self.sleep_after is None:
            raise ValueError(_STORAGE_SLEEP_ADVICE)
        return self

    @field_validator("cache")
    @classmethod
    def _large_enough(cls, value: Volume) -> Volume:
        if value.size < COMPUTE_CACHE_BYTES_MIN:
            least = f"{COMPUTE_CACHE_BYTES_MIN >> 20}Mi"
            raise ValueError(f"one query may need more than that at once: write at least size: {least}")
        return value


class Safekeepers(Model):
    """The safekeepers, which store the WAL. A commit is durable when a majority of them has it."""

    count: Literal[3, 5] = 3
    storage: Volume = Volume(size=20 << 30)
    """The WAL disk of each safekeeper, on Kubernetes. It can grow, but not shrink. Below 18Gi, writes are slowed earlier when
    object storage lags.
    """
    replace_after: Annotated[DurationMs, within(f"below 1min {_REPLACE_AFTER_ADVICE}", 60_000)] = Field(
        default=600_000, json_schema_extra=rules((f"{SELF_MS} >= 60000", _REPLACE_AFTER_ADVICE))
    )
    """A safekeeper that has not answered for this long is replaced. On Kubernetes the replacement needs a node without another
    safekeeper.
    """
    resources: Resources = Resources()

    @field_validator("count", mode="before")
    @classmethod
    def _three_or_five(cls, value: object) -> object:
        # A string is left to the check of the type, which has a better message.
        if value not in (3, 5) and not isinstance(value, str):
            why = (
                "an even number survives no more losses than one less"
                if value in (2, 4, 6)
                else "one must be able to fail"
            )
            raise ValueError(f"{value!r} safekeepers are not supported, {why}: write 3 or 5")
        return value


class Autoscale(Model):
    """The limits within which the number of page servers follows the load."""

    model_config = ConfigDict(json_schema_extra=rules(("self.min <= self.max", "write a max that is at least min")))

    min: Annotated[int, Field(ge=1, le=SHARDS_MAX)] = 1
    max: Annotated[int, Field(ge=1, le=SHARDS_MAX)]

    def limited(self, count: int) -> int:
        """Returns the number within the limits that is nearest to `count`."""
        return max(self.min, min(count, self.max))

    @model_validator(mode="after")
    def _in_order(self) -> Self:
        if self.min > self.max:
            raise ValueError("write a max that is at least min")
        return self


class PageServers(Model):
    """The page servers, which build pages from the WAL and keep them in object storage."""

    shards: Annotated[int, Field(ge=1, le=SHARDS_MAX)] = 1
    """Number of shards, each with one page server. It can change without downtime. With `autoscale`, it is only the initial
    number.
    """
    autoscale: Autoscale | None = None
    """Add page servers when they are busy or behind for minutes, and merge them after a day of being idle."""
    cache: Volume = Volume(size=50 << 30)
    """Local disk of each page server. It can grow, but not shrink."""
    resources: Resources = Resources()

    @property
    def first_shards(self) -> int:
        """The number of shards that a new lakebase gets."""
        return self.shards if self.autoscale is None else self.autoscale.limited(self.shards)


_Period = Annotated[DurationMs, within("write 1s to 3650d", 1000, PERIOD_MS_MAX)]
_RETENTION_RULE = rules((f"{SELF_MS} >= 1000 && {SELF_MS} <= {PERIOD_MS_MAX}", "write 1s to 3650d"))


class Retention(Model):
    """How far back branches, restores and exports reach, and how long a restore can be undone."""

    # The default is the engine's. One in this model would change every page server's file, so a new operator would restart them.
    history: _Period | None = Field(default=None, json_schema_extra=_RETENTION_RULE)
    """How far back you can branch or restore, such as `7d`. `status.history` shows the storage used. Unset: a day. With `1s`,
    only `historySize` counts.
    """
    history_size: SizeBytes = 1 << 30
    """The history also covers at least this much of the latest WAL, however old that is."""
    undo_for: _Period = Field(default=86_400_000, json_schema_extra=_RETENTION_RULE)
    """How long the state before a restore is kept. A change applies to later restores."""


class Failover(Model):
    """When the operator replaces a primary that seems to have failed."""

    detection: Annotated[DurationMs, within(_DETECTION_ADVICE, 500, 600_000)] = Field(
        default=1500,
        json_schema_extra=rules(
            (f"{SELF_MS} >= 500", "every hiccup would be a failover: write at least 500ms"),
            (f"{SELF_MS} <= 600000", "that is no failover: write at most 10min"),
        ),
    )
    """How long the primary must be unreachable before a failover begins."""


class ServiceType(StrEnum):
    """Type of the Kubernetes Service."""

    CLUSTER_IP = "ClusterIP"
    NODE_PORT = "NodePort"
    LOAD_BALANCER = "LoadBalancer"


class IpFamilyPolicy(StrEnum):
    """Whether a Service has an address of each family, IPv4 and IPv6."""

    SINGLE_STACK = "SingleStack"
    PREFER_DUAL_STACK = "PreferDualStack"
    REQUIRE_DUAL_STACK = "RequireDualStack"


class Service(Model):
    """The Kubernetes Service of an endpoint."""

    type: ServiceType = ServiceType.CLUSTER_IP
    annotations: dict[str, str] = Field(default_factory=dict)
    ip_family_policy: IpFamilyPolicy | None = Field(default=None, exclude_if=lambda value: value is None)
    """As in a Kubernetes Service. Unset: `SingleStack`. If the cluster's first IP family is IPv4, switching between single
    and dual stack restarts the pods behind the Service.
    """

    @property
    def is_dual_stack(self) -> bool:
        """Whether the Service asks for both families."""
        return self.ip_family_policy not in (None, IpFamilyPolicy.SINGLE_STACK)


class SessionAffinity(StrEnum):
    """Whether all connections from one address go to the same pod."""

    CLIENT_IP = "ClientIP"
    NONE = "None"


class ReadService(Service):
    """The Kubernetes Service of an endpoint that leads to several computes."""

    session_affinity: SessionAffinity | None = None
    """`ClientIP` sends all connections from one address to the same compute. With `None`, cancelling a query may fail. The
    default is `ClientIP`, but `None` for the type LoadBalancer.
    """


class Services(Model):
    """The Services that clients connect to: `rw` leads to the primary, `ro` to the read replicas."""

    rw: Service = Service()
    ro: ReadService = ReadService()
    pooler: Service = Service()
    """Only with `spec.pooler`."""

    @property
    def is_dual_stack(self) -> bool:
        """Whether a Service that leads to computes, or to their proxy, asks for both families."""
        return self.rw.is_dual_stack or self.ro.is_dual_stack


class DeletionPolicy(StrEnum):
    """What happens to the volumes of safekeepers and page servers, and to the objects in the bucket, when the lakebase is
    deleted. After `Retain` the same manifest finds its data again; after `Delete` it creates a new lakebase.
    """

    RETAIN = "Retain"
    DELETE = "Delete"


def _pod_patch(value: dict[str, object]) -> dict[str, object]:
    unknown = sorted(set(value) - {"metadata", "spec"})
    metadata = value.get("metadata", {})
    if isinstance(metadata, dict):
        unknown += sorted(
            f"metadata.{key}" for key in set(cast("dict[str, object]", metadata)) - {"labels", "annotations"}
        )
    if unknown:
        raise ValueError(
            f"{', '.join(unknown)}: write metadata.labels, metadata.annotations and spec, as a pod has them"
        )
    return value


_TEXTS: JsonDict = {"type": "object", "additionalProperties": {"type": "string"}}
PodPatch = Annotated[
    dict[str, object],
    AfterValidator(_pod_patch),
    WithJsonSchema(
        {
            "type": "object",
            "properties": {
                "metadata": {"type": "object", "properties": {"labels": _TEXTS, "annotations": _TEXTS}},
                "spec": {"type": "object", "additionalProperties": True},
            },
        }
    ),
]
"""Labels, annotations and `spec` of a pod, in the format of Kubernetes."""


class Overlay(Model):
    """Patches that are merged into each role's pods on Kubernetes, such as labels, tolerations, affinity or volumes."""

    compute: PodPatch = Field(default_factory=dict)
    safekeepers: PodPatch = Field(default_factory=dict)
    page_servers: PodPatch = Field(default_factory=dict)
    pooler: PodPatch = Field(default_factory=dict)
    door: PodPatch = Field(default_factory=dict)
    lakehouse: PodPatch = Field(default_factory=dict, exclude_if=lambda patch: not patch)
    """For the mirror. The replica that it reads from gets `overlay.compute`."""


class ClusterSpec(Model):
    """What the user declares."""

    postgres: Postgres = Postgres()
    standby: Standby | None = Field(default=None, exclude_if=lambda value: value is None)
    bootstrap: Bootstrap = Field(
        default=Bootstrap(initdb=Initdb()),
        validate_default=True,
        json_schema_extra=rules(
            # `postInitSQL` may be corrected until it has run; a rule in CHANGES refuses changes after that.
            (
                # `self == oldSelf` comes first: the API server also checks the default, which has no database and no owner.
                "self == oldSelf || (has(self.initdb) == has(oldSelf.initdb) && (!has(self.initdb) || "
                "(self.initdb.database == oldSelf.initdb.database && self.initdb.owner == oldSelf.initdb.owner)) && "
                "has(self.__import__) == has(oldSelf.__import__) && has(self.restore) == has(oldSelf.restore) && "
                "(!has(self.__import__) || self.__import__ == oldSelf.__import__))",
                "it is read once, when the lakebase is made: leave it as it was",
            ),
            # `import` is a reserved word of CEL. Kubernetes before 1.32 accepts it only as `__import__`.
            ("!(has(self.initdb) && has(self.__import__))", "write either initdb or import, not both"),
            (
                "!has(self.restore) || !(has(self.initdb) || has(self.__import__))",
                "write restore without initdb and import",
            ),
        ),
    )
    roles: DeclaredRoles = ()
    """PostgreSQL roles. An entry is applied when it or its Secret changes, and after a restore."""
    databases: DeclaredDatabases = ()
    """Databases besides that of `bootstrap`, which may have an entry, too."""
    compute: Compute = Compute()
    pooler: Pooler | None = None
    safekeepers: Safekeepers = Safekeepers()
    page_servers: PageServers = PageServers()
    object_storage: ObjectStorage
    backup: Backup | None = None
    lakehouse: Lakehouse | None = Field(default=None, exclude_if=lambda value: value is None)
    retention: Retention = Retention()
    failover: Failover = Failover()
    must_survive: Survives | None = Field(default=None, exclude_if=lambda value: value is None)
    """With `Node` or `Zone`, a new lakebase waits for three nodes or zones, and an existing one moves its safekeepers apart.
    Unset: it starts anywhere, spreads when there is room, and warns if it would not survive losing a node. `Nothing` disables
    moves and warnings.
    """
    paused: bool = False
    """True stops all actions of the operator on this lakebase, failover included."""
    fenced: bool = False
    """True stops all writes: no commit is acknowledged. When it is false again, a primary is chosen as in a failover."""
    services: Services = Services()
    certificate_authority: SecretReference | None = None
    """On Kubernetes: a Secret with a certificate authority that clients already trust (`tls.crt` and `tls.key`, as
    cert-manager writes them). It signs the lakebase's own authority, so that clients need to trust no other.
    """
    deletion_policy: DeletionPolicy = DeletionPolicy.RETAIN
    overlay: Overlay = Overlay()

    @field_validator("bootstrap")
    @classmethod
    def _restores_a_standby(cls, value: Bootstrap, info: ValidationInfo) -> Bootstrap:
        """A standby may have the `bootstrap` of its source, of which only the database and the owner count."""
        standby: Standby | None = info.data.get("standby")
        if standby is None:
            return value
        if value.import_ is not None and value.login is None:
            raise ValueError("a promotion sets the password of one user: name its database and owner in import")
        login = {"database": value.login[0], "owner": value.login[1]} if value.login else {}
        return Bootstrap(restore=standby.restore.model_copy(update=login))

    @field_validator("roles", "databases")
    @classmethod
    def _keeps_the_login(
        cls, value: DeclaredRoles | DeclaredDatabases, info: ValidationInfo
    ) -> DeclaredRoles | DeclaredDatabases:
        bootstrap: Bootstrap | None = info.data.get("bootstrap")
        if bootstrap is not None and bootstrap.login is not None:
            for entry in value:
                check_against_bootstrap(entry, *bootstrap.login)
        return value

    @field_validator("pooler")
    @classmethod
    def _follows_hba(cls, value: Pooler | None, info: ValidationInfo) -> Pooler | None:
        postgres: Postgres = info.data.get("postgres", Postgres())
        if value is not None and (
            problems := [problem for line in postgres.hba if (problem := check_behind_pooler(line))]
        ):
            raise ValueError("; ".join(problems))
        return value

    @field_validator("backup")
    @classmethod
    def _apart(cls, value: Backup | None, info: ValidationInfo) -> Backup | None:
        first: ObjectStorage | None = info.data.get("object_storage")
        if value is not None and first is not None and first.contains(value.to):
            raise ValueError(f"{value.to.url!r} would be lost together with spec.objectStorage: write another to.url")
        return value

    @field_validator("lakehouse")
    @classmethod
    def _beside_the_pages(cls, value: Lakehouse | None, info: ValidationInfo) -> Lakehouse | None:
        first: ObjectStorage | None = info.data.get("object_storage")
        if value is not None and first is not None and first.contains(value.to):
            raise ValueError(f"{value.to.url!r} lies within spec.objectStorage: write another to.url")
        return value


class LakebaseCluster(Model):
    """A PostgreSQL primary with read replicas, on storage that outlives them."""

    api_version: Literal["lakebase.dev/v1alpha1"]
    kind: Literal["LakebaseCluster"]
    metadata: ClusterMetadata
    spec: ClusterSpec
    status: ClusterStatus | None = None


@dataclass(frozen=True)
class HostedBranch:
    """A branch on the safekeepers of a lakebase: a named one, or the successor of a restore."""

    metadata: ClusterMetadata
    spec: ClusterSpec
    """The spec in effect: that of the lakebase, with the branch's differences."""


Declared = LakebaseCluster | HostedBranch
"""What the planner and the platforms bring about: the main branch or another one, by its name and its spec."""
