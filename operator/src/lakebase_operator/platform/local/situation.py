"""The `Situation` of a lakebase or a branch on this machine, for `status` and the web page."""

from functools import partial

from lakebase_operator import naming
from lakebase_operator.addresses import join_address
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.model import Observed
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.measurements import Measurements, measure, read_port
from lakebase_operator.platform.user_messages import CommandFailed
from lakebase_operator.resources.site import Port
from lakebase_operator.summary.notices import DOWN
from lakebase_operator.summary.situation import Access, Measured, Situation
from lakebase_operator.view_model import from_observed


def situation(
    directory: Directory,
    observed: Observed,
    spec: ClusterSpec | None,
    measurements: Measurements,
    *,
    wait: bool = False,
) -> Situation:
    """Chooses no port. wait: for the members' figures, if they are due. Raises: ValueError if a file is damaged."""
    ports, loopback = directory.ports.all(), directory.loopback
    status, host = observed.status, observed.host.status if observed.host else None

    def address(purpose: str) -> str:
        return join_address(loopback, ports[purpose]) if purpose in ports else ""

    def read(member: str, path: str) -> str:
        if (port := ports.get(f"{member} {Port.METRICS}")) is None:
            raise CommandFailed(f"{member} has no port yet")
        return read_port(directory.where(member).host, port, path)

    access = Access(
        directory.command,
        read_write=address(directory.endpoint_name(READ_WRITE)),
        read_only=address(directory.endpoint_name(READ_ONLY)),
        pooler=address(f"{naming.pooler(observed.name, 0)} {Port.POSTGRES}"),
        up=directory.up.strip("`"),
    )
    # The ports of a stopped lakebase may belong to another program by now.
    take = Measured if status.phase == DOWN else partial(measure, status, host, read)
    measured = measurements.latest(observed.name, status, take, wait=wait)
    members = from_observed(observed).members
    return Situation(observed.name, status, observed.now_ms, access, spec, host, members, measured)
