"""The command `history` on both platforms, and the options of `restore` and `branch` that name one of its entries."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import cast

from lakebase_operator.api.point_in_time import Moment, Time, parse_moment
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.plan.cluster.left_moments import why_time_is_left
from lakebase_operator.platform.history.listing import Entry, Listing, TableEntry, list_history
from lakebase_operator.platform.history.servers import Connect, Servers
from lakebase_operator.platform.history.transaction_text import LARGE_ROWS
from lakebase_operator.platform.history.xid_and_restore_point import before_transaction, restore_point
from lakebase_operator.user_messages import CommandFailed


@dataclass(frozen=True)
class Wanted:
    """The options of `history`, as they were typed."""

    first: str | None
    last: str | None
    limit: int
    table: str | None = None
    database: str | None = None
    key: Sequence[str] = ()
    rows_min: int | None = None


def history(
    target: Target,
    person: Person,
    *,
    first: str | None,
    last: str | None,
    limit: int,
    as_json: bool,
    table: str | None = None,
    database: str | None = None,
    key: Sequence[str] = (),
    rows_min: int | None = None,
) -> None:
    """Prints the list. Raises: CommandFailed."""
    listing = read_history(target, person, Wanted(first, last, limit, table, database, key, rows_min))
    nothing = f"found no drop, truncation, restore point or transaction of {LARGE_ROWS:,} rows or more"
    if table is not None:
        nothing = f"found no {'such ' * bool(key or rows_min)}transaction that changed the table"
    if as_json:
        person.tell_json({"entries": list(map(_for_json, listing.entries)), "remarks": listing.remarks})
        return
    rows = [(entry.time, entry.transaction or "-", f"{entry.what}  # {entry.undo}") for entry in listing.entries]
    lines = [f"{time:23}  {xid:<11}  {what}" for time, xid, what in [("time", "transaction", "what"), *rows]]
    person.tell("\n".join(lines) if rows else nothing)
    if table is None:
        person.remark("small transactions are not listed: to see all that changed a table, add --table TABLE")
    for remark in listing.remarks:
        person.remark(remark)


def read_history(target: Target, person: Person, wanted: Wanted) -> Listing:
    """Returns the list. Raises: CommandFailed."""
    for option, typed in (("--database", wanted.database), ("--key", wanted.key), ("--min-rows", wanted.rows_min)):
        if typed and wanted.table is None:
            raise CommandFailed(f"{option} can be used only together with --table")
    target.check_running()
    since, until = _bound(person, "--since", wanted.first), _bound(person, "--until", wanted.last)
    if isinstance(until, Time) and until.unix_us % 1_000_000 == 0:
        # The list shows whole seconds, and a time copied from an entry must include that entry.
        until = Time(until.unix_us + 999_999)
    if isinstance(since, Time) and since.unix_ms > (until.unix_ms if isinstance(until, Time) else person.now_ms()):
        where = "later than --until" if isinstance(until, Time) else "in the future"
        raise CommandFailed(f"--since: {wanted.first!r} is {where}: check the time and its zone")
    if wanted.table is None:
        return search(
            target.page_servers, lambda servers: list_history(servers, target.command, since, until, wanted.limit)
        )
    return _list_table(target, person, wanted.table, wanted, since, until)


def find_target(connect: Connect, person: Person, option: str, typed: str | int) -> str:
    """Like `Person.moment`, but also for a restore point, and for the transaction of `--before`. Raises: CommandFailed."""
    if isinstance(typed, int):
        found = search(connect, lambda servers: before_transaction(servers, typed))
    else:
        try:
            return person.moment(option, typed)
        except CommandFailed as no_time:
            try:
                found = search(connect, lambda servers: restore_point(servers, os.fsencode(typed)))
            except CommandFailed as error:
                raise CommandFailed(
                    f"{no_time}\nThe search for a restore point of that name also failed: {error}"
                ) from error
            if found is None:
                advice = (
                    f"for a transaction, write --before {typed}"
                    if typed.isdigit()
                    else "`history` lists the restore points"
                )
                raise CommandFailed(f"{no_time}\nThe history has no restore point of that name: {advice}") from None
    person.remark(found.note)
    return found.text


def refuse_left_time(status: ClusterStatus, moment: str) -> None:
    """For an export, which the planner does not see. Raises: CommandFailed if a restore has left the time."""
    time = parse_moment(moment)
    if not isinstance(time, Time):
        return
    if status.lacks_restores:
        raise CommandFailed(
            "--at: the lakebase's record of earlier restores was lost, and is unknown until a primary has started. "
            "A time could therefore refer to data that a restore replaced: specify an LSN instead"
        )
    if why := why_time_is_left(status, time.unix_ms):
        raise CommandFailed(f"--at: {why}")


def search[Found](connect: Connect, ask: Callable[[Servers], Awaitable[Found]]) -> Found:
    """Returns what `ask` finds on the page servers. Raises: CommandFailed."""
    connection = connect()

    async def connected() -> Found:
        async with connection as servers:
            return await ask(servers)

    return asyncio.run(connected())


def _list_table(
    target: Target, person: Person, table: str, wanted: Wanted, since: Moment | None, until: Moment | None
) -> Listing:
    # These import psycopg, which would slow the start of `branch` and `restore`.
    from lakebase_operator.cli.verbs.past_wal import PastWal
    from lakebase_operator.cli.verbs.table_history import find_table, list_table_history
    from lakebase_operator.cli.verbs.undo.sessions import application_database

    with target.primary_shell() as shell:
        database = wanted.database or application_database(target)
        found = find_table(shell, database, table, wanted.key, wanted.rows_min or 1)
        with PastWal(shell) as wal:
            return search(
                target.page_servers,
                lambda servers: list_table_history(
                    servers, target.command, person, wal, found, since, until, wanted.limit
                ),
            )


def _for_json(entry: Entry) -> dict[str, object]:
    where = {"atMs": cast("Time", parse_moment(entry.time)).unix_ms, "lsn": entry.position}
    shown = {**where, "transaction": entry.transaction, "what": entry.what, "deeds": entry.deeds, "undo": entry.undo}
    return {**shown, **entry.rows, "truncated": entry.is_truncated} if isinstance(entry, TableEntry) else {**shown}


def _bound(person: Person, option: str, typed: str | None) -> Moment | None:
    if typed is None:
        return None
    text = person.moment(option, typed)
    return parse_moment(text) if text else Time(person.now_ms() * 1000)
