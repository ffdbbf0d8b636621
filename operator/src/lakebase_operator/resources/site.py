"""Where members live: the addresses and paths in their configuration files. Each platform implements `Site`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from lakebase_operator.addresses import ANY_ADDRESS, join_address


class Role(StrEnum):
    """The kind of a member. Each has its record in `roles.py`, which quick commands do not load."""

    SAFEKEEPER = "safekeeper"
    PAGE_SERVER = "pageserver"
    COMPUTE = "compute"
    POOLER = "pooler"
    PROXY = "door"
    """Labels, names of pods and `--json` were released with this spelling."""
    LAKEHOUSE = "lakehouse"
    LAKE_REPLICA = "lake-replica"
    SHIPPER = "shipper"


ENGINE_ROLES = (Role.SAFEKEEPER, Role.PAGE_SERVER, Role.COMPUTE)
"""The members that run `lakebase`, and that the status grants."""
PROXY_ROLES = (Role.POOLER, Role.PROXY)
"""The members that run `lakebase-operator door`. They have no state, no volume and no custom resource."""
LAKE_ROLES = (Role.LAKEHOUSE, Role.LAKE_REPLICA)
"""The mirror and its replica. They have no state and no custom resource either."""
JOBS = ("import", "backup", "proof", "upgrade", "standby", "outline")
"""The names of the jobs. The platforms look for these, and run one job of each name at a time."""


class Port(StrEnum):
    """The ports that members listen on."""

    APPEND = "append"
    REPLICATION = "replication"
    PAGES = "pages"
    POSTGRES = "postgres"
    ADMIN = "admin"
    METRICS = "metrics"
    READ_ONLY = "read-only"
    """A proxy's port for the clients of the read-only endpoints, and a pooler's for reads."""


@dataclass(frozen=True)
class Place:
    """Where one member lives."""

    host: str
    """Name or address by which other members reach it."""
    listen_host: str
    """Address that the member binds to."""
    ports: Mapping[Port, int] = field(hash=False)
    data_dir: str
    certificate: str
    key: str
    authority: str
    handover_dir: str = ""
    """Directory of the socket on which a compute receives connections from a local proxy; empty if there is no local proxy."""
    password_file: str = ""
    """For a pooler: the file with the password of its role; empty if it logs in with its certificate."""
    is_dual_stack: bool = False
    """Whether the ports for PostgreSQL's clients take both families of addresses, whatever `listen_host` is."""

    @property
    def listen_addresses(self) -> str:
        """Where PostgreSQL or PgBouncer listens. To them `::` is IPv6 alone, and `*` every family that the kernel has."""
        return "*" if self.is_dual_stack or self.listen_host == ANY_ADDRESS else self.listen_host

    def address(self, port: Port) -> str:
        """Returns the `host:port` that other members connect to."""
        return join_address(self.host, self.ports[port])

    def listen(self, port: Port) -> str:
        """`host:port` to bind to."""
        takes_both = self.is_dual_stack and port in (Port.POSTGRES, Port.READ_ONLY)
        return join_address(ANY_ADDRESS if takes_both else self.listen_host, self.ports[port])


class Site(Protocol):
    """The addresses and paths of a platform. Pure: every call within one observation returns the same value."""

    vfs_library: str
    """Path of `liblakebase_vfs.so` on the machine of a compute."""
    postgres_user: str
    """System user for PostgreSQL; empty: the agent's own."""
    postgres_parameters: Mapping[str, str]
    """PostgreSQL settings that the platform needs. They override the user's settings of the same name."""
    operator_role: str
    """The PostgreSQL role that the operator connects as, with its certificate; empty if it uses the local socket."""
    ends_with_term: bool
    """Whether a replaced primary ends, and comes back as a replica at another address.

    A platform needs this if some clients learn late that the endpoints have changed.
    """
    has_volumes: bool
    """Whether members have disks of the declared sizes."""
    requires_tls: bool
    """Whether clients without TLS are rejected, unless the manifest has a rule for them."""
    has_resources: bool
    """Whether members get the declared processors and memory."""
    object_storage_url: str
    """URL of the lakebase's object storage. A platform may replace the declared URL."""

    @property
    def local_proxy(self) -> str:
        """`host:port` of the read-write endpoint, if the endpoints are themselves a proxy; else empty.

        With a local proxy there is no member of the role `PROXY`, and only one pooler, which connects through it.
        """
        ...

    @property
    def superusers(self) -> tuple[str, ...]:
        """System users that may connect as the superuser through the local socket; if empty, every user that can open it."""
        ...

    def read_pooler(self, name: str) -> tuple[int, str]:
        """Returns a pooler's port for reads, and `host:port` of the local proxy's read-only endpoint; empty without one."""
        ...

    def postgres_bin_dir(self, major: int) -> str:
        """Where `postgres` of this major is, on the machine of a compute."""
        ...

    def has_library(self, name: str, major: int) -> bool:
        """Whether the computes' PostgreSQL of this major has this library; True if only a compute can tell."""
        ...

    def place(self, name: str, role: Role) -> Place:
        """Returns the place of the member with this name, which need not exist yet. The place never changes."""
        ...
