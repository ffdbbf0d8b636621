"""Reads the records of `lakebase migrate` (`cli/verbs/migrate/record.py`) from the primary. Never reads their passwords."""

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus, Identity
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.model import RESTORE_REQUESTS, Request
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max
from lakebase_operator.plan.reports import ComputeReport, MigrationReport, ObservedMigrations
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.bootstrap_database import session
from lakebase_operator.platform.init_sql import Connection
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

# The pause between questions, each of which costs a session: usually, with a migration, and with a restore.
_CALM_SECONDS = 30.0
_MIGRATING_SECONDS = 5.0
_RESTORING_SECONDS = 1.0
# A primary that hangs must not occupy asyncio's threads, which a failover needs.
_THREADS = ThreadPoolExecutor(16, thread_name_prefix="migrations")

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


def is_migrated(connection: Connection, database: str) -> bool:
    """Whether a database is being moved. connection: in the database `postgres`. Raises: psycopg.Error."""
    return _has_records(connection) and connection.execute(_IS_MIGRATED, [database]).fetchone() is not None


def _has_records(connection: Connection) -> bool:
    return connection.execute(_HAS_RECORDS).fetchone() is not None


class MigrationPoll(Background):
    """The migrations of one lakebase, with at most one question in flight. Times are CLOCK_MONOTONIC."""

    def __init__(self, where: Callable[[str], str]) -> None:
        """where: returns the superuser's connection string for a compute, or raises CallFailed."""
        self._where = where
        # The writer and the request that the answer is for.
        self._subject: tuple[object, ...] = ()
        self._found: tuple[MigrationReport, ...] | None = None
        self._asked_at: float | None = None
        self._asked_lsn = 0
        self._request = ""
        self._request_at = 0.0

    def begin(
        self, spec: ClusterSpec, status: ClusterStatus, primary: ComputeReport | None, request: Request | None
    ) -> None:
        """Asks the primary if that is due. primary: its last report."""
        now, pending = time.monotonic(), ""
        if request is not None and request.kind in RESTORE_REQUESTS and request.id != status.last_request:
            pending = request.id
        if pending != self._request:
            self._request, self._request_at = pending, now
        subject = (status.identity, status.term, pending)
        if subject != self._subject:
            if self.task is not None:
                self.task.cancel()
            self._subject, self.task, self._found, self._asked_at = subject, None, None, None
        if primary is None or not is_primary(primary, status.term):
            self._found, self._asked_lsn = None, 0
        elif status.bootstrap.declared and status.failover is None and self._is_due(spec, status, primary, now):
            self._asked_at, self._asked_lsn = now, primary.commit_lsn
            self.spawn(self._ask(status.primary))

    def seen(self) -> ObservedMigrations:
        """Returns the last answer."""
        waited_ms = round((time.monotonic() - self._request_at) * 1000) if self._request else 0
        return ObservedMigrations(self._found, waited_ms)

    def _is_due(self, spec: ClusterSpec, status: ClusterStatus, primary: ComputeReport, now: float) -> bool:
        # A record is made by a commit, so an idle database is left alone.
        if self.is_busy or (self._found == () and primary.commit_lsn == self._asked_lsn):
            return False
        pause = _MIGRATING_SECONDS if self._found or status.migrations else _CALM_SECONDS
        if self._request or status.restore is not None:
            pause = _RESTORING_SECONDS
        elif age_ms_max := activity_age_ms_max(spec, status):
            # The status must have a migration before the lakebase falls asleep with it.
            pause = min(pause, age_ms_max / 1000)
        return self._asked_at is None or now - self._asked_at >= pause

    async def _ask(self, primary: str) -> None:
        try:
            where = self._where(primary)
            self._found = await asyncio.get_running_loop().run_in_executor(_THREADS, read_migrations, where)
        except (CallFailed, psycopg.Error, ValueError) as error:
            # The conditions tell people what is wrong with the primary.
            _log.debug("the migrations: %s", error)
            self._found = None
