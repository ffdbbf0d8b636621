"""`history --table --key`: tells whether a transaction changed a row with certain values.

The WAL has only the place of an updated or a deleted row. Both versions of the row are in its page until the commit, so they are
fetched from the page servers as of that moment, and their columns are compared as bytes.
"""

import asyncio
import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.past_wal import Write
from lakebase_operator.cli.verbs.undo.sessions import readable
from lakebase_operator.cli.verbs.undo.tables import descendants
from lakebase_operator.platform.history.servers import Bytes, Reply, Servers, Unanswered, written
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_NUMBERS = ("int2", "int4", "int8", "date")
_TEXTS = ("text", "varchar", "bpchar")
_VALUE_BYTES_MAX = 500
"""A much longer value may be stored compressed, or outside its row."""
_NAMED = re.compile(r'\s*([^\W\d][\w$]*|"(?:[^"]|"")+")\s*=\s*(.*)', re.DOTALL)
_ALIGNMENTS = {"c": 1, "s": 2, "i": 4, "d": 8}
# `access/htup_details.h` and `varatt.h`.
_MASKS, _MASKS_AT, _NULLS_AT, _COLUMN_COUNT, _HAS_NULLS, _POINTER_BYTES = "<HHB", 18, 23, 0x07FF, 1, 18
# Dropped columns keep their length and alignment. A domain's checks must not run in the superuser's session.
_COLUMNS = """
WITH RECURSIVE bases (type, base) AS (
  SELECT oid, oid FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace
  UNION SELECT oid, base FROM pg_type JOIN bases ON typbasetype = type
)
SELECT attrelid::int8 AS table, attname AS name, attlen AS length, attalign AS alignment, attnum AS number,
  coalesce((SELECT typname FROM bases JOIN pg_type t ON t.oid = base WHERE type = atttypid AND typtype = 'b'), '') AS type,
  EXISTS (SELECT FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p' AND attnum = ANY (conkey)) AS is_key
FROM pg_attribute WHERE attnum > 0 AND attrelid IN ({family})
ORDER BY attrelid, attnum
"""


@dataclass(frozen=True)
class StoredColumn:
    """A column of a table or a partition, also a dropped one."""

    table: int
    name: str
    length: int
    """-1 if it varies."""
    alignment: str
    number: int
    type: str
    """Its base type, if that is one of PostgreSQL's own."""
    is_key: bool


@dataclass(frozen=True)
class RowKey:
    """The values that a row must have."""

    values: Mapping[str, bytes]
    """By the name of the column, as they are stored."""
    layouts: Mapping[int, Sequence[StoredColumn]]
    """By the OID of the table and of each present partition or child."""

    async def is_among(self, servers: Servers, database: int, table: int, write: Write, lsn: int) -> bool:
        """Whether one of the written versions has the values. lsn: before the writer's commit. Raises: Unanswered."""
        place = {"database": database, "file": write.file, "block": write.block, "lsn": written(lsn)}
        needle = list(max(self.values.values(), key=len))
        asked = (
            servers.ask(name, _Tuples, ask="tuples", items=write.items, containing=needle, **place)
            for name in servers.names
        )
        try:
            replies = await asyncio.gather(*asked)
        except Unanswered as error:
            if "unknown variant" not in str(error):
                raise
            raise CommandFailed(
                "--key: the page servers run an earlier release, which cannot search by key: upgrade the engine"
            ) from error
        rows = (stored_values(version, self.layouts[table]) for reply in replies for version in reply.tuples)
        return any(self.values.items() <= row.items() for row in rows)


class _Tuples(Reply):
    tuples: tuple[Bytes, ...]


def read_key(session: Session, table: int, typed: Sequence[str]) -> RowKey:
    """typed: each `COLUMN=VALUE`, or the value of a primary key of one column. Raises: CommandFailed."""
    layouts = read_layouts(session, table)
    values: dict[str, bytes] = {}
    for text in typed:
        if named := _NAMED.fullmatch(text):
            (name,) = session.texts(f"SELECT (parse_ident({literal(named[1])}))[1]::name")
            columns, value = [it for it in layouts.get(table, ()) if it.name == name], named[2]
            if not columns:
                raise CommandFailed(f"--key: the table has no column {readable(name)}")
        else:
            columns, value = [it for it in layouts.get(table, ()) if it.is_key], text
            if len(columns) != 1:
                raise CommandFailed("--key: the table has no primary key of one column: write --key COLUMN=VALUE")
        if columns[0].name in values:
            raise CommandFailed(f"--key: give only one value for the column {readable(columns[0].name)}")
        values[columns[0].name] = _stored(session, columns[0], value)
        _refuse_unstored(session, table, columns[0], values[columns[0].name])
    return RowKey(values, layouts)


def read_layouts(session: Session, table: int) -> dict[int, list[StoredColumn]]:
    """Returns the columns of a table and of each present partition or child, by its OID."""
    layouts: dict[int, list[StoredColumn]] = {}
    for column in session.rows(StoredColumn, _COLUMNS.format(family=descendants(table))):
        layouts.setdefault(column.table, []).append(column)
    return layouts


def stored_values(version: bytes, columns: Sequence[StoredColumn]) -> dict[str, bytes]:
    """Returns the columns of a row version that are not null, without headers. After PostgreSQL's `heap_deform_tuple`."""
    count, flags, at = struct.unpack_from(_MASKS, version, _MASKS_AT)
    values: dict[str, bytes] = {}
    for index, column in enumerate(columns[: count & _COLUMN_COUNT]):
        if flags & _HAS_NULLS and not version[_NULLS_AT + index // 8] >> index % 8 & 1:
            continue
        # Padding is zero, and a header of one byte is not.
        if column.length > 0 or version[at : at + 1] == b"\0":
            at += -at % _ALIGNMENTS[column.alignment]
        word = int.from_bytes(version[at : at + 4], "little")
        if column.length > 0:
            header, length = 0, column.length
        elif word & 1:
            header, length = 1, (word & 0xFF) >> 1 or _POINTER_BYTES
        else:
            header, length = 4, word >> 2
        value = version[at + header : at + length]
        values[column.name] = value.rstrip(b" ") if column.type == "bpchar" else value
        at += length
    return values


def _refuse_unstored(session: Session, table: int, column: StoredColumn, value: bytes) -> None:
    """ADD COLUMN keeps its default in the catalog, and not in the existing rows. Raises: CommandFailed for that value."""
    defaults = session.texts(f"""
        SELECT DISTINCT array_to_string(attmissingval, '') FROM pg_attribute
        WHERE atthasmissing AND attname = {literal(column.name)} AND attrelid IN ({descendants(table)})
    """)
    if any(_stored(session, column, "'" + it.replace("'", "''") + "'") == value for it in defaults):
        raise CommandFailed(
            f"--key: rows from before the column {readable(column.name)} was added have this value without storing it, "
            "and would be missed: search by another column"
        )


def _stored(session: Session, column: StoredColumn, value: str) -> bytes:
    """A value in single quotes is read as in SQL."""
    if column.type not in (*_NUMBERS, *_TEXTS, "uuid"):
        raise CommandFailed(
            f"--key: the column {readable(column.name)} cannot be searched: use one of an integer type, text, uuid or date"
        )
    text = literal(value[1:-1].replace("''", "'") if re.fullmatch(r"'(?:[^']|'')*'", value) else value)
    for why in session.texts(f"SELECT message FROM pg_input_error_info({text}, '{column.type}')"):
        raise CommandFailed(f"--key: {why}")
    sent = f"convert_to({text}::{column.type}::text, getdatabaseencoding())"
    if column.type not in _TEXTS:
        sent = f"{column.type}{'_' * (not column.type.startswith('int'))}send({text})"
    stored = bytes.fromhex(session.run(f"SELECT encode({sent}, 'hex')")[0])
    if len(stored) > _VALUE_BYTES_MAX:
        raise CommandFailed(f"--key: a value can have at most {_VALUE_BYTES_MAX} bytes")
    return stored[::-1] if column.type in _NUMBERS else stored
