"""How clients and commands reach a lakebase or a branch on Kubernetes, for `status` and the web page."""

from lakebase_operator import naming
from lakebase_operator.command_lines import PLUGIN, Commands
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port
from lakebase_operator.summary.situation import Access


def commands_of(key: str) -> Commands:
    """Returns the operator's command lines for `NAMESPACE/LAKEBASE` or `NAMESPACE/LAKEBASE/BRANCH`. It knows no context."""
    namespace, _, names = key.partition("/")
    lakebase, _, branch = names.partition("/")
    return Commands(PLUGIN, lakebase, branch, namespace=namespace)


def access_to(command: Commands, *, requires_tls: bool = False) -> Access:
    """The addresses are those for clients inside the cluster, as in `dsn`."""
    name, namespace = command.branch or command.lakebase, command.namespace
    services = (naming.read_write, naming.read_only, naming.pooler_service)
    addresses = [f"{service(name)}.{namespace}:{PORTS[Port.POSTGRES]}" for service in services]
    addresses.append(f"{naming.pooler_service(name)}.{namespace}:{PORTS[Port.READ_ONLY]}")
    return Access(command, *addresses, requires_tls=requires_tls)
