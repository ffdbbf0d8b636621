"""Reads the description of a lakebase or a branch, and its newest shard map (`docs/formats/object-store.md`)."""

import asyncio
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, BeforeValidator, TypeAdapter, ValidationError

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.quantities import Lsn, parse_lsn
from lakebase_operator.api.status import Identity
from lakebase_operator.file_presence import is_directory, is_present
from lakebase_operator.plan.model import ClusterDescription, StoreAnswer
from lakebase_operator.plan.reports import ShardRange, StorageTrouble, StoredShardMap
from lakebase_operator.platform import admin_replies
from lakebase_operator.platform.programs import DENIED, NO_LAKEBASE, ProgramFailed, run

# The only supported format version, as in the engine.
_VERSION = 1
_ANSWER_SECONDS = 10
# The engine reads the whole object. On Kubernetes a user chooses the storage endpoint, and must not exhaust the operator's
# memory.
_MEMORY_BYTES_MAX = 64 << 20


async def read_description(
    lakebase: str,
    url: str,
    cluster: str,
    environment: Mapping[str, str] | None = None,
    *,
    is_known: bool = True,
    branch: str = "",
) -> tuple[StoreAnswer, ClusterDescription | None, StorageTrouble | None]:
    """Returns whether object storage has the cluster (a UUID), its description if so, and the error if reading failed.

    lakebase: the engine's binary; environment: with storage credentials, None to inherit the operator's; is_known: the status
    already knows the cluster, which skips the check whether it was ever written to; branch: the UUID of the branch to
    describe, empty for the main one.
    """
    if not cluster:
        return StoreAnswer.UNKNOWN, None, None
    store, what = _Store(lakebase, url, environment), "cluster.json"
    try:
        text = await store.description(cluster, branch)
        if text is None:
            return StoreAnswer.ABSENT, None, None
        found, what = _ClusterJson.model_validate_json(text).description(), "the shards"
        if not is_known:
            found = replace(found, may_be_written=await store.may_have_owners(found.identity, is_branch=bool(branch)))
        return StoreAnswer.FOUND, replace(found, shard_map=await store.shard_map(found.identity)), None
    except ProgramFailed as error:
        trouble = StorageTrouble(str(error), is_denied=error.exit_status == DENIED)
    except OSError as error:
        trouble = StorageTrouble(str(error))
    except ValidationError as error:
        problem = error.errors()[0]
        trouble = StorageTrouble(f"{what}: {problem['loc']}: {problem['msg']}")
    return StoreAnswer.UNKNOWN, None, trouble


def stored_shard_map(found: admin_replies.StoredShardMap) -> StoredShardMap:
    """Converts a shard map, as object storage, `lakebase inspect shard-map` and a page server's status have it."""
    serving, joining, leaving = (
        tuple(ShardRange(each.shard, each.begin, each.end) for each in ranges)
        for ranges in (found.serving, found.joining, found.leaving)
    )
    return StoredShardMap(found.version, found.next_shard, serving, joining, leaving)


class _Store:
    """An object store. The engine reads it, unless it is a directory. Raises: ProgramFailed, OSError, ValidationError."""

    def __init__(self, lakebase: str, url: str, environment: Mapping[str, str] | None) -> None:
        self._lakebase = lakebase
        self._url = url
        self._environment = environment
        self._root = Path(url.removeprefix("file://")) if url.startswith("file://") else None

    async def description(self, cluster: str, branch: str) -> str | None:
        """Returns the text of `cluster.json`; None if the store has no such lakebase."""
        root = self._root
        try:
            if root and not branch and not await asyncio.to_thread(is_present, root / cluster / "branch-lists"):
                # A missing root counts as an empty store, although a volume that is not mounted looks the same.
                return await asyncio.to_thread((root / cluster / "cluster.json").read_text)
            return await self._inspect("lakebase", cluster, branch)
        except FileNotFoundError:
            return None
        except ProgramFailed as error:
            if error.exit_status == NO_LAKEBASE:
                return None
            raise

    async def shard_map(self, identity: Identity) -> StoredShardMap | None:
        """Returns the newest shard map; None or version 0 if none is stored."""
        if self._root is not None:
            text = await asyncio.to_thread(_read_newest, self._root / identity.cluster / identity.branch / "shard-maps")
        else:
            text = await self._inspect("shard-map", identity.cluster, identity.branch)
        return None if text is None else stored_shard_map(admin_replies.StoredShardMap.model_validate_json(text))

    async def may_have_owners(self, identity: Identity, *, is_branch: bool) -> bool:
        """Returns whether a page server may have owned a shard."""
        try:
            text = await self._inspect("shards", identity.cluster, identity.branch)
        except ProgramFailed:
            if is_branch:
                # Every new branch is asked this, and one that counts as written would never get its log.
                raise
            # With a hundred shards the command times out. Assume that a lakebase of that size has been in use.
            return True
        return any(shard.generation > 0 for shard in TypeAdapter(tuple[_ShardOwner, ...]).validate_json(text))

    async def _inspect(self, what: str, cluster: str, branch: str) -> str:
        command = [self._lakebase, "inspect", what, "--object-storage", self._url, "--cluster", cluster]
        command += ["--branch", branch] if branch else []
        return await run(command, self._environment, _ANSWER_SECONDS, _MEMORY_BYTES_MAX)


def _read_newest(maps: Path) -> str | None:
    # Other names belong to objects that are still being written.
    found = [path for path in maps.iterdir() if re.fullmatch("[0-9a-f]{16}", path.name)] if is_present(maps) else []
    return max(found).read_text() if found else None


def clusters_in(url: str) -> list[str]:
    """Returns the UUIDs of all lakebases in a directory of objects; nothing for other stores."""
    root = Path(url.removeprefix("file://"))
    if not url.startswith("file://") or not is_directory(root):
        return []
    return sorted(path.parent.name for path in root.glob("*/cluster.json"))


def _version(value: object) -> object:
    if value != _VERSION:
        raise ValueError(f"version {value} is not understood")
    return value


_Position = Annotated[Lsn, BeforeValidator(lambda value: parse_lsn(str(value)))]


class _ShardOwner(BaseModel):
    generation: int


class _ClusterJson(BaseModel):
    version: Annotated[int, BeforeValidator(_version)]
    cluster: str
    branch: str
    system_id: str
    segment_bytes: int
    start_lsn: _Position
    timeline: int
    next_full_xid: str
    stripe_blocks: int
    shards: tuple[ShardRange, ...]
    postgres_version: int = POSTGRES_MAJOR * 10_000

    def description(self) -> ClusterDescription:
        return ClusterDescription(
            identity=Identity(cluster=self.cluster, branch=self.branch),
            system_id=self.system_id,
            segment_bytes=self.segment_bytes,
            start_lsn=self.start_lsn,
            timeline=self.timeline,
            next_full_xid=self.next_full_xid,
            stripe_blocks=self.stripe_blocks,
            shards=self.shards,
            postgres_major=self.postgres_version // 10_000,
        )
