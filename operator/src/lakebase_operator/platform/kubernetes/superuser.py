"""How the operator's own role connects to the PostgreSQL of a compute."""

from psycopg.conninfo import make_conninfo

from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.kubernetes.branch_certificates import AnyAuthority
from lakebase_operator.platform.kubernetes.objects import Objects
from lakebase_operator.platform.kubernetes.pods import target_of
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE, PORTS
from lakebase_operator.resources.site import Port


def superuser_at(objects: Objects, owner: Owner, authority: AnyAuthority, member: str) -> str:
    """Returns libpq's connection string, without a database. Raises: CallFailed."""
    files, target = authority.credentials(), target_of(objects, owner.namespace, member)
    if files is None:
        raise CallFailed(CallProblem.TLS, "there is no certificate of the operator yet")
    return make_conninfo(
        host=member,
        hostaddr=target.address,
        port=PORTS[Port.POSTGRES],
        user=OPERATOR_ROLE,
        sslmode="verify-full",
        sslrootcert=str(files.authority),
        sslcert=str(files.certificate),
        sslkey=str(files.key),
    )
