"""Asks a lakebase's page server for the branch list, when that may have changed. Observations never wait for the answer."""

import logging
from collections.abc import Mapping

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import BranchList
from lakebase_operator.plan.reports import LastReport, PageServerReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.clients import Clients
from lakebase_operator.tasks import Background

_log = logging.getLogger("lakebase.operator")

# The pause between requests while sizes are not counted yet, or while another branch's page server may be making a branch.
_EXPECTING_SECONDS = 2.0
# Otherwise: only the sizes change, which a request makes the page server count again, at most once a minute.
_CALM_SECONDS = 60.0
_CALM_SECONDS_MAX = 7200.0
# An answer has the sizes of the count before. A second request within the minute gets the new ones, and starts no count.
_FETCH_SECONDS = 30.0


def calm_seconds(unchanged_seconds: float, last_pause_seconds: float) -> float:
    """Returns the pause after a request. It grows with the list's age: a count costs two list requests for each branch."""
    if last_pause_seconds >= 2 * _CALM_SECONDS:
        return _FETCH_SECONDS
    return min(max(_CALM_SECONDS, unchanged_seconds), _CALM_SECONDS_MAX)


class BranchListPoll(Background):
    """The last known branch list of one lakebase."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._asked_at: float = 0.0
        self._asked_version: int = 0
        self._changed_at: float = 0.0
        self._calm_seconds = _CALM_SECONDS
        self.answer: BranchList | None = None

    def begin(
        self, name: str, status: ClusterStatus, page_servers: Mapping[str, LastReport[PageServerReport]], now: float
    ) -> None:
        """Sends a request if one is due. A lakebase that never had a branch is not asked."""
        server = page_server(name, status.serving_shards[0].shard) if status.shards else ""
        report = page_servers[server].now if server in page_servers else None
        if report is None or not report.branch_list_version or self.is_busy:
            return
        version, known = max(report.branch_list_version, status.branch_list_version), self.answer
        is_expecting = (
            known is None
            or known.version < version
            or any(listed.is_made and listed.alone_bytes is None for listed in known.branches)
            or any(entry.state is BranchState.WAITING for entry in status.branches)
        )
        is_due = now - self._asked_at >= (_EXPECTING_SECONDS if is_expecting else self._calm_seconds)
        if is_due or version != self._asked_version:
            if (
                is_expecting
                or version != self._asked_version
                or (known and not all(it.is_made for it in known.branches))
            ):
                self._changed_at = now
            self._calm_seconds = calm_seconds(now - self._changed_at, now - self._asked_at)
            self._asked_at, self._asked_version = now, version
            self.spawn(self._ask(server))

    async def _ask(self, server: str) -> None:
        try:
            self.answer = await self._clients.page_server(server).branches()
        except CallFailed as error:
            # The page server's status tells people what is wrong with it or with object storage.
            _log.debug("the branch list: %s", error)
