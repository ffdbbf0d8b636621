"""LakebaseCluster: the manifest of a lakebase, for `kubectl apply` and for `lakebase-operator local up` alike."""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated, Literal, Self, cast

from pydantic import (
    AfterValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    WithJsonSchema,
    field_validator,
    model_validator,
)
from pydantic.config import JsonDict

from lakebase_operator.api.asynchronous_commits import rule_against_evading
from lakebase_operator.api.backup import MAX_LOSS_GOES_FIRST, Backup
from lakebase_operator.api.bootstrap import (
    RESTORE_FIXED,
    RESTORE_LOGIN,
    STANDBY_FIXED,
    STANDBY_STAYS,
    Bootstrap,
    Initdb,
    Standby,
)
from lakebase_operator.api.compute import Compute, Volume
from lakebase_operator.api.container import Resources
from lakebase_operator.api.database import Tenants
from lakebase_operator.api.lakehouse import Lakehouse
from lakebase_operator.api.locales import locale_of
from lakebase_operator.api.maintenance import Maintenance
from lakebase_operator.api.meta import ClusterMetadata
from lakebase_operator.api.model import ACCEPTED, Model, rules
from lakebase_operator.api.object_storage import (
    ObjectStorage,
    SecretReference,
)
from lakebase_operator.api.pgbouncer_hba import check_behind_pooler
from lakebase_operator.api.pooler import Pooler
from lakebase_operator.api.postgres import Postgres
from lakebase_operator.api.quantities import SELF_MS, DurationMs, SizeBytes, parse_size, size_in, within
from lakebase_operator.api.roles import DeclaredDatabases, DeclaredRoles, Ensure, check_against_bootstrap
from lakebase_operator.api.services import ClusterServices
from lakebase_operator.api.size import SIZES, LakebaseSize, written_out
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.survival import Survives

SHARDS_MAX = 256
"""Most page servers of one lakebase. The engine accepts 4,096, but more than this limit have not been tested."""
_REPLACE_AFTER_ADVICE = "each restart of a node would cost a copy of the log: write at least 1min"
_DETECTION_ADVICE = "below 500ms every hiccup is a failover, above 10min it is none: write a value between them"
_SHARED_BUFFERS_BYTES_MIN = 128 << 20
SHARDS_BY_SIZE_MAX = 64
"""Without `shards` and `autoscale` no more page servers are added, and the status warns instead."""
PERIOD_MS_MAX = 3650 * 86_400_000
"""The longest history, and the longest life of a kept state or a branch."""


def _disk_size(of: str, role: str, disk: str) -> str:
    """Returns a CEL expression for the bytes of a disk in the object `of`: as written, or else by `spec.size`."""
    path = f"{of}.spec.{role}.{disk}"
    sizes = {size: parse_size(cast("dict[str, str]", it[role][disk])["size"]) for size, it in SIZES.items()}
    named = "".join(f"{of}.spec.size == '{size}' ? {sizes[size]}.0 : " for size in LakebaseSize)
    unwritten = f"(!has({of}.spec.size) ? {sizes[None]}.0 : {named}0.0)"
    return f"(has({path}) && has({path}.size) ? {size_in(f'{path}.size')} : {unwritten})"


_CACHE_IS_ON_NODE = (
    "(has(self.spec.pageServers.cacheOnNode) ? self.spec.pageServers.cacheOnNode : "
    "has(self.spec.size) && self.spec.size == 'small' && !(has(self.spec.pageServers.cache) && "
    "(has(self.spec.pageServers.cache.size) || has(self.spec.pageServers.cache.storageClass))))"
)


def _only_grows(role: str, disk: str, unless: str = "false") -> tuple[str, str]:
    """Returns the rule that a persistent disk cannot shrink below the size that all disks of its role have reached.

    A declared size that no disk ever had may be corrected.
    """
    known = f"self.status.volumes.{role}"
    is_known = f"has(self.status) && has(self.status.volumes) && has({known})"
    new, old = (_disk_size(of, role, disk) for of in ("self", "oldSelf"))
    return (
        f"!({is_known}) || {unless} || {new} == {old} || {new} >= quantity({known}).asApproximateFloat()",
        f"spec.{role}.{disk}.size: a disk cannot shrink: write at least the former size, also beside a smaller spec.size",
    )


def _stays_after_restore(name: str, empty: str, until: str) -> tuple[str, str]:
    """Returns the rule that a field of `bootstrap.restore` may be corrected only until a flag of `status.bootstrap` is set."""
    paths = [f"{of}.spec.bootstrap.restore" for of in ("self", "oldSelf")]
    is_same = " == ".join(f"(has({path}) && has({path}.{name}) ? {path}.{name} : {empty})" for path in paths)
    return (
        f"!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.{until}) && "
        f"self.status.bootstrap.{until}) || {is_same}",
        f"spec.bootstrap.restore.{name}: it is read once, when the lakebase is made: leave it as it was",
    )


CHANGES = rules(
    _only_grows("safekeepers", "storage"),
    _only_grows("pageServers", "cache", unless=_CACHE_IS_ON_NODE),
    (
        "!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.declared) && "
        "self.status.bootstrap.declared) || has(self.spec.bootstrap.restore) || self.spec.bootstrap == oldSelf.spec.bootstrap",
        "spec.bootstrap.initdb.postInitSQL: it was carried out when the lakebase was made: leave it as it was",
    ),
    *(_stays_after_restore(name, empty, "logCreated") for name, empty in RESTORE_FIXED.items()),
    *(_stays_after_restore(name, empty, "declared") for name, empty in RESTORE_LOGIN.items()),
    (
        "!(has(oldSelf.spec.backup) && has(oldSelf.spec.backup.stream) && oldSelf.spec.backup.stream && "
        "(has(oldSelf.spec.backup.maxLoss) || (has(self.status) && has(self.status.stream) && "
        "(!has(self.status.stream.sealedBy) || size(self.status.stream.sealedBy) == 0) && "
        "((has(self.status.stream.maxLossMs) && self.status.stream.maxLossMs != 0) || "
        "(has(self.status.stream.withdrawingMs) && self.status.stream.withdrawingMs != 0))))) || (has(self.spec.backup) && "
        "has(self.spec.backup.stream) && self.spec.backup.stream && self.spec.backup.to.url == oldSelf.spec.backup.to.url && "
        "(has(self.spec.backup.to.endpoint) ? self.spec.backup.to.endpoint : '') == "
        "(has(oldSelf.spec.backup.to.endpoint) ? oldSelf.spec.backup.to.endpoint : ''))",
        MAX_LOSS_GOES_FIRST,
    ),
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
    more=[rule_against_evading()],
)
"""Rules by which the API server compares a changed spec with the status, which says what is in force."""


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

    shards: Annotated[int, Field(ge=1, le=SHARDS_MAX, strict=True)] | None = Field(
        default=None, exclude_if=lambda value: value is None
    )
    """Number of shards, each with one page server. It can change without downtime. With `autoscale`, it is only the initial
    number. Unset: a shard is split when it grows large, up to 64 shards.
    """
    autoscale: Autoscale | None = None
    """Add page servers when they grow too large, or are busy or behind for minutes, and merge them after a day of being idle."""
    cache: Volume = Volume(size=50 << 30)
    """Local disk of each page server. A volume can grow, but not shrink."""
    cache_on_node: Annotated[bool, Field(strict=True)] | None = Field(default=None, exclude_if=lambda it: it is None)
    """On Kubernetes, keep the cache on the node's disk instead of a volume. Each new pod then starts with an empty cache.
    `size: small` sets it, unless you write `cache`.
    """
    resources: Resources = Resources()

    @property
    def first_shards(self) -> int:
        """The number of shards that a new lakebase gets at least."""
        least = self.shards or 1
        return least if self.autoscale is None else self.autoscale.limited(least)

    @property
    def first_shards_max(self) -> int:
        """The number of shards that a large import or restore may get."""
        if self.shards is not None:
            return self.first_shards
        return SHARDS_BY_SIZE_MAX if self.autoscale is None else self.autoscale.max


_Period = Annotated[DurationMs, within("write 1s to 3650d", 1000, PERIOD_MS_MAX)]
_RETENTION_RULE = rules((f"{SELF_MS} >= 1000 && {SELF_MS} <= {PERIOD_MS_MAX}", "write 1s to 3650d"))
HISTORY_MS_DEFAULT = 86_400_000
HISTORY_SIZE_MS_MAX = 28 * 86_400_000
"""`historySize` keeps nothing older. Both are the page servers' own values."""


class Retention(Model):
    """How far back branches, restores and exports reach, and how long a restore can be undone."""

    # The default is the engine's. One in this model would change every page server's file, so a new operator would restart them.
    history: _Period | None = Field(default=None, json_schema_extra=_RETENTION_RULE)
    """How far back you can branch or restore, such as `7d`. `status.history` shows the storage used. Unset: a day. With `1s`,
    only `historySize` counts.
    """
    history_size: SizeBytes = 1 << 30
    """The history also covers at least this much of the latest WAL, up to 28 days back."""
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

    size: LakebaseSize | None = Field(default=None, exclude_if=lambda value: value is None)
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
    """PostgreSQL roles. An entry is applied when it or its Secret changes, and after a restore to before that."""
    databases: DeclaredDatabases = ()
    """Databases besides that of `bootstrap`, which may have an entry, too."""
    tenants: Tenants | None = Field(default=None, exclude_if=lambda value: value is None)
    compute: Compute = Compute()
    pooler: Pooler | None = None
    safekeepers: Safekeepers = Safekeepers()
    page_servers: PageServers = PageServers()
    object_storage: ObjectStorage
    backup: Backup | None = None
    lakehouse: Lakehouse | None = Field(default=None, exclude_if=lambda value: value is None)
    retention: Retention = Retention()
    failover: Failover = Failover()
    maintenance: Maintenance | None = Field(default=None, exclude_if=lambda value: value is None)
    must_survive: Survives | None = Field(default=None, exclude_if=lambda value: value is None)
    """With `Node` or `Zone`, a new lakebase waits for three nodes or zones, and an existing one moves its safekeepers apart.
    Unset: it starts anywhere, spreads when there is room, and warns if it would not survive losing a node. `Nothing` disables
    moves and warnings.
    """
    paused: bool = False
    """True stops all actions of the operator on this lakebase, failover included."""
    fenced: bool = False
    """True stops all writes: no commit is acknowledged. When it is false again, a primary is chosen as in a failover."""
    services: ClusterServices = ClusterServices()
    certificate_authority: SecretReference | None = None
    """On Kubernetes: a Secret with a certificate authority that clients already trust (`tls.crt` and `tls.key`, as
    cert-manager writes them). It signs the lakebase's own authority, so that clients need to trust no other.
    """
    deletion_policy: DeletionPolicy = DeletionPolicy.RETAIN
    overlay: Overlay = Overlay()

    @property
    def has_read_pooler(self) -> bool:
        """Whether the poolers have a port for reads."""
        return self.pooler is not None and self.pooler.read_only

    @property
    def certified_roles(self) -> list[str]:
        """The names of the roles that log in with a client certificate."""
        return [role.name for role in self.roles if role.client_certificate and role.ensure is Ensure.PRESENT]

    @property
    def database_options(self) -> dict[str, str]:
        """The options of CREATE DATABASE for the database of `bootstrap`, besides the owner."""
        database, _ = self.bootstrap.login or ("", "")
        of_entry = next((it.options for it in self.databases if it.name == database), dict[str, str]())
        return {**locale_of(self.bootstrap.initdb or Initdb()), **of_entry}

    @property
    def needs_tls(self) -> bool:
        """Whether PostgreSQL has to offer TLS with its member's certificate, also on one machine."""
        return bool(self.services.hostnames or self.certified_roles)

    @model_validator(mode="before")
    @classmethod
    def _with_size(cls, document: object) -> object:
        return written_out(cast("dict[str, object]", document)) if isinstance(document, dict) else document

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
                if entry.name == bootstrap.login[0] and bootstrap.initdb is not None:
                    first, own = locale_of(bootstrap.initdb), locale_of(entry)
                    if first and own and first != own:
                        raise ValueError(f"{entry.name!r} has another locale in spec.bootstrap: write it only there")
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

    @field_validator("object_storage")
    @classmethod
    def _apart_from_the_stream(cls, value: ObjectStorage, info: ValidationInfo) -> ObjectStorage:
        standby: Standby | None = info.data.get("standby")
        if standby is None or info.context == ACCEPTED:
            return value
        if value.contains(standby.storage) and standby.storage.contains(value):
            raise ValueError(
                "spec.standby.from is this place, too: write the other lakebase's backup.to.url there, "
                "and here another place for the standby's own pages"
            )
        return value

    @field_validator("compute")
    @classmethod
    def _holds_the_buffers(cls, value: Compute, info: ValidationInfo) -> Compute:
        postgres: Postgres | None = info.data.get("postgres")
        memory = value.autoscale.memory if value.autoscale else None
        if postgres is None or memory is None or info.context == ACCEPTED:
            return value
        if memory.min < _SHARED_BUFFERS_BYTES_MIN and "shared_buffers" not in map(str.lower, postgres.parameters):
            raise ValueError(
                "autoscale.memory.min is less than the 128MB that shared_buffers alone take: write more, as in 512Mi, "
                "or lower shared_buffers in spec.postgres.parameters"
            )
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


OWN_RESOURCES = "compute resources"
OWN_PAGE_SERVER_RESOURCES = "page server resources"


@dataclass(frozen=True)
class HostedBranch:
    """A branch on the safekeepers of a lakebase: a named one, or the successor of a restore."""

    metadata: ClusterMetadata
    spec: ClusterSpec
    """The spec in effect: that of the lakebase, with the branch's differences."""
    overrides: frozenset[str] = frozenset()
    """The parameters that do not come from the lakebase, in lower case, and the `OWN_` marks of resources that do not."""


Declared = LakebaseCluster | HostedBranch
"""What the planner and the platforms bring about: the main branch or another one, by its name and its spec."""


def with_spec(cluster: Declared, spec: ClusterSpec) -> Declared:
    """Returns the lakebase or the branch with another spec."""
    if spec is cluster.spec:
        return cluster
    return (
        replace(cluster, spec=spec) if isinstance(cluster, HostedBranch) else cluster.model_copy(update={"spec": spec})
    )
