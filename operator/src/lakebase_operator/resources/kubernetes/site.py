"""Where members live on Kubernetes: each has a Service with its name, and all use the same ports and paths."""

from collections.abc import Mapping

from lakebase_operator.addresses import ANY_ADDRESS, ANY_IPV4, IpFamily
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.services import Services
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Place, Port, Role

PORTS: Mapping[Port, int] = {
    Port.APPEND: 7001,
    Port.REPLICATION: 7002,
    Port.PAGES: 7003,
    Port.ADMIN: 7004,
    Port.METRICS: 7005,
    Port.POSTGRES: 5432,
    Port.READ_ONLY: 5433,
}

DATA = "/var/lib/lakebase"
CONFIGURATION = "/etc/lakebase"
CERTIFICATES = "/etc/lakebase-tls"
_BIN_OF_MAJOR = "/usr/lib/postgresql/{}/bin"
POSTGRES_BIN = _BIN_OF_MAJOR.format(POSTGRES_MAJOR)
"""The clients that every image has, of any release. They also reach servers of later majors."""
OPERATOR_ROLE = "lakebase_operator"
"""The operator's PostgreSQL role: a superuser that can connect only with the operator's certificate."""


class PodSite:
    """The `Site` of a cluster's pods."""

    vfs_library = "/usr/lib/lakebase/liblakebase_vfs.so"
    postgres_user = ""
    superusers = ()
    """No user is listed: everything in a pod runs as one user, and a user ID that the cluster chose has no name."""
    operator_role = OPERATOR_ROLE
    local_proxy = ""
    has_volumes = True
    has_resources = True
    ends_with_term = True
    """A node that is cut off from the API server keeps sending clients to the old pod, which must not answer as a replica."""

    def __init__(
        self,
        object_storage_url: str,
        services: Services | None = None,
        family: IpFamily = IpFamily.IPV4,
        *,
        requires_tls: bool = False,
    ) -> None:
        """family: the one by which the cluster's pods or Services are reached, unless a Service asks for both."""
        self.object_storage_url = object_storage_url
        self.requires_tls = requires_tls
        self._services = services or Services()
        # Not `::` everywhere: the engine could not listen on a kernel without IPv6, and existing members would restart.
        self._listen_host = ANY_ADDRESS if family is IpFamily.IPV6 else ANY_IPV4
        # Clients may use TLS, and the operator needs it.
        self.postgres_parameters: Mapping[str, str] = {
            "ssl": "on",
            "ssl_ca_file": f"{CERTIFICATES}/ca.crt",
            "ssl_cert_file": f"{CERTIFICATES}/tls.crt",
            "ssl_key_file": f"{CERTIFICATES}/tls.key",
        }

    @staticmethod
    def postgres_bin_dir(major: int) -> str:
        """Returns where an image has this major's programs."""
        return _BIN_OF_MAJOR.format(major)

    def read_pooler(self, name: str) -> tuple[int, str]:
        """Returns the port that all poolers have for reads."""
        return PORTS[Port.READ_ONLY], ""

    def has_library(self, name: str, major: int) -> bool:
        """Returns True: the operator cannot look into an image."""
        return True

    def place(self, name: str, role: Role) -> Place:
        """Returns the member's Service as its place, which stays while pods change."""
        return Place(
            host=name,
            listen_host=self._listen_host,
            ports={port: PORTS[port] for port in ROLES[role].ports},
            data_dir=DATA,
            certificate=f"{CERTIFICATES}/tls.crt",
            key=f"{CERTIFICATES}/tls.key",
            authority=f"{CERTIFICATES}/ca.crt",
            is_dual_stack=self._services.pooler.is_dual_stack if role is Role.POOLER else self._services.is_dual_stack,
        )


def hosts(name: str, namespace: str, domain: str) -> tuple[str, ...]:
    """Returns all DNS names of a Service, for its certificate. domain: the DNS domain of the Kubernetes cluster."""
    return (name, f"{name}.{namespace}", f"{name}.{namespace}.svc", f"{name}.{namespace}.svc.{domain}")
