"""The rounds of the mirror: which tables are compared in which snapshot, and what happens when one of them fails.

A round first looks which tables have changed. Then it locks those, takes one snapshot for them all, and compares their changed
blocks (`mirrored_table.py`). Knows nothing about threads or ports.
"""

import io
import logging
import math
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache

import psycopg
from adbc_driver_manager import Error as SourceError
from pyiceberg.exceptions import CommitFailedException

from lakebase_lakehouse.catalogs import CatalogFailed, Key
from lakebase_lakehouse.changes import Changes, Cursor, WalGone
from lakebase_lakehouse.checked_files import PROGRESS, Progress
from lakebase_lakehouse.erasure import ErasureSchedule
from lakebase_lakehouse.left_out_notes import LeftOutNotes
from lakebase_lakehouse.mirrored_table import Lake, MirroredTable
from lakebase_lakehouse.postgres_tables import Listing, SourceTable, read_tables
from lakebase_lakehouse.source import ReadFailed, Source, TableProblem, is_lock_timeout, session_of, words_of
from lakebase_lakehouse.store import StoreFailed
from lakebase_lakehouse.verification import Checksum, checksum_of_select
from lakebase_operator.api.lakehouse import INSPECTION_DATABASE, Selection, TableReport, TableState, Verdict, label

_log = logging.getLogger("lakebase.lakehouse")

_LOCKS_MAX = 500
"""More tables and partitions are shared among several snapshots, because the replica's table of locks is limited."""
_RETRY_SECONDS_MAX = 60.0
_REFUSED_SECONDS = 600.0
"""A writer that was replaced tries again after this time. By then the operator has removed one of the two."""
_LOCKED = "a transaction has locked it exclusively"
_OLDER_TRANSACTION = (
    "transaction {0} began before the mirror did, and has to end first. It may be in any database: on the primary, "
    "`SELECT datname, pid FROM pg_stat_activity WHERE backend_xid = '{0}'` finds it, or else pg_prepared_xacts"
)
_LOCKED_SECONDS = 10.0
"""The pause after a lock was waited for in vain, which has held up the other tables."""
_SWEEPS_PER_PERIOD = 4


class ReplicaFailed(Exception):
    """The round has ended, because the replica cannot be used. The next round connects again."""


@dataclass(eq=False)
class _Table:
    """What the rounds know of one table. Times are monotonic."""

    source: SourceTable
    current_at: float
    """The lake has all commits from before this time."""
    mirrored: MirroredTable | None = None
    follows: bool = False
    """Whether it gets all changes of the present listing."""
    reached: Cursor | None = None
    """The last cursor at which the lake had all changes."""
    position: int = 0
    """The lake has all commits up to here."""
    wait: str = ""
    problem: str = ""
    needs_user: bool = False
    """Whether the problem lasts until the user changes something."""
    failures: int = 0
    stopped_at: int = 0
    """The replica had all commits up to here when the problem was last met."""
    retry_at: float = 0.0
    sweep_at: float = 0.0
    locations: tuple[str, str] = ("", "")
    """The table's directory and its metadata, as last seen."""


@dataclass
class _Replica:
    """The two sessions on the replica."""

    changes: Changes
    source: Source
    current_at: float = -math.inf
    visible: int = 0
    """The last snapshot has all commits from before that time, and up to this position."""


class Mirror:
    """The tables of one database."""

    def __init__(self, lake: Lake, where: str, branch: str, database: str, selection: Selection) -> None:
        """where: libpq's connection string of the replica, without a database.

        branch: the UUID of the lakebase's present state, which the replica must have as its `cluster_name`.
        """
        self._lake, self._where, self._branch, self._database, self._selection = (
            lake,
            where,
            branch,
            database,
            selection,
        )
        self._origin = ""
        self.listed = 0
        """The tables that were created up to this position are known."""
        self._replica: _Replica | None = None
        self._tables: dict[Key, _Table] = {}
        self._missing: list[str] = []
        self.unnamed_views: tuple[str, ...] = ()
        self._began_at, self._listed_at = time.monotonic(), -math.inf
        """All tables that were created before this time are known."""
        self._progress: Progress | None = None
        """By the ID of a table's snapshot: a later cursor at which that snapshot was still current."""
        self._left_out = LeftOutNotes(lake.store, lake.lakebase)
        self._erasure = ErasureSchedule(lake.store, lake.lakebase, lake.limits.erase_ms)
        self._verdicts: dict[Key, Verdict] | None = None

    @property
    def unsaved_left_out(self) -> str:
        """As in `MirrorReport`. Other threads may read this."""
        return self._left_out.unsaved

    @property
    def erase_ms(self) -> int | None:
        """As in `MirrorReport`. Other threads may read this."""
        return self._erasure.next_ms

    def close(self) -> None:
        """Closes the sessions. Tables keep their work."""
        if self._replica is not None:
            self._replica.changes.close()
            self._replica.source.close()
        self._replica = None
        for table in self._tables.values():
            table.follows = False

    def run_round(self) -> bool:
        """Returns whether work is left that the next round should take up at once. Raises: ReplicaFailed, StoreFailed."""
        try:
            replica = self._replica = self._replica or self._connect()
            has_more = False
            for batch in _batches(self._find_due(replica)):
                has_more |= self._compare(replica, batch)
        except StoreFailed:
            # Replay must not wait for the open transaction.
            self.close()
            raise
        except (psycopg.Error, SourceError, LookupError, WalGone) as error:
            self.close()
            raise ReplicaFailed(words_of(error)) from error
        self._keep_up()
        has_more |= self._erase()
        self._save_progress()
        return has_more

    def retry_now(self) -> None:
        """Has the next round try the tables that have stopped, and look whether the others are still in the lake."""
        for table in self._tables.values():
            table.retry_at = table.sweep_at = 0.0

    def reports_at(self, position: int) -> list[TableReport] | None:
        """Returns the tables if each has all commits up to a position, or has stopped in spite of them.

        One of these commits may repair a table that had stopped before, so the next round tries that again. Other threads may
        call this.
        """
        if self.listed < position:
            return None
        untried = [it for it in list(self._tables.values()) if it.problem and it.stopped_at < position]
        for table in untried:
            table.retry_at = 0.0
        tables = self.reports()
        is_done = all(it.state is TableState.STOPPED or (it.position or 0) >= position for it in tables)
        return tables if is_done and not untried else None

    def verify(self) -> list[Verdict]:
        """Makes a round that also compares all values of both sides. A table that differs is copied again."""
        self._verdicts = verdicts = dict[Key, Verdict]()
        self.retry_now()
        try:
            # A table that fails ends its snapshot, and so puts off those behind it.
            while self.run_round() and self._awaits_verdict(verdicts):
                pass
        finally:
            self._verdicts = None
        reasons = {it.table: it.problem or f"it is {it.state}" for it in self.reports()}
        found = {it.table: it for it in verdicts.values()}
        return [found.get(name) or Verdict(name, problem=f"not compared: {why}") for name, why in reasons.items()]

    def reports(self) -> list[TableReport]:
        """Returns the state of each table. Other threads may call this."""
        absent = [
            TableReport(it, TableState.STOPPED, problem="there is no such table or column") for it in self._missing
        ]
        return sorted([*map(_report, list(self._tables.values())), *absent], key=lambda report: report.table)

    def _awaits_verdict(self, verdicts: dict[Key, Verdict]) -> bool:
        left = (it for key, it in self._tables.items() if key not in verdicts)
        return any(_report(it).state is TableState.CURRENT for it in left)

    def _connect(self) -> _Replica:
        changes = Changes(session_of(self._where, INSPECTION_DATABASE), self._database)
        try:
            if changes.server_name != self._branch:
                raise LookupError("it has the state from before a restore, and is yet to be restarted")
            source = self._open_source(changes)
        except BaseException:
            changes.close()
            raise
        if (origin := f"{self._branch}/{changes.database_id}") != self._origin:
            self._origin = origin
            for table in self._tables.values():
                _unload(table)
        return _Replica(changes, source)

    def _open_source(self, changes: Changes) -> Source:
        source = Source(session_of(self._where, self._database))
        if source.ask("SELECT oid::int8 FROM pg_database WHERE datname = current_database()") != [
            (changes.database_id,)
        ]:
            source.close()
            raise LookupError(f"the database {self._database} has just been replaced")
        return source

    def _advance(self, replica: _Replica) -> None:
        """Takes the transaction's snapshot, and tells the tables what has changed up to it."""
        asked_at, replica.visible = time.monotonic(), replica.changes.replayed()
        snapshot = replica.source.snapshot()
        if snapshot.database != self._database:
            raise LookupError(f"the database {self._database} was renamed")
        replica.current_at = max(replica.current_at, asked_at - snapshot.age_seconds)
        blocks = replica.changes.advance(snapshot.xmin)
        for table in self._tables.values():
            if table.mirrored is not None and table.follows:
                table.mirrored.mark(blocks)
                table.mirrored.cursor = replica.changes.cursor

    def _list(self, replica: _Replica) -> Listing:
        """Reads the tables, and notes which columns are left out before any row is read."""
        source, has_rules = replica.source, self._selection.leaves_out_columns
        remembered = self._left_out.read(replica.changes) if has_rules else {}
        listing = read_tables(source.ask, self._selection, remembered, source.money_digits)
        if has_rules:
            self._left_out.write(listing.left_out.remembered)
        return listing

    def _find_due(self, replica: _Replica) -> list[_Table]:
        replica.source.begin()
        self._advance(replica)
        listing = self._list(replica)
        found, self._missing, self.unnamed_views = listing.tables, listing.missing, listing.unnamed_views
        replica.source.end()
        before, since = dict(self._tables), max(self._listed_at, self._began_at)
        self._tables = {it.key: before.pop(it.key, None) or _Table(it, since) for it in found}
        self._listed_at, self.listed = replica.current_at, replica.visible
        for gone in before.values():
            _unload(gone)
        due: list[_Table] = []
        catch_up = cache(replica.changes.catch_up)
        for source in found:
            table = self._tables[source.key]
            table.source = source
            if time.monotonic() < table.retry_at:
                continue
            table.wait = ""
            with self._guarded(table):
                if source.refusal:
                    raise TableProblem(source.refusal)
                table.mirrored = table.mirrored or self._load(source.key)
                _check_new_columns(listing, source, table.mirrored)
                cursor = table.mirrored.cursor
                if not table.follows and cursor is not None and replica.changes.cursor.position < cursor.position:
                    table.wait = "the replica has not come as far as the lake yet"
                elif not table.follows and (blocks := cursor and catch_up(cursor)) is not None:
                    table.mirrored.mark(blocks)
                elif not table.follows and (xid := replica.changes.older_xid) is not None:
                    table.wait = _OLDER_TRANSACTION.format(xid & 0xFFFF_FFFF)
                elif not table.follows:
                    table.mirrored.mark_all()
                if table.wait:
                    continue
                table.follows, table.mirrored.cursor = True, replica.changes.cursor
                if table.mirrored.is_due(source) or (self._verdicts is not None and source.key not in self._verdicts):
                    self._erasure.note_write(source.key)
                    self._claim(source, table.mirrored)
                    due.append(table)
                else:
                    _note_current(table, replica)
        return sorted(due, key=lambda it: (it.mirrored.is_copying, it.mirrored.backlog) if it.mirrored else ())

    def _claim(self, table: SourceTable, mirrored: MirroredTable) -> None:
        """Building the index may find damage, which would be repaired before `verify` compares the table."""
        if not mirrored.is_writer:
            mirrored.claim(table)
            if mirrored.damage and self._verdicts is not None:
                self._verdicts[table.key] = _verdict(table, mirrored)

    def _compare(self, replica: _Replica, due: Sequence[_Table]) -> bool:
        source, has_more, is_broken = replica.source, False, False
        source.begin()
        locked = [table for table in due if source.try_lock(table.source)]
        self._advance(replica)
        listing = self._list(replica)
        present = {it.key: it for it in listing.tables}
        deadline = time.monotonic() + self._lake.limits.pass_seconds
        done: list[tuple[_Table, MirroredTable, Checksum | None]] = []
        for table in due:
            now, mirrored = present.get(table.source.key), table.mirrored
            assert mirrored is not None, "a table that is due is loaded"
            if table not in locked:
                table.wait = _LOCKED
            elif now is None or now.refusal or now.relations != table.source.relations:
                has_more = True
            else:
                table.problem = ""
                with self._guarded(table), source.apart():
                    _check_new_columns(listing, now, mirrored)
                    is_done = mirrored.compare(source, now, deadline)
                    is_asked = is_done and self._verdicts is not None and now.key not in self._verdicts
                    expected = checksum_of_select(source, now, self._selection.exclude) if is_asked else None
                    if not source.is_unchanged(now):
                        # Rows of another table, or of a later refresh, may have been read.
                        _unload(table)
                    elif is_done:
                        done.append((table, mirrored, expected))
                if not table.problem and not table.wait:
                    has_more |= not done or done[-1][0] is not table
                else:
                    has_more |= table is not due[-1]
                    # The transaction is aborted, or in the middle of a result.
                    is_broken = True
                    break
        if not is_broken:
            source.end()
        for table, mirrored, expected in done:
            with self._guarded(table):
                mirrored.publish(replica.changes.cursor)
                _note_current(table, replica)
                if expected is not None:
                    self._judge(table.source, mirrored, expected)
        if is_broken:
            source.close()
            replica.source = self._open_source(replica.changes)
        return has_more

    def _judge(self, table: SourceTable, mirrored: MirroredTable, expected: Checksum) -> None:
        assert self._verdicts is not None, "only `verify` asks for checksums"
        try:
            found = mirrored.checksum_of_lake()
        except (OSError, ValueError) as error:
            mirrored.copy_again(error)
        else:
            if found != expected:
                mirrored.copy_again(
                    "values differ" if found.rows == expected.rows else f"the lake has {found.rows} rows"
                )
        self._verdicts[table.key] = _verdict(table, mirrored, expected.rows)

    def _keep_up(self) -> None:
        """Merges files, and removes old ones."""
        deadline = time.monotonic() + self._lake.limits.pass_seconds
        for table in self._tables.values():
            if (mirrored := table.mirrored) is None or table.problem:
                continue
            with self._guarded(table):
                if mirrored.has_upkeep and not mirrored.has_uncommitted:
                    mirrored.tidy(deadline)
                if time.monotonic() >= table.sweep_at:
                    if not mirrored.iceberg.refresh():
                        if mirrored.is_writer and self._lake.load(table.source.key).loaded is not None:
                            raise CommitFailedException
                        _unload(table)
                        continue
                    mirrored.iceberg.sweep()
                    table.sweep_at = time.monotonic() + self._lake.keep_ms / 1000 / _SWEEPS_PER_PERIOD
                _note_location(table)

    def _erase(self) -> bool:
        """Erases deleted values, also in tables that have stopped or are no longer mirrored. Returns whether the time ran out."""
        deadline = time.monotonic() + self._lake.limits.pass_seconds
        for key in self._erasure.due(self._tables):
            table = self._tables.get(key)
            is_stopped = table is not None and bool(table.problem) and table.needs_user
            if table is not None and not is_stopped and (table.mirrored is None or table.mirrored.has_open_work):
                continue
            self._erasure.postpone(key)
            if table is not None and table.mirrored is not None and not is_stopped:
                with self._guarded(table):
                    self._erasure.plan(key, table.mirrored.erase(deadline))
                    _note_location(table)
            else:
                self._erase_unmirrored(key, table, deadline)
            if time.monotonic() >= deadline:
                return True
        return False

    def _erase_unmirrored(self, key: Key, stopped: _Table | None, deadline: float) -> None:
        """A stopped table loses its uncommitted work, which has rows too. It keeps its problem."""
        if stopped is not None:
            _unload(stopped)
        try:
            self._erasure.plan(key, MirroredTable(self._lake, key, self._origin).erase(deadline))
        except TableProblem:
            # The table is not this lakebase's.
            self._erasure.plan(key, None)
        except Exception as error:  # noqa: BLE001  # Catalogs raise errors of many libraries.
            _log.warning("deleted values of %s are not erased yet: %s", label(*key), error)

    @property
    def _progress_location(self) -> str:
        return f"{self._lake.store.url}/_lakebase/{self._lake.lakebase}.json"

    def _load(self, key: Key) -> MirroredTable:
        if self._progress is None:
            try:
                self._progress = PROGRESS.decode(self._lake.store.get(self._progress_location))
            except FileNotFoundError:
                self._progress = {}
            except ValueError:
                # The file only saves work: each table's snapshot has a cursor, too.
                _log.warning("%s is damaged: the tables are compared again", self._progress_location)
                self._progress = {}
        mirrored = MirroredTable(self._lake, key, self._origin)
        if mirrored.cursor is not None and mirrored.iceberg.snapshot is not None:
            mirrored.cursor = self._progress.get(mirrored.iceberg.snapshot.snapshot_id, mirrored.cursor)
        return mirrored

    def _save_progress(self) -> None:
        """A table without changes gets no commit. Without this note, the next process would have to compare all its blocks."""
        progress: Progress = {}
        for table in self._tables.values():
            snapshot = table.mirrored and table.mirrored.iceberg.snapshot
            if snapshot and (cursor := table.reached or (self._progress or {}).get(snapshot.snapshot_id)):
                progress[snapshot.snapshot_id] = cursor
        if self._progress is not None and progress != self._progress:
            try:
                self._lake.store.put(self._progress_location, io.BytesIO(PROGRESS.encode(progress)))
                self._progress = progress
            except StoreFailed as error:
                _log.warning("the progress of the tables is not saved: %s", error)

    @contextmanager
    def _guarded(self, table: _Table) -> Generator[None]:
        """Turns an error into the table's problem, unless the replica's WAL cannot be read."""
        pause_seconds, needs_user = min(2.0**table.failures, _RETRY_SECONDS_MAX), False
        try:
            yield
            return
        except psycopg.Error:
            raise
        except (TableProblem, ReadFailed, SourceError) as error:
            if is_lock_timeout(error):
                table.wait, table.retry_at = _LOCKED, time.monotonic() + _LOCKED_SECONDS
                return
            problem, needs_user = words_of(error), isinstance(error, TableProblem)
        except CommitFailedException:
            problem, pause_seconds = (
                "another writer has changed the table: end it, then run `lakehouse sync`",
                _REFUSED_SECONDS,
            )
            _unload(table)
        except Exception as error:  # noqa: BLE001  # Catalogs raise errors of many libraries; only this table stops.
            problem = (
                str(error) if isinstance(error, StoreFailed | CatalogFailed) else f"{type(error).__name__}: {error}"
            )
            _log.debug("%s has failed", label(*table.source.key), exc_info=True)
            _unload(table)
        if not table.failures:
            _log.warning("%s has stopped: %s", label(*table.source.key), problem)
        table.problem, table.needs_user, table.failures = problem, needs_user, min(table.failures + 1, 10)
        table.retry_at, table.stopped_at, table.wait = time.monotonic() + pause_seconds, self.listed, ""


def _check_new_columns(listing: Listing, table: SourceTable, mirrored: MirroredTable) -> None:
    """An entry that finds nothing has a typing mistake, or an old name. So any new column could be the one that it means."""
    if listing.left_out.missing and (new := mirrored.new_columns(table)):
        raise TableProblem(
            f"column {new[0]} is not mirrored while {listing.left_out.missing[0]} does not exist: correct or remove that "
            "entry of spec.lakehouse.excludeColumns or onlyColumns"
        )


def _verdict(table: SourceTable, mirrored: MirroredTable, rows: int = 0) -> Verdict:
    return Verdict(label(*table.key), rows, mirrored.damage and f"{mirrored.damage}; it is copied again")


def _batches(due: Sequence[_Table]) -> Iterator[list[_Table]]:
    batch: list[_Table] = []
    locks = 0
    for table in due:
        batch.append(table)
        if (locks := locks + len(table.source.relations)) >= _LOCKS_MAX or table is due[-1]:
            yield batch
            batch, locks = [], 0


def _note_current(table: _Table, replica: _Replica) -> None:
    table.reached, table.current_at = replica.changes.cursor, max(table.current_at, replica.current_at)
    table.position, table.problem, table.failures = replica.visible, "", 0
    _note_location(table)


def _note_location(table: _Table) -> None:
    if (
        table.mirrored is not None
        and table.mirrored.has_first_copy
        and (loaded := table.mirrored.iceberg.loaded) is not None
    ):
        table.locations = loaded.metadata.location, loaded.location


def _unload(table: _Table) -> None:
    if table.mirrored is not None:
        table.mirrored.close()
    table.mirrored, table.follows, table.reached, table.position = None, False, None, 0


def _report(table: _Table) -> TableReport:
    mirrored = table.mirrored
    # `sync` and the sleep wait for the new copy of a damaged table.
    position = 0 if mirrored and mirrored.damage else table.position
    if table.wait:
        state = TableState.WAITING
    elif table.problem:
        state = TableState.STOPPED
    else:
        state = TableState.COPYING if not position or (mirrored and mirrored.is_copying) else TableState.CURRENT
    return TableReport(
        table=label(*table.source.key),
        state=state,
        lag_seconds=round(time.monotonic() - table.current_at, 1),
        position=None if state is TableState.STOPPED and table.needs_user else position,
        location=table.locations[0],
        metadata=table.locations[1],
        problem=table.wait or table.problem,
        left_out=tuple(table.source.left_out.values()),
    )
