"""The part of a status that is about `lakebase migrate`."""

from lakebase_operator.api.model import OperatorModel

MIGRATION_STREAMS = "MigrationStreams"
"""The type of the condition."""


class MigrationStatus(OperatorModel):
    """The move of one database from another server, from `migrate start` until it is finished or aborted."""

    database: str
    step: str
    """As `migrate status` names it."""
    started_ms: int
    """Unix time in milliseconds."""
    is_interrupted: bool = False
    """True if the migration cannot continue, because of a restore or an upgrade."""
    stalled_ms: int | None = None
    """When the lakebase stopped applying the source's changes, so that WAL piles up at the source. Absent while changes are
    applied, and once the source has no slot for the migration.
    """
