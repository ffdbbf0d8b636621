"""Which computes can become the writer in a failover or a switchover, and in which order."""

from collections.abc import Collection

from lakebase_operator.api.status import ComputeGrant
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.computes import is_cordoned, is_leaving, is_near_the_end, is_replica, is_spare
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.postgres_check import may_not_start
from lakebase_operator.plan.reports import ComputeReport

_UNUSABLE = {"failed", "stopping"}
STALLED_MS = 1000
"""A replica that has not replayed WAL within this time of its arrival may take longer than a spare's cold start."""


def candidates(draft: Draft, excluded: Collection[str] = ()) -> list[ComputeGrant]:
    """The computes that can be granted a term: they answered in this observation, with the writer UUID that the status has.

    Best first: replicas that have caught up, spares, replicas that lag or are stalled, and computes that are still starting.
    Among replicas the one that has replayed most comes first. While a page server is silent, all replicas come before the spares,
    whose cold start would wait for it. A compute whose PostgreSQL has not passed its check follows all these, and those about to
    stop come last.
    """
    usable: list[tuple[bool, int, int, ComputeGrant]] = []
    for grant in draft.stored.computes:
        report = draft.compute(grant.name)
        if grant.name in excluded or report is None or report.writer != grant.writer or report.state in _UNUSABLE:
            continue
        kinds = (
            is_replica(report) and (_keeps_up(draft, report) or None in page_server_lags(draft)),
            _is_ready_spare(draft, grant.name),
            is_replica(report),
            not may_not_start(report),
            True,
        )
        usable.append((is_leaving(draft, grant.name), kinds.index(True), -int(report.replay_lsn), grant))
    return [grant for *_, grant in sorted(usable, key=lambda row: row[:3])]


def _keeps_up(draft: Draft, report: ComputeReport) -> bool:
    """Whether little is left to replay, and the replay moves: a pause or a query can hold up the last few bytes for ever."""
    return is_near_the_end(draft, report) and report.replay_lag_ms < STALLED_MS and not report.has_replica_trouble


def has_recent_candidate(draft: Draft, excluded: Collection[str]) -> bool:
    """Whether a running compute was a candidate by its last report, and has been silent for less than the detection time."""
    for grant in draft.stored.computes:
        member, last = draft.observed.members.get(grant.name), draft.observed.computes.get(grant.name)
        if grant.name in excluded or member is None or not member.running or last is None or last.report is None:
            continue
        is_usable = last.report.writer == grant.writer and last.report.state not in _UNUSABLE
        if is_usable and last.silent_ms < draft.spec.failover.detection:
            return True
    return False


def replicas(draft: Draft, excluded: Collection[str] = ()) -> list[ComputeGrant]:
    """The candidates that already serve queries."""
    return [grant for grant in candidates(draft, excluded) if is_replica(draft.compute(grant.name))]


def replicas_and_spares(draft: Draft, excluded: Collection[str] = ()) -> list[ComputeGrant]:
    """The candidates that are in order. The others may be failing to start just like the compute being replaced."""
    found = candidates(draft, excluded)
    return [it for it in found if is_replica(draft.compute(it.name)) or _is_ready_spare(draft, it.name)]


def _is_ready_spare(draft: Draft, name: str) -> bool:
    return is_spare(draft, name) and not may_not_start(draft.compute(name))


def successors(draft: Draft) -> list[ComputeGrant]:
    """The computes that a switchover can go to, best first; those that will or may have to stop soon come last.

    A spare counts only while all page servers answer: its cold start would wait for them, and all clients with it.
    """

    def risks(grant: ComputeGrant) -> tuple[bool, ...]:
        return is_leaving(draft, grant.name), is_cordoned(draft, grant.name), _may_be_drained(draft, grant.name)

    ready = replicas if None in page_server_lags(draft) else replicas_and_spares
    return sorted(ready(draft, excluded={draft.stored.primary}), key=risks)


def page_server_lags(draft: Draft) -> list[int | None]:
    """For each shard, the bytes of committed WAL that its page server lacks; None if it did not answer."""
    reports = (draft.page_server(page_server(draft.name, grant.shard)).now for grant in draft.stored.shards)
    return [report and report.lag_bytes for report in reports]


def would_return(draft: Draft, name: str) -> bool:
    """Whether a primary moved to this compute would be moved back at once: its node is cordoned, and the primary's is not."""
    return is_cordoned(draft, name) and not is_cordoned(draft, draft.stored.primary)


def _may_be_drained(draft: Draft, name: str) -> bool:
    """Whether the compute shares a node with a primary that was told to stop. A drain evicts pods one after the other, and its
    cordon is seen seconds later, or never by an operator that may not read nodes.
    """
    primary, member = draft.observed.members.get(draft.stored.primary), draft.observed.members.get(name)
    return primary is not None and member is not None and primary.leaving and primary.machine == member.machine != ""
