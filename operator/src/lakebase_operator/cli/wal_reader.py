"""How the engine beside the primary reads WAL from the safekeepers: as a replica does, with the compute's certificate."""

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.resources.site import Port, Role, Site


def wal_reader(engine: str, site: Site, status: ClusterStatus) -> list[str]:
    """Returns the command line that `verbs/past_wal.py` talks to; nothing while there is no primary. engine: the program."""
    if status.identity is None or not status.primary:
        return []
    own = site.place(status.primary, Role.COMPUTE)
    return [
        *(engine, "read-wal", f"--cluster={status.identity.cluster}", f"--branch={status.identity.branch}"),
        *(f"--ca={own.authority}", f"--certificate={own.certificate}", f"--key={own.key}"),
        *(site.place(grant.name, Role.SAFEKEEPER).address(Port.REPLICATION) for grant in status.safekeepers),
    ]
