"""Checks how each new primary treats text, and rebuilds its indexes if a new C library or ICU sorts differently."""

import asyncio
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.locales import Locale, locale_of
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import TextRules
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.postgres.connection import DeclarationFailed, SessionError, ask, session
from lakebase_operator.postgres.declare.text_indexes import rebuild
from lakebase_operator.postgres.inspect.collations import sorted_otherwise
from lakebase_operator.postgres.inspect.locales import other_locale
from lakebase_operator.tasks import Background

# After a finding or a failed check, the check repeats at this interval, to follow the user's repairs.
_RECHECK_SECONDS = 60.0
# A rebuild locks tables, so one that keeps failing is left to the user, or to the next primary.
_REBUILDS_MAX = 3
# A rebuild may take hours, and must not occupy asyncio's threads, which a failover needs. Further databases queue.
_THREADS = ThreadPoolExecutor(8, thread_name_prefix="indexes")


class SortOrder(Background):
    """Checks the primary's collation versions and locales after each election, in the background."""

    def __init__(self, where: Callable[[str], str]) -> None:
        """where: returns the superuser's connection string for a compute, or raises CallFailed."""
        self._where = where
        self._subject: object = None
        self._found: TextRules | None = None
        self._check_at = 0.0
        self._rebuilds = 0

    def seen(
        self, spec: ClusterSpec, status: ClusterStatus, computes: Mapping[str, LastReport[ComputeReport]]
    ) -> TextRules | None:
        """Starts a check if due. Returns the findings at the current primary; None until a check has finished."""
        if not status.bootstrap.declared or status.primary not in computes:
            return None
        report = computes[status.primary].now
        if report is not None and report.state == "running" and report.term == status.term and not self.is_busy:
            locales = _declared_locales(spec)
            if (subject := (status.primary, report.term, report.attempt, locales, spec.paused)) != self._subject:
                self._subject, self._found, self._check_at, self._rebuilds = subject, None, 0.0, 0
            if self._found != TextRules() and time.monotonic() >= self._check_at:
                self._check_at = time.monotonic() + _RECHECK_SECONDS
                self.spawn(self._check(status.primary, locales, is_paused=spec.paused))
        return self._found

    async def _check(self, primary: str, locales: Mapping[str, Locale], *, is_paused: bool) -> None:
        try:
            where = self._where(primary)
            outdated = await asyncio.to_thread(sorted_otherwise, partial(ask, where))
            others = await asyncio.to_thread(_other_locales, where, locales) if locales else ()
        except CallFailed, DeclarationFailed, SessionError:
            # The primary is gone or busy. The check repeats in a minute, or after the next election.
            return
        problem = "the lakebase is paused" if is_paused else self._found.problem if self._found else ""
        if outdated and not is_paused and self._rebuilds < _REBUILDS_MAX:
            self._rebuilds += 1
            self._found = TextRules(outdated, "", others)
            loop = asyncio.get_running_loop()
            problems = await asyncio.gather(*(loop.run_in_executor(_THREADS, _rebuild, where, it) for it in outdated))
            outdated = tuple(name for name, it in zip(outdated, problems, strict=True) if it)
            problem = next(filter(None, problems), "")
        self._found = TextRules(outdated, problem if outdated else "", others)


def _declared_locales(spec: ClusterSpec) -> dict[str, Locale]:
    first = [(it.database, locale_of(it)) for it in (spec.bootstrap.initdb,) if it is not None]
    return {name: locale for name, locale in (*first, *((it.name, locale_of(it)) for it in spec.databases)) if locale}


def _other_locales(where: str, locales: Mapping[str, Locale]) -> tuple[str, ...]:
    with session(where, "postgres") as connection:
        return tuple(filter(None, (other_locale(connection, name, locale) for name, locale in locales.items())))


def _rebuild(where: str, database: str) -> str:
    """Returns why it has failed; empty if it has not."""
    try:
        with session(where, database) as connection:
            rebuild(connection)
    except DeclarationFailed as error:
        return str(error)
    except SessionError as error:
        return f"the rebuild in {database} has failed: {error.diag.message_primary or str(error).strip()}"
    return ""
