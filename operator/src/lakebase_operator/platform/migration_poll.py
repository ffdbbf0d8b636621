"""Asks the primary for the records of `lakebase migrate`, at a pace that leaves an idle database alone.

A new primary also gets the passwords of their sources (`postgres/source_password.py`).
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus, Identity
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.model import RESTORE_REQUESTS, Request
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max
from lakebase_operator.plan.reports import ComputeReport, MigrationReport, ObservedMigrations
from lakebase_operator.platform import CallFailed
from lakebase_operator.postgres.connection import SessionError, session
from lakebase_operator.postgres.inspect.migrations import lacking_passwords, read_migrations
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.postgres.settings import UNAUDITED_SETTINGS
from lakebase_operator.postgres.source_password import writing
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

# The pause between questions, each of which costs a session: usually, with a migration, and with a restore.
_CALM_SECONDS = 30.0
_MIGRATING_SECONDS = 5.0
_RESTORING_SECONDS = 1.0
# A primary that hangs must not occupy asyncio's threads, which a failover needs.
_THREADS = ThreadPoolExecutor(16, thread_name_prefix="migrations")

type SourcePassword = Callable[[str], Awaitable[str | None]]
"""Returns the password that the platform keeps for the migration of this name. Raises: NoPassword, OSError, ValueError."""


class MigrationPoll(Background):
    """The migrations of one lakebase, with at most one question in flight. Times are CLOCK_MONOTONIC."""

    def __init__(self, where: Callable[[str], str], password: SourcePassword | None = None) -> None:
        """where: returns the superuser's connection string for a compute, or raises CallFailed."""
        self._where, self._password = where, password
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
            self.spawn(self._ask(status.primary, status.identity))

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

    async def _ask(self, primary: str, identity: Identity | None) -> None:
        try:
            where = self._where(primary)
            self._found = await asyncio.get_running_loop().run_in_executor(_THREADS, read_migrations, where)
        except (CallFailed, SessionError, ValueError) as error:
            # The conditions tell people what is wrong with the primary.
            _log.debug("the migrations: %s", error)
            self._found = None
            return
        if self._found and identity is not None and self._password is not None:
            await _give_passwords(where, identity, self._password)


async def _give_passwords(where: str, identity: Identity, kept: SourcePassword) -> None:
    """A failure shows as a stalled migration, and the next question tries again."""
    run = asyncio.get_running_loop().run_in_executor
    with suppress(SessionError):
        for name in await run(_THREADS, lacking_passwords, where, identity):
            with suppress(NoPassword, OSError, ValueError):
                if password := await kept(name):
                    await run(_THREADS, give_password, where, name, password)


def give_password(where: str, migration: str, password: str) -> None:
    """Has the primary write the password to its file; blocks. Raises: SessionError."""
    with session(where, "postgres", UNAUDITED_SETTINGS) as connection:
        connection.execute(writing(migration, password).encode())
