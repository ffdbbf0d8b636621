"""One record for each role: what both platforms need to start, observe and stop its members.

When members run is the planner's decision. For a new role, see `CONTRIBUTING.md`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.lakehouse import MirrorReport
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.api.stream import ShipperReport
from lakebase_operator.resources.kubernetes import templates
from lakebase_operator.resources.shipper import shipper_template, stream_store
from lakebase_operator.resources.site import Port, Role

ENGINE = "lakebase"
_AGENT = (ENGINE, "compute")
_DOOR = ("lakebase-operator", "door")


class Disk(Enum):
    """Where a pod has its data directory."""

    CLAIM = auto()
    """On a volume that outlives the pod."""
    SCRATCH = auto()
    """On a volume that goes with the pod: by default the node's disk."""
    MEMORY = auto()


class StatusReport(Protocol):
    """A dataclass or a model with the answer to `GET /v1/status`."""

    @property
    def summary(self) -> str:
        """The member's state in a few words, for `status --verbose`."""
        ...


@dataclass(frozen=True, kw_only=True)
class RoleRecord:
    """What the members of one role have in common."""

    title: str
    """The role in words, for people."""
    program: tuple[str, ...]
    """The command in the member's image, before `--config FILE`. `ENGINE` takes exactly one more word."""
    ports: tuple[Port, ...]
    certificate: str
    """The role in the member's certificate (`docs/reference/certificates.md`). A `client` has no rights."""
    template: Callable[[ClusterSpec, templates.Defaults], templates.Template]
    """It is also called for manifests that declare no such member."""
    disk: Disk
    stop_seconds: int
    """From the request to stop until the member is killed."""
    stop_order: int = 0
    """At a local shutdown, lower numbers stop first: each role before the roles that it depends on."""
    container: str = ""
    """The name of the pod's container, if that is not the role's."""
    has_service: bool = False
    """Other members reach it by its name. The operator needs no Service."""
    backup_store: Callable[[ClusterSpec], ObjectStorage | None] = lambda _: None
    """The store of backups whose keys a member gets while its manifest has `reads_backup`."""
    has_lakehouse_keys: bool = False
    is_optional: bool = False
    """A member that cannot start neither degrades the lakebase nor holds up the renewal of its authority."""
    report: type[StatusReport] | None = None
    """If set, the member is polled for `Observed.reports`. Roles with more admin calls have clients of their own."""

    @property
    def runs_postgres(self) -> bool:
        """Whether the member is an agent with its PostgreSQL."""
        return self.program == _AGENT


# In the order in which `status` shows the members.
ROLES: Mapping[Role, RoleRecord] = {
    Role.COMPUTE: RoleRecord(
        title="compute",
        program=_AGENT,
        ports=(Port.POSTGRES, Port.ADMIN, Port.METRICS),
        certificate="compute",
        template=templates.compute,
        disk=Disk.SCRATCH,
        stop_seconds=75,  # The agent gives PostgreSQL a minute for its shutdown checkpoint.
        stop_order=10,
        has_service=True,
    ),
    Role.SAFEKEEPER: RoleRecord(
        title="safekeeper",
        program=(ENGINE, "safekeeper"),
        ports=(Port.APPEND, Port.REPLICATION, Port.ADMIN, Port.METRICS),
        certificate="safekeeper",
        template=templates.safekeeper,
        disk=Disk.CLAIM,
        stop_seconds=20,
        stop_order=30,
        has_service=True,
    ),
    Role.PAGE_SERVER: RoleRecord(
        title="page server",
        program=(ENGINE, "pageserver"),
        ports=(Port.PAGES, Port.ADMIN, Port.METRICS),
        certificate="pageserver",
        template=templates.page_server,
        disk=Disk.CLAIM,
        stop_seconds=20,
        stop_order=20,
        has_service=True,
        backup_store=lambda spec: None if spec.bootstrap.restore is None else spec.bootstrap.restore.storage,
    ),
    Role.POOLER: RoleRecord(
        title="pooler",
        program=_DOOR,
        ports=(Port.POSTGRES, Port.ADMIN, Port.METRICS),
        certificate="client",
        template=templates.pooler,
        disk=Disk.MEMORY,
        stop_seconds=30,  # Poolers and proxies wait for their clients.
        has_service=True,  # Poolers pass cancel requests to each other.
    ),
    Role.PROXY: RoleRecord(
        title="door",
        program=_DOOR,
        ports=(Port.POSTGRES, Port.READ_ONLY, Port.ADMIN, Port.METRICS),
        certificate="client",
        template=templates.proxy,
        disk=Disk.MEMORY,
        stop_seconds=30,
    ),
    Role.LAKEHOUSE: RoleRecord(
        title="mirror",
        program=("python3", "-m", "lakebase_lakehouse"),
        ports=(Port.ADMIN, Port.METRICS),
        certificate="client",
        template=templates.mirror,
        disk=Disk.SCRATCH,
        stop_seconds=5,
        has_lakehouse_keys=True,
        is_optional=True,
        report=MirrorReport,
    ),
    Role.LAKE_REPLICA: RoleRecord(
        title="mirror's replica",
        program=_AGENT,
        ports=(Port.POSTGRES, Port.ADMIN, Port.METRICS),
        certificate="compute",
        template=templates.compute,
        disk=Disk.SCRATCH,
        stop_seconds=20,
        stop_order=10,
        container="compute",  # The overlay of the computes names their container.
        has_service=True,
        is_optional=True,
    ),
    Role.SHIPPER: RoleRecord(
        title="shipper",
        program=(ENGINE, "shipper"),
        ports=(Port.ADMIN, Port.METRICS),
        certificate="follower",
        template=shipper_template,
        disk=Disk.MEMORY,
        stop_seconds=5,
        stop_order=25,
        has_service=True,  # A primary with `maxLoss` asks it for a lease.
        backup_store=stream_store,
        is_optional=True,
        report=ShipperReport,
    ),
}
