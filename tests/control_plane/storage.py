"""Object storage: the branch list with the rules of `engine/crates/shardstore/src/branches.rs`, and the data of each branch.

Every log begins at START_LSN, and a position counts the commits of that log only.
"""

from dataclasses import dataclass, field, replace

from control_plane.acceptor import START_LSN, Refused
from control_plane.page_service import IMPORTED, ShardMaps, numbers
from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.point_in_time import Moment, Time
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.branch_model import BranchList, FoundMoment, ListedBranch, MakeBranch
from lakebase_operator.plan.model import ClusterDescription
from lakebase_operator.plan.operations.restore.step_types import SetMain
from lakebase_operator.plan.reports import MigrationReport, ShardRange, StoredShardMap


@dataclass
class Data:
    """What a branch consists of. The model keeps it after the branch's removal."""

    first_shards: tuple[ShardRange, ...]
    maps: ShardMaps
    inherited: frozenset[int] = frozenset()
    """The ids of the commits that the branch began with."""
    commits: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])
    """The id and the time of each commit in the branch's own log."""
    claims: dict[tuple[int, int], str] = field(default_factory=dict[tuple[int, int], str])
    """The disk that has claimed each pair of shard and generation."""
    shared: dict[int, int] = field(default_factory=dict[int, int])
    """By shard: the position up to which its layers are shared."""
    flushed: dict[int, int] = field(default_factory=dict[int, int])
    """By shard: the position up to which a backup finds its layers."""
    restores: tuple[RestoreRecord, ...] = ()
    """The records that the operator has saved in the database."""
    postgres_major: int = 17
    migrations: tuple[MigrationReport, ...] = ()
    """The records of `migrate` in the database. A new branch gets its parent's newest."""

    @property
    def end(self) -> int:
        """The committed position."""
        return START_LSN + len(self.commits)

    def find(self, moment: Moment, now: int) -> FoundMoment:
        """`GET /v1/moment`. Raises: Refused."""
        if isinstance(moment, Time):
            lsn = START_LSN + sum(at_ms <= moment.unix_ms for _, at_ms in self.commits)
            is_ahead = moment.unix_ms > now
        else:
            lsn, is_ahead = moment, moment > self.end
        if is_ahead:
            raise Refused("not_yet")
        if lsn < START_LSN:
            raise Refused("before_history")
        commit_ms = self.commits[lsn - START_LSN - 1][1] if lsn > START_LSN else 0
        return FoundMoment(Lsn(lsn), commit_ms, Lsn(self.end), now, self.end - lsn)

    def share(self, shard: int, lsn: int) -> None:
        """`POST /v1/share`. Raises: Refused."""
        if lsn > self.end:
            raise Refused("not_yet")
        self.shared[shard] = max(self.shared.get(shard, 0), lsn)


class Storage:
    """The objects of one lakebase."""

    def __init__(self) -> None:
        """Starts empty."""
        self.imported: Identity | None = None
        self.cluster = ""
        self.list = BranchList(0, "", ())
        self.data: dict[str, Data] = {}
        self.has_subscriptions = False
        """What new branches are told."""
        self.is_away = False
        """Neither operators nor page servers get an answer."""

    def take_import(self, first: Identity) -> None:
        """Stores the first branch, unless there is one."""
        if self.imported is None:
            self.imported, self.cluster = first, first.cluster
            listed = ListedBranch(first.branch, "", "", Lsn(START_LSN), alone_bytes=0)
            self.list = BranchList(0, first.branch, (listed,))
            self.data[first.branch] = Data(IMPORTED.serving, ShardMaps())

    def describe(self, branch: str) -> ClusterDescription | None:
        """`lakebase inspect lakebase`, of the main branch if `branch` is empty."""
        listed = self.list.get(branch or self.list.main)
        if listed is None or not listed.is_made or self.is_away:
            return None
        data, identity = self.data[listed.branch], Identity(cluster=self.cluster, branch=listed.branch)
        found = ClusterDescription(identity, "7", 16 << 20, Lsn(START_LSN), 1, "743", 2048, data.first_shards)
        return replace(
            found, postgres_major=data.postgres_major, may_be_written=bool(data.claims), shard_map=data.maps.newest
        )

    def make(self, parent: str, shard: int, step: MakeBranch) -> None:
        """`PUT /v1/branches/{branch}` on a shard of the parent. Raises: Refused, perhaps after the branch was listed."""
        source = self.data[parent]
        if step.branch in self.list.removed:
            raise Refused("removed")
        listed = self.list.get(step.branch) or self._add(parent, shard, step)
        if listed.parent != parent:
            raise Refused("bad_branch")
        if listed.is_made:
            return
        source.share(shard, listed.lsn)
        if any(source.shared.get(each, 0) < listed.lsn for each in numbers(source.maps.newest.serving)):
            raise Refused("not_yet")
        self._change({listed.branch: replace(listed, is_made=True, has_subscriptions=self.has_subscriptions)})

    def set_main(self, step: SetMain) -> None:
        """`POST /v1/branches/{branch}/main`. Raises: Refused."""
        if step.branch == self.list.main:
            return
        new, old = self.list.get(step.branch), self.list.get(step.previous)
        if new is None or not new.is_made:
            raise Refused("removed" if step.branch in self.list.removed else "not_made")
        if old is None or step.previous != self.list.main:
            raise Refused("other_main")
        self._change(
            {new.branch: replace(new, expires_ms=0), old.branch: replace(old, expires_ms=step.previous_expires_ms)}
        )
        self.list = replace(self.list, main=step.branch)

    def remove(self, asked: str, branch: str) -> list[str]:
        """`DELETE /v1/branches/{branch}` on a page server of the branch `asked`; returns what is gone. Raises: Refused."""
        if branch in (self.list.main, asked):
            raise Refused("is_main" if branch == self.list.main else "is_own")
        if branch in self.list.removed:
            return []
        gone = [*(it.branch for it in self.list.branches if it.parent == branch and not it.is_made), branch]
        staying = tuple(listed for listed in self.list.branches if listed.branch not in gone)
        self.list = BranchList(self.list.version + 1, self.list.main, staying, (*self.list.removed, *gone))
        return gone

    def _add(self, parent: str, shard: int, step: MakeBranch) -> ListedBranch:
        source = self.data[parent]
        source.share(shard, step.lsn)
        if self.list.get(parent) is None:
            raise Refused("removed")
        if step.name and any(listed.name == step.name for listed in self.list.branches):
            raise Refused("name_taken")
        listed = ListedBranch(step.branch, parent, step.name, step.lsn, step.at_ms, step.expires_ms, False, True, 0)
        self.list = replace(self.list, version=self.list.version + 1, branches=(*self.list.branches, listed))
        first = numbers(step.shards)
        maps = ShardMaps(StoredShardMap(0, max(first) + 1, step.shards), set(first), have_served=set(first))
        inherited = source.inherited | {commit for commit, _ in source.commits[: step.lsn - START_LSN]}
        self.data[step.branch] = Data(
            step.shards, maps, inherited, postgres_major=source.postgres_major, migrations=source.migrations
        )
        return listed

    def _change(self, changed: dict[str, ListedBranch]) -> None:
        branches = tuple(changed.get(listed.branch, listed) for listed in self.list.branches)
        self.list = replace(self.list, version=self.list.version + 1, branches=branches)
