"""Decides where clients are sent: the read-write endpoint leads to the primary, the read-only endpoint to replicas."""

from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.proxy import WAKING
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.plan.branch_model import Host
from lakebase_operator.plan.client_model import ProxyReport
from lakebase_operator.plan.core.computes import has_ended, is_leaving, is_near_the_end, is_replica, silent_ms
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.seal import why_start_waits
from lakebase_operator.plan.model import Endpoints, PointEndpoints
from lakebase_operator.plan.reports import ComputeReport, ComputeRole, LastReport

SETTLE_MS = 2000
"""The time for every node to follow the endpoints, and for a client that got through before to show up as a session."""


def keep_endpoints(draft: Draft, _log: Log) -> None:
    """Keeps the endpoints pointed at the right computes while no change of the writer is under way.

    Clients are refused while the primary has ended: it may come back at the same address as a replica at the last checkpoint.
    """
    primary, upgrade = draft.stored.primary, draft.stored.upgrade
    if upgrade is not None and not upgrade.end_of_log and upgrade.old_primary in draft.observed.members:
        # The consumers of logical slots keep their connections, to get the last changes from the primary that stops.
        return
    wanted = open_endpoints(draft, "" if primary and has_ended(draft, primary) else primary)
    if not draft.has_clients or is_closed_for_sleep(draft):
        wanted = endpoints_for(draft)
    if (primary or draft.stored.is_fenced) and draft.observed.endpoints != wanted:
        draft.do(PointEndpoints(wanted))


def open_endpoints(draft: Draft, primary: str) -> Endpoints:
    """The endpoints that lead to this primary and to the replicas that serve. Those that drain keep their connections."""
    if draft.stored.sealed_by:
        # The data changes only in the standby's region now.
        return endpoints_for(draft, primary)
    wanted = endpoints_for(draft, primary, _read_only_members(draft, primary))
    return replace(wanted, draining=draining(draft)) if draft.site.local_proxy else wanted


def draining(draft: Draft) -> tuple[str, ...]:
    """The replicas that keep their sessions, but get no new ones.

    With a pooler for reads, these include a replica whose pod was deleted: its preStop hook waits for the sessions. If it is
    silent, its node may be gone, and its clients would hang.
    """
    stored = draft.stored
    if not draft.spec.has_read_pooler:
        return stored.draining
    others = (it.name for it in stored.computes if it.name not in (stored.primary, *stored.draining))
    leaving = (it for it in others if is_leaving(draft, it) and silent_ms(draft, it) < draft.spec.failover.detection)
    return (*stored.draining, *leaving)


def endpoints_for(draft: Draft, read_write: str = "", read_only: tuple[str, ...] = ()) -> Endpoints:
    """The endpoints that lead to these computes. Without a primary they lead to the proxy, if there is one."""
    if read_write or draft.kind is Kind.SUCCESSOR:
        return Endpoints(read_write, read_only)
    if draft.spec.compute.sleep_after is None and draft.stored.sleep is None:
        return Endpoints("", read_only, why=why_start_waits(draft) if draft.site.local_proxy else "")
    if draft.site.local_proxy:
        return Endpoints("", read_only, is_asleep=is_closed_for_sleep(draft), why=why_no_primary(draft))
    present, name = draft.observed.endpoints, proxy_name(draft)
    if (report := usable_proxy(draft)) is not None:
        return Endpoints("", read_only, proxy=name, proxy_port=report.port)
    # A proxy that does not answer the operator can still tell its clients so.
    exists = present.proxy in (*draft.observed.members, shared_proxy(draft.spec, draft.observed.host))
    if exists and not present.is_stale:
        return Endpoints("", read_only, proxy=present.proxy, proxy_port=present.proxy_port)
    return Endpoints("", read_only)


def is_closed_for_sleep(draft: Draft) -> bool:
    """Whether new clients are to wait at the proxy, with no compute on its way."""
    return draft.stored.sleep is not None and not draft.stored.is_waking


def shared_proxy(spec: ClusterSpec, host: Host | None) -> str:
    """The name of the lakebase's proxy, if this is a branch that uses it; otherwise empty.

    A branch has a proxy of its own while that of the lakebase is of an earlier release. So does one with dual-stack Services: the
    lakebase's proxy may listen on one family only.
    """
    return "" if host is None or spec.services.is_dual_stack else host.status.door_for_branches or ""


def proxy_name(draft: Draft) -> str:
    """The proxy at which clients wait while there is no primary."""
    return shared_proxy(draft.spec, draft.observed.host) or naming.proxy(draft.name)


def usable_proxy(draft: Draft) -> ProxyReport | None:
    """The proxy's report if it has just answered, has ports for these clients, and is not about to stop."""
    name = proxy_name(draft)
    member, report = draft.observed.members.get(name), draft.observed.proxies.get(name, LastReport[ProxyReport]()).now
    if shared_proxy(draft.spec, draft.observed.host):
        return report if report is not None and report.port else None
    return report if member is not None and not member.leaving else None


def why_no_primary(draft: Draft) -> str:
    """What a proxy tells a client whose time is up; empty if no cause is known.

    That client has not logged in, so it does not get PostgreSQL's errors, which may quote settings or data.
    """
    stored = draft.stored
    if is_closed_for_sleep(draft):
        return ""
    if why := why_start_waits(draft):
        return why[:MESSAGE_CHARACTERS]
    refused = stored.reason("CannotStart")
    for grant in stored.computes:
        member = draft.observed.members.get(grant.name)
        if member is not None and member.start_problem:
            return f"{grant.name}: {member.start_problem}"[:MESSAGE_CHARACTERS]
        if refused is not None and refused.member == grant.name:
            return refused.message[:MESSAGE_CHARACTERS]
    degraded = (it.reason for it in stored.conditions if (it.type, it.status) == ("Degraded", "True"))
    trouble = next((f"the lakebase's status reports {reason}" for reason in degraded), "")
    if stored.is_waking:
        return f"{WAKING}, but {trouble}" if trouble else f"{WAKING}: try again in a moment"
    return trouble


def _read_only_members(draft: Draft, primary: str) -> tuple[str, ...]:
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
    if name in draining(draft):
        return False
    is_listed = name in draft.observed.endpoints.read_only
    report = draft.compute(name)
    if report is not None:
        return is_replica(report) and (is_listed or _has_caught_up(draft, report))
    member = draft.observed.members.get(name)
    last = draft.observed.computes.get(name, LastReport())
    was_replica = last.report is not None and last.report.role is ComputeRole.REPLICA
    is_gone = member is None or not member.running
    return was_replica and is_listed and not is_gone and last.silent_ms < draft.spec.failover.detection


def _has_caught_up(draft: Draft, report: ComputeReport) -> bool:
    return is_near_the_end(draft, report) and report.replay_lsn >= parse_lsn(draft.stored.commit_lsn)
