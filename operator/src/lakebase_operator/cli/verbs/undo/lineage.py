"""Follows rows through their updates, by the WAL. Values cannot tell an updated row from a new one that has taken its key.

The WAL names the places at which a transaction has written. Mostly that shows which old version became which new one. Otherwise
`t_ctid` does, in the pages as they were just before the commit. Knows nothing about tables: see `heirs.py` and `moves.py`.
"""

import asyncio
import struct
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import batched, groupby
from typing import NamedTuple

from lakebase_operator.api.branch_status import BranchEntry
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.past_wal import Commit, PastWal, Unreadable, Write
from lakebase_operator.platform.history.servers import Bytes, Reply, Servers, written
from lakebase_operator.postgres.psql import Session

_ITEMS_MAX = 10_000_000
"""More row versions would take too much memory, and the WAL counts as unreadable."""
_LOOKUPS_MAX = 500
"""So many blocks are fetched at a time."""
_COMPARED_BLOCKS_MAX = 200_000
"""Fetching more blocks to compare rows' versions would take many minutes, and the WAL counts as unreadable."""
_ROWS_AT_ONCE = 10_000
"""The versions of so many rows are in memory at a time."""
_WAITS_MAX = 30
"""So often a page server is given 2 s to catch up. Then the lookup fails."""
# `t_ctid` in `access/htup_details.h`, and `MovedPartitionsOffsetNumber` in `storage/itemptr.h`.
_NEXT, _NEXT_AT, _MOVED_ITEM = "<HHH", 12, 0xFFFD
# `access/xlog_internal.h`.
_PAGE_BYTES, _SEGMENT_BYTES, _HEADER_BYTES, _LONG_HEADER_BYTES = 8192, 16 << 20, 24, 40


class Place(NamedTuple):
    """Where a version of a row is."""

    file: int
    block: int
    item: int

    @classmethod
    def of(cls, file: int, tid: str) -> Place:
        """tid: as PostgreSQL prints it."""
        return cls(file, *map(int, tid.strip("()").split(",")))

    @property
    def tid(self) -> str:
        """As PostgreSQL reads it."""
        return f"({self.block},{self.item})"


MOVING = Place(0, 0, 0)
"""The successor of a row that has moved to another partition. It may be any row that the transaction has inserted."""

Rows = dict[Place, frozenset[Place]]
"""For each place that rows have reached, the places from which they were followed."""


@dataclass
class Transaction:
    """What a committed transaction has written to some files."""

    commit: Commit
    holder: Target
    """The lakebase or branch whose history has the commit."""
    writes: list[Write] = field(default_factory=list[Write])

    def places(self, *kinds: str) -> set[Place]:
        """Returns the places of the old and new versions in these kinds of writes."""
        return {Place(it.file, it.block, item) for it in self.writes if it.kind in kinds for item in it.items}


class Update(NamedTuple):
    """What one transaction has done to a row that is followed."""

    transaction: Transaction
    old: Place
    successors: Mapping[Place, Place]
    origins: frozenset[Place]

    @property
    def new(self) -> Place:
        """The version that the transaction has left, however often it wrote the row."""
        place = self.old
        for _ in range(len(self.successors)):
            if place not in self.successors:
                break
            place = self.successors[place]
        return place


@dataclass(frozen=True)
class Lineage:
    """The history that has led to the present of a command."""

    person: Person
    target: Target
    copy: str
    """In a preview, the branch of the target that stands in for its present."""

    def read(self, present: Session, database: int, after: int, files: Collection[int]) -> list[Transaction]:
        """Returns the transactions that wrote to these files and committed after a position, in the order of their commits.

        present: a session on the primary, or on its copy. Raises: Unreadable, CommandFailed.
        """
        (flushed,) = present.run("SELECT pg_current_wal_flush_lsn()")
        found, items = list[Transaction](), 0
        unfinished: dict[int, Transaction] = {}
        for holder, end in self._logs(parse_lsn(flushed)):
            with holder.primary_shell() as shell, PastWal(shell) as wal:
                for stretch in wal.backwards(end, database, detail="items"):
                    for commit in (it for it in stretch.commits if _end(it) > after):
                        unfinished |= dict.fromkeys((commit.xid, *commit.subtransactions), Transaction(commit, holder))
                    for write in stretch.writes:
                        if write.file in files and (each := unfinished.get(write.xid)):
                            found += [each] * (not each.writes)
                            each.writes.append(write)
                            items += len(write.items)
                    if items > _ITEMS_MAX:
                        raise Unreadable(f"it has more than {_ITEMS_MAX:,} versions of the table's rows")
                    unfinished = {xid: it for xid, it in unfinished.items() if not stretch.has_start_of(it.commit.xid)}
                    has_all = not unfinished or not stretch.previous
                    if stretch.begin <= after and has_all:
                        return sorted(found, key=lambda it: it.commit.lsn)
                    self.person.progress(f"following the rows: {max(0, stretch.begin - after) >> 20:,} MiB of WAL left")
        raise Unreadable("it begins later, where a restore or an upgrade started")

    def start_of(self, branch: str) -> int:
        """Returns the position at which a branch was made."""
        return parse_lsn(self._entries()[branch].lsn)

    def _entries(self) -> dict[str, BranchEntry]:
        return {it.name: it for it in self.target.named(self.target.host_name).read_status().branches if it.lsn}

    def _logs(self, flushed: int) -> Iterator[tuple[Target, int]]:
        """Yields the target and its ancestors, each with the position up to which its log has led to the present."""
        holder, entries = self.target, self._entries()
        yield holder, parse_lsn(entries[self.copy].lsn) if self.copy else flushed
        while entry := entries.get(holder.name):
            holder = holder.named(entry.parent or holder.host_name)
            yield holder, parse_lsn(entry.lsn)


def only_in(transactions: Sequence[Transaction], files: Collection[int]) -> list[Transaction]:
    """Leaves out the writes to other files."""
    return [replace(each, writes=[it for it in each.writes if it.file in files]) for each in transactions]


def follow(
    transactions: Sequence[Transaction],
    database: int,
    places: Collection[Place],
    *,
    backwards: bool = False,
    moves_by_hand: bool = False,
    updates: list[Update] | None = None,
) -> tuple[Rows, dict[Place, int]]:
    """Follows rows to their last versions, or back to those before the first transaction. Raises: CommandFailed.

    transactions: with the writes to one table and its partitions.
    moves_by_hand: a DELETE in one part with an INSERT in another counts as a move. Children and chunks have no other way.
    updates: gets each update that a row passes on its way forwards.
    Also returns, by the place from which a row was followed, the ID of the transaction that deleted or inserted it.
    """
    rows, ended = {place: frozenset([place]) for place in places}, dict[Place, int]()

    async def ask(some: Sequence[Transaction], servers: Servers) -> None:
        caught_up = False
        for each in some:
            if rows.keys().isdisjoint(each.places("inserted", "updated", "deleted")):
                continue
            if (successors := evident_successors(each.writes)) is None:
                caught_up = caught_up or await _catch_up(servers, max(it.commit.lsn for it in some))
                successors = await _read_successors(servers, database, each)
            if moves_by_hand and _may_move(each.writes):
                successors |= dict.fromkeys(each.places("deleted"), MOVING)
            if updates is not None:
                updates.extend(Update(each, old, successors, rows[old]) for old in rows.keys() & successors.keys())
            gone = pass_through(rows, successors, each.places, backwards=backwards)
            ended.update(dict.fromkeys(gone, each.commit.xid))

    for _, group in groupby(reversed(transactions) if backwards else transactions, lambda it: it.holder.name):
        some = list(group)
        search(some[0].holder.page_servers, partial(ask, some))
    return rows, ended


def find_changing(updates: Sequence[Update], database: int, values: Callable[[bytes], object]) -> list[Update]:
    """Returns the updates that changed the `values` of a row's stored bytes. Raises: Unreadable, CommandFailed."""
    if len({(it.transaction.commit.lsn, it.old.block) for it in updates}) > _COMPARED_BLOCKS_MAX:
        raise Unreadable(f"it has more than {_COMPARED_BLOCKS_MAX:,} later updates of these rows")
    changing: list[Update] = []

    async def ask(some: Sequence[Update], servers: Servers) -> None:
        await _catch_up(servers, max(it.transaction.commit.lsn for it in some))
        for batch in batched(some, _ROWS_AT_ONCE, strict=False):
            pairs = [[(it.transaction.commit, place) for place in (it.old, it.new)] for it in batch]
            versions = await _read_versions(servers, database, [it for pair in pairs for it in pair])
            for update, pair in zip(batch, pairs, strict=True):
                old, new = (values(versions[commit.lsn, place]) for commit, place in pair)
                changing.extend([update] * (old != new))

    for _, group in groupby(updates, lambda it: it.transaction.holder.name):
        some = list(group)
        search(some[0].transaction.holder.page_servers, partial(ask, some))
    return changing


def evident_successors(writes: Sequence[Write]) -> dict[Place, Place] | None:
    """Returns the new version of each updated one; None if the writes of a transaction do not show that."""
    updates = [it for it in writes if it.kind == "updated"]
    if _may_move(writes):
        return None
    if len({(it.file, it.block) for it in updates}) > 1:
        if sum(it.rows for it in updates) > 1:
            return None
        # The block of the new version has the count.
        updates.sort(key=lambda it: it.rows)
    places = (Place(it.file, it.block, item) for it in updates for item in it.items)
    return {pair[0]: pair[1] for pair in batched(places, 2, strict=True)}


def pass_through(
    rows: Rows, successors: Mapping[Place, Place], places: Callable[[str], set[Place]], *, backwards: bool
) -> set[Place]:
    """Moves `rows` past one transaction. Returns the origins of those that end there. places: as `Transaction.places`."""
    inserted, deleted = places("inserted"), places("deleted")
    moved = {old for old, new in successors.items() if new == MOVING}
    links, ends, arrivals = dict(successors), deleted, inserted
    if backwards:
        links = dict.fromkeys(inserted if moved else (), MOVING)
        links |= {new: old for old, new in successors.items() if new != MOVING}
        ends, arrivals = inserted, moved

    def last(place: Place) -> Place:
        # Each link is used once, so a chain has an end.
        while place in links:
            place = links.pop(place)
        return place

    gone, moving, reached = set[Place](), set[Place](), Rows()
    for place in rows.keys() & (links.keys() | ends):
        origins, end = rows.pop(place), last(place)
        if end == MOVING:
            moving |= origins
        elif end in ends:
            gone |= origins
        else:
            reached[end] = origins
    if all_moving := frozenset(moving):
        reached |= {end: all_moving for end in map(last, arrivals) if end != MOVING and end not in ends}
    rows |= reached
    return gone


def _may_move(writes: Sequence[Write]) -> bool:
    """Whether a transaction has deleted rows from one file, and inserted rows into another."""
    lost, gained = ({it.file for it in writes if it.kind == kind} for kind in ("deleted", "inserted"))
    return bool(lost and gained) and len(lost | gained) > 1


def _end(commit: Commit) -> int:
    """Returns the position after a record's last byte. Each page of WAL that it enters begins with a header."""
    end, page = commit.lsn + commit.size, commit.lsn - commit.lsn % _PAGE_BYTES
    while (page := page + _PAGE_BYTES) < end:
        end += _HEADER_BYTES if page % _SEGMENT_BYTES else _LONG_HEADER_BYTES
    return end


class _Tuples(Reply):
    tuples: tuple[Bytes, ...]


async def _catch_up(servers: Servers, lsn: int) -> bool:
    """Returns whether all page servers have reached a position."""
    for _ in range(_WAITS_MAX):
        servers.forget("extent")
        if all(it.newest_lsn >= lsn for it in await asyncio.gather(*map(servers.extent, servers.names))):
            return True
    return False


async def _read_successors(servers: Servers, database: int, transaction: Transaction) -> dict[Place, Place]:
    places, successors = transaction.places("updated", "deleted"), dict[Place, Place]()
    for some in batched(sorted(places), _ROWS_AT_ONCE, strict=False):
        versions = await _read_versions(servers, database, [(transaction.commit, place) for place in some])
        for (_, place), version in versions.items():
            high, low, item = struct.unpack_from(_NEXT, version, _NEXT_AT)
            successor = Place(place.file, high << 16 | low, item)
            # A last version points to itself, or to one that was rolled back.
            if item == _MOVED_ITEM or (successor != place and successor in places):
                successors[place] = MOVING if item == _MOVED_ITEM else successor
    return successors


async def _read_versions(
    servers: Servers, database: int, wanted: Collection[tuple[Commit, Place]]
) -> dict[tuple[int, Place], bytes]:
    """Returns versions as they were just before their writers' commits, by the commit's position and the place.

    Until the commit, no version that a transaction has written can be pruned.
    """
    xids, found = {commit.lsn: commit.xid for commit, _ in wanted}, dict[tuple[int, Place], bytes]()

    async def read(block: Sequence[tuple[int, Place]]) -> None:
        lsn, first = block[0]
        where = {"database": database, "file": first.file, "block": first.block, "lsn": written(lsn)}
        items = [place.item for _, place in block]
        replies = await asyncio.gather(
            *(servers.ask(name, _Tuples, ask="tuples", **where, items=items, containing=()) for name in servers.names)
        )
        if len(versions := [it for reply in replies for it in reply.tuples]) != len(block):
            raise Unreadable(f"the page servers lack rows that transaction {xids[lsn]} has written")
        found.update(zip(block, versions, strict=True))

    places = sorted({(commit.lsn, place) for commit, place in wanted})
    blocks = (list(block) for _, block in groupby(places, lambda it: (it[0], it[1][:2])))
    for some in batched(blocks, _LOOKUPS_MAX, strict=False):
        await asyncio.gather(*map(read, some))
        servers.forget("tuples")
    return found
