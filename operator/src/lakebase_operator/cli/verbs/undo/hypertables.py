"""What `revert` and `recover` must know about TimescaleDB.

A hypertable has its rows in *chunks*, which inherit from it, and which an INSERT creates as needed. Unlike other children, chunks
share their parent's foreign keys, as partitions do. The extension's own tables are catalogs, except for that of its jobs.
"""

from lakebase_operator.postgres.psql import Session, literal

TIMESCALE = "timescaledb"
MEMBERS = """
(SELECT objid AS member, extname FROM pg_depend JOIN pg_extension e ON (e.tableoid, e.oid) = (refclassid, refobjid)
 WHERE classid = 'pg_class'::regclass AND deptype = 'e') AS members
"""
"""For a FROM clause: the OID of each relation that belongs to an extension, and the name of that."""
_TABLES = f"FROM pg_class JOIN {MEMBERS} ON member = oid WHERE extname = '{TIMESCALE}' AND relkind = 'r'"
OWN_TABLES = f"SELECT oid {_TABLES} AND relname <> 'bgw_job'"
"""The query for TimescaleDB's catalogs."""
CHUNK_CATALOGS = ("chunk", "chunk_column_stats", "chunk_constraint", "chunk_index", "dimension_slice")
"""Those of them that only describe chunks."""
HAS_TIMESCALE = f"EXISTS (SELECT FROM pg_extension WHERE extname = '{TIMESCALE}')"

_HYPERTABLES = """
_timescaledb_catalog.hypertable h JOIN pg_namespace n ON nspname = schema_name
  JOIN pg_class c ON (relnamespace, relname) = (n.oid, table_name)
"""
# TimescaleDB counts times in microseconds. Its indexes are there already.
_CREATION = f"""
WITH dimensions AS (
  SELECT d.*, extnamespace::regnamespace AS home, d.id = min(d.id) OVER () AS is_first,
    ', ' || quote_literal(quote_ident(partitioning_func_schema) || '.' || quote_ident(partitioning_func)) AS function
  FROM {_HYPERTABLES} JOIN _timescaledb_catalog.dimension d ON hypertable_id = h.id, pg_extension
  WHERE c.oid = {{oid}} AND extname = '{TIMESCALE}'
)
SELECT statement FROM dimensions, LATERAL (
  SELECT CASE
    WHEN num_slices IS NOT NULL THEN format('by_hash(%L, %s%s)', column_name, num_slices,
      CASE WHEN partitioning_func <> 'get_partition_hash' THEN function END)
    WHEN function IS NULL AND column_type = ANY ('{{{{timestamp,timestamptz,date}}}}'::regtype[])
      THEN format('by_range(%L, interval %L)', column_name, justify_hours((interval_length || ' us')::interval))
    ELSE format('by_range(%L, %s%s)', column_name, interval_length, function) END AS dimension
), LATERAL (VALUES
  (1, CASE WHEN is_first
    THEN format('SELECT %1$s.create_hypertable(%2$L, %1$s.%3$s, create_default_indexes => false, migrate_data => true)',
      home, {{name}}, dimension)
    ELSE format('SELECT %1$s.add_dimension(%2$L, %1$s.%3$s)', home, {{name}}, dimension) END),
  (2, format('SELECT %s.set_integer_now_func(%L, ', home, {{name}})
    || quote_literal(quote_ident(integer_now_func_schema) || '.' || quote_ident(integer_now_func)) || ')')
) AS statements (step, statement) ORDER BY id, step
"""


def read_hypertables(session: Session) -> list[int]:
    """Returns their OIDs."""
    return list(map(int, session.texts(f"SELECT c.oid FROM {_HYPERTABLES}"))) if session.holds(HAS_TIMESCALE) else []


def read_creation(session: Session, oid: int, name: str) -> list[str]:
    """Returns the statements that give the plain table `name` the dimensions of a hypertable, and move its rows into chunks."""
    return session.texts(_CREATION.format(oid=oid, name=literal(name)))


def detach_referrers(session: Session) -> list[str]:
    """Drops the foreign keys that refer to hypertables, and returns the statements that add them again.

    While a dump is loaded, PostgreSQL would look for the referenced rows in the parent alone, and find none.
    """
    hypertables = f"ANY ('{{{','.join(map(str, read_hypertables(session)))}}}'::oid[])"
    keys = f"FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND confrelid = {hypertables}"
    adding = session.texts(f"""
        SELECT format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L;',
          conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')) {keys}
    """)
    session.run(
        "".join(
            session.texts(f"SELECT format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname) {keys}")
        )
    )
    return adding


def unschedule_jobs(session: Session) -> list[str]:
    """Keeps the jobs that users have added from being scheduled. Returns the IDs of those that were."""
    tables = session.texts(f"SELECT oid::regclass {_TABLES} AND relname = 'bgw_job'")
    # Lower IDs are TimescaleDB's own.
    update = "UPDATE {} SET scheduled = false WHERE scheduled AND id >= 1000 RETURNING id"
    return [job for name in tables for job in session.run(update.format(name))]
