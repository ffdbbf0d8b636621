"""Lets a copy take over its original's shards in external object storage, on the user's word that the original is gone.

That word cannot be checked. If the original has written since the copy was made, the copy is refused. If the original runs later
anyway, it never regains its shards, so neither lakebase continues on pages that the other wrote.
"""

import asyncio
from dataclasses import dataclass

from pydantic import TypeAdapter

from lakebase_operator.api.status import ShardGrant
from lakebase_operator.naming import page_server
from lakebase_operator.plan.shards import TAKEOVER_STEP
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.documents import read_status, write_status
from lakebase_operator.platform.local.engine import NotReady, find_engine
from lakebase_operator.platform.programs import ProgramFailed, run


@dataclass(frozen=True)
class _StoredShard:
    """One shard in the output of `lakebase inspect shards`."""

    shard: int
    generation: int
    newest_layer: str | None


def is_older(directory: Directory, url: str) -> bool:
    """Whether the lakebase has run elsewhere since this copy was made: a shard is new, or has a later generation or layer.

    Raises: NotReady if object storage cannot be read.
    """
    stored = read_status(directory)
    if stored is None or stored.status.identity is None or not stored.status.shards:
        return False
    identity = stored.status.identity
    log = ["--cluster", identity.cluster, "--branch", identity.branch]
    try:
        # Look for the binary again: the path in the settings may be from another machine.
        output = asyncio.run(run([find_engine().lakebase, "inspect", "shards", "--object-storage", url, *log]))
    except ProgramFailed as error:
        raise NotReady(f"{url} cannot be checked for newer writes: {str(error).splitlines()[-1]}") from error
    grants = {grant.shard: grant for grant in stored.status.owned_shards}
    return any(
        found.shard not in grants
        or found.generation > grants[found.shard].generation
        or (found.newest_layer or "") > _last_layer(directory, grants[found.shard])
        for found in TypeAdapter(list[_StoredShard]).validate_json(output)
    )


def grant_shards(directory: Directory) -> None:
    """Grants all shards to new owners, at generations that the original's operator never reaches."""
    stored = read_status(directory)
    if stored is None:
        return
    status = stored.status
    shards = (
        grant.model_copy(update={"generation": (grant.generation // TAKEOVER_STEP + 1) * TAKEOVER_STEP, "disk": ""})
        for grant in (*status.shards, *(status.resharding.joining if status.resharding else ()))
    )
    changes = {**status.with_owners(shards), "shard_map_version": status.shard_map_version + 1}
    write_status(directory, stored.version, status.model_copy(update=changes))


def _last_layer(directory: Directory, grant: ShardGrant) -> str:
    """Returns the object name of the newest layer on a shard's local disk; page servers keep their latest layers there."""
    layers = directory.volume(page_server(directory.settings().name, grant.shard)) / "data" / "layers"
    names = [path.stem.replace("-", "/", 1) for path in layers.glob("*.layer")]
    return max([*names, f"{grant.shard:08x}/{grant.generation:016x}-"])
