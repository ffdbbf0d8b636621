"""Makes a streamed table equal on both sides after its definition has changed on either.

The same DDL on both sides need not give the same rows: a new column's default may be random, and the stream may have carried
rows between the two statements. So such a table is compared whole, and copied if it differs. A large one is done before the
pause: its writes wait only until the stream has caught up and each side has a snapshot of the same moment.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate import leftovers
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, Table
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_LOCK_SECONDS = 2
"""How long the table's writers may queue behind the lock. If it is not granted by then, the table is left to the pause."""
_ABANDONED_SECONDS = 20
"""After this, the server lets the table's writers go on although this command hangs."""
# The versions of catalog rows, so that a change counts even if it was taken back. A rename also changes the table's row type.
_VERSIONS = f"""
WITH RECURSIVE uses (relation, type) AS (
  SELECT attrelid, atttypid FROM pg_attribute WHERE atttypid >= 16384
  UNION SELECT relation, part FROM uses JOIN pg_type t ON t.oid = type, LATERAL (
    VALUES (typbasetype), (typelem) UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid
    UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid) AS parts (part) WHERE part >= 16384),
versions (relation, version) AS (
  SELECT c.oid, concat_ws(' ', c.oid, relfilenode, t.xmin, n.xmin)
    FROM pg_class c JOIN pg_type t ON t.oid = reltype JOIN pg_namespace n ON n.oid = relnamespace
  UNION ALL SELECT attrelid, xmin::text FROM pg_attribute WHERE attnum > 0
  UNION ALL SELECT tgrelid, xmin::text FROM pg_trigger WHERE NOT tgisinternal
  UNION ALL SELECT relation, e.xmin::text FROM uses JOIN pg_enum e ON enumtypid = type
  UNION ALL SELECT relation, a.xmin::text FROM uses JOIN pg_type t ON t.oid = type JOIN pg_attribute a ON attrelid = typrelid
  UNION ALL SELECT prrelid, r.xmin::text FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
    WHERE pubname = {{publication}})
SELECT c.oid::regclass::text AS name, sum(hashtextextended(version COLLATE "C", 0))::text AS version
FROM versions JOIN pg_class c ON c.oid = relation WHERE relkind = 'r' AND relnamespace IN {USER_SCHEMAS} GROUP BY c.oid
"""


@dataclass(frozen=True)
class _Version:
    name: str
    version: str


def read_versions(session: Session, publication: str) -> dict[str, str]:
    """Returns for each table a text that changes when it is altered, renamed or rewritten, or when a type of its columns is."""
    return {it.name: it.version for it in session.rows(_Version, _VERSIONS.format(publication=literal(publication)))}


def make_equal(
    table: Table, connect: Callable[[], Session], destination: Session, catch_up: Callable[[], bool]
) -> bool | None:
    """Returns whether the table had to be copied; None if its writes could not be held, so that it is left to the pause.

    connect: opens a session with the origin. catch_up: waits a few seconds for the stream; returns whether it has caught up.
    """
    with connect() as origin:
        if not (_hold_writes(origin, table) and catch_up()):
            return None
        destination.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        _release_writes(origin, table)
        is_equal = leftovers.is_equal(origin, destination, table)
        destination.run("COMMIT")
        origin.run("COMMIT")
        if is_equal:
            return False
        if not (_hold_writes(origin, table) and catch_up()):
            return None

        def when_locked() -> None:
            # The stream now waits at its next change of this table, which is the first one after the origin's snapshot.
            destination.run(f"LOCK TABLE ONLY {table.name} IN EXCLUSIVE MODE")
            _release_writes(origin, table)

        leftovers.copy_tables(origin, destination, [table], when_locked)
    return True


def _hold_writes(origin: Session, table: Table) -> bool:
    """Takes a snapshot after which the table has no change. The error of a lock that is not granted ends the session."""
    with suppress(CommandFailed):
        origin.run(f"""
            BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT unlocked;
            SET LOCAL lock_timeout = '{_LOCK_SECONDS}s'; SET LOCAL idle_in_transaction_session_timeout = '{_ABANDONED_SECONDS}s';
            LOCK TABLE ONLY {table.name} IN SHARE MODE; SELECT 1""")
        return True
    return False


def _release_writes(origin: Session, table: Table) -> None:
    """The snapshot outlives the lock. A rewrite that gets in between changes the table's version again."""
    origin.run(f"ROLLBACK TO unlocked; LOCK TABLE ONLY {table.name} IN ACCESS SHARE MODE")
