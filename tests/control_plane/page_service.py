"""A model of page servers and of the shard maps in object storage, with the rules of the engine's `POST /v1/shard-map`."""

from dataclasses import dataclass, field, replace

from control_plane.acceptor import Refused
from lakebase_operator.plan.model import HASHES
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, MapStep
from lakebase_operator.plan.reports import ShardRange, Standing, StoredShardMap

IMPORTED = StoredShardMap(0, 1, (ShardRange(0, 0, HASHES),))
"""The map that `cluster.json` implies."""


@dataclass
class PageServer:
    """A page server: its generation, and the disk that claimed it."""

    name: str
    shard: int
    generation: int
    disk: str
    running: bool = True
    instance: int = 1
    since_ms: int = 0
    """When the process started or ended."""
    quick_ends: int = 0
    """Consecutive processes that ended right after their start: the page server cannot start."""
    known: StoredShardMap = IMPORTED
    """The newest map that the process has read. It reads one at its start and with each step, and never by itself."""
    is_cold: bool = False
    """The page server never finishes fetching its layers."""
    branch: str = ""
    list_version: int = 0
    main: str = ""
    """What the process last read of the branch list."""

    @property
    def standing(self) -> Standing:
        """The page server's part according to the map that it knows."""
        if self.shard in numbers(self.known.joining):
            return Standing.JOINING
        return Standing.LEAVING if self.shard in numbers(self.known.leaving) else Standing.SERVING


@dataclass
class ShardMaps:
    """The part of object storage that changes of the shards depend on."""

    newest: StoredShardMap = IMPORTED
    with_manifest: set[int] = field(default_factory=lambda: {0})
    prepared: dict[int, int] = field(default_factory=dict[int, int])
    """By shard: the version of the last map for which it has written a manifest."""
    have_served: set[int] = field(default_factory=lambda: {0})
    switched_ms: int = 0
    steps: list[MapStep] = field(default_factory=list[MapStep])
    """The steps that were stored."""

    def is_retired(self, shard: int) -> bool:
        """Whether the shard was in a map, and is not in the newest."""
        newest = self.newest
        return shard < newest.next_shard and shard not in numbers((*newest.serving, *newest.joining, *newest.leaving))

    def read_by(self, server: PageServer, now: int) -> None:
        """Has a page server read the newest map. That of a retired shard ends."""
        server.known, self.prepared[server.shard] = self.newest, self.newest.version
        if self.is_retired(server.shard):
            server.running, server.since_ms = False, now

    def attach(self, server: PageServer) -> None:
        """Derives a running heir's first manifest, once each parent has written one for the present map."""
        parents = self._parents(tuple(heir for heir in self.newest.joining if heir.shard == server.shard))
        if parents and all(self.prepared.get(parent.shard) == self.newest.version for parent in parents):
            self.with_manifest.add(server.shard)

    def step(self, call: ChangeShardMap, now: int) -> None:
        """Stores the map that follows the call's version, unless there is one. Raises: Refused."""
        if call.after < self.newest.version:
            return
        if call.after > self.newest.version:
            raise Refused("bad_step")
        self.newest = replace(self._after(call), version=call.after + 1)
        self.have_served |= numbers(self.newest.serving)
        self.steps.append(call.step)
        if call.step is MapStep.SWITCH:
            self.switched_ms = now

    def _after(self, call: ChangeShardMap) -> StoredShardMap:
        before = self.newest
        match call.step:
            case MapStep.BEGIN if not before.joining and not before.leaving and self._fits(call.heirs):
                return replace(before, joining=call.heirs, next_shard=max(numbers(call.heirs)) + 1)
            case MapStep.SWITCH if before.joining:
                if not numbers(before.joining) <= self.with_manifest:
                    raise Refused("not_ready")
                parents = self._parents(before.joining)
                serving = sorted({*before.serving, *before.joining} - set(parents), key=lambda shard: shard.begin)
                return replace(before, serving=tuple(serving), joining=(), leaving=parents)
            case MapStep.GIVE_UP if before.joining:
                return replace(before, joining=(), leaving=before.joining)
            case MapStep.FINISH if before.leaving:
                return replace(before, leaving=())
            case _:
                raise Refused("bad_step")

    def _fits(self, heirs: tuple[ShardRange, ...]) -> bool:
        """Whether the heirs have new numbers, and cover exactly their parents' ranges."""
        after = sorted({*self.newest.serving, *heirs} - set(self._parents(heirs)), key=lambda shard: shard.begin)
        is_whole = [0, *(shard.end for shard in after)] == [*(shard.begin for shard in after), HASHES]
        return is_whole and min(numbers(heirs), default=-1) >= self.newest.next_shard

    def _parents(self, heirs: tuple[ShardRange, ...]) -> tuple[ShardRange, ...]:
        serving = self.newest.serving
        return tuple(it for it in serving if any(it.begin < heir.end and heir.begin < it.end for heir in heirs))


def numbers(shards: tuple[ShardRange, ...]) -> set[int]:
    """The numbers of these shards."""
    return {shard.shard for shard in shards}
