"""The session on the replica that reads tables: their row versions, and their rows as Arrow. Knows nothing about Iceberg's files.

A row version never changes. Its heap's file, its `ctid` and its `xmin` name it, on every replica alike.
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import adbc_driver_postgresql.dbapi as adbc
import numpy as np
import pyarrow as pa
from adbc_driver_manager import Error as SourceError
from numpy.typing import NDArray
from psycopg.conninfo import make_conninfo
from pyroaring import BitMap

from lakebase_lakehouse.columns import Column
from lakebase_lakehouse.postgres_tables import Heap, SourceTable
from lakebase_operator.postgres.settings import ROLE_SETTINGS, as_options

Tids = NDArray[np.int64]
"""Each is a `ctid`: its block times 65,536, plus its offset."""

# The users' settings for the database must change neither the text of a value nor the way in which it is read.
_SETTINGS = {
    **ROLE_SETTINGS,
    "row_security": "off",
    "TimeZone": "UTC",
    "IntervalStyle": "postgres",
    "extra_float_digits": "1",
    "bytea_output": "hex",
    # A schema can be renamed under a lock, and a table's name may then lead to a view with its owner's code.
    "restrict_nonsystem_relation_kind": "view,foreign-table",
    # Planning a query may run a function of the table's owner, which must not hold up the other tables for ever.
    "statement_timeout": "10min",
    # Replay may hold the lock of an index while it waits for the mirror's snapshot, and PostgreSQL sees no deadlock in that.
    "lock_timeout": "2s",
    "constraint_exclusion": "off",
    "max_parallel_workers_per_gather": "0",
}
_VERSION = np.dtype([("block", ">u4"), ("offset", ">u2"), ("xmin", ">u4")])
_VERSION_SQL = "tidsend(ctid) || xidsend(xmin)"
_BATCH_BYTES = 8 << 20
_WHOLE_TABLE_TIME = "12h"
_LOCK_NOT_AVAILABLE = "55P03"
_IS_GONE = ("42P01", "3F000")


class TableProblem(Exception):
    """One table cannot go on until its user changes something. The text says what."""


class ReadFailed(Exception):
    """PostgreSQL has not delivered all rows."""


@dataclass(frozen=True)
class Snapshot:
    """A snapshot of PostgreSQL. Transaction IDs have their epoch."""

    database: str
    """The present name of the session's database."""
    xmin: int
    """All earlier transactions have ended."""
    age_seconds: float
    """The snapshot has all commits that were older than this when it was taken."""


@dataclass(frozen=True)
class Rows:
    """Rows of one heap, with the names of their versions."""

    tids: Tids
    xmins: NDArray[np.int64]
    values: Sequence[pa.Array[Any]]


def session_of(where: str, database: str) -> str:
    """Returns libpq's connection string for one of the mirror's sessions."""
    alive = {"connect_timeout": 10, "keepalives_idle": 10, "keepalives_interval": 5, "tcp_user_timeout": 30_000}
    return make_conninfo(where, dbname=database, options=as_options(_SETTINGS), client_encoding="UTF8", **alive)


def is_lock_timeout(error: Exception) -> bool:
    """Whether a transaction of the primary has an index or a TOAST table to itself."""
    return "due to lock timeout" in str(error)


def words_of(error: Exception) -> str:
    """Returns PostgreSQL's message without what the driver puts around it."""
    text = str(error).partition("Query was:")[0]
    return " ".join((text.partition("ERROR:")[2] or text).split())


class Source:
    """One connection. Every method may raise SourceError."""

    def __init__(self, session: str) -> None:
        self._connection = adbc.connect(session, autocommit=True)
        self.money_digits: int = self.ask("SELECT scale(1::money::numeric)")[0][0]
        """The digits behind the point that `money` has for the database's users."""
        self._run("SET lc_monetary = 'C'")

    def close(self) -> None:
        """Closes the connection, also in the middle of a result."""
        self._connection.close()

    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        """Returns the rows of a query."""
        with self._connection.cursor() as cursor:
            return cursor.execute(sql).fetchall()

    def begin(self) -> None:
        """Begins a transaction. Lock its tables before `snapshot`: a rewritten table looks empty to an older snapshot."""
        self._run("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")

    def end(self) -> None:
        """Ends the transaction, and so lets the replica replay what conflicts with it."""
        self._run("ROLLBACK")

    def try_lock(self, table: SourceTable) -> bool:
        """Locks a table with its children, unless a transaction of the primary has it to itself, or it has another name now."""
        if table.is_materialized_view:
            # `LOCK` refuses it, and any other statement would take the snapshot. `is_unchanged` notices a refresh.
            return True
        names = ", ".join(f"ONLY {name}" for name in table.relations.values())
        self._run("SAVEPOINT locking")
        try:
            self._run(f"LOCK {names} IN ACCESS SHARE MODE NOWAIT")
        except SourceError as error:
            if error.sqlstate not in (_LOCK_NOT_AVAILABLE, *_IS_GONE):
                raise
            self._run("ROLLBACK TO locking")
            return False
        self._run("RELEASE locking")
        return True

    @contextmanager
    def apart(self) -> Generator[None]:
        """For reading one table. At its end, undoes the settings that a function of the table's owner may have made."""
        self._run("SAVEPOINT reading; SET LOCAL enable_seqscan = off")
        yield
        self._run("ROLLBACK TO reading; RELEASE reading")

    def snapshot(self) -> Snapshot:
        """Takes the transaction's snapshot."""
        ((database, xmin, age),) = self.ask("""
            SELECT current_database()::text, pg_snapshot_xmin(pg_current_snapshot())::text::int8,
                   CASE WHEN EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'
                                     AND pg_last_wal_replay_lsn() >= greatest(flushed_lsn, latest_end_lsn)) THEN 0
                   ELSE coalesce(date_part('epoch', clock_timestamp() - pg_last_xact_replay_timestamp()), 'infinity') END
        """)
        return Snapshot(database, xmin, max(0.0, age))

    def is_unchanged(self, table: SourceTable) -> bool:
        """Whether the names still lead to this table and its files. A lock does not keep its schema from being renamed."""
        names = (f"to_regclass({_literal(name)})::oid = {oid}" for oid, name in table.relations.items())
        files = (f"pg_relation_filenode({heap.oid}) = {heap.file}" for heap in table.heaps)
        return bool(self.ask(f"SELECT {' AND '.join((*names, *files))}")[0][0])

    def blocks(self, heap: Heap) -> int:
        """Returns the length of a heap; 0 if it is gone."""
        return self.ask(f"SELECT coalesce(pg_relation_size({heap.oid}), 0) / current_setting('block_size')::int")[0][0]

    def versions(self, heap: Heap, blocks: BitMap) -> tuple[Tids, NDArray[np.int64]]:
        """Returns `ctid` and `xmin` of the visible rows in these blocks."""
        rows = _in_blocks(heap, blocks, f"{_VERSION_SQL} AS version")
        return _versions(self.ask(f"SELECT coalesce(string_agg(version, ''), '') FROM ({rows}) AS versions")[0][0])

    def rows(self, heap: Heap, columns: Sequence[Column], among: BitMap | Tids) -> Iterator[Rows]:
        """Yields the visible rows in these blocks, or at these places.

        Raises: TableProblem at a value that Iceberg cannot hold; ReadFailed.
        """
        tests = [f"WHEN {test} THEN {place}" for place, it in enumerate(columns) if (test := it.misfit_sql())]
        misfit = [f"CASE {' '.join(tests)} END"] if tests else []
        try:
            for batch in self._batches(
                _select(heap, [_VERSION_SQL, *(it.value_sql() for it in columns), *misfit], among)
            ):
                versions, *values = batch.columns
                tids, xmins = _versions(versions.cast(pa.binary(_VERSION.itemsize)).buffers()[1], len(batch))
                if misfit and (places := values.pop()).null_count < len(batch):
                    row = int(np.argmax(places.is_valid().to_numpy(zero_copy_only=False)))
                    raise TableProblem(_misfit(heap, columns[places[row].as_py()], int(tids[row])))
                yield Rows(tids, xmins, [_cast(array, it) for array, it in zip(values, columns, strict=True)])
        except (SourceError, OSError, pa.ArrowException) as error:
            raise self._blame(heap, columns, among, error) from error

    def whole(self, sql: str) -> Iterator[pa.RecordBatch]:
        """Yields the rows of a query that may read a large table at once. Call it within `apart`. Raises: ReadFailed."""
        self._run(f"SET LOCAL enable_seqscan = on; SET LOCAL statement_timeout = '{_WHOLE_TABLE_TIME}'")
        try:
            yield from self._batches(sql)
        except (OSError, pa.ArrowException) as error:
            raise ReadFailed(words_of(error)) from error

    def _blame(self, heap: Heap, columns: Sequence[Column], among: BitMap | Tids, error: Exception) -> Exception:
        """Finds the column that cannot be read, such as one with bytes that are no UTF-8. Ends the transaction."""
        self.end()
        for column in columns if "encoding" in str(error) else ():
            try:
                for _ in self._batches(_select(heap, [column.value_sql()], among)):
                    pass
            except (SourceError, OSError, pa.ArrowException) as again:
                if words_of(again) == words_of(error):
                    return TableProblem(f"column {column.name}: {words_of(error)}")
                break
        return ReadFailed(words_of(error))

    def _batches(self, sql: str) -> Iterator[pa.RecordBatch]:
        with self._connection.cursor() as cursor:
            cursor.adbc_statement.set_options(**{"adbc.postgresql.batch_size_hint_bytes": str(_BATCH_BYTES)})
            yield from filter(len, cursor.execute(sql).fetch_record_batch())

    def _run(self, sql: str) -> None:
        with self._connection.cursor() as cursor:
            cursor.executescript(sql)


def _select(heap: Heap, expressions: Sequence[str], among: BitMap | Tids) -> str:
    listed = ", ".join(f"{expression} AS c{place}" for place, expression in enumerate(expressions))
    if isinstance(among, BitMap):
        return _in_blocks(heap, among, listed)
    tids = ",".join(f'"({tid >> 16},{tid & 0xFFFF})"' for tid in among.tolist())
    return f"SELECT {listed} FROM ONLY {heap.sql_name} AS t WHERE ctid = ANY ('{{{tids}}}'::tid[])"


def _in_blocks(heap: Heap, blocks: BitMap, listed: str) -> str:
    select = f"SELECT {listed} FROM ONLY {heap.sql_name} AS t WHERE"
    if len(blocks) == blocks.max() - blocks.min() + 1:
        return f"{select} ctid >= '({blocks.min()},0)' AND ctid < '({blocks.max() + 1},0)'"
    firsts, ends = (
        ",".join(f'"({it},0)"' for it in edges) for edges in (blocks - blocks.shift(1), blocks.shift(1) - blocks)
    )
    # A join cannot scan ranges of TIDs. `OFFSET 0` makes a subquery of it, which can.
    return (
        f"SELECT found.* FROM unnest('{{{firsts}}}'::tid[], '{{{ends}}}'::tid[]) AS run(first, behind), "
        f"LATERAL ({select} ctid >= run.first AND ctid < run.behind OFFSET 0) AS found"
    )


def _versions(packed: Any, count: int = -1) -> tuple[Tids, NDArray[np.int64]]:
    versions = np.frombuffer(packed, _VERSION, count)
    return versions["block"].astype(np.int64) << 16 | versions["offset"], versions["xmin"].astype(np.int64)


def _cast(array: pa.Array[Any], column: Column) -> pa.Array[Any]:
    wanted = column.mapped.arrow
    for step in (pa.binary(16), wanted) if wanted == pa.uuid() else (wanted,):
        array = array.cast(pa.list_(step) if column.is_list else step)
    return array


def _misfit(heap: Heap, column: Column, tid: int) -> str:
    return (
        f"column {column.name} has {column.misfit_words()}, which Iceberg's {column.kind} cannot hold, in the row "
        f"({tid >> 16},{tid & 0xFFFF}) of {heap.sql_name}: change the value, give the column an outOfRange in "
        "spec.lakehouse.columnTypes, or name it in asText, which makes it a string for all readers"
    )


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
