"""Asks the primary for tenants' databases that were dropped and created again with SQL.

Such a database locks its owner out, and lets all other users in, until the planner has its entry applied again.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

from lakebase_operator.api.pooler import LOOKUP_DATABASE
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.reports import ComputeReport
from lakebase_operator.plan.roles_model import is_tenant, label_of_holder
from lakebase_operator.platform import CallFailed
from lakebase_operator.postgres.connection import SessionError, session
from lakebase_operator.postgres.declare.tenant_databases import remade_databases
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

_PAUSE_SECONDS = 5.0
"""Between questions, each of which costs a session."""
# A primary that hangs must not occupy asyncio's threads, which a failover needs.
_THREADS = ThreadPoolExecutor(16, thread_name_prefix="tenants")


class TenantPoll(Background):
    """The tenants' databases of one lakebase, with at most one question in flight."""

    def __init__(self, where: Callable[[str], str]) -> None:
        """where: returns the superuser's connection string for a compute, or raises CallFailed."""
        self._where = where
        self._found: Mapping[str, bool] = {}
        self._asked_at = -math.inf
        # The term and the position at which all databases were in order.
        self._in_order: tuple[int, int] | None = None

    def seen(self, status: ClusterStatus, primary: ComputeReport | None) -> Mapping[str, bool]:
        """Returns `Observed.remade_databases`, each answer once, and asks again if that is due. primary: its last report."""
        found, self._found = self._found, {}
        if primary is None or not is_primary(primary, status.term) or status.failover is not None or self.is_busy:
            return found
        # A database is created by a commit, so an idle lakebase is left alone.
        position, now = (status.term, primary.commit_lsn), time.monotonic()
        if position != self._in_order and now - self._asked_at >= _PAUSE_SECONDS:
            self._asked_at = now
            if tenants := {it.entry for it in status.entries or () if is_tenant(it.entry)}:
                self.spawn(self._ask(status.primary, position, tenants))
        return found

    async def _ask(self, primary: str, position: tuple[int, int], tenants: set[str]) -> None:
        try:
            found = await asyncio.get_running_loop().run_in_executor(_THREADS, _read, self._where(primary))
        except (CallFailed, SessionError) as error:
            # The conditions tell people what is wrong with the primary.
            _log.debug("the tenants' databases: %s", error)
            return
        self._found = {name: owns for holder, owns in found.items() if (name := label_of_holder(holder)) in tenants}
        self._in_order = None if self._found else position


def _read(where: str) -> dict[str, bool]:
    with session(where, LOOKUP_DATABASE) as connection:
        return remade_databases(connection)
