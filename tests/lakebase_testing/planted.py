"""Plants marked values in tables, TOAST, indexes and unlogged tables, and deletes some of them in each way."""

import random
import re
from dataclasses import dataclass
from enum import StrEnum

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_testing.postgres import Connection, wait_for_older_snapshots

MARK = re.compile(rb"MARK:[a-z_0-9]+:[a-z]+:(?:kept|gone);")
"""Names the table, the place within it, and whether the value is to be deleted."""
_PLACES = ("heap", "toast", "index")
_ROWS = range(30, 60)
"""An index has a single page. The keys that separate pages are live for PostgreSQL, whatever became of their rows."""


class Way(StrEnum):
    """How values are deleted."""

    DROP_TABLE = "drop_table"
    DROP_DATABASE = "drop_database"
    TRUNCATE = "truncate"
    DELETE = "delete"
    UPDATE = "update"
    VACUUM_FULL = "vacuum_full"
    ROLLBACK = "rollback"


_WHOLE = (Way.DROP_TABLE, Way.DROP_DATABASE, Way.TRUNCATE)


@dataclass(frozen=True)
class Table:
    """A table whose rows are doomed or stay. Marks travel as parameters, so no log has them with a statement."""

    batch: str
    way: Way
    is_logged: bool
    doomed: tuple[bool, ...]
    """For each row."""

    @property
    def name(self) -> str:
        """Unique in the lakebase."""
        return f"{self.batch}_{self.way}{'' if self.is_logged else '_unlogged'}"

    def marks(self, *, doomed: bool) -> set[str]:
        """The marks of the doomed rows, or of the others."""
        return {self._mark(place, doomed=doomed) for place in _PLACES if doomed in self.doomed}

    def plant(self, dsn: str) -> None:
        """Creates and fills the table. dsn: of a superuser."""
        with self._connect(dsn) as connection:
            # No ANALYZE: the samples in pg_statistic are live rows. Only the index has its mark the right way round.
            connection.execute(
                f"""create {"" if self.is_logged else "unlogged"} table {self.name}
                    (n int, doomed bool, heap text, toast text storage external, index text) with (autovacuum_enabled = off);
                    create index on {self.name} (reverse(index))""".encode()
            )
            self._insert(connection, [n for n, it in enumerate(self.doomed) if not it or self.way is not Way.ROLLBACK])

    def delete(self, dsn: str) -> None:
        """Deletes the doomed rows. The table of `DROP_DATABASE` goes with its database instead."""
        # Without FREEZE, VACUUM skips a page that the checkpointer has pinned.
        name, vacuum = self.name, f"vacuum (freeze, index_cleanup on) {self.name}"
        statements = {
            Way.DROP_TABLE: [f"drop table {name}"],
            Way.DROP_DATABASE: [],
            Way.TRUNCATE: [f"truncate {name}"],
            Way.DELETE: [f"delete from {name} where doomed", vacuum],
            Way.UPDATE: [f"update {name} set heap = null, toast = null, index = null where doomed", vacuum],
            Way.VACUUM_FULL: [f"delete from {name} where doomed", f"vacuum full {name}"],
            Way.ROLLBACK: [vacuum],
        }
        with self._connect(dsn) as connection:
            if self.way is Way.ROLLBACK:
                with connection.transaction(force_rollback=True):
                    self._insert(connection, [n for n, it in enumerate(self.doomed) if it])
            for statement in statements[self.way]:
                wait_for_older_snapshots(connection)
                connection.execute(statement.encode())

    def check(self, dsn: str, *, is_deleted: bool) -> None:
        """Compares the rows with those that were planted, through the index, too."""
        if is_deleted and self.way in _WHOLE:
            return
        is_there = not is_deleted and self.way is not Way.ROLLBACK
        rows = [self._row(n) for n, doomed in enumerate(self.doomed) if is_there or not doomed]
        with self._connect(dsn) as connection:
            for setting, condition in (("indexscan", "index is not null"), ("seqscan", "reverse(index) > ''")):
                connection.execute(f"reset all; set enable_{setting} = off".encode())
                found = connection.execute(f"select * from {self.name} where {condition} order by n".encode())
                assert found.fetchall() == rows, f"{self.name}, without {setting}"

    def _connect(self, dsn: str) -> Connection:
        is_apart = self.way is Way.DROP_DATABASE
        return psycopg.connect(make_conninfo(dsn, dbname=self.batch) if is_apart else dsn, autocommit=True)

    def _insert(self, connection: Connection, numbers: list[int]) -> None:
        with connection.cursor().copy(f"copy {self.name} from stdin".encode()) as copy:
            for n in numbers:
                copy.write_row(self._row(n))

    def _row(self, n: int) -> tuple[int, bool, str, str, str]:
        heap, toast, index = (self._mark(place, doomed=self.doomed[n]) for place in _PLACES)
        return (n, self.doomed[n], heap * (1 + n % 9), toast * (100 + n), f"{index}{n}"[::-1])

    def _mark(self, place: str, *, doomed: bool) -> str:
        return f"MARK:{self.name}:{place}:{'gone' if doomed else 'kept'};"


def plant(dsn: str, batch: str, draw: random.Random) -> list[Table]:
    """Plants a logged and an unlogged table for each way, and returns them. batch: also the name of a new database."""
    tables: list[Table] = []
    for way in Way:
        for is_logged in (True, False):
            doomed = [True, way in _WHOLE, *(way in _WHOLE or draw.random() < 0.5 for _ in range(draw.choice(_ROWS)))]
            draw.shuffle(doomed)
            tables.append(Table(batch, way, is_logged, tuple(doomed)))
    draw.shuffle(tables)
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(f"create database {batch}".encode())
    for table in tables:
        table.plant(dsn)
    return tables


def delete(dsn: str, tables: list[Table], draw: random.Random) -> None:
    """Deletes all doomed rows, in a random order."""
    for table in draw.sample(tables, len(tables)):
        table.delete(dsn)
    with psycopg.connect(dsn, autocommit=True) as connection:
        for batch in sorted({table.batch for table in tables}):
            connection.execute(f"drop database {batch}".encode())
