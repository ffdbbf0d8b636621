"""`kubectl lakebase reconnect`: has each pooler renew its connections to PostgreSQL."""

from lakebase_operator import naming
from lakebase_operator.api.pooler import RECONNECTED
from lakebase_operator.cli.kubernetes.kubectl import inside, read
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.target import only_lakebase
from lakebase_operator.resources.kubernetes.site import CONFIGURATION
from lakebase_operator.resources.site import Role
from lakebase_operator.user_messages import CommandFailed

_SECONDS = 60.0
_COMMAND = ("lakebase-operator", "door", "--config", f"{CONFIGURATION}/door.toml", "--reconnect")


def reconnect_pooler(lakebase: KubernetesTarget) -> None:
    """Asks every pooler, also after one has failed. Raises: CommandFailed, ApiFailed."""
    only_lakebase(lakebase, "reconnect")
    declared = lakebase.declared_spec().pooler
    if declared is None:
        raise CommandFailed(f"{lakebase.name} has no pooler")
    failures: list[str] = []
    for name in (naming.pooler(lakebase.name, ordinal) for ordinal in range(declared.instances)):
        try:
            read([*inside(lakebase.namespace, name, Role.POOLER), *_COMMAND], _SECONDS)
            print(f"{name} {RECONNECTED}")
        except CommandFailed as error:
            failures.append(
                f"{name} could not reconnect, and keeps its old connections to PostgreSQL until you delete its pod: "
                f"{error}"
            )
    if failures:
        raise CommandFailed("; ".join(failures))
