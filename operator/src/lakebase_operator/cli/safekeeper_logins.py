"""How a program beside the primary logs in to the safekeepers to read WAL: as a replica does, with the compute's certificate."""

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.resources.site import Port, Role, Site


def safekeeper_logins(site: Site, status: ClusterStatus) -> list[str]:
    """Returns a connection string for each safekeeper; none while there is no primary."""
    if status.identity is None or not status.primary:
        return []
    own = site.place(status.primary, Role.COMPUTE)
    common = make_conninfo(
        user="lakebase",
        options=f"-c lakebase.log={status.identity.cluster}/{status.identity.branch}",
        application_name="lakebase history",
        connect_timeout=3,
        gssencmode="disable",
        sslmode="verify-full",
        sslrootcert=own.authority,
        sslcert=own.certificate,
        sslkey=own.key,
    )
    places = (site.place(grant.name, Role.SAFEKEEPER) for grant in status.safekeepers)
    return [make_conninfo(common, host=place.host, port=place.ports[Port.REPLICATION]) for place in places]
