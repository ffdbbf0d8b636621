"""The tables of a database, and for each whether logical replication can carry it."""

from dataclasses import dataclass

from lakebase_operator.postgres.psql import Session, literal

USER_SCHEMAS = """(SELECT oid FROM pg_namespace
  WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'lakebase', 'lakebase_migration'))"""


def not_of_extension(catalog: str, oid: str) -> str:
    """Returns the condition that an object was not made by an extension. Both arguments are SQL."""
    return f"NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ({catalog}, {oid}, 'e'))"


def may_write(role: str, relation: str) -> str:
    """Returns the condition that a role may apply every kind of change to a table. Both arguments are SQL."""
    rights = ("SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE")
    return "(" + " AND ".join(f"has_table_privilege({role}, {relation}, '{it}')" for it in rights) + ")"


@dataclass(frozen=True)
class Table:
    """A table with rows of its own: also a partition, but not its parent."""

    name: str
    """Quoted, with its schema."""
    columns: str
    """Quoted and listed, without generated ones."""
    size_bytes: int
    why_not_streamed: str
    """Empty if the table may be published."""
    is_published: bool
    newest_first: str
    """An order by the primary key that is the same under every locale; empty if there is none."""
    condition: str
    """A WHERE clause: of an extension's table, only the rows that users have added move."""
    is_of_extension: bool
    is_readable: bool
    is_owned: bool
    has_triggers: bool


# The stream finds a row without a key by comparing all columns. Domains, arrays and rows have equality if their parts have.
_LACKS_EQUALITY = """EXISTS (
  WITH RECURSIVE parts (type) AS (
    SELECT atttypid FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
    UNION SELECT part FROM parts JOIN pg_type t ON t.oid = type, LATERAL (
      VALUES (typbasetype), (CASE typlen WHEN -1 THEN typelem END)
      UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0) AS found (part))
  SELECT FROM parts JOIN pg_type t ON t.oid = type WHERE typtype = 'b' AND NOT (typlen = -1 AND typelem <> 0) AND NOT EXISTS (
    SELECT FROM pg_opclass JOIN pg_am m ON m.oid = opcmethod WHERE opcdefault AND amname IN ('btree', 'hash')
      AND (opcintype = t.oid OR opcintype IN (
        SELECT casttarget FROM pg_cast WHERE castsource = t.oid AND castmethod = 'b' AND castcontext = 'i'))))"""
# An UPDATE fails in a published table whose replica identity is missing or, from PostgreSQL 18 on, has a generated column.
_TABLES = f"""
SELECT c.oid::regclass::text AS name, pg_table_size(c.oid) AS size_bytes, coalesce(a.columns, '') AS columns,
  CASE WHEN e.oid IS NOT NULL THEN 'belongs to an extension'
       WHEN c.relpersistence = 'u' THEN 'is unlogged'
       WHEN i.indkey IS NULL AND c.relreplident <> 'f' THEN 'has no replica identity'
       WHEN a.is_identity_generated THEN 'has a generated column in its replica identity'
       WHEN c.relreplident = 'f' AND k.indkey IS NULL AND {_LACKS_EQUALITY}
         THEN 'has no key, and a column without equality'
       ELSE '' END AS why_not_streamed,
  EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
          WHERE r.prrelid = c.oid AND p.pubname = {{publication}}) AS is_published,
  coalesce((SELECT string_agg(quote_ident(attname) || ' DESC', ', ' ORDER BY array_position(k.indkey::int2[], attnum))
            FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (k.indkey)
            HAVING bool_and(atttypid = ANY ('{{{{int2,int4,int8,uuid,date,timestamp,timestamptz}}}}'::regtype[]))
           ), '') AS newest_first,
  coalesce(e.extcondition[array_position(e.extconfig, c.oid)], '') AS condition, e.oid IS NOT NULL AS is_of_extension,
  has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)
    AS is_readable,
  pg_has_role(c.relowner, 'USAGE') AS is_owned, c.relhastriggers OR c.relhasrules AS has_triggers
FROM pg_class c
LEFT JOIN pg_extension e ON c.oid = ANY (e.extconfig)
LEFT JOIN pg_index k ON k.indrelid = c.oid AND k.indisprimary AND k.indimmediate AND k.indisvalid
LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indimmediate AND i.indisvalid
  AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END,
LATERAL (
  SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FILTER (WHERE attgenerated = '') AS columns,
    bool_or(attgenerated <> '' AND (c.relreplident = 'f' OR attnum = ANY (i.indkey))) AS is_identity_generated
  FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
) AS a
WHERE c.relkind = 'r' AND c.relnamespace IN {USER_SCHEMAS} AND (e.oid IS NOT NULL OR {not_of_extension("c.tableoid", "c.oid")})
ORDER BY 2, 1
"""


def read_tables(session: Session, publication: str = "") -> list[Table]:
    """Returns the tables, the smallest first."""
    return session.rows(Table, _TABLES.format(publication=literal(publication)))
