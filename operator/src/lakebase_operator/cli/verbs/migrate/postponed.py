"""Leaves out what would slow or fail the copy of the rows, and makes it afterwards.

Each postponed statement is a row, and deleting the row runs the statement at the commit. The stream cannot change a table without
its primary key. So the copy of such a table deletes that row itself, by a trigger, and no command has to be running.
"""

from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate.record import SCHEMA
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, not_of_extension, read_tables
from lakebase_operator.postgres.psql import Session, literal

_TABLE = f"{SCHEMA}.postponed"
_TRIGGER = "lakebase_migration_copied"
# An index cannot be built before the commit, since COPY has its table open.
_MECHANISM = f"""
CREATE SCHEMA {SCHEMA};
CREATE TABLE {_TABLE} (creation text, key_of oid);
CREATE FUNCTION {SCHEMA}.run() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0
  AS 'BEGIN EXECUTE OLD.creation; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER run AFTER DELETE ON {_TABLE} INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {SCHEMA}.run();
ALTER TABLE {_TABLE} ENABLE ALWAYS TRIGGER run;
CREATE FUNCTION {SCHEMA}.copied() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
  AS 'BEGIN DELETE FROM {_TABLE} WHERE key_of = TG_RELID; RETURN NULL; END'
"""


@dataclass(frozen=True)
class Removable:
    """An object that can be dropped for a while."""

    removal: str
    creation: str


@dataclass(frozen=True)
class _Key:
    relation: str
    name: str
    index: str


# Old rows may violate a NOT VALID constraint, but COPY checks it.
UNVALIDATED = f"""
SELECT format('ALTER %s DROP CONSTRAINT %I;', owner, conname) AS removal,
  format('ALTER %s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %2$I ON %4$s IS %5$L;', owner, conname,
         pg_get_constraintdef(oid), regexp_replace(owner, '^TABLE ', ''), obj_description(oid, 'pg_constraint')) AS creation
FROM pg_constraint,
  LATERAL (SELECT CASE conrelid WHEN 0 THEN 'DOMAIN ' || contypid::regtype ELSE 'TABLE ' || conrelid::regclass END) AS o (owner)
WHERE contype IN ('c', 'n') AND NOT convalidated AND coninhcount = 0 AND connamespace IN {USER_SCHEMAS}
"""
# An index is built faster after the copy. These have nothing that their definition would not bring back.
_INDEXES = f"""
SELECT i.*, c.relname
FROM pg_index i JOIN pg_class c ON c.oid = indexrelid JOIN pg_class t ON t.oid = indrelid
WHERE c.relnamespace IN {USER_SCHEMAS} AND t.relkind = 'r' AND t.relreplident <> 'f' AND {not_of_extension("t.tableoid", "t.oid")}
  AND NOT (indisexclusion OR indisclustered OR indisreplident OR c.relispartition) AND obj_description(c.oid, 'pg_class') IS NULL
  AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attstattarget >= 0)
"""
_PLAIN_INDEXES = f"""
SELECT format('DROP INDEX %s;', indexrelid::regclass) AS removal, pg_get_indexdef(indexrelid) || ';' AS creation
FROM ({_INDEXES}) AS i WHERE NOT indisunique
"""
# A foreign key or a view with GROUP BY may depend on a key, which then stays.
_KEYS = f"""
SELECT indrelid::regclass::text AS relation, quote_ident(relname) AS name, pg_get_indexdef(indexrelid) AS index
FROM ({_INDEXES}) AS i JOIN pg_constraint k ON conindid = indexrelid AND contype = 'p'
WHERE indimmediate AND obj_description(k.oid, 'pg_constraint') IS NULL
  AND NOT EXISTS (SELECT FROM pg_inherits WHERE indrelid IN (inhrelid, inhparent))
  AND NOT EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = indexrelid)
  AND NOT EXISTS (SELECT FROM pg_depend WHERE refclassid = k.tableoid AND refobjid = k.oid AND deptype <> 'i')
"""


def has_begun(session: Session) -> bool:
    """Whether `leave_out` has committed in this database."""
    return session.holds(f"to_regclass('{_TABLE}') IS NOT NULL")


def leave_out(session: Session) -> None:
    """Drops indexes and constraints of a schema without rows, in the open transaction."""
    session.run(_MECHANISM)
    for it in session.rows(Removable, f"{UNVALIDATED} UNION ALL {_PLAIN_INDEXES}"):
        session.run(it.removal)
        add(session, it.creation)
    streamed = {it.name for it in read_tables(session) if not it.why_not_streamed}
    for key in session.rows(_Key, _KEYS):
        if key.relation in streamed:
            _leave_out_key(session, key)


def add(session: Session, creation: str) -> None:
    """Postpones statements until the copy is done."""
    session.run(f"INSERT INTO {_TABLE} VALUES ({literal(creation)})")


def statements(session: Session) -> list[str]:
    """Returns the statements that are still to be run."""
    return session.texts(f"SELECT creation FROM {_TABLE}")


def make_up(session: Session, creation: str) -> None:
    """Runs one statement, and forgets it. It waits for the subscription's locks as long as that takes."""
    session.run(f"DELETE FROM {_TABLE} WHERE creation = {literal(creation)}")


def _leave_out_key(session: Session, key: _Key) -> None:
    # CREATE INDEX, unlike ADD PRIMARY KEY, lets `migrate status` read the table's size meanwhile.
    creation = f"""{key.index};
        ALTER TABLE {key.relation} ADD PRIMARY KEY USING INDEX {key.name};
        DROP TRIGGER {_TRIGGER} ON {key.relation}"""
    session.run(f"""
        ALTER TABLE {key.relation} DROP CONSTRAINT {key.name};
        CREATE TRIGGER {_TRIGGER} AFTER INSERT ON {key.relation} EXECUTE FUNCTION {SCHEMA}.copied();
        ALTER TABLE {key.relation} ENABLE REPLICA TRIGGER {_TRIGGER};
        INSERT INTO {_TABLE} VALUES ({literal(creation)}, {literal(key.relation)}::regclass)""")
