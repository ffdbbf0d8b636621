"""The engine's arguments for a backup, a verification and a restore, without the program. Platforms add their own paths."""

from collections.abc import Iterable

from lakebase_operator.api.backup import DAY_MS, PROVE_BUDGET_BYTES, Backup
from lakebase_operator.api.bootstrap import Restore
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import Identity
from lakebase_operator.api.stream import SealedState
from lakebase_operator.resources.held_jobs import NO_FOREIGN_TABLES

BACKUP_JOB = "backup"
VERIFICATION_JOB = "proof"
RESUME_PATTERN = '"resume":"[0-9a-f-]*"'
"""Finds in a verification's report where the next one goes on. Python and `grep` read it alike."""
KEYS_PREFIX = "BACKUP_"
"""The engine reads the settings of the backup's store from the usual variables with this prefix."""


def create_variables(keep_hours: int, committed: tuple[str, int] | None) -> dict[str, str]:
    """Returns the environment of a backup. An older engine ignores it, but would refuse options that it does not know."""
    found = {"LAKEBASE_KEEP_FOR_HOURS": str(keep_hours)} if keep_hours else {}
    if committed is not None:
        found |= {"LAKEBASE_COMMITTED_LSN": committed[0], "LAKEBASE_COMMITTED_AT_MS": str(committed[1])}
    return found


def create_arguments(
    backup: Backup,
    name: str,
    cluster: str,
    object_storage_url: str,
    default_rate_mib: int | None = None,
) -> list[str]:
    """Returns the arguments for a backup of the lakebase with this name and the UUID `cluster`."""
    found = ["backup", "create", f"--object-storage={object_storage_url}", f"--cluster={cluster}"]
    found += [f"--to={backup.to.url}", f"--name={name}"]
    found += [f"--keep-{period}={count}" for period, count in backup.keep.model_dump(exclude_none=True).items()]
    if backup.renew_after is not None:
        found.append(f"--renew-after-days={backup.renew_after // DAY_MS}")
    if rate_mib := backup.max_rate_mib or default_rate_mib:
        found.append(f"--max-rate-mib={rate_mib}")
    return found if backup.prune else [*found, "--no-prune"]


def list_arguments(backup: Backup, cluster: str) -> list[str]:
    """Returns the arguments that list the backups of the lakebase with the UUID `cluster`."""
    return ["backup", "list", f"--from={backup.to.url}", f"--of={cluster}"]


def verification_variables(budget_bytes: int | None, resume: str) -> dict[str, str]:
    """Returns the environment of a verification with a budget. An older engine ignores it, and checks everything."""
    found = {"LAKEBASE_BUDGET": f"{budget_bytes or PROVE_BUDGET_BYTES}B"}
    return found | {"LAKEBASE_RESUME": resume} if resume else found


def first_shards_variables(spec: ClusterSpec) -> dict[str, str]:
    """Returns the environment by which an import or a restore may choose more shards. An older engine ignores it."""
    most, bootstrap = spec.page_servers.first_shards_max, spec.bootstrap
    has_data = bootstrap.import_ is not None or bootstrap.restore is not None
    return {"LAKEBASE_SHARDS_MAX": str(most)} if has_data and most > spec.page_servers.first_shards else {}


def verification_arguments(
    backup: Backup, spec: ClusterSpec, cluster: str, sql_file: str, preloaded: Iterable[tuple[str, str]] = ()
) -> list[str]:
    """Returns the arguments for a verification of the newest backup.

    sql_file: has `verify.sql`, if that is declared. preloaded: the settings of declared extensions.
    """
    found = ["backup", "prove", f"--from={backup.to.url}", f"--of={cluster}"]
    if backup.verify is not None:
        database, _ = spec.bootstrap.login or ("postgres", "")
        found += [f"--database={backup.verify.database or database}", f"--sql={sql_file}"]
    own = {name.lower(): value for name, value in spec.postgres.parameters.items()}
    # The original's foreign servers are alive. The user's SQL may lift this with SET.
    parameters = sorted((own | dict(preloaded) | NO_FOREIGN_TABLES).items())
    return [*found, *(f"--parameter={name}={value}" for name, value in parameters)]


def restore_arguments(
    restore: Restore, identity: Identity, shards: int, object_storage_url: str, sealed: SealedState | None = None
) -> list[str]:
    """Returns the arguments that make the lakebase `identity` from a backup."""
    chosen = {"from": restore.source, "of": restore.of, "at": restore.at, "number": restore.number}
    if sealed is not None:
        chosen |= {"number": sealed.backup, "stream-through": sealed.last_object, "before-missing": sealed.missing}
        chosen |= {"of": restore.of or sealed.of}
    found = ["backup", "restore", *(f"--{name}={value}" for name, value in chosen.items() if value)]
    found += [f"--object-storage={object_storage_url}", f"--cluster={identity.cluster}", f"--branch={identity.branch}"]
    found.append(f"--shards={shards}")
    if sealed is not None and not sealed.last_object:
        # The seal was not read, and may have been withdrawn.
        found.append("--sealed")
    return [*found, "--copy-first"] if restore.copy_first else found
