"""Database: a database and its owner that an application declares for itself, and `spec.tenants`, the lakebase's limits on it."""

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from lakebase_operator.api.meta import Metadata
from lakebase_operator.api.model import Model, OperatorModel
from lakebase_operator.api.pooler import CONSOLE
from lakebase_operator.api.roles import PasswordSecret
from lakebase_operator.api.status import Condition
from lakebase_operator.naming import CLUSTER_PATTERN, check_cluster_name

DATABASES_MAX = 100
"""Most Databases of one lakebase. Its status has a record for each."""
NAME_LENGTH_MAX = 63
"""The limit of PostgreSQL's names, and of the value of a label."""
RESERVED_NAMES = ["postgres", "template0", "template1", "public", "none", "all", "replication", CONSOLE]
RESERVED_PREFIXES = ("pg_", "lakebase_")
RESERVED = "PostgreSQL or the operator uses this name: write another as spec.name"

_NAMESPACE = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
# A tenant's name reaches administrators' command lines, where libpq would read `host=…` as a connection string.
NAME_PATTERN = "^[a-z0-9][-a-z0-9_.]*$"
_Name = Annotated[str, Field(pattern=NAME_PATTERN, max_length=NAME_LENGTH_MAX)]
_Namespace = Annotated[str, Field(pattern=f"^{_NAMESPACE}$", max_length=NAME_LENGTH_MAX)]


class Tenants(Model):
    """Who may declare a `Database` in this lakebase, and within which limits."""

    namespaces: tuple[_Namespace, ...] = Field(default=(), max_length=DATABASES_MAX)
    """Besides the lakebase's own. Removing one ends its logins, and keeps its data."""
    databases_per_namespace: Annotated[int, Field(ge=0, le=DATABASES_MAX)] = 10
    """Those of deleted resources count until they are dropped."""
    connection_limit: Annotated[int, Field(ge=-1, le=(1 << 31) - 1)] = 50
    """For each owner. -1: no limit."""


class DatabaseSpec(Model):
    """What the application declares."""

    cluster: Annotated[str, AfterValidator(check_cluster_name)] = Field(
        json_schema_extra={"pattern": f"^{CLUSTER_PATTERN}$", "maxLength": 40}
    )
    """Name of the LakebaseCluster."""
    cluster_namespace: _Namespace | None = None
    """Unset: the namespace of the Database."""
    name: _Name | None = None
    """Name of the database and of its owner in PostgreSQL. Unset: `metadata.name`. A change leaves the old database behind."""
    password_secret: PasswordSecret | None = Field(default=None, exclude_if=lambda value: value is None)
    """On Kubernetes, a Secret with the key `password` and the label `lakebase.dev/database=NAME`, which the operator only reads.
    Unset: the password is in the Secret NAME-database, and is random if that is new.
    """


class DatabaseStatus(OperatorModel):
    """What became of a Database."""

    observed_generation: int = 0
    summary: str = ""
    """The message of the condition `Ready`."""
    secret_version: str = ""
    """The `resourceVersion` of the Secret whose password PostgreSQL has."""
    conditions: tuple[Condition, ...] = ()


class DatabaseMetadata(Metadata):
    """The `metadata` of a Database, whose name is also that of a label's value and of a file."""

    name: _Name


class Database(Model):
    """A database in a lakebase with an owner of the same name, whose login is in the Secret NAME-database."""

    api_version: Literal["lakebase.dev/v1alpha1"]
    kind: Literal["Database"]
    metadata: DatabaseMetadata
    spec: DatabaseSpec
    status: DatabaseStatus | None = None

    @property
    def name(self) -> str:
        """The name of the database and of its owner in PostgreSQL."""
        return self.spec.name or self.metadata.name

    @model_validator(mode="after")
    def _not_reserved(self) -> Self:
        if self.name in RESERVED_NAMES or self.name.startswith(RESERVED_PREFIXES):
            raise ValueError(f"{'spec' if self.spec.name else 'metadata'}.name is {self.name!r}: {RESERVED}")
        return self
