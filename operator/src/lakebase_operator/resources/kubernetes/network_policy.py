"""The NetworkPolicies for the pods of a lakebase, which apply where the cluster's network enforces them.

They are a second defence: every port except that of the metrics requires a certificate or a password anyway.
"""

from lakebase_operator import naming
from lakebase_operator.api.proxy import BRANCH_PORTS
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata, new_object
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Port, Role

_NAMESPACE = "kubernetes.io/metadata.name"
"""The label that the API server puts on each namespace."""


def policies(owner: Owner, operator_namespace: str) -> list[Object]:
    """Returns the policies: members and the operator reach all ports, any pod reaches the metrics, any client PostgreSQL.

    The members of a lakebase's branches reach its safekeepers, too. For its other members they are like any pod.
    """
    members = owner.labels
    operator = {
        "namespaceSelector": {"matchLabels": {_NAMESPACE: operator_namespace}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": naming.MANAGER}},
    }
    everybody: Object = {"namespaceSelector": {}}
    inner: list[Object] = [
        {"from": [{"podSelector": {"matchLabels": members}}, operator]},
        {"from": [everybody], **_ports(Port.METRICS)},
    ]
    # The clients' rule has no `from`, because clients may come from outside the cluster through a load balancer.
    clients = _policy(owner, "clients", _of_role(owner, Role.COMPUTE), [_ports(Port.POSTGRES)])
    found = [_policy(owner, "members", members, inner), clients]
    if owner.host:
        return found
    branches: Object = {
        "from": [{"podSelector": {"matchLabels": {naming.LABEL_BRANCH_OF: owner.name}}}],
        **_ports(Port.APPEND, Port.REPLICATION),
    }
    return [*found, _policy(owner, "branches", _of_role(owner, Role.SAFEKEEPER), [branches])]


def proxy_policy(owner: Owner, role: Role, *, has_read_pooler: bool = False) -> Object:
    """Returns the policy that admits any client to the poolers, or to the proxy."""
    ports = (port for port in (Port.POSTGRES, Port.READ_ONLY) if port in ROLES[role].ports or has_read_pooler)
    rules = [_ports(*ports)]
    if role is Role.PROXY and not owner.host:
        rules.append({"ports": [{"protocol": "TCP", "port": BRANCH_PORTS[0], "endPort": BRANCH_PORTS[-1]}]})
    return _policy(owner, role.value, _of_role(owner, role), rules)


def _ports(*ports: Port) -> Object:
    return {"ports": [{"protocol": "TCP", "port": PORTS[port]} for port in ports]}


def _of_role(owner: Owner, role: Role) -> dict[str, str]:
    return {**owner.labels, naming.LABEL_ROLE: role.value}


def _policy(owner: Owner, name: str, pods: dict[str, str], ingress: list[Object]) -> Object:
    spec: Object = {"podSelector": {"matchLabels": pods}, "policyTypes": ["Ingress"], "ingress": ingress}
    return new_object("NetworkPolicy", metadata(owner, f"{owner.name}-{name}"), spec=spec)
