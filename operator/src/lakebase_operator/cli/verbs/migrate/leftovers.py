"""Copies what logical replication does not carry, and compares both sides. Works in either direction.

That is: tables outside the publication, large objects, sequences and materialized views.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal

from lakebase_operator.cli.verbs.migrate.postponed import UNVALIDATED, Removable
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, Table, not_of_extension, read_tables
from lakebase_operator.postgres.psql import Session, literal, shown
from lakebase_operator.user_messages import CommandFailed, names_text

Comparison = Literal["sample", "all", "none"]

LARGE_OBJECTS_MAX = 200_000
"""The command holds a list of them."""
_SAMPLE_BYTES = 32 << 20
"""The smallest tables are compared whole up to this sum, which takes about half a second."""
_SAMPLE_ROWS = 1000
_CHUNK_BYTES = 1 << 20
_JOBS = '"cron"."job"'

SEQUENCES = f"""
SELECT c.oid::regclass::text AS name, has_table_privilege(c.oid, 'SELECT') AS is_readable FROM pg_class c
WHERE relkind = 'S' AND relnamespace IN {USER_SCHEMAS} AND ({not_of_extension("c.tableoid", "c.oid")}
  OR (has_table_privilege(c.oid, 'SELECT') AND c.oid IN (SELECT unnest(extconfig) FROM pg_extension)))
"""
_CHUNKS = f"""
WITH RECURSIVE chunks (object, start, data) AS (
  SELECT oid, 0::int8, lo_get(oid, 0, {_CHUNK_BYTES}) FROM pg_largeobject_metadata WHERE {{which}}
  UNION ALL SELECT object, start + {_CHUNK_BYTES}, lo_get(object, start + {_CHUNK_BYTES}, {_CHUNK_BYTES}) FROM chunks
  WHERE length(data) = {_CHUNK_BYTES})
"""
_LARGE_OBJECTS = f"""{_CHUNKS.format(which="true")}
SELECT oid::int8 AS number, digest, format('ALTER LARGE OBJECT %s OWNER TO %s; COMMENT ON LARGE OBJECT %1$s IS %3$L; %4$s',
  oid, lomowner::regrole, obj_description(oid, 'pg_largeobject'), array_to_string(ARRAY(
    SELECT format('GRANT %s ON LARGE OBJECT %s TO %s%s;', privilege_type, oid,
      CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
      CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) COLLATE "C"
    FROM aclexplode(lomacl) WHERE grantee <> lomowner ORDER BY 1), ' ')) AS rights
FROM pg_largeobject_metadata JOIN (
  SELECT object, encode(sha256(string_agg(sha256(data), '' ORDER BY start)), 'hex') AS digest FROM chunks GROUP BY 1
) AS digests ON object = oid
"""
# A view comes after the views that it reads.
_FILLED_VIEWS = f"""
WITH RECURSIVE reads (reader, relation, depth) AS (
  SELECT oid, oid, 0 FROM pg_class WHERE relkind = 'm' AND relispopulated AND relnamespace IN {USER_SCHEMAS}
  UNION SELECT reader, refobjid, depth + 1 FROM reads JOIN pg_rewrite r ON ev_class = relation AND rulename = '_RETURN'
  JOIN pg_depend ON (classid, objid, refclassid) = (r.tableoid, r.oid, 'pg_class'::regclass) AND refobjid <> relation
  WHERE depth < 100)
SELECT reader::regclass FROM reads GROUP BY reader ORDER BY max(depth), reader
"""
_ADVANCING = """
SELECT seqrelid::regclass::text AS sequence, format(CASE WHEN seqincrement > 0
    THEN 'SELECT setval(%L, max(%I)::int8) FROM %s HAVING max(%2$I) BETWEEN (SELECT last_value FROM %1$s) AND %5$s;'
    ELSE 'SELECT setval(%L, min(%I)::int8) FROM %s HAVING min(%2$I) BETWEEN %4$s AND (SELECT last_value FROM %1$s);' END,
  seqrelid::regclass, attname, attrelid::regclass, seqmin, seqmax) AS statement
FROM (SELECT objid, refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = classid
      UNION SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON (classid, objid) = (d.tableoid, d.oid)
) AS uses (sequence, relation, number)
JOIN pg_sequence ON seqrelid = sequence JOIN pg_attribute ON (attrelid, attnum) = (relation, number)
JOIN pg_class c ON c.oid = relation
WHERE relkind IN ('r', 'p') AND atttypid = ANY ('{int2,int4,int8,numeric}'::regtype[])
"""


@dataclass(frozen=True)
class _Advance:
    sequence: str
    statement: str


@dataclass(frozen=True)
class _LargeObject:
    number: int
    digest: str
    rights: str


def unstreamed(tables: Sequence[Table], destination: Session, *, with_jobs: bool) -> list[Table]:
    """Returns the tables to copy. An extension's table needs the rights on both sides, and pg_cron's jobs would run at once."""
    found = [it for it in tables if not it.is_published and (with_jobs or it.name != _JOBS)]
    is_writable = "has_table_privilege(to_regclass({}), 'DELETE')"
    return [
        it
        for it in found
        if not it.is_of_extension or (it.is_readable and destination.holds(is_writable.format(literal(it.name))))
    ]


def refuse_unwritable(origin: Session, destination: Session, tables: Sequence[Table], moved: Sequence[Table]) -> None:
    """Raises: CommandFailed if rows of an extension's table would stay behind, because the destination's user may not write."""
    if not (left := [it for it in tables if it.is_of_extension and it.is_readable and it not in moved]):
        return
    is_readable = {it.name: it.is_readable for it in read_tables(destination)}
    hidden = (it for it in left if not is_readable.get(it.name, True))
    if names := [shown(it.name) for it in hidden if origin.holds(f"EXISTS ({_rows(it)})")]:
        raise CommandFailed(
            f"the user of {destination.side} may not read {names_text(names)}, whose rows would stay behind: "
            f"GRANT ALL on those tables on both sides, or copy the rows yourself and delete them in {origin.side}"
        )
    unequal = _differing(origin, destination, [(it, "") for it in left if is_readable.get(it.name)])
    if names := [shown(it.name) for it in unequal]:
        raise CommandFailed(
            f"the rows of {names_text(names)} differ, and the user of {destination.side} may not write there: "
            "make them equal, or GRANT ALL on those tables on both sides"
        )


def copy_leftovers(origin: Session, destination: Session, tables: Sequence[Table]) -> list[Table]:
    """Gives the destination the origin's rows of these tables, its large objects and its sequences; returns the copied tables."""
    copied = _differing(origin, destination, [(it, "") for it in tables])
    if copied:
        copy_tables(origin, destination, copied)
    _copy_large_objects(origin, destination)
    names = origin.texts(f"SELECT name FROM ({SEQUENCES}) AS s")
    writable = set(destination.texts(f"SELECT name FROM ({SEQUENCES}) AS s"))
    names = [it for it in names if it in writable]
    values = origin.run("".join(f"SELECT last_value || ', ' || is_called FROM {it};" for it in names))
    setting = (f"SELECT setval({literal(name)}, {value});" for name, value in zip(names, values, strict=True))
    destination.run(f"BEGIN; {''.join(setting)} COMMIT")
    return copied


def compare(
    origin: Session, destination: Session, tables: Sequence[Table], copied: Sequence[Table], how: Comparison
) -> str:
    """Returns what was compared, in words. tables: the smallest first. Raises: CommandFailed if rows differ."""
    if how == "none":
        return "no rows were compared"
    parts, budget = [(it, "") for it in copied], _SAMPLE_BYTES
    streamed = [it for it in tables if it.is_published]
    for table in streamed:
        budget -= table.size_bytes
        if how == "all" or budget >= 0:
            parts.append((table, ""))
        elif table.newest_first:
            parts.append((table, f"ORDER BY {table.newest_first} LIMIT {_SAMPLE_ROWS}"))
    if differing := _differing(origin, destination, parts):
        raise CommandFailed(
            f"the rows of {names_text([shown(it.name) for it in differing])} differ between source and lakebase"
        )
    sampled = sum(bool(part) for _, part in parts)
    whole = len(tables) - len(streamed) + len(parts) - len(copied) - sampled
    rest = (
        f", and {sampled} more are equal in a sample, the {_SAMPLE_ROWS:,} rows with the highest keys"
        if sampled
        else ""
    )
    return f"{whole} of {len(tables)} tables are equal in all rows{rest}"


def refresh_views(origin: Session, destination: Session) -> list[str]:
    """Refreshes the materialized views that are filled at the origin; returns a sentence for each one that fails."""
    failures: list[str] = []
    for name in origin.texts(_FILLED_VIEWS):
        attempt = f"""BEGIN REFRESH MATERIALIZED VIEW {name};
            EXCEPTION WHEN OTHERS THEN PERFORM set_config('lakebase.failure', SQLERRM, true); END"""
        reading = "SELECT current_setting('lakebase.failure', true)"
        if why := " ".join(
            destination.run(f"BEGIN; SET LOCAL row_security = on; DO {literal(attempt)}; {reading}; COMMIT")
        ):
            failures.append(f"the materialized view {shown(name)} cannot be refreshed in {destination.side}: {why}")
    return failures


def advance_sequences(session: Session) -> list[str]:
    """Without the source: moves each sequence past the numbers in the columns that it fills; returns those without a column."""
    advances = session.rows(_Advance, _ADVANCING)
    session.run("".join(it.statement for it in advances))
    return sorted({*session.texts(f"SELECT name FROM ({SEQUENCES}) AS s")} - {it.sequence for it in advances})


def is_equal(origin: Session, destination: Session, table: Table) -> bool:
    """Compares all rows of a table."""
    return not _differing(origin, destination, [(table, "")])


def copy_tables(
    origin: Session, destination: Session, tables: Sequence[Table], when_locked: Callable[[], None] = lambda: None
) -> None:
    """Replaces all rows in one transaction, in which no trigger or foreign key acts. Only tables with triggers need that right.

    when_locked: is called in that transaction, when it has the locks on other tables and has not read a row yet.
    """
    constraints = destination.rows(Removable, UNVALIDATED)
    quiet = "SET LOCAL session_replication_role = replica;" if any(it.has_triggers for it in tables) else ""
    destination.define(f"BEGIN; {quiet} {''.join(it.removal for it in constraints)}")
    when_locked()
    for table in tables:
        destination.run(f"DELETE FROM ONLY {table.name} {table.condition}")
        _relay(origin, _rows(table), destination, f"{table.name} ({table.columns})" if table.columns else table.name)
    destination.define(f"{''.join(it.creation for it in constraints)} COMMIT")


def _rows(table: Table, part: str = "") -> str:
    return f"SELECT {table.columns} FROM ONLY {table.name} {table.condition} {part}"


def _differing(origin: Session, destination: Session, parts: Sequence[tuple[Table, str]]) -> list[Table]:
    """Both sides compute their checksums at the same time."""
    checksum = 'SELECT count(*), sum(hashtextextended(ROW(compared.*)::text COLLATE "C", 0)) FROM ({}) AS compared;'
    script = "".join(checksum.format(_rows(table, part)) for table, part in parts)
    origin.send(script)
    sums = zip(parts, destination.run(script), origin.receive(), strict=True)
    return [table for (table, _), ours, theirs in sums if ours != theirs]


def _copy_large_objects(origin: Session, destination: Session) -> None:
    """Replaces those that differ. One transaction for all would run out of locks."""
    wanted, present = (set(side.rows(_LargeObject, _LARGE_OBJECTS)) for side in (origin, destination))
    if wanted == present:
        return
    new = wanted - present
    removing = "".join(f"SELECT pg_catalog.lo_unlink({it.number}::oid);" for it in present - wanted)
    making = "".join(f"SELECT pg_catalog.lo_create({it.number}::oid); {it.rights}" for it in new)
    # The synchronous commit of the last statement makes the others durable.
    destination.define(f"SET synchronous_commit = off; {removing} {making} SET synchronous_commit = on")
    destination.define("CREATE TEMP TABLE chunks (object oid, start int8, data bytea)")
    which = f"oid = ANY ('{{{','.join(str(it.number) for it in new)}}}')"
    _relay(origin, f"{_CHUNKS.format(which=which)} SELECT * FROM chunks", destination, "pg_temp.chunks")
    destination.run("SELECT count(lo_put(object, start, data)) FROM pg_temp.chunks")
    destination.define("DROP TABLE pg_temp.chunks")


def _relay(origin: Session, query: str, destination: Session, table: str) -> None:
    """The rows stay in the database's encoding, which both sides share. Not every byte of SQL_ASCII or WIN1252 is UTF-8."""
    (encoding,) = origin.run("SHOW server_encoding")
    origin.send(f"COPY ({query}) TO STDOUT (ENCODING '{encoding}')")
    destination.write(f"COPY {table} FROM STDIN (ENCODING '{encoding}');\n".encode())
    for lines in origin.stream():
        destination.write(lines)
    # Not an empty statement: psql 17.12 would take that for another COPY, and skip its further input.
    destination.run("\\.\nSELECT WHERE false")
