"""`reconnect` on this machine."""

from lakebase_operator import naming
from lakebase_operator.api.pooler import RECONNECTED
from lakebase_operator.plan.operations.maintenance.held import in_force
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.state_files import present_status, read_manifest
from lakebase_operator.proxy.console import ConsoleError, reconnect


def reconnect_pooler(directory: Directory) -> None:
    """Has the pooler renew its connections to PostgreSQL, and says so. Raises: NotReady."""
    declared = read_manifest(directory)
    if declared.spec.pooler is None:
        raise NotReady("this lakebase has no pooler")
    name = naming.pooler(declared.metadata.name, 0)
    state = present_status(directory).maintenance
    has_reads = in_force(declared, state and state.held).spec.has_read_pooler
    try:
        reconnect(directory.volume(name) / "data", has_reads=has_reads)
    except ConsoleError as error:
        raise NotReady(f"{name}: {error}") from error
    print(f"{name} {RECONNECTED}")
