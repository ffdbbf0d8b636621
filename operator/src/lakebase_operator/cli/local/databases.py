"""The Databases in the file of `up -f`."""

import time
from collections.abc import Sequence

from lakebase_operator.api.database import Database
from lakebase_operator.api.roles import EntryRecord
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.local.tls import is_tls_on
from lakebase_operator.plan.branch.tenants import is_answered, refusal_of
from lakebase_operator.plan.roles_model import Tenant, label
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import READ_WRITE, Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.state_files import present_status
from lakebase_operator.platform.local.wake import wake

_POLL_SECONDS = 0.05


def check_databases(lakebase: str, databases: Sequence[Database]) -> None:
    """Raises: NotReady if a Database is meant for another lakebase."""
    for database in databases:
        if database.spec.cluster != lakebase:
            raise NotReady(
                f"Database {database.metadata.name}: spec.cluster: this directory holds the lakebase {lakebase}, "
                f"not {database.spec.cluster}"
            )


def apply_databases(directory: Directory, databases: Sequence[Database], seconds: float | None) -> list[str]:
    """Declares the Databases, and returns the problems of those that fail. seconds: None does not wait for the outcome.

    Raises: NotReady after the time limit; FileDamaged, NoPassword, StatusUnreadable.
    """
    if not databases:
        return []
    files, problems = DatabaseFiles(directory.secrets), list[str]()
    tenants = [_declare(directory, files, it) for it in databases]
    wake(directory.listener)
    if seconds is None:
        return []
    deadline = time.monotonic() + seconds
    for database, tenant in zip(databases, tenants, strict=True):
        while True:
            record = _record(present_status(directory), tenant)
            if record is not None and is_answered(tenant, record):
                break
            if time.monotonic() > deadline:
                raise NotReady(
                    f"{label(tenant)} was not applied within {seconds:g} s: see {directory.logs}/operator.log"
                )
            time.sleep(_POLL_SECONDS)
        if record.problem:
            problems.append(f"{label(tenant)}: {record.problem.removeprefix(f'{refusal_of(record)}: ')}")
        else:
            print(f"  {label(tenant)}: its login is in {files.file(database)}")
    return problems


def _declare(directory: Directory, files: DatabaseFiles, database: Database) -> Tenant:
    """Has a Database applied, also again, unless that would end a sleep for one that is in force."""
    status, known = present_status(directory), files.declared(database)
    if known is not None and status.is_asleep:
        record = _record(status, known)
        if record is not None and is_answered(known, record) and not record.problem:
            return known
    return files.declare(
        database, directory.loopback, directory.endpoint(READ_WRITE), requires_tls=is_tls_on(directory)
    )


def _record(status: ClusterStatus, tenant: Tenant) -> EntryRecord | None:
    return next((it for it in status.entries or () if it.entry == label(tenant)), None)
