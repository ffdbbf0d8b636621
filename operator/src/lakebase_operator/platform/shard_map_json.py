"""Parses a stored shard map, as object storage, `lakebase inspect shard-map` and a page server's status have it."""

from typing import Literal

from pydantic import BaseModel, Field

from lakebase_operator.plan.reports import ShardRange, StoredShardMap


class _Range(BaseModel):
    shard: int = Field(ge=0)
    begin: int
    end: int


class ShardMapJson(BaseModel):
    """The JSON of a stored shard map. Each list stops at its first error, so that a malformed answer takes little memory."""

    format: Literal[1] = 1
    version: int
    next_shard: int
    serving: tuple[_Range, ...] = Field(min_length=1, fail_fast=True)
    joining: tuple[_Range, ...] = Field(default=(), fail_fast=True)
    leaving: tuple[_Range, ...] = Field(default=(), fail_fast=True)

    def parsed(self) -> StoredShardMap:
        """Returns the map in the planner's types."""
        serving, joining, leaving = (
            tuple(ShardRange(each.shard, each.begin, each.end) for each in ranges)
            for ranges in (self.serving, self.joining, self.leaving)
        )
        return StoredShardMap(self.version, self.next_shard, serving, joining, leaving)
