"""Makes the list of `history --table`: every committed transaction that changed one table, from the WAL.

The WAL is read backwards, so a transaction's commit comes before its rows, and the search can end when the list is full.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from lakebase_operator.api.point_in_time import Moment
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.history_key import RowKey, read_key
from lakebase_operator.cli.verbs.past_wal import Commit, PastWal, Stretch, Unreadable, Write
from lakebase_operator.cli.verbs.undo.sessions import connect
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.catalog import ATTRELID, PG_ATTRIBUTE, PG_DATABASE, Catalog, printable
from lakebase_operator.platform.history.listing import Listing, TableEntry, find_span, summary
from lakebase_operator.platform.history.servers import End, Servers, Unanswered, written
from lakebase_operator.platform.history.table_files import Parts, changed_parts, read_parts
from lakebase_operator.platform.history.undo_command import undo_command
from lakebase_operator.postgres.psql import literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed, time_text

_KINDS = ("inserted", "updated", "deleted")
_LOOKUPS_MAX = 500
"""So many blocks are searched for a key at a time."""


@dataclass(frozen=True)
class FoundTable:
    """A table that exists now, and which of its transactions are wanted. Those that replaced or removed a file always are."""

    database: int
    oid: int
    key: RowKey | None
    rows_min: int


@dataclass(frozen=True)
class _Layout:
    """The table while a transaction ran."""

    name: str
    files: Mapping[int, int]
    """The OID of each file's table or partition."""
    filled_files: frozenset[int] = frozenset()
    """The new files of a rewrite, whose insertions are no new rows."""


@dataclass(slots=True)
class _Transaction:
    commit: Commit
    layout: _Layout
    deeds: tuple[str, ...] = ()
    rows: Counter[str] = field(default_factory=Counter[str])
    has_key: bool = False
    is_found: bool = False


def find_table(shell: PrimaryShell, database: str, name: str, key: Sequence[str], rows_min: int) -> FoundTable:
    """name: as in SQL; without a schema, in `public`. key: as `--key` takes it. Raises: CommandFailed."""
    with connect(shell, database, "--table") as session:
        found = session.run(f"""
            SELECT d.oid, c.oid
            FROM pg_database d, pg_class c, (SELECT {literal(name)}::text) AS given (typed)
            WHERE datname = current_database() AND relkind IN ('r', 'p') AND relpersistence <> 't' AND c.oid >= 16384
              AND c.oid = to_regclass(CASE cardinality(parse_ident(typed)) WHEN 1 THEN 'public.' || typed ELSE typed END)
        """)
        if not found:
            raise CommandFailed(
                f"--table: the database {printable(database.encode())} has no table {printable(name.encode())}: "
                "write it as SCHEMA.TABLE, or add --database. Without --table, `history` lists dropped tables"
            )
        database_oid, oid = found[0].split("|")
        values = read_key(session, int(oid), key) if key else None
    return FoundTable(int(database_oid), int(oid), values, rows_min)


async def list_table_history(
    servers: Servers,
    command: Commands,
    person: Person,
    wal: PastWal,
    table: FoundTable,
    since: Moment | None,
    until: Moment | None,
    limit: int,
) -> Listing:
    """Returns the newest entries after `since`, up to `until`. Raises: Unanswered."""
    remarks: list[str] = []
    extent, after, through = await find_span(servers, since, until, remarks)
    if extent.behind and through == extent.newest_lsn:
        remarks.append(
            f"the newest entries may be missing: {servers.first} has received WAL only up to {written(through)}"
        )
    if through <= after:
        return Listing((), tuple(remarks))
    await asyncio.gather(*map(servers.extent, servers.names))
    catalog = Catalog(servers, table.database, through)
    if not (parts := await read_parts(catalog, table.oid, catalog.after)):
        return Listing((), (*remarks, "the table that now has this name did not exist yet in the requested period"))
    database = await catalog.name(PG_DATABASE, table.database)
    search = _Search(servers, table, parts, after, limit, remarks)
    reached, why = through, "the WAL begins at that position, where a branch, a restore or an upgrade started"
    try:
        for stretch in wal.backwards(through, table.database, detail="items" if table.key else "files"):
            await search.take(stretch)
            reached = stretch.begin
            if reached <= search.after and not search.unfinished:
                break
            person.progress(f"searching the WAL: {(through - reached) >> 20:,} of {(through - after) >> 20:,} MiB")
            # Ctrl-C takes effect only here.
            await asyncio.sleep(0)
    except Unreadable as error:
        why = f"the WAL cannot be read: {error}"
    if reached > search.after or search.unfinished:
        remarks.append(f"changes before position {written(reached)} are neither listed nor counted: {why}")
    shown = search.found[:limit]
    if len(search.found) > limit:
        remarks.append(
            f"older entries are not shown: to see them, run the same command with --until {written(shown[-1].commit.lsn)}"
        )
    ends = await servers.ends({each.commit.xid: each.commit.lsn for each in shown})
    entries = (_entry(command, database, each, end) for each in reversed(shown) if (end := _own_end(ends, each.commit)))
    if lost := [str(each.commit.xid) for each in shown if _own_end(ends, each.commit) is None]:
        remarks.append(f"these transactions changed the table, but the history lacks their commits: {', '.join(lost)}")
    return Listing(tuple(entries), tuple(dict.fromkeys(remarks)))


class _Search:
    """Joins commits with the rows that their transactions have changed."""

    def __init__(
        self, servers: Servers, table: FoundTable, parts: Parts, after: int, limit: int, remarks: list[str]
    ) -> None:
        self._servers, self._table, self._limit, self._remarks = servers, table, limit, remarks
        self._set_parts(parts)
        self.after = after
        """Only commits that end behind this position are still wanted."""
        self.found: list[_Transaction] = []
        """The newest first, and one more than the limit if there are so many."""
        self.unfinished: dict[int, _Transaction] = {}
        """The transactions that may have earlier records, also by the IDs of their subtransactions."""

    async def take(self, stretch: Stretch) -> None:
        """Adds the stretch just before the last one."""
        for commit in reversed(stretch.commits):
            if commit.lsn + commit.size <= self.after or len(self.found) > self._limit:
                break
            transaction = _Transaction(commit, self._layout)
            if not self._parts.keys().isdisjoint(commit.altered) and not await self._step_over(transaction):
                break
            self.unfinished |= dict.fromkeys((commit.xid, *commit.subtransactions), transaction)
            if transaction.deeds:
                transaction.is_found = True
                self.found.append(transaction)
        writes: list[tuple[_Transaction, Write]] = []
        for write in stretch.writes:
            if (each := self.unfinished.get(write.xid)) is None or write.file not in each.layout.files:
                continue
            if not (write.kind == "inserted" and write.file in each.layout.filled_files):
                each.rows[write.kind] += write.rows
                writes.append((each, write))
        if self._table.key:
            await self._look_for(self._table.key, writes)
        for each, _ in writes:
            is_wanted = each.rows.total() >= self._table.rows_min and (each.has_key or not self._table.key)
            if is_wanted and not each.is_found:
                each.is_found = True
                self.found.append(each)
        self.found.sort(key=lambda each: -each.commit.lsn)
        if len(self.found) > self._limit:
            del self.found[self._limit + 1 :]
            self.after = max(self.after, self.found[-1].commit.lsn)
        self.unfinished = {
            xid: each
            for xid, each in self.unfinished.items()
            if each.commit.lsn + each.commit.size > self.after and not stretch.has_start_of(each.commit.xid)
        }

    async def _look_for(self, key: RowKey, writes: Sequence[tuple[_Transaction, Write]]) -> None:
        """Marks the transactions that have written a row with the key."""

        async def look(each: _Transaction, write: Write) -> None:
            if not each.has_key and (table := each.layout.files[write.file]) in key.layouts:
                is_among = await key.is_among(self._servers, self._table.database, table, write, each.commit.lsn)
                each.has_key |= is_among

        for at in range(0, len(writes), _LOOKUPS_MAX):
            await asyncio.gather(*(look(*it) for it in writes[at : at + _LOOKUPS_MAX]))
            self._servers.forget("tuples")

    async def _step_over(self, transaction: _Transaction) -> bool:
        """Notes what a transaction's DDL did, and goes to the table as it was before. Returns False if that is unknown."""
        commit, table, later = transaction.commit, self._table, self._parts
        try:
            if (end := _own_end(await self._servers.ends({commit.xid: commit.lsn}), commit)) is None:
                raise Unanswered(f"the history has no commit of transaction {commit.xid}")
            catalog = Catalog(self._servers, table.database, end.lsn)
            earlier = await read_parts(catalog, table.oid, catalog.before)
            verbs = await changed_parts(catalog, table.oid, earlier, later)
            rewritten = [oid for oid, verb in verbs.items() if verb == "rewrote"]
            if (
                table.key
                and rewritten
                and await catalog.written(await catalog.versions(PG_ATTRIBUTE, ATTRELID, rewritten))
            ):
                raise Unanswered(
                    f"transaction {commit.xid} altered the table's columns, so --key cannot find older rows"
                )
        except Unanswered as error:
            self.after = commit.lsn + commit.size
            self._remarks.append(f"commits before position {written(self.after)} are not listed: {error}")
            return False
        names = {
            oid: f"chunks of {self._layout.name}" if part.is_chunk and oid != table.oid else part.name
            for oid, part in {**earlier, **later}.items()
        }
        transaction.deeds = tuple(sorted({f"{verb} {names[oid]}" for oid, verb in verbs.items()}))
        files = {**self._layout.files, **{part.file: oid for oid, part in earlier.items()}}
        filled = frozenset(later[oid].file for oid in rewritten)
        transaction.layout = _Layout(self._layout.name, files, filled)
        if earlier:
            self._set_parts(earlier)
        else:
            self.after = commit.lsn
        return True

    def _set_parts(self, parts: Parts) -> None:
        self._parts = parts
        self._layout = _Layout(parts[self._table.oid].name, {part.file: oid for oid, part in parts.items()})
        unlogged = (part.name for part in parts.values() if not part.is_logged)
        self._remarks += (f"rows of {name} are not counted while it is unlogged or foreign" for name in unlogged)
        if key := self._table.key:
            gone = (part.name for oid, part in parts.items() if oid not in key.layouts)
            self._remarks += (f"--key does not search {name}, which is no longer a part of the table" for name in gone)


def _own_end(ends: Mapping[int, End], commit: Commit) -> End | None:
    """Returns None if the page server lacks the commit, as when it has left the history meanwhile."""
    end = ends.get(commit.xid)
    return end if end is not None and end.committed and end.xid == commit.xid else None


def _entry(command: Commands, database: str, transaction: _Transaction, end: End) -> TableEntry:
    rows, name = {kind: transaction.rows[kind] for kind in _KINDS}, transaction.layout.name
    counts = (f"{count:,} row{'s' * (count != 1)} {kind} in {name}" for kind, count in rows.items() if count > 0)
    deeds = (*transaction.deeds, *counts)
    return TableEntry(
        time_text(end.time_us // 1000),
        written(end.lsn),
        end.xid,
        summary(database, deeds),
        deeds,
        undo_command(command, end.xid, database, deeds),
        rows,
        any(deed.startswith("truncated ") for deed in transaction.deeds),
    )
