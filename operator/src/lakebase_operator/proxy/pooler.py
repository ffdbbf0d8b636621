"""The PgBouncers of one pooler: one that leads to the primary, and with `pooler.readOnly` one that leads to the replicas.

To the operator they are one: they pause together, and the pooler serves only while both do.
"""

import asyncio
from dataclasses import replace
from pathlib import Path

from lakebase_operator.api.pooler import READS_FILE
from lakebase_operator.api.proxy import PoolerReport, PoolerState, Route
from lakebase_operator.proxy.config import Config, PoolerConfig
from lakebase_operator.proxy.console import READS_DIRECTORY, Console
from lakebase_operator.proxy.pgbouncer_supervisor import PgBouncer

_WORST_FIRST = (PoolerState.FAILED, PoolerState.STARTING, PoolerState.PAUSING, PoolerState.PAUSED, PoolerState.SERVING)


class Pooler:
    """Passes each call of `PgBouncer` on to both."""

    def __init__(self, config: Config, pooler: PoolerConfig, directory: Path) -> None:
        """directory: has the operator's files. Raises: PgBouncerMissing."""
        for_reads = replace(config, data_dir=config.data_dir / READS_DIRECTORY)
        self.writes = PgBouncer(config, pooler, directory)
        self.reads = PgBouncer(for_reads, pooler, directory, READS_FILE) if pooler.reads else None
        self._all = [self.writes, *([self.reads] if self.reads else [])]
        self._data_dirs = [config.data_dir, *([for_reads.data_dir] if self.reads else [])]

    def report(self) -> PoolerReport:
        """Returns the state of the PgBouncer that is less far, and the clients of both."""
        reports = [each.report() for each in self._all]
        worst = min(reports, key=lambda report: (_WORST_FIRST.index(report.state), not report.problem))
        return replace(worst, clients=sum(report.clients for report in reports))

    def follow(self, before: Route | None, route: Route) -> None:
        """Spreads the connections for reads anew if the replicas have changed. The proxy must have the new route already.

        It gives each new connection to the replica that has the fewest.
        """
        had_none = before is not None and not before.read_only
        is_same = before is not None and before.read_only == route.read_only
        if self.reads is not None and route.read_only and not (had_none or is_same):
            self.reads.renew_connections()

    async def try_logins(self) -> str:
        """Returns why a PgBouncer cannot look up passwords; empty if both can."""
        for data_dir in self._data_dirs:
            if problem := await Console(data_dir).try_login():
                return problem
        return ""

    async def pause(self, key: str) -> None:
        """Begins or extends a pause. Readers wait, too: their replica may be promoted, or be replaced by a restore."""
        await asyncio.gather(*(each.pause(key) for each in self._all))

    async def pause_for_good(self) -> None:
        """Lets open transactions end before the process does."""
        await asyncio.gather(*(each.pause_for_good() for each in self._all))

    def resume(self) -> None:
        """Ends a pause, unless it is the last one."""
        for each in self._all:
            each.resume()

    def wake(self) -> None:
        """Has the files and the state read now."""
        for each in self._all:
            each.wake()

    async def run(self) -> None:
        """Runs until it is cancelled, and then ends the PgBouncers at once."""
        async with asyncio.TaskGroup() as group:
            for each in self._all:
                group.create_task(each.run())
