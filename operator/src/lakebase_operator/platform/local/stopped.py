"""Adjusts the status of a stopped lakebase, because what its operator wrote last is out of date."""

from lakebase_operator.api.status import ClusterStatus, Condition, MemberCounts
from lakebase_operator.platform.local.directory import Directory

PHASE = "Down"
_GONE = ("Ready", "Available", "WriteQuorum", "PageService", "Pooler")
"""Conditions that are False while nothing runs, whatever the stored status says."""


def stopped(directory: Directory, status: ClusterStatus) -> ClusterStatus:
    """Returns the status of a stopped lakebase; the operator's grants are unchanged."""
    why = f"the lakebase is not running: start it with {directory.up}"
    conditions = tuple(
        Condition(type=known.type, status="False", reason=PHASE, message=why) if known.type in _GONE else known
        for known in status.conditions
    )
    wanted = {name: f"0/{count.partition('/')[2]}" for name, count in status.members if count}
    return status.but(phase=PHASE, conditions=conditions, waiting=(), replicas=0, members=MemberCounts(**wanted))
