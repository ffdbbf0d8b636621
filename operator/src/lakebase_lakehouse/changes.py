"""Lists the blocks that have changed, from the replica's WAL. Knows nothing about tables.

A commit changes what is visible without touching a block, so a block is reported when its transaction has ended.
"""

from collections import defaultdict
from dataclasses import dataclass, field

import psycopg
from psycopg.sql import SQL, Identifier
from pyroaring import BitMap

from lakebase_operator.api.quantities import format_lsn

Blocks = dict[int, BitMap]
"""Block numbers by the number of their file."""

_STEP_BYTES = 32 << 20
"""So much WAL is listed by one query, which keeps all of it in a temporary file."""
_SETTLED, _JUST_ENDED = 0, 1
# WAL has 32 bits of a transaction ID. The rest follows from `xmin`, which is less than 2^31 away.
_LIST = """
SELECT CASE WHEN whole < %(xmin)s THEN 0 WHEN pg_xact_status(whole::text::xid8) = 'in progress' THEN whole ELSE 1 END,
       file, array_agg(relblocknumber) FILTER (WHERE file <> 0), (min(start_lsn) - '0/0')::int8, (max(end_lsn) - '0/0')::int8
FROM (SELECT relblocknumber, start_lsn, end_lsn, CASE WHEN is_heap THEN relfilenode::int8 ELSE 0 END AS file,
             CASE WHEN is_heap THEN %(xmin)s + (((xid::text::int8 - %(xmin)s) << 32) >> 32) ELSE 0 END AS whole
      FROM (SELECT *, resource_manager IN ('Heap', 'Heap2') AND relforknumber = 0 AND reldatabase = %(database)s
                      AND xid <> '0' AS is_heap
            FROM {schema}.pg_get_wal_block_info(%(begin)s, %(end)s, false)) AS records) AS blocks
GROUP BY 1, 2
"""


class WalGone(Exception):
    """The replica does not have the WAL any more, or never had it."""


@dataclass(frozen=True)
class Cursor:
    """How far changes have been reported."""

    position: int
    """The replica had replayed no more than this."""
    resume: int
    """Every change that is yet to be reported lies at or behind this position in WAL."""
    xmin: int
    """Every change that is yet to be reported has this transaction ID, or a later one."""


@dataclass
class _Written:
    """The blocks that one or more transactions have changed."""

    first: int
    blocks: Blocks = field(default_factory=lambda: defaultdict(BitMap))

    def add(self, first: int, blocks: Blocks) -> None:
        self.first = min(self.first, first)
        merge(self.blocks, blocks)


def merge(into: Blocks, more: Blocks) -> None:
    """Adds blocks."""
    for file, blocks in more.items():
        into.setdefault(file, BitMap()).update(blocks)


class Changes:
    """Follows the WAL from the moment of its creation. Every method may raise psycopg.Error."""

    def __init__(self, session: str, database: str) -> None:
        """session: leads to the database that has pg_walinspect. Raises: LookupError if something is yet to be created."""
        self._connection = psycopg.connect(session, autocommit=True)
        schema, database_id, self.server_name = self._row(
            "SELECT (SELECT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace "
            "WHERE extname = 'pg_walinspect'), (SELECT oid FROM pg_database WHERE datname = %s), current_setting('cluster_name')",
            database,
        )
        if schema is None or database_id is None:
            self.close()
            raise LookupError(f"there is no database {database}" if schema else "pg_walinspect is yet to be created")
        self.database_id = int(str(database_id))
        self._query = SQL(_LIST).format(schema=Identifier(str(schema)))
        self._position = self.replayed()
        # Only `age` tells the next transaction ID on a replica. A snapshot's `xmax` is that behind the last one that has ended.
        (self._first_xid,) = self._numbers(
            "SELECT x::text::int8 + age(x::xid) FROM pg_snapshot_xmax(pg_current_snapshot()) AS x"
        )
        self._xmin = 0
        self._open: dict[int, _Written] = {}
        self._just_ended: _Written | None = None

    def close(self) -> None:
        """Closes the connection."""
        self._connection.close()

    @property
    def cursor(self) -> Cursor:
        """How far the last `advance` has come."""
        waiting = [*self._open.values(), *filter(None, [self._just_ended])]
        return Cursor(self._position, min([self._position, *(it.first for it in waiting)]), self._xmin)

    @property
    def older_xid(self) -> int | None:
        """A transaction that may have written before this listing began, and has not ended; None if there is none."""
        return self._xmin if self._xmin < self._first_xid else None

    def comment(self) -> str:
        """Returns the comment on pg_walinspect."""
        return str(
            self._row("SELECT obj_description(oid, 'pg_extension') FROM pg_extension WHERE extname = 'pg_walinspect'")[
                0
            ]
        )

    def replayed(self) -> int:
        """Returns the replica's position. A snapshot that is taken afterwards has all commits up to it."""
        return self._numbers("SELECT (pg_last_wal_replay_lsn() - '0/0')::int8")[0]

    def advance(self, xmin: int) -> Blocks:
        """Returns the blocks that may look different in a snapshot than in that of the last call. Call it after taking it.

        Raises: WalGone.
        """
        found = self._just_ended.blocks if self._just_ended is not None else Blocks()
        self._just_ended, self._xmin, end = None, xmin, self.replayed()
        self._list(self._position, end, found)
        self._position = end
        ended = (
            "SELECT x FROM unnest(%s::int8[]) AS x WHERE pg_xact_status(x::text::xid8) IS DISTINCT FROM 'in progress'"
        )
        for (xid,) in self._connection.execute(ended, [list(self._open)]).fetchall() if self._open else ():
            written = self._open.pop(xid)
            self._note(_SETTLED if xid < xmin else _JUST_ENDED, written.first, written.blocks, found)
        return found

    def catch_up(self, since: Cursor) -> Blocks | None:
        """Returns the blocks that changed between an earlier listing and the last `advance`; None if that is unknown."""
        redo, next_xid = self._numbers(
            "SELECT (redo_lsn - '0/0')::int8, split_part(next_xid, ':', 1)::int8 << 32 | split_part(next_xid, ':', 2)::int8 "
            "FROM pg_control_checkpoint()"
        )
        # A new replica has WAL from its checkpoint on. That is enough if no transaction has begun since, as in a sleep.
        begin = max(since.resume, min(redo, self._position)) if next_xid <= since.xmin else since.resume
        found = Blocks()
        try:
            self._list(begin, self._position, found)
        except WalGone:
            return None
        return found

    def _list(self, begin: int, end: int, found: Blocks) -> None:
        upto = begin
        while upto < end:
            upto = min(end, upto + _STEP_BYTES)
            given = {
                "begin": format_lsn(begin),
                "end": format_lsn(upto),
                "xmin": self._xmin,
                "database": self.database_id,
            }
            try:
                rows = self._connection.execute(self._query, given, binary=True).fetchall()
            except (psycopg.errors.UndefinedFile, psycopg.errors.InternalError_) as error:
                raise WalGone(str(error)) from error
            for xid, file, blocks, first, last in rows:
                if file:
                    self._note(xid, first, {file: BitMap(blocks)}, found)
                # The next query must begin at a record's end: one that crosses `upto` would be in neither result.
                begin = max(begin, last)

    def _note(self, xid: int, first: int, blocks: Blocks, found: Blocks) -> None:
        if xid not in (_SETTLED, _JUST_ENDED):
            self._open.setdefault(xid, _Written(first)).add(first, blocks)
            return
        merge(found, blocks)
        if xid == _JUST_ENDED:
            # The transaction may have ended after the snapshot was taken, so the next one has to look again.
            self._just_ended = self._just_ended or _Written(first)
            self._just_ended.add(first, blocks)

    def _numbers(self, sql: str) -> list[int]:
        return [int(str(value)) for value in self._row(sql)]

    def _row(self, sql: str, *parameters: str) -> tuple[object, ...]:
        return self._connection.execute(sql.encode(), parameters or None).fetchall()[0]
