"""How clients and commands reach a lakebase or a branch on Kubernetes, for `status` and the web page."""

from lakebase_operator import naming
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port
from lakebase_operator.summary.situation import Access


def access_to(name: str, namespace: str, namespace_option: str) -> Access:
    """The addresses are those for clients inside the cluster, as in `dsn`. namespace_option: ` -n shop`, or empty."""
    services = (naming.read_write, naming.read_only, naming.pooler_service)
    addresses = [f"{service(name)}.{namespace}:{PORTS[Port.POSTGRES]}" for service in services]
    addresses.append(f"{naming.pooler_service(name)}.{namespace}:{PORTS[Port.READ_ONLY]}")
    return Access(lambda verb: f"kubectl lakebase {verb} {name}{namespace_option}", *addresses)
