"""`spec.services`: how clients reach a lakebase on Kubernetes."""

from enum import StrEnum

from pydantic import (
    Field,
)

from lakebase_operator.api.hostnames import Hostnames
from lakebase_operator.api.model import Model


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


class ClusterServices(Services):
    """The Services that clients connect to, and the names under which they are reached from outside."""

    # Not for a Branch: it shares the lakebase's authority, so its superuser could pose as the lakebase.
    hostnames: Hostnames = Field(default=(), exclude_if=lambda hosts: not hosts)
    """More DNS names and IP addresses for the certificates that clients see, so that `sslmode=verify-full` accepts them."""
