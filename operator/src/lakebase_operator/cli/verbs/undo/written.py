"""Finds in the WAL the blocks in which a transaction has changed rows."""

from collections import defaultdict
from collections.abc import Callable
from itertools import chain

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.past_wal import PastWal, Unreadable
from lakebase_operator.platform.history.servers import End
from lakebase_operator.postgres.shell import PrimaryShell

Blocks = dict[int, set[int] | None]
"""The block numbers of each file that was written; None if its rows may be in other blocks, too."""
FindBlocks = Callable[[int, int], Blocks | None]
"""`written_blocks`, given only `database` and `bytes_max`."""

_BLOCKS_MAX = 1 << 20
"""Beyond so many blocks, 8 GiB, the list would take too much memory, and is given up."""
_DECODING_BYTES = 16 * 8192
"""What a found block counts against `bytes_max`. If the transaction wrote a good part of the blocks that would be read anyway,
decoding the rest of its records takes longer than it saves.
"""


def written_blocks(
    person: Person, primary: PrimaryShell, after: PrimaryShell, end: End, database: int, bytes_max: int
) -> Blocks | None:
    """Returns None if the WAL is gone, or takes longer than reading `bytes_max`. after: the branch just after the commit."""
    try:
        with PastWal(primary) as wal:
            if (blocks := blocks_in_log(wal, end, database, bytes_max)) is None:
                return None
        # A job that has run in the branch may have moved the transaction's rows.
        with PastWal(after) as wal:
            moved = {write.file for stretch in wal.backwards(wal.end, database) for write in stretch.writes}
    except Unreadable as error:
        person.remark(
            f"the transaction's WAL cannot be read, so the tables are searched instead, which is slower: {error}"
        )
        return None
    return {file: None if file in moved else numbers for file, numbers in blocks.items()}


def blocks_in_log(
    wal: PastWal, end: End, database: int, bytes_max: int, *, with_inserts: bool = True
) -> dict[int, set[int]] | None:
    """Reads back from the commit to a moment at which the transaction had no ID yet."""
    # Most transactions have one ID. Subtransactions have others, and the record of COMMIT PREPARED has none.
    for only_xid in (end.xid, None):
        stretches = wal.backwards(end.lsn, database, detail="blocks", only_xid=only_xid)
        if (last := next(stretches, None)) is None:
            return None
        commits = last.commits[-1:]
        if commits and commits[0].xid == end.xid and (only_xid is None or not commits[0].subtransactions):
            break
    else:
        raise Unreadable("the WAL does not have the commit record at the expected position")
    blocks, own = defaultdict[int, set[int]](set), {end.xid, *commits[0].subtransactions}
    for stretch in chain([last], stretches):
        for write in stretch.writes:
            if write.xid in own and (with_inserts or write.kind != "inserted"):
                blocks[write.file].add(write.block)
        if (count := sum(map(len, blocks.values()))) > _BLOCKS_MAX:
            break
        if stretch.has_start_of(end.xid):
            return blocks
        if last.begin - stretch.begin > bytes_max or count * _DECODING_BYTES > bytes_max:
            break
    return None
