"""Finds and removes orphaned relation files, created by transactions that were running when their primary was killed.

PostgreSQL removes such files on rollback, but leaves them after a crash.

All work is SQL on the primary, database by database, so this module knows nothing about where the primary runs.
"""

import json
from dataclasses import dataclass

from lakebase_operator.postgres.connection import DATABASES, Ask

_WAIT_SECONDS = 30

_FIND = f"""
CREATE FUNCTION pg_temp.lakebase_orphans(remove boolean) RETURNS json
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
  directory constant text := 'base/' || (SELECT oid FROM pg_database WHERE datname = current_database());
  deadline constant timestamptz := clock_timestamp() + interval '{_WAIT_SECONDS}s';
  files oid[];
  running text[];
  blocking text;
  file oid;
  found json;
BEGIN
  IF pg_is_in_recovery() THEN
    RAISE EXCEPTION 'this is a replica: ask the primary';
  END IF;
  -- First segments only. Files of temporary tables start with a letter, and are removed with their sessions.
  files := ARRAY(SELECT name::oid FROM pg_ls_dir(directory) AS name WHERE name ~ '^[0-9]+$'
                 EXCEPT SELECT unnest(ARRAY[relfilenode, pg_relation_filenode(oid)]) FROM pg_class);
  -- A file may belong to a running transaction whose relation is not visible yet, so wait for those transactions.
  running := ARRAY(SELECT virtualxid FROM pg_locks JOIN pg_stat_activity USING (pid)
                   WHERE locktype = 'virtualxid' AND granted AND pid <> pg_backend_pid()
                   AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())
                   AND backend_type <> 'autovacuum worker');
  WHILE files <> '{{}}' LOOP
    SELECT string_agg(DISTINCT 'SELECT pg_terminate_backend(' || pid || ')', ', ') INTO blocking
      FROM pg_locks WHERE locktype = 'virtualxid' AND granted AND virtualxid = ANY (running);
    IF blocking IS NULL THEN
      SELECT string_agg('ROLLBACK PREPARED ' || quote_literal(gid), ', ') INTO blocking
        FROM pg_prepared_xacts WHERE database = current_database();
    END IF;
    EXIT WHEN blocking IS NULL;
    IF clock_timestamp() > deadline THEN
      RAISE EXCEPTION 'database %: some of its files may belong to transactions that have not ended: wait, or end them by %',
        quote_ident(current_database()), blocking;
    END IF;
    PERFORM pg_sleep(0.1);
  END LOOP;
  -- Their relations are now visible or gone. Empty files are skipped: a dropped relation leaves one until a checkpoint.
  -- Check relfilenode too: pg_relation_filenode is NULL for a relation being dropped, whose file may have a new owner.
  files := ARRAY(SELECT unnest(files)
                 EXCEPT SELECT unnest(ARRAY[relfilenode, pg_relation_filenode(oid)]) FROM pg_class);
  SELECT coalesce(json_agg(json_build_object('file', orphan, 'size', pg_size_pretty(bytes), 'bytes', bytes)
                           ORDER BY orphan), '[]') INTO found
    FROM (SELECT orphan, sum((pg_stat_file(directory || '/' || name, true)).size)::bigint AS bytes
          FROM unnest(files) AS orphan JOIN pg_ls_dir(directory) AS name ON name ~ ('^' || orphan || '([._]|$)')
          GROUP BY orphan) AS sizes WHERE bytes > 0;
  IF remove THEN
    PERFORM set_config('allow_system_table_mods', 'on', true);
    CREATE SCHEMA lakebase_orphans;
    FOR file IN SELECT (value->>'file')::oid FROM json_array_elements(found) LOOP
      -- Dropping a relation removes its file here, on replicas and in storage. So give the file a relation: a composite
      -- type, which has no file of its own, is turned into a table that owns the orphan, and then dropped.
      CREATE TYPE lakebase_orphans.orphan AS ();
      UPDATE pg_class SET relkind = 'r', relam = (SELECT oid FROM pg_am WHERE amname = 'heap'), relfilenode = file
        WHERE oid = 'lakebase_orphans.orphan'::regclass;
      DROP TYPE lakebase_orphans.orphan;
    END LOOP;
    DROP SCHEMA lakebase_orphans;
  END IF;
  RETURN found;
END
$body$;
"""


@dataclass(frozen=True)
class Orphan:
    """A file that belongs to no relation; `size` includes its further segments and forks."""

    database: str
    file: int
    size: str
    bytes: int


def orphans(ask: Ask, *, remove: bool) -> tuple[Orphan, ...]:
    """Returns the orphaned files of all databases; remove: also removes them."""
    found: list[Orphan] = []
    for database in json.loads(ask("postgres", DATABASES)):
        rows = json.loads(ask(database, f"{_FIND}SELECT pg_temp.lakebase_orphans({str(remove).lower()})::text"))
        found += [Orphan(database, row["file"], row["size"], row["bytes"]) for row in rows]
    return tuple(found)


def report(found: tuple[Orphan, ...], *, removed: bool) -> str:
    """Formats the orphaned files for the terminal."""
    if not found:
        return "no interrupted transaction has left files"
    lines = [f"{each.database}: file {each.file}, {each.size}" for each in found]
    end = "removed; object storage follows" if removed else "no relation has them: --remove removes them"
    return "\n".join([*lines, end])
