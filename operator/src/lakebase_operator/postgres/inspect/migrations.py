"""Reads the records of `lakebase migrate` (`cli/verbs/migrate/record.py`) from the primary."""

from psycopg.conninfo import make_conninfo

from lakebase_operator.api.status import Identity
from lakebase_operator.plan.reports import MigrationReport
from lakebase_operator.postgres.connection import Connection, session
from lakebase_operator.postgres.source_password import password_file

# Only a superuser's plain table is read: a user's view of this name would run its functions with the operator's rights.
_HAS_RECORDS = """
SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE (nspname, relname, relkind) = ('lakebase_migration', 'migrations', 'r')
  AND (SELECT bool_and(rolsuper) FROM pg_roles WHERE oid IN (relowner, nspowner))
"""
# Once the lakebase takes the writes, only the way back is left to protect. A branch or a restored backup has the record, but not
# the slot of that stream.
_IS_MIGRATED = """
SELECT FROM lakebase_migration.migrations WHERE database = %s AND (
  record->>'step' NOT IN ('open', 'keeping the source current')
  OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = (record->>'name') || '_back'))
"""
# A worker that fails on a change is started anew every 5 s, and one that waits for a lock reads no messages. An idle source sends
# a message at least every 30 s. The limits bound the size of the status.
_RECORDS = """
SELECT left(database, 63), left(record->>'step', 63), left(record->>'lakebase', 36), left(record->>'branch', 36),
  ((record->>'started_seconds')::float8 * 1000)::bigint,
  EXISTS (SELECT FROM pg_stat_subscription JOIN pg_stat_activity USING (pid)
          WHERE subname = record->>'name' AND relid IS NULL AND backend_start < now() - interval '10 s'
            AND last_msg_receipt_time > now() - interval '90 s')
FROM lakebase_migration.migrations WHERE record ?& '{step, lakebase, branch, started_seconds}' ORDER BY 1 LIMIT 50
"""
# The name goes into a command of the shell, and into the name of a Secret.
_LACKING_PASSWORDS = """
SELECT name FROM lakebase_migration.migrations, substring(record->>'name', '^lakebase_migration_[0-9a-f]{12}$') AS name
WHERE record @> jsonb_build_object('lakebase', %s::text, 'branch', %s::text, 'needs_password', true)
  AND name IS NOT NULL AND (pg_stat_file(%s || name, true)).size IS NULL LIMIT 50
"""


def read_migrations(where: str) -> tuple[MigrationReport, ...]:
    """Returns the records; blocks. where: a superuser's connection string, without the database. Raises: psycopg.Error."""
    with session(make_conninfo(where, target_session_attrs="primary"), "postgres") as connection:
        rows = connection.execute(_RECORDS).fetchall() if _has_records(connection) else []
    return tuple(
        MigrationReport(
            str(database), str(step), Identity(cluster=str(cluster), branch=str(branch)), int(str(ms)), bool(streams)
        )
        for database, step, cluster, branch, ms, streams in rows
    )


def lacking_passwords(where: str, identity: Identity) -> list[str]:
    """Returns the names of this state's migrations whose password the primary lacks. Otherwise like `read_migrations`."""
    with session(where, "postgres") as connection:
        values = [identity.cluster, identity.branch, password_file("")]
        rows = connection.execute(_LACKING_PASSWORDS, values).fetchall() if _has_records(connection) else []
    return [str(name) for (name,) in rows]


def is_migrated(connection: Connection, database: str) -> bool:
    """Whether a database is being moved. connection: in the database `postgres`. Raises: psycopg.Error."""
    return _has_records(connection) and connection.execute(_IS_MIGRATED, [database]).fetchone() is not None


def _has_records(connection: Connection) -> bool:
    return connection.execute(_HAS_RECORDS).fetchone() is not None
