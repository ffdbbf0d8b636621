"""Everything that a summary is made from. The platforms fill it in; whatever they do not know stays empty."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.command_lines import Commands
from lakebase_operator.view_model import Member


@dataclass(frozen=True)
class Measured:
    """Figures from the members' metrics. They change all the time, so the stored status does not have them."""

    version: str = ""
    """PostgreSQL's, as in `18.6`."""
    size_bytes: int | None = None
    """All databases but the templates."""
    connections: int | None = None
    """Client sessions on the primary."""
    failed_queries: tuple[str, ...] = ()
    """The queries for PostgreSQL's metrics that fail."""
    lag_ms: Mapping[str, int] = field(default_factory=dict[str, int])
    """By replica."""
    free_bytes: Mapping[str, int] = field(default_factory=dict[str, int])
    """By safekeeper: the free space of its disk."""


@dataclass(frozen=True)
class Access:
    """How clients and commands reach a lakebase on its platform. Addresses are `host:port`."""

    command: Commands
    read_write: str = ""
    read_only: str = ""
    pooler: str = ""
    read_pooler: str = ""
    up: str = ""
    """The command that starts a lakebase on one machine; empty on Kubernetes."""
    requires_tls: bool = False


@dataclass(frozen=True)
class Situation:
    """A lakebase or a branch at one moment."""

    name: str
    status: ClusterStatus
    now_ms: int
    access: Access
    spec: ClusterSpec | None = None
    """None if the manifest cannot be read."""
    host: ClusterStatus | None = None
    """In a branch: the status of its lakebase."""
    members: tuple[Member, ...] = ()
    """Empty in `kubectl lakebase`, which cannot poll them."""
    measured: Measured = field(default_factory=Measured)
    is_unattended: bool = False
    """The operator does not run, or has not seen the latest manifest."""
