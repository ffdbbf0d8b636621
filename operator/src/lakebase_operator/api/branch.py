"""Branch: a database of its own that begins as a lakebase was at some moment, and shares its storage."""

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from lakebase_operator.api.bootstrap import UUID_PATTERN
from lakebase_operator.api.cluster import (
    OWN_PAGE_SERVER_RESOURCES,
    OWN_RESOURCES,
    PERIOD_MS_MAX,
    SHARDS_MAX,
    ClusterSpec,
    HostedBranch,
    PageServers,
    Retention,
)
from lakebase_operator.api.compute import REPLICAS_MAX, SpareCount
from lakebase_operator.api.compute_size import ComputeAutoscale
from lakebase_operator.api.container import Resources
from lakebase_operator.api.majors import Major
from lakebase_operator.api.meta import ClusterMetadata
from lakebase_operator.api.model import Model, rules
from lakebase_operator.api.point_in_time import MOMENT_PATTERN, check_moment
from lakebase_operator.api.postgres import TEXTS_MAX, Parameters
from lakebase_operator.api.quantities import SELF_MS, DurationMs, within
from lakebase_operator.api.services import ClusterServices, Services
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import CLUSTER_PATTERN, check_cluster_name

BRANCHES_MAX = 200
"""Most branches of one lakebase. A safekeeper's status lists all logs, and the operator reads at most 1 MiB of it."""
_EXPIRES_ADVICE = "write 1s to 3650d, or leave it out for never"

FIXED = ("cluster", "parent", "at", "id")
"""The fields of `spec` that say which data the branch has. They cannot change."""


SMALL_SETTINGS = {"shared_buffers": "32MB", "wal_buffers": "2MB", "max_wal_size": "256MB"}
"""Settings of a branch unless it declares them itself. Even an idle PostgreSQL keeps 2 % of `shared_buffers` and all of
`wal_buffers` in memory, and up to `max_wal_size` stays on the safekeepers' disks, which all branches share.
"""


def _optional_name(name: str) -> str:
    return name and check_cluster_name(name)


class BranchCompute(Model):
    """The computes of a branch: one primary, its read replicas, and spares."""

    replicas: Annotated[int, Field(ge=0, le=REPLICAS_MAX)] = 0
    spares: SpareCount = 0
    """Computes that wait for a failover without running PostgreSQL. Not inherited from the lakebase."""
    resources: Resources | None = None
    """Unset: those of the lakebase's computes."""
    autoscale: ComputeAutoscale | None = Field(default=None, exclude_if=lambda value: value is None)
    """Unset: the lakebase's ranges, unless the branch has `resources`. A branch follows its own load."""

    @model_validator(mode="after")
    def _sized_once(self) -> Self:
        if self.autoscale is not None and self.resources is not None:
            self.autoscale.check_beside(self.resources)
        return self


class BranchPageServers(Model):
    """The page servers of a branch."""

    shards: Annotated[int, Field(ge=1, le=SHARDS_MAX)] = 1
    """Need not be the parent's number, and can change."""
    resources: Resources | None = None
    """Unset: those of the lakebase's page servers."""


class BranchPostgres(Model):
    """How the PostgreSQL of a branch differs from that of the lakebase."""

    major_version: Major | None = Field(default=None, exclude_if=lambda value: value is None)
    """A version above the lakebase's makes the branch an upgraded copy for testing. It cannot change later, or be combined
    with `parent` or `at`.
    """
    superuser_access: bool = False
    """Whether `postgres` may connect over the network, with the password of the Secret NAME-superuser."""
    parameters: Parameters = Field(default_factory=dict)
    """Settings that take the place of the lakebase's settings of the same name. Unless they are set here, `shared_buffers` is
    32MB, `wal_buffers` 2MB and `max_wal_size` 256MB.
    """


class BranchSpec(Model):
    """What the user declares. What is not here is as in the lakebase."""

    cluster: Annotated[str, AfterValidator(check_cluster_name)] = Field(
        json_schema_extra={"pattern": f"^{CLUSTER_PATTERN}$", "maxLength": 40}
    )
    """Name of the LakebaseCluster, in the same namespace, whose safekeepers and object storage the branch uses."""
    parent: Annotated[str, AfterValidator(_optional_name)] = Field(
        default="", json_schema_extra={"pattern": f"^({CLUSTER_PATTERN})?$", "maxLength": 40}
    )
    """Name of the Branch to copy. Empty: the lakebase itself."""
    at: Annotated[str, BeforeValidator(check_moment)] = Field(
        default="", json_schema_extra={"pattern": f"^({MOMENT_PATTERN})?$", "maxLength": 40}
    )
    """A time with its zone, as in `2026-12-22T08:00:00Z`, or a position in WAL, as in `0/3A2F118`. Empty: now."""
    expires_after: Annotated[DurationMs, within(_EXPIRES_ADVICE, 1000, PERIOD_MS_MAX)] | None = Field(
        default=None, json_schema_extra=rules((f"{SELF_MS} >= 1000 && {SELF_MS} <= {PERIOD_MS_MAX}", _EXPIRES_ADVICE))
    )
    """The branch and its data are deleted this long after its creation. You can change this until then. Unset: never."""
    on_create_sql: tuple[str, ...] = Field(
        default=(), max_length=TEXTS_MAX, validation_alias="onCreateSQL", serialization_alias="onCreateSQL"
    )
    """SQL statements that the superuser runs once in the application's database, before any client can connect."""
    id: str = Field(default="", pattern=f"^({UUID_PATTERN})?$", max_length=36)
    """To reuse a branch that is in object storage but has no manifest: its UUID, from `status`. Empty: a new branch."""
    postgres: BranchPostgres = BranchPostgres()
    compute: BranchCompute = BranchCompute()
    page_servers: BranchPageServers = BranchPageServers()
    services: Services = Services()


class Branch(Model):
    """A writable copy of a lakebase as of a point in time. No data is copied."""

    api_version: Literal["lakebase.dev/v1alpha1"]
    kind: Literal["Branch"]
    metadata: ClusterMetadata
    spec: BranchSpec
    status: ClusterStatus | None = None


def hosted(branch: Branch, base: ClusterSpec) -> HostedBranch:
    """Returns the branch with its spec in effect. base: the spec of its lakebase."""
    own = branch.spec
    parameters = base.postgres.parameters
    for layer in (SMALL_SETTINGS, own.postgres.parameters):
        replaced = {name.lower() for name in layer}
        parameters = {name: value for name, value in parameters.items() if name.lower() not in replaced} | layer
    postgres = {"parameters": parameters, "superuser_access": own.postgres.superuser_access}
    sizes = {
        "resources": own.compute.resources or base.compute.resources,
        "autoscale": own.compute.autoscale or (None if own.compute.resources else base.compute.autoscale),
    }
    changes = {
        "postgres": base.postgres.model_copy(update=postgres),
        "compute": base.compute.model_copy(update={**dict(own.compute), **sizes}),
        "page_servers": PageServers(
            shards=own.page_servers.shards,
            resources=own.page_servers.resources or base.page_servers.resources,
            cache=base.page_servers.cache,
            cache_on_node=base.page_servers.cache_on_node,
        ),
        "backup": None,
        "pooler": None,
        "lakehouse": None,
        "retention": Retention(),
        "services": ClusterServices.model_construct(**dict(own.services)),
        "roles": tuple(role.model_copy(update={"client_certificate": False}) for role in base.roles),
        "fenced": False,
    }
    has_size = own.compute.resources or own.compute.autoscale
    overrides = [*SMALL_SETTINGS, *own.postgres.parameters, *([OWN_RESOURCES] if has_size else [])]
    overrides += [OWN_PAGE_SERVER_RESOURCES] if own.page_servers.resources else []
    return HostedBranch(branch.metadata, base.model_copy(update=changes), frozenset(map(str.lower, overrides)))
