"""The `Situation` of a lakebase or a branch on this machine, for `status` and the web page."""

import shutil
from contextlib import suppress
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.addresses import join_address
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Observed
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.local.tls import offers_tls
from lakebase_operator.platform.measurements import measure, read_port
from lakebase_operator.resources.site import Port
from lakebase_operator.summary.situation import Access, Measured, Situation
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import from_observed


def situation(directory: Directory, observed: Observed, spec: ClusterSpec | None, measured: Measured) -> Situation:
    """Chooses no port. Raises: ValueError if a file is damaged."""
    ports = directory.ports.all()

    def address(purpose: str) -> str:
        return join_address(directory.loopback, ports[purpose]) if purpose in ports else ""

    access = Access(
        directory.command,
        read_write=address(directory.endpoint_name(READ_WRITE)),
        read_only=address(directory.endpoint_name(READ_ONLY)),
        pooler=address(f"{naming.pooler(observed.name, 0)} {Port.POSTGRES}"),
        read_pooler=address(f"{naming.pooler(observed.name, 0)} {Port.READ_ONLY.value}"),
        up=directory.up.strip("`"),
        requires_tls=spec is not None and not directory.branch and offers_tls(spec, observed.status),
    )
    host, members = observed.host.status if observed.host else None, from_observed(observed).members
    return Situation(observed.name, observed.status, observed.now_ms, access, spec, host, members, measured)


def measure_members(directory: Directory, status: ClusterStatus, host: ClusterStatus | None) -> Measured:
    """Reads the figures at the members' ports. Raises: ValueError if a file is damaged."""
    ports = directory.ports.all()

    def read(member: str, path: str) -> str:
        if (port := ports.get(f"{member} {Port.METRICS}")) is None:
            raise CommandFailed(f"{member} has no port yet")
        return read_port(directory.where(member).host, port, path)

    measured, free_bytes = measure(status, host, read), dict[str, int]()
    # A safekeeper's gauge cannot tell a full disk from one that it has not looked at.
    for grant in (host or status).safekeepers:
        # The volume may not be made yet, and some file systems report no size at all.
        with suppress(FileNotFoundError):
            if (usage := shutil.disk_usage(directory.host.volume(grant.name))).total:
                free_bytes[grant.name] = usage.free
    return replace(measured, free_bytes=free_bytes)
