"""The steps of backups and their verifications."""

from dataclasses import dataclass

from lakebase_operator.api.backup import Backup
from lakebase_operator.api.engine_config import POSTGRES_MAJOR


@dataclass(frozen=True)
class BackupJob:
    """Starts `lakebase backup create` as the job `backup`, unless that job exists. Each run ends with a RemoveJob."""

    backup: Backup
    cluster: str
    """UUID of the lakebase."""
    key: str
    keep_hours: int = 0
    committed: tuple[str, int] | None = None
    """`Run.lsn` and `Run.lsn_ms`."""


@dataclass(frozen=True)
class LookupJob:
    """Starts `lakebase backup list` as the job `backup`, unless that job exists. It fails unless backup `number` is listed."""

    backup: Backup
    cluster: str
    key: str
    number: int


@dataclass(frozen=True)
class ProofJob:
    """Starts `lakebase backup prove` as the job `proof`, unless that job exists. Each run ends with a RemoveJob.

    The name of a step is a label of the operator's metrics, so this one keeps its released spelling.
    """

    backup: Backup
    cluster: str
    key: str
    part: tuple[int, int]
    """Which part of the tables is checked, counted from 1, and of how many."""
    majors: tuple[int, ...] = (POSTGRES_MAJOR,)
    """The majors of PostgreSQL that the backup may have."""
