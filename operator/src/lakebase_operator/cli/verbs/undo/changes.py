"""Finds all rows that one transaction changed in a database, in the branches just before and just after its commit record.

Both branches have the same pages, and differ only in whether the transaction has committed. So its rows are those that only one
of them sees at the same place, whatever wrote them: a statement, a cascade or a trigger. A block with such a row cannot be
all-visible at that moment, so only the blocks that the visibility map does not mark are read. A table that got a new file, as by
TRUNCATE, is compared whole.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate.psql import Session
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, readable
from lakebase_operator.cli.verbs.undo.tables import Table, oid_array, read_tables
from lakebase_operator.platform.user_messages import CommandFailed

_LARGE_OBJECTS = ("pg_largeobject", "pg_largeobject_metadata")
# TRUNCATE and ANALYZE write to these, without changing a definition.
_CATALOGS = """
SELECT oid FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared
  AND relname NOT IN ('pg_class', 'pg_statistic', 'pg_statistic_ext_data')
"""
# The function is that of the extension pg_visibility, which need not be installed in the database.
_PREPARE = """
SET enable_seqscan = off;
CREATE TEMP TABLE suspects (relation oid, place tid, writer xid);
CREATE TEMP TABLE asked (LIKE suspects);
CREATE TEMP TABLE changed (LIKE suspects);
CREATE FUNCTION pg_temp.visibility(regclass, OUT block bigint, OUT is_visible bool, OUT is_frozen bool) RETURNS SETOF record
  LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_visibility_map_rel';
CREATE PROCEDURE pg_temp.suspect(relations oid[], condition text) LANGUAGE plpgsql AS $$
DECLARE relation regclass;
BEGIN
  FOREACH relation IN ARRAY relations LOOP
    EXECUTE format($query$
      INSERT INTO pg_temp.suspects SELECT $1, found.* FROM (
        SELECT format('(%%s,0)', min(block))::tid AS low, format('(%%s,0)', max(block) + 1)::tid AS high
        FROM (SELECT block, block - row_number() OVER (ORDER BY block) AS run FROM pg_temp.visibility($1) WHERE NOT is_visible) b
        GROUP BY run ORDER BY 1
      ) AS runs, LATERAL (SELECT ctid, xmin FROM ONLY %s t WHERE t.ctid >= runs.low AND t.ctid < runs.high AND %s OFFSET 0) found
    $query$, relation, condition) USING relation;
  END LOOP;
END $$;
CREATE PROCEDURE pg_temp.keep_unseen() LANGUAGE plpgsql AS $$
DECLARE relation regclass;
BEGIN
  CREATE INDEX ON pg_temp.asked (relation);
  FOR relation IN SELECT DISTINCT a.relation FROM pg_temp.asked a LOOP
    EXECUTE format($query$
      DELETE FROM pg_temp.asked a
      WHERE a.relation = $1 AND EXISTS (SELECT FROM ONLY %s t WHERE t.ctid = a.place AND t.xmin = a.writer OFFSET 0)
    $query$, relation) USING relation;
  END LOOP;
END $$
"""
# Against wraparound, PostgreSQL vacuums even without autovacuum.
_WAS_VACUUMED = """
EXISTS (SELECT FROM pg_stat_progress_vacuum WHERE datname = current_database())
OR EXISTS (SELECT FROM pg_stat_user_tables WHERE greatest(last_vacuum, last_autovacuum) >= pg_postmaster_start_time())
"""


@dataclass(frozen=True)
class Changes:
    """What a transaction did in one database."""

    tables: tuple[Table, ...]
    """The tables with changed rows, as they were then."""
    replaced: frozenset[int]
    """Those of them that got a new file."""
    obstacles: tuple[tuple[Table | None, str], ...]
    """What it did that cannot be taken back."""
    unseen: tuple[Table, ...]
    """The tables whose past no branch has."""
    catalogs: tuple[str, ...]

    @property
    def is_empty(self) -> bool:
        """Whether the transaction has left no trace in the database."""
        return not (self.tables or self.obstacles or self.catalogs)

    def rows(self, table: Table, columns: str) -> str:
        """Returns the query for the rows `t` of a table that only the branch which runs it has."""
        if table.oid in self.replaced:
            return f"SELECT {columns} FROM ONLY {table.name} t"
        return f"""
            SELECT found.* FROM (SELECT place FROM pg_temp.changed WHERE relation = {table.oid} ORDER BY place) c,
              LATERAL (SELECT {columns} FROM ONLY {table.name} t WHERE t.ctid = c.place OFFSET 0) found
        """


def find_changes(
    before: Session, after: Session, xid: int, parts: Callable[[Collection[int]], Collection[int]]
) -> Changes:
    """Leaves the places of the rows in both sessions. parts: returns those of some ids that are subtransactions of `xid`."""
    old, new = read_tables(before), read_tables(after)
    obstacles = [(table, "it dropped the table") for oid, table in old.items() if oid not in new]
    obstacles += [(table, "it created the table") for oid, table in new.items() if oid not in old]
    kept: list[Table] = []
    for table in (table for oid, table in new.items() if oid in old):
        was = old[table.oid]
        if (was.name, was.columns, was.root, was.is_unlogged) != (
            table.name,
            table.columns,
            table.root,
            table.is_unlogged,
        ):
            obstacles.append((table, "it altered the table"))
        elif table.kind != "p":
            kept.append(table)
    unseen = [table for table in kept if table.is_unlogged or table.kind == "f"]
    stored = [table for table in kept if not table.is_unlogged and table.kind != "f"]
    replaced = frozenset(table.oid for table in stored if table.file != old[table.oid].file)
    scanned = [table.oid for table in stored if table.oid not in replaced]
    _find_places(before, after, xid, scanned)
    # A branch writes a little by itself, such as to the jobs of pg_cron.
    others = set(map(int, after.texts("SELECT DISTINCT writer::text FROM pg_temp.changed"))) - {xid}
    own = ",".join(map(str, [xid, *(parts(others) if others else ())]))
    after.run(f"DELETE FROM pg_temp.changed WHERE NOT writer = ANY ('{{{own}}}'::xid[])")
    query = "SELECT DISTINCT relation FROM pg_temp.changed"
    oids = replaced | {int(oid) for session in (before, after) for oid in session.texts(query)}
    names = after.texts(
        f"SELECT relname FROM pg_class WHERE oid = ANY ({oid_array(sorted(oids - new.keys()))}) ORDER BY 1"
    )
    changed = sorted((table for table in stored if table.oid in oids), key=lambda table: table.name)
    obstacles += [(table, "it refreshed the materialized view") for table in changed if table.kind == "m"]
    large = [(None, "it changed large objects")] if set(names) & set(_LARGE_OBJECTS) else []
    tables = tuple(table for table in changed if table.kind == "r")
    return Changes(tables, replaced, (*obstacles, *large), tuple(unseen), tuple(map(readable, names)))


def _find_places(before: Session, after: Session, xid: int, oids: Sequence[int]) -> None:
    """Fills the table `changed` of each session with the rows that the other does not see."""
    relations = oid_array([*oids, *map(int, after.texts(_CATALOGS))])
    # Subtransactions have later ids than their parent. xmax may be a group of lockers, so any value is suspect.
    for session, condition in ((before, "NOT t.xmax = 0"), (after, f"age(t.xmin) <= age(''{xid}''::xid)")):
        session.send(f"{_PREPARE}; CALL pg_temp.suspect({relations}, '{condition}')")
    for session in (before, after):
        session.receive()
        if session.holds(_WAS_VACUUMED):
            raise CommandFailed(
                "a vacuum has run in the branch of the past, so changed rows could be missed: use `recover`"
            )
    for session, other in ((before, after), (after, before)):
        copy_rows(session, "TABLE pg_temp.suspects", other, "pg_temp.asked")
        other.run("CALL pg_temp.keep_unseen()")
        copy_rows(other, "TABLE pg_temp.asked", session, "pg_temp.changed")
        session.run("CREATE INDEX ON pg_temp.changed (relation)")
