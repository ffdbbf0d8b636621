"""Makes the list of `history`: joins the notes of all shards with the commits of their transactions."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.api.point_in_time import Moment, Time
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.catalog import PG_DATABASE, Catalog, printable
from lakebase_operator.platform.history.servers import (
    End,
    Extent,
    Kind,
    Note,
    Notes,
    Position,
    Reply,
    Servers,
    Topic,
    Unanswered,
    written,
)
from lakebase_operator.platform.history.transaction_text import LARGE_ROWS, UNKNOWN, named_deeds, numbered_deeds
from lakebase_operator.platform.history.undo_command import undo_command
from lakebase_operator.user_messages import time_text

ENTRIES = 50
ENTRIES_MAX = 1000
"""Also the most transactions that are looked up for one list. It then says how to see older ones."""

_DEEDS_SHOWN = 5
_LATE_NOTES_BYTES = 16 << 20
"""Shards that see no commits store their counts with the next batch of WAL, so notes are read this far beyond `until`."""


@dataclass(frozen=True)
class Entry:
    """A committed transaction, or a restore point."""

    time: str
    position: str
    """The end of its record."""
    transaction: int | None
    what: str
    deeds: tuple[str, ...]
    """The parts of `what`, unabridged."""
    undo: str
    """The command line that undoes the transaction, or shows the data as it was."""


@dataclass(frozen=True)
class TableEntry(Entry):
    """A transaction that changed the table of `--table`."""

    rows: Mapping[str, int]
    """For each of `inserted`, `updated` and `deleted`."""
    is_truncated: bool
    """Also if that is true only of a partition."""


@dataclass(frozen=True)
class Listing:
    """The entries, oldest first, and what the list lacks."""

    entries: tuple[Entry, ...]
    remarks: tuple[str, ...]


class _Located(Reply):
    lsn: Position


async def list_history(
    servers: Servers, command: Commands, since: Moment | None = None, until: Moment | None = None, limit: int = ENTRIES
) -> Listing:
    """Returns the newest entries after `since`, up to `until`. Raises: Unanswered if the first page server fails."""
    remarks: list[str] = []
    extent, after, through = await find_span(servers, since, until, remarks)
    horizon, newest = extent.horizon_lsn, extent.newest_lsn
    points, drops, *rows = await asyncio.gather(
        servers.notes(servers.first, Topic.RESTORE_POINTS, horizon, through if isinstance(until, int) else newest),
        servers.notes(servers.first, Topic.DROPS, after, through),
        # A transaction may have changed its rows long before its commit.
        *(_row_notes(servers, name, horizon, through, remarks) for name in servers.names),
    )
    if horizon < through <= points.complete_after:
        points = await servers.notes(servers.first, Topic.RESTORE_POINTS, horizon, through)
    # Behind these positions the list has all drops and restore points, and all large transactions.
    cut = max(after, points.complete_after, drops.complete_after)
    rows_cut = max(part.complete_after for part in rows)
    commits = await _commits(servers, [note for part in (drops, *rows) for note in part.notes], cut, through)
    entries: dict[int, Entry] = {}
    done = 0
    while done < min(len(commits), ENTRIES_MAX) and len(entries) < limit:
        some = commits[done : done + ENTRIES]
        described = await asyncio.gather(*(_entry(servers, command, end, notes, remarks) for end, notes in some))
        entries |= {end.lsn: entry for (end, _), entry in zip(some, described, strict=True) if entry.deeds}
        done += len(some)
    if done < len(commits):
        cut = commits[done][0].lsn
    is_cut = cut > after
    for point in points.notes:
        is_wanted = (since is None or _is_after(point, since)) and (until is None or not _is_after(point, until))
        if is_wanted and (point.lsn > cut if is_cut else point.lsn >= horizon):
            what = f"restore point {printable(point.name)}"
            entries[point.lsn] = Entry(
                time_text(point.time_us // 1000),
                written(point.lsn),
                None,
                what,
                (what,),
                command("psql", "--at", written(point.lsn)),
            )
    order = sorted(entries)
    if len(order) > limit:
        is_cut, cut = True, order[-limit - 1]
    if drops.chain_after > cut:
        remarks.append(
            f"nothing is listed up to position {written(drops.chain_after)}, because the page servers then ran a release "
            "without `history`. You can still restore or branch to that period, by time, LSN or --before"
        )
    if rows_cut > cut:
        remarks.append(
            "older large transactions may be missing from the list, and row counts may be too low: "
            f"to search further back, run: {command('history', '--until', written(rows_cut))}"
        )
    if is_cut:
        remarks.append(f"older entries are not shown: to see them, run: {command('history', '--until', written(cut))}")
    return Listing(tuple(entries[lsn] for lsn in order[-limit:]), tuple(dict.fromkeys(remarks)))


async def find_span(
    servers: Servers, since: Moment | None, until: Moment | None, remarks: list[str]
) -> tuple[Extent, int, int]:
    """Returns the history's extent, and the positions after and up to which commits are wanted. Raises: Unanswered."""
    extent = await servers.extent(servers.first)
    horizon, newest = extent.horizon_lsn, extent.newest_lsn
    after = horizon if since is None else await _position(servers, since)
    through = newest if until is None else min(newest, await _position(servers, until))
    if min(after, through) < horizon:
        begins = f"WAL position {written(horizon)}"
        if (known := servers.status.history) is not None and known.begins_ms:
            begins = f"{time_text(known.begins_ms)} ({begins})"
        remarks.append(f"the history does not reach as far back as you asked: it begins at {begins}")
    return extent, max(after, horizon), through


def summary(database: str, deeds: Sequence[str]) -> str:
    """Returns an entry's `what`."""
    more = [f"and {len(deeds) - _DEEDS_SHOWN:,} more"] if len(deeds) > _DEEDS_SHOWN else []
    return f"{database}: {'; '.join([*deeds[:_DEEDS_SHOWN], *more])}"


async def _position(servers: Servers, moment: Moment) -> int:
    """Returns 0 for a time before the history."""
    if not isinstance(moment, Time):
        return moment
    try:
        return (await servers.ask(servers.first, _Located, ask="position", time_us=moment.unix_us)).lsn
    except Unanswered as error:
        if error.word == "before_history":
            return 0
        raise


def _is_after(point: Note, moment: Moment) -> bool:
    return point.time_us > moment.unix_us if isinstance(moment, Time) else point.lsn > moment


async def _row_notes(servers: Servers, name: str, after: int, through: int, remarks: list[str]) -> Notes:
    try:
        extent = await servers.extent(name)
        if extent.behind:
            remarks.append(
                f"the newest entries may be missing: {name} has received WAL only up to {written(extent.newest_lsn)}"
            )
        found = await servers.notes(name, Topic.ROWS, after, min(through + _LATE_NOTES_BYTES, extent.newest_lsn))
        if after < through <= found.complete_after:
            # Later notes have filled the reply.
            remarks.append(
                "the newest large transactions may be missing from the list, or their row counts may be too low"
            )
            return await servers.notes(name, Topic.ROWS, after, through)
        return found
    except Unanswered as error:
        remarks.append(f"large transactions may be missing from the list, or their row counts may be too low: {error}")
        return Notes.model_construct(notes=(), complete_after=after)


async def _commits(servers: Servers, notes: Sequence[Note], after: int, through: int) -> list[tuple[End, list[Note]]]:
    """Returns the commits that may be worth an entry, newest first, each with the notes of its subtransactions."""
    ends = await servers.ends({note.xid: max(after, note.lsn) for note in notes if note.lsn <= through})
    commits = defaultdict[End, list[Note]](list)
    for note in notes:
        if (end := ends.get(note.xid)) is not None and end.committed and after < end.lsn <= through:
            commits[end].append(note)
    # Notes without rows are drops.
    notable = [each for each in commits.items() if sum(note.rows or LARGE_ROWS for note in each[1]) >= LARGE_ROWS]
    return sorted(notable, key=lambda each: -each[0].lsn)


async def _entry(servers: Servers, command: Commands, end: End, notes: Sequence[Note], remarks: list[str]) -> Entry:
    # A transaction works in one database, and in the shared catalogs, whose database is 0.
    oid = max(note.database for note in notes)
    notes = [note for note in notes if note.database]
    catalog, database, deeds = Catalog(servers, oid, end.lsn), f"database {oid} {UNKNOWN}", numbered_deeds(notes)
    if is_dropped := any(note.kind is Kind.DROPPED_DATABASE for note in notes):
        deeds = ["dropped the database"]
    try:
        if notes:
            database = await catalog.name(PG_DATABASE, oid)
            deeds = deeds if is_dropped else await named_deeds(catalog, notes)
    except Unanswered as error:
        remarks.append(f"some names cannot be read: {error}")
    return Entry(
        time_text(end.time_us // 1000),
        written(end.lsn),
        end.xid,
        summary(database, deeds),
        tuple(deeds),
        undo_command(command, end.xid, database, deeds),
    )
