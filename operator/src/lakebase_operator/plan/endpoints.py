"""Decides where clients are sent: the read-write endpoint leads to the primary, the read-only endpoint to replicas."""

from lakebase_operator.api.quantities import NO_LSN, parse_lsn
from lakebase_operator.plan.computes import current_report, has_ended, is_replica
from lakebase_operator.plan.draft import Draft
from lakebase_operator.plan.model import Endpoints, PointEndpoints
from lakebase_operator.plan.reports import ComputeReport, ComputeRole, LastReport


def keep_endpoints(draft: Draft) -> None:
    """Keeps the endpoints pointed at the right computes while no change of the writer is under way.

    Clients are refused while the primary has ended: it may come back at the same address as a replica at the last checkpoint.
    """
    primary = draft.stored.primary
    served = "" if primary and has_ended(draft, primary) else primary
    wanted = Endpoints(served, read_only_members(draft, served))
    if not draft.has_clients:
        wanted = Endpoints()
    if (primary or draft.stored.is_fenced) and draft.observed.endpoints != wanted:
        draft.do(PointEndpoints(wanted))


CAUGHT_UP_LAG_MAX_BYTES = 16 << 20
"""A replica within this distance counts as caught up: on a busy log it is always a little behind."""


def read_only_members(draft: Draft, primary: str) -> tuple[str, ...]:
    """The replicas that serve reads, or the primary if there is none.

    A briefly silent replica stays in the list, because leaving it resets the replica's connections.
    """
    names = [grant.name for grant in draft.stored.computes if grant.name != primary and serves_reads(draft, grant.name)]
    return tuple(names) or ((primary,) if primary else ())


def serves_reads(draft: Draft, name: str) -> bool:
    """Whether a compute is a replica that clients may be sent to.

    A replica starts at the last checkpoint, and would show clients old data. It is added once it has replayed the commit position
    in the status and nearly all of the log; after that it stays, even if it lags.
    """
    is_listed = name in draft.observed.endpoints.read_only
    report = current_report(draft, name)
    if report is not None:
        return is_replica(report) and (is_listed or _has_caught_up(draft, report))
    member = draft.observed.members.get(name)
    last = draft.observed.computes.get(name, LastReport())
    was_replica = last.report is not None and last.report.role is ComputeRole.REPLICA
    is_gone = member is None or not member.running
    return was_replica and is_listed and not is_gone and last.silent_ms < draft.spec.failover.detection


def _has_caught_up(draft: Draft, report: ComputeReport) -> bool:
    logs = [log for last in draft.observed.safekeepers.values() if last.report for log in last.report.logs]
    committed = max((log.commit_lsn for log in logs if log.identity == draft.stored.identity), default=NO_LSN)
    is_near = committed - report.replay_lsn <= CAUGHT_UP_LAG_MAX_BYTES
    return is_near and report.replay_lsn >= parse_lsn(draft.stored.commit_lsn)
