"""Turns a transaction or a restore point into the position that a restore or a branch takes."""

from collections.abc import Awaitable, Callable

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.plan.cluster.left_moments import done
from lakebase_operator.platform.history.catalog import DATCONNLIMIT, OID, PG_DATABASE, Catalog, printable
from lakebase_operator.platform.history.servers import (
    RECORD_ALIGNMENT,
    End,
    Extent,
    Kind,
    Note,
    Servers,
    Topic,
    Unanswered,
    written,
)
from lakebase_operator.platform.point_in_time_parser import TypedMoment
from lakebase_operator.user_messages import CommandFailed, time_text

_XIDS = 1 << 32
_INVALID_DATABASE = (1 << 32) - 2
"""`DATCONNLIMIT_INVALID_DB`."""
_POINTS_SHOWN = 5


async def find_commit(servers: Servers, number: int) -> tuple[End, str]:
    """Returns a transaction's commit, and a sentence about it. number: with or without its epoch. Raises: CommandFailed."""
    extent, xid = await servers.extent(servers.first), number % _XIDS
    is_possible = number <= extent.max_full_xid and (number == xid or extent.max_full_xid - number < _XIDS)
    end = (await servers.ends({xid: 0})).get(xid) if is_possible else None
    if end is None:
        raise CommandFailed(
            f"the history has no commit of transaction {number}{_lag(extent)}: the transaction is older than the "
            "retained history, has not committed, or was discarded by a restore"
        )
    reuse = _reuse(servers, extent, end)
    if not end.committed:
        raise CommandFailed(f"transaction {number} was rolled back, so it has changed nothing{reuse}")
    which = (
        f"transaction {number}" if end.xid == xid else f"{number} is a subtransaction of transaction {end.xid}, which"
    )
    committed = f"{which} committed at {time_text(end.time_us // 1000)}{reuse}"
    if end.lsn - RECORD_ALIGNMENT < extent.horizon_lsn:
        raise CommandFailed(f"{committed}, but the moment before that commit is older than the retained history")
    return end, committed


async def before_transaction(servers: Servers, number: int) -> TypedMoment:
    """Returns the last position without the transaction's effects. Raises: CommandFailed."""
    end, committed = await find_commit(servers, number)
    extent = await servers.extent(servers.first)
    try:
        before_drop = await _before_dropped_database(servers, end, extent.horizon_lsn, committed)
    except Unanswered as error:
        # Notes need only the first shard, but older releases took none. So they are the second choice.
        drops = await servers.notes(servers.first, Topic.DROPS, extent.horizon_lsn, end.lsn)
        if any(note.kind is Kind.DROPPED_DATABASE and note.xid == end.xid for note in drops.notes):
            raise CommandFailed(
                f"{committed} and dropped a database, but the last moment at which that database was usable "
                f"cannot be determined now: {error}"
            ) from error
        before_drop = None
        committed += (
            "; could not check whether it was a DROP DATABASE, "
            f"in which case the database is already unusable at this moment ({error})"
        )
    return before_drop or TypedMoment(written(end.lsn - RECORD_ALIGNMENT), committed)


async def restore_point(servers: Servers, name: bytes) -> TypedMoment | None:
    """Returns the position of a restore point; None if the history has none. Raises: CommandFailed."""
    extent = await servers.extent(servers.first)
    found: list[Note] = []
    horizon, through = extent.horizon_lsn, extent.newest_lsn
    while True:
        part = await servers.notes(servers.first, Topic.RESTORE_POINTS, horizon, through)
        found += [point for point in part.notes if point.name == name and point.lsn >= horizon]
        if not horizon < part.complete_after < through:
            break
        through = part.complete_after
    found.sort(key=lambda point: -point.lsn)
    places = [f"{written(point.lsn)} of {time_text(point.time_us // 1000)}" for point in found[:_POINTS_SHOWN]]
    if len(found) > 1:
        raise CommandFailed(
            f"{len(found)} restore points are named {printable(name)}: specify one by its WAL position: {', '.join(places)}"
        )
    if not found and extent.behind:
        raise CommandFailed(f"there is no restore point {printable(name)}{_lag(extent)}")
    note = f"restore point {printable(name)} is at WAL position"
    return TypedMoment(written(found[0].lsn), f"{note} {places[0]}") if found else None


async def _before_dropped_database(servers: Servers, end: End, horizon: int, committed: str) -> TypedMoment | None:
    """Returns the last moment of the database that a transaction dropped; None if it dropped none. Raises: CommandFailed.

    `DROP DATABASE` marks the database as invalid and removes its files before it commits. The mark outlives an abort.
    """

    async def invalid(lsn: int) -> set[tuple[int, int]]:
        rows = await Catalog(servers, 0, lsn).versions(PG_DATABASE, DATCONNLIMIT, [_INVALID_DATABASE])
        return {(row.number(OID), row.xmax) for row in rows}

    async def deleters(lsn: int) -> set[int]:
        return {xmax for oid, xmax in await invalid(lsn) if oid == dropped}

    for name in servers.names:
        await servers.extent(name)
    dropped = next((oid for oid, xmax in await invalid(end.lsn) if xmax == end.xid), None)
    if dropped is None:
        return None
    marked = await _first_position(horizon, end.lsn, deleters, bool)
    instead = f"without the database, specify the WAL position {written(end.lsn - RECORD_ALIGNMENT)}"
    if marked - RECORD_ALIGNMENT < horizon:
        raise CommandFailed(
            f"{committed}, and the history no longer has a moment at which the database was usable: to go back {instead}"
        )
    deleted = await _first_position(marked, end.lsn, deleters, lambda xids: end.xid in xids)
    is_repeated = bool(await deleters(deleted - 1) - await deleters(marked))
    cause = "an earlier, interrupted DROP DATABASE" if is_repeated else "DROP DATABASE"
    return TypedMoment(
        written(marked - RECORD_ALIGNMENT),
        f"{committed}, but {cause} made the database unusable at {written(marked)}, so the moment before that is used, and later "
        f"commits in all databases are left out; to keep those commits {instead}",
    )


async def _first_position(
    low: int, high: int, read: Callable[[int], Awaitable[set[int]]], holds: Callable[[set[int]], bool]
) -> int:
    """Returns the position from which on a condition holds. It must hold at `high`."""
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if holds(await read(middle)) else (middle + 1, high)
    return high


def _reuse(servers: Servers, extent: Extent, end: End) -> str:
    """Returns a warning if a restore or its undo has left a state that may have given the same ID to another transaction."""
    for record in done(servers.status.restores):
        if record.lost_after_lsn and extent.horizon_lsn <= parse_lsn(record.lost_after_lsn) < end.lsn:
            return (
                f" (if you noted this ID before the {record.word} of {time_text(record.finished_ms)}, "
                f"it may have belonged to another transaction, which that {record.word} discarded)"
            )
    return ""


def _lag(extent: Extent) -> str:
    return (
        f" up to {written(extent.newest_lsn)} (the page server has not received later WAL yet)" if extent.behind else ""
    )
