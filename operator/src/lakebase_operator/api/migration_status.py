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
    """A restore or an upgrade has ended its stream for good."""
    stalled_ms: int | None = None
    """Since when the source keeps WAL that the lakebase does not take, in Unix milliseconds. Absent while the lakebase follows,
    and once the source has no slot for it.
    """
