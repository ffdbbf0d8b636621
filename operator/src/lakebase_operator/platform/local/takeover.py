"""Lets a copy take over its original's shards in external object storage, on the user's word that the original is gone.

That word cannot be checked. If the original has written since the copy was made, the copy is refused. If the original runs later
anyway, it never regains its shards, so neither lakebase continues on pages that the other wrote.
"""

import asyncio
from dataclasses import dataclass

from pydantic import TypeAdapter

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus, ShardGrant
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.lost_page_servers import TAKEOVER_STEP
from lakebase_operator.platform.local.branch_homes import all_branches
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady, find_engine
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.state_files import read_status, write_status
from lakebase_operator.platform.programs import ProgramFailed, run


@dataclass(frozen=True)
class _StoredShard:
    """One shard in the output of `lakebase inspect shards`."""

    shard: int
    generation: int
    newest_layer: str | None


@dataclass(frozen=True)
class _ListedBranch:
    branch: str


@dataclass(frozen=True)
class _BranchList:
    """The output of `lakebase inspect branches`."""

    version: int
    main: str
    branches: list[_ListedBranch]


def is_older(directory: Directory, url: str) -> bool:
    """Whether the lakebase has run elsewhere since this copy was made.

    It has if a branch was made or removed, a restore was made, or a shard is new or has a later generation or layer.

    Raises: NotReady if object storage cannot be read.
    """
    stored = read_status(directory)
    if stored is None or stored.status.identity is None or not stored.status.shards:
        return False
    status = stored.status
    listed = TypeAdapter(_BranchList).validate_json(
        _inspect("branches", url, "--cluster", stored.status.identity.cluster)
    )
    if listed.version > 0 and _has_other_branches(directory, status, listed):
        return True
    branches = [(each, found.status) for each in all_branches(directory) if (found := read_status(each)) is not None]
    return any(_has_newer_shards(each, own, url) for each, own in ((directory, status), *branches))


def grant_shards(directory: Directory) -> None:
    """Grants all shards of a lakebase or a branch to new owners, at generations that the original's operator never reaches."""
    stored = read_status(directory)
    if stored is None:
        return
    status = stored.status
    shards = _taken_over((*status.shards, *(status.resharding.joining if status.resharding else ())))
    raised = status.with_owners(shards).but(shard_map_version=status.shard_map_version + 1)
    if status.restore is not None and (successor := status.restore.successor) is not None:
        own = {"shards": _taken_over(successor.shards), "shard_map_version": successor.shard_map_version + 1}
        raised = raised.but(restore=status.restore.but(successor=successor.but(**own)))
    write_status(directory, stored.version, raised)


def _taken_over(grants: tuple[ShardGrant, ...]) -> tuple[ShardGrant, ...]:
    return tuple(
        grant.but(generation=(grant.generation // TAKEOVER_STEP + 1) * TAKEOVER_STEP, disk="") for grant in grants
    )


def _has_other_branches(directory: Directory, status: ClusterStatus, listed: _BranchList) -> bool:
    """Whether the list differs from what this directory knows. Its version alone does not tell: the status may lag behind."""
    assert status.identity is not None, "the caller has checked it"
    serving = {status.identity.branch, *([status.restore.branch] if status.restore else ())}
    declared = {each.branch for each in Family(directory).declared or ()}
    entries = {entry.branch for entry in status.branches}
    known = serving | declared | entries | {kept.branch for kept in status.kept} | set(status.removing)
    made = {entry.branch for entry in status.branches if entry.state is BranchState.MADE} - set(status.removing)
    there = {each.branch for each in listed.branches}
    return listed.main not in serving or not there <= known or not made <= there


def _has_newer_shards(directory: Directory, status: ClusterStatus, url: str) -> bool:
    if status.identity is None or not status.shards or status.phase in (BranchState.EXPIRED, BranchState.REFUSED):
        return False
    output = _inspect("shards", url, "--cluster", status.identity.cluster, "--branch", status.identity.branch)
    grants = {grant.shard: grant for grant in status.owned_shards}
    return any(
        found.shard not in grants
        or found.generation > grants[found.shard].generation
        or (found.newest_layer or "") > _last_layer(directory, grants[found.shard])
        for found in TypeAdapter(list[_StoredShard]).validate_json(output)
    )


def _inspect(what: str, url: str, *options: str) -> str:
    try:
        # Look for the binary again: the path in the settings may be from another machine.
        return asyncio.run(run([find_engine().lakebase, "inspect", what, "--object-storage", url, *options]))
    except ProgramFailed as error:
        raise NotReady(f"{url} cannot be checked for newer writes: {str(error).splitlines()[-1]}") from error


def _last_layer(directory: Directory, grant: ShardGrant) -> str:
    """Returns the object name of the newest layer on a shard's local disk; page servers keep their latest layers there."""
    name = page_server(directory.branch or directory.settings().name, grant.shard)
    files = (directory.volume(name) / "data" / "layers").glob("*.layer")
    # The files of inherited layers begin with another branch's UUID and `_`, and would sort above the branch's own.
    names = [path.stem.replace("-", "/", 1) for path in files if "_" not in path.name]
    return max([*names, f"{grant.shard:08x}/{grant.generation:016x}-"])
