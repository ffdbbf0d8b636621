"""Asks a lakebase's page server for the branch list, when that may have changed. Observations never wait for the answer."""

import asyncio
import logging
from collections.abc import Mapping

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import BranchList
from lakebase_operator.plan.reports import LastReport, PageServerReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.clients import Clients

_log = logging.getLogger("lakebase.operator")

# The pause between requests while sizes are not counted yet, or while another branch's page server may be making a branch.
_EXPECTING_SECONDS = 2.0
# Otherwise: only the sizes change, and the page server counts them once a minute.
_CALM_SECONDS = 60.0


class BranchListPoll:
    """The last known branch list of one lakebase."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._request: asyncio.Task[None] | None = None
        self._asked_at: float = 0.0
        self._asked_version: int = 0
        self.answer: BranchList | None = None

    def begin(
        self, name: str, status: ClusterStatus, page_servers: Mapping[str, LastReport[PageServerReport]], now: float
    ) -> None:
        """Sends a request if one is due. A lakebase that never had a branch is not asked."""
        server = page_server(name, status.serving_shards[0].shard) if status.shards else ""
        report = page_servers[server].now if server in page_servers else None
        if report is None or not report.branch_list_version or (self._request is not None and not self._request.done()):
            return
        version, known = max(report.branch_list_version, status.branch_list_version), self.answer
        is_expecting = (
            known is None
            or known.version < version
            or any(listed.is_made and listed.alone_bytes is None for listed in known.branches)
            or any(entry.state is BranchState.WAITING for entry in status.branches)
        )
        is_due = now - self._asked_at >= (_EXPECTING_SECONDS if is_expecting else _CALM_SECONDS)
        if is_due or version != self._asked_version:
            self._asked_at, self._asked_version = now, version
            self._request = asyncio.ensure_future(self._ask(server))

    async def close(self) -> None:
        """Cancels the request in flight."""
        if self._request is not None:
            self._request.cancel()
            await asyncio.wait({self._request})

    async def _ask(self, server: str) -> None:
        try:
            self.answer = await self._clients.page_server(server).branches()
        except CallFailed as error:
            # The page server's status tells people what is wrong with it or with object storage.
            _log.debug("the branch list: %s", error)
