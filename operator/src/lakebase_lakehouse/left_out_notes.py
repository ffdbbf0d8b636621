"""Keeps the memory of the left-out columns (`left_out.py`) in two places.

The lake has it before any row is read, and through a restore in place. PostgreSQL has it a moment later, through the operator,
and takes it along to another lake and into backups.
"""

import io
import logging

from lakebase_lakehouse.changes import Changes
from lakebase_lakehouse.checked_files import LEFT_OUT, as_comment, from_comment
from lakebase_lakehouse.left_out import Remembered
from lakebase_lakehouse.store import Store, StoreFailed

_log = logging.getLogger("lakebase.lakehouse")

_COMMENT_CHARACTERS_MAX = 900_000
"""The operator refuses a report of more than 1 MiB. This holds about 100,000 columns; more are noted only in the lake."""


class LeftOutNotes:
    """The two notes of one lakebase."""

    def __init__(self, store: Store, lakebase: str) -> None:
        self._store, self._location = store, f"{store.url}/_lakebase/{lakebase}.left-out.json"
        self._in_lake: Remembered | None = None
        self._comment = ""
        self._in_postgres: Remembered = {}
        self._compared: tuple[Remembered, Remembered] = {}, {}
        self.unsaved = ""
        """The comment that PostgreSQL should have, unless it has it."""

    def read(self, changes: Changes) -> Remembered:
        """Returns what either note has. Raises: StoreFailed, psycopg.Error."""
        if self._in_lake is None:
            try:
                self._in_lake = LEFT_OUT.decode(self._store.get(self._location))
            except FileNotFoundError:
                self._in_lake = {}
            except ValueError:
                raise StoreFailed(
                    f"{self._location} is damaged: check that spec.lakehouse has the present names of the columns that are "
                    "left out, then delete the file"
                ) from None
        if (comment := changes.comment()) != self._comment:
            self._comment, self._in_postgres = comment, from_comment(comment)
        own, other = self._in_lake, self._in_postgres
        return {oid: {**other.get(oid, {}), **own.get(oid, {})} for oid in {*other, *own}}

    def write(self, remembered: Remembered) -> None:
        """Replaces the lake's note, and sets `unsaved`. Call `read` first. Raises: StoreFailed."""
        if remembered != self._in_lake:
            self._store.put(self._location, io.BytesIO(LEFT_OUT.encode(remembered)))
            self._in_lake = remembered
        if (remembered, self._in_postgres) != self._compared:
            self._compared = remembered, self._in_postgres
            comment = "" if remembered == self._in_postgres else as_comment(remembered)
            if len(comment) > _COMMENT_CHARACTERS_MAX:
                _log.warning("too many columns are left out to note their names in PostgreSQL")
                comment = ""
            self.unsaved = comment
