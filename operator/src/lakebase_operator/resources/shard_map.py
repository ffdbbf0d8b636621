"""The shard map: the hash range and generation of each shard from the status, and its address from the site."""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.api.status import ShardGrant
from lakebase_operator.naming import page_server
from lakebase_operator.resources.site import Port, Role, Site


@dataclass(frozen=True)
class ShardAddress:
    """One entry of the shard map that compute agents get. The fields are the keys of `[[page_service.shards]]`."""

    shard: int
    generation: int
    begin: int
    end: int
    pages: str
    """`host:port` of the page protocol."""


@dataclass(frozen=True)
class ShardMap:
    """All shards. A higher version replaces a lower one."""

    version: int
    stripe_blocks: int
    shards: tuple[ShardAddress, ...]


def shard_map(cluster: str, version: int, stripe_blocks: int, shards: Sequence[ShardGrant], site: Site) -> ShardMap:
    """Returns the shard map for the granted shards."""
    return ShardMap(
        version=version,
        stripe_blocks=stripe_blocks,
        shards=tuple(
            ShardAddress(
                shard=grant.shard,
                generation=grant.generation,
                begin=grant.begin,
                end=grant.end,
                pages=site.place(page_server(cluster, grant.shard), Role.PAGE_SERVER).address(Port.PAGES),
            )
            for grant in shards
        ),
    )
