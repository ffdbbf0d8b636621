"""The steps of a split or a merge."""

from dataclasses import dataclass
from enum import StrEnum

from lakebase_operator.api.status import Identity
from lakebase_operator.plan.reports import ShardRange


class MapStep(StrEnum):
    """A step from one stored shard map to the next."""

    BEGIN = "begin"
    SWITCH = "switch"
    GIVE_UP = "give_up"
    FINISH = "finish"


@dataclass(frozen=True)
class ChangeShardMap:
    """`POST /v1/shard-map` on one page server: stores the map that follows version `after`, unless there is one already.

    Either way the page server knows the newest map afterwards, and its next report has it.
    """

    member: str
    after: int
    step: MapStep
    heirs: tuple[ShardRange, ...] = ()


@dataclass(frozen=True)
class ForgetShard:
    """`DELETE .../shards/{shard}` on one safekeeper, which then keeps no more WAL for the shard."""

    member: str
    identity: Identity
    shard: int
