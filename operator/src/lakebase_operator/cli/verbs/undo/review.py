"""Shows the steps of a preview: a few as samples, or all as the SQL statements that would have the same result."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from lakebase_operator.cli.verbs.undo.pasting import pasteable
from lakebase_operator.cli.verbs.undo.sessions import as_hex, readable
from lakebase_operator.cli.verbs.undo.steps import IS_UPDATE, Steps
from lakebase_operator.cli.verbs.undo.tables import Column
from lakebase_operator.cli.verbs.undo.writing import Written
from lakebase_operator.postgres.psql import Session

SAMPLES_MAX = 5
"""Of each table."""
_SAMPLE_CHARACTERS_MAX = 200
"""A longer value is cut there, and ends in three dots."""
_SHOWN_CHARACTERS_MAX, _SHOWN_COLUMNS_MAX = 40, 6
"""For the text."""
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")
_NUMERIC_TYPE = re.compile(r"smallint|integer|bigint|numeric(\(.*\))?")
SQL_BEGIN = (
    "-- For a review. Unlike --apply, these statements do not check for conflicts, and they need a superuser.",
    "BEGIN;",
    "SET LOCAL session_replication_role = replica;  -- No trigger fires, and no foreign key is checked.",
    "SET LOCAL lc_monetary = 'C';  -- Amounts of the type money are written in this form.",
)

_Row = dict[Column, str | None]


@dataclass(frozen=True)
class SampleRow:
    """What the revert does to one row. Values are PostgreSQL's texts, and None stands for null."""

    action: Literal["update", "insert", "delete"]
    key: Mapping[str, str | None]
    """Empty if the table has no key."""
    present: Mapping[str, str | None]
    restored: Mapping[str, str | None]
    """Of an update, both have only the columns that change."""


def read_samples(live: Session, steps: Steps) -> tuple[SampleRow, ...]:
    """Returns the first steps without a conflict. Each kind comes once before any comes twice."""
    work, found = steps.work, list[tuple[int, SampleRow]]()
    keyed = steps.key.columns if steps.key else ()

    def named(row: _Row, columns: Sequence[Column]) -> dict[str, str | None]:
        return {readable(it.name): _sampled(row[it]) for it in columns if it in row}

    for count, kind in ((work.updates, IS_UPDATE), (work.inserts, "s.became IS NULL"), (work.deletes, "s.was IS NULL")):
        for turn, (old, new) in enumerate(_read(live, steps, f"{kind} LIMIT {SAMPLES_MAX}") if count else ()):
            key = [it for it in steps.table.columns if it.name in keyed]
            columns = _changed(old, new) if old and new else steps.table.columns
            action = "update" if kind is IS_UPDATE else "insert" if kind == "s.became IS NULL" else "delete"
            found.append((turn, SampleRow(action, named(new or old, key), named(new, columns), named(old, columns))))
    return tuple(sample for _, sample in sorted(found, key=lambda it: it[0])[:SAMPLES_MAX])


def sample_text(sample: SampleRow) -> str:
    """Returns one line, such as `id 17    email 'x' → 'ana@example.org'`."""
    if sample.action == "update":
        verb, parts = "", [f"{it} {_brief(now)} → {_brief(sample.restored[it])}" for it, now in sample.present.items()]
    else:
        verb, row = ("comes back", sample.restored) if sample.action == "insert" else ("is removed", sample.present)
        parts = [f"{name} {_brief(value)}" for name, value in row.items() if name not in sample.key]
        verb += ": " * bool(parts)
    key = ", ".join(f"{name} {_brief(value)}" for name, value in sample.key.items())
    listed = ", ".join([*parts[:_SHOWN_COLUMNS_MAX], *["…"] * (len(parts) > _SHOWN_COLUMNS_MAX)])
    return f"{key}{'    ' * bool(key)}{verb}{listed}"


def statements(live: Session, steps: Steps, written: Written) -> Iterator[str]:
    """Yields a statement for each step without a conflict, in the order in which `carry_out` has written them."""
    table, renewed = _name(steps.table.name), written.renewed
    for _, new in _read(live, steps, "s.was IS NULL ORDER BY id"):
        yield f"DELETE FROM ONLY {table} WHERE {_finding(steps, new)};"
    for old, new in _read(live, steps, f"{IS_UPDATE} AND NOT {renewed} ORDER BY {written.order}"):
        changed = _changed(old, new)
        settings = ", ".join(f"{_name(it.name)} = {_constant(it, old[it])}" for it in changed)
        replaced = ", ".join(_brief(_sampled(new[it])) for it in changed)
        if changed:
            yield f"UPDATE ONLY {table} SET {settings} WHERE {_finding(steps, new)};  -- now {replaced}"
    for _, new in _read(live, steps, f"{renewed} ORDER BY id"):
        yield f"DELETE FROM ONLY {table} WHERE {_finding(steps, new)};"
    stored = [column for column in steps.table.columns if not column.is_generated]
    names = ", ".join(_name(it.name) for it in stored)
    overriding = " OVERRIDING SYSTEM VALUE" * any(it.is_identity for it in stored)
    for old, _ in _read(live, steps, f"(s.became IS NULL OR {renewed}) ORDER BY id"):
        values = f"({names}){overriding} VALUES ({', '.join(_constant(it, old[it]) for it in stored)})"
        yield f"INSERT INTO {table} {values if stored else 'DEFAULT VALUES'};"


def _read(live: Session, steps: Steps, which: str) -> Iterator[tuple[_Row, _Row]]:
    """Yields `old` and `new` of steps without a conflict; empty if there is no such row. which: a condition, and an order."""
    columns = steps.table.columns

    def values(row: str, exists: str) -> str:
        fields = (f"{row}.{it.name}{it.cast}" for it in columns)
        texts = (f"""CASE num_nulls({it}) WHEN 0 THEN {as_hex(f"format('%s', {it})")} END""" for it in fields)
        return f"CASE WHEN {exists} IS NOT NULL THEN array_to_string(ARRAY[{', '.join(texts)}]::text[], ',', '-') || ',' END"

    def parsed(text: str) -> _Row:
        fields = (
            None if it == "-" else bytes.fromhex(it).decode(errors="surrogateescape") for it in text.split(",")[:-1]
        )
        return dict(zip(columns, fields, strict=False))

    both = f"{values('(s.old)', 's.was')}, {values('(s.new)', 's.became')}"
    # Without COPY, psql would hold all rows in its memory.
    live.send(f"COPY (SELECT {both} FROM {steps.name} s WHERE s.conflict IS NULL AND {which}) TO STDOUT (NULL '')")
    for lines in live.stream():
        for line in lines.decode(errors="replace").splitlines():
            if re.fullmatch(r"[-0-9a-f,]*\t[-0-9a-f,]*", line):
                old, new = line.split("\t")
                yield parsed(old), parsed(new)


def _changed(old: _Row, new: _Row) -> list[Column]:
    return [column for column in old if old[column] != new[column] and not column.is_generated]


def _finding(steps: Steps, row: _Row) -> str:
    """Returns the condition for one present row. A deferrable key may be taken twice between two statements."""
    if (key := steps.key) and not key.is_deferrable:
        return " AND ".join(f"{_name(it.name)} = {_constant(it, row[it])}" for it in row if it.name in key.columns)
    present = ", ".join(f"{_name(it.name)}{it.cast}" for it in row)
    wanted = ", ".join(f"{_quoted(value)}::{_name(it.type)}{it.cast}" for it, value in row.items())
    return f"ctid = (SELECT ctid FROM ONLY {_name(steps.table.name)} WHERE ROW({present})::text = ROW({wanted})::text LIMIT 1)"


def _name(quoted: str) -> str:
    """A name keeps its quotes, since it may be a reserved word."""
    return pasteable(quoted)


def _constant(column: Column, value: str | None) -> str:
    is_number = value is not None and _NUMERIC_TYPE.fullmatch(column.type) and _NUMBER.fullmatch(value)
    return str(value) if is_number else _quoted(value)


def _quoted(value: str | None) -> str:
    """Returns a constant on one line, without characters that a terminal would act on."""
    if value is None:
        return "NULL"
    text = value.replace("'", "''")
    if text.isprintable() and "\\" not in text:
        return f"'{text}'"
    return "E'" + "".join(map(_escaped, text)) + "'"


def _escaped(character: str) -> str:
    if character.isprintable():
        return character.replace("\\", "\\\\")
    # An SQL_ASCII database can have bytes that are not UTF-8.
    if character.isascii() or "\udc80" <= character <= "\udcff":
        return f"\\x{ord(character) & 0xFF:02x}"
    return f"\\U{ord(character):08X}"


def _sampled(value: str | None) -> str | None:
    if value is None:
        return None
    text = value[:_SAMPLE_CHARACTERS_MAX].encode(errors="surrogateescape").decode(errors="backslashreplace")
    return text + "..." * (len(value) > _SAMPLE_CHARACTERS_MAX)


def _brief(value: str | None) -> str:
    if value is not None and len(value) > _SHOWN_CHARACTERS_MAX:
        return f"{_quoted(value[:_SHOWN_CHARACTERS_MAX])}…"
    return value if value is not None and _NUMBER.fullmatch(value) else _quoted(value)
