"""The part of a status that is about logical replication slots."""

from lakebase_operator.api.model import OperatorModel

SLOTS_VALID = "SlotsValid"
"""The type of the condition."""


class SlotStatus(OperatorModel):
    """A logical replication slot, as the primary has last saved it. A size is updated when it has changed by a quarter."""

    name: str
    is_valid: bool = True
    """False: its consumer cannot get every change any more."""
    invalidation_reason: str | None = None
    """Why it is invalid: the word in `pg_replication_slots`, or `ahead_of_wal` if its consumer skips changes."""
    lag_bytes: int = 0
    """WAL that its consumer has not confirmed."""
    held_bytes: int = 0
    """WAL that the primary and the safekeepers keep for it."""
