"""What an autoscaler of replicas needs: a selector of those that serve, and replicas that finish their queries before they go.

A replica that is one too many *drains*: its grant is marked, so it leaves the endpoints and the poolers' routes, but keeps its
sessions. It is dropped when they have ended. With a pooler for reads, a replica also drains before a restart. `rollout.py`
chooses the replica.
"""

from collections.abc import Sequence

from lakebase_operator import naming
from lakebase_operator.api.status import ComputeGrant
from lakebase_operator.plan.branch.endpoints import SETTLE_MS, serves_reads
from lakebase_operator.plan.core.computes import grant_of, has_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.resources.kubernetes.meta import Owner

DRAIN_MS_MAX = 30_000
"""Sessions that are still open after this long end with their replica."""
RESTART_DRAIN_MS_MAX = 2 * DRAIN_MS_MAX
"""A replica whose restart is still held up after this long takes clients again, until its turn has come."""


def note_selector(draft: Draft, replicas: Sequence[str]) -> None:
    """Notes the selector of these replicas' pods.

    It has their names, because a label on the pods would change later than the count in the status.
    """
    if draft.site.local_proxy:
        return
    host = draft.observed.host
    labels = Owner(draft.name, "", "", host.name if host else "").labels
    terms = [f"{key}={value}" for key, value in labels.items()]
    draft.note(selector=",".join([*terms, f"{naming.LABEL_MEMBER} in ({','.join(replicas)})"]))


def drop_or_drain(draft: Draft, grant: ComputeGrant, why: str) -> None:
    """Drops a compute, but one that clients are sent to only begins to drain."""
    if grant.name in draft.observed.endpoints.read_only and serves_reads(draft, grant.name):
        _mark(draft, grant, draft.observed.now_ms)
    elif grant.drains_for_restart:
        _mark(draft, grant, grant.drains_since_ms)
    else:
        _drop(draft, grant, why)


def follow_drains(draft: Draft, replicas: int) -> bool:
    """Drops a replica that has drained, or keeps one that is needed again. Returns whether it has granted that.

    replicas: how many there are to be.
    """
    stored = draft.stored
    staying = len({it.name for it in stored.computes} - {stored.primary, *stored.spares, *stored.surplus})
    for grant in stored.computes:
        if grant.drains_since_ms is None or grant.drains_for_restart:
            continue
        spent_ms = draft.since_ms(grant.drains_since_ms)
        if grant.name == stored.primary or staying < replicas:
            _mark(draft, grant, None)
        elif has_primary(draft) and _has_drained(draft, grant.name, is_settled=spent_ms >= SETTLE_MS):
            _drop(draft, grant, "is one more than declared")
        elif has_primary(draft) and spent_ms >= DRAIN_MS_MAX:
            _drop(draft, grant, f"is one more than declared, and its sessions had {DRAIN_MS_MAX // 1000} s to end")
        else:
            draft.wait(f"{grant.name}: is removed when its sessions have ended, or after {DRAIN_MS_MAX // 1000} s")
            continue
        return True
    return False


def drain_for_restart(draft: Draft, name: str) -> bool:
    """Drains a replica that the pooler's readers use. Returns whether the member may restart now."""
    grant = grant_of(draft, name)
    if grant is None or not draft.spec.has_read_pooler:
        return True
    if grant.drains_since_ms is None:
        if not serves_reads(draft, name):
            return True
        _mark(draft, grant, draft.observed.now_ms, for_restart=True)
    # The poolers report their routes, so there is no need to wait until all nodes follow the endpoints.
    elif _has_drained(draft, name, is_settled=True) or draft.since_ms(grant.drains_since_ms) >= DRAIN_MS_MAX:
        return True
    draft.wait(f"{name}: restart waits until its sessions have ended, for {DRAIN_MS_MAX // 1000} s at most")
    return False


def end_restart_drain(draft: Draft) -> bool:
    """Ends the drain of a replica that has restarted, or will not do so now. Returns whether it has granted that."""
    for grant in draft.stored.computes:
        if not grant.drains_for_restart or grant.drains_since_ms is None:
            continue
        is_due = grant.name in draft.outdated and grant.name != draft.stored.primary
        if not is_due or draft.since_ms(grant.drains_since_ms) >= RESTART_DRAIN_MS_MAX:
            _mark(draft, grant, None)
            return True
    return False


def _has_drained(draft: Draft, name: str, *, is_settled: bool) -> bool:
    """Whether no client is sent to a replica any more, and it has just reported that none is left.

    is_settled: the clients that were on their way to it have had time to arrive.
    """
    observed = draft.observed
    member, activity = observed.members.get(name), observed.activities.get(name)
    if member is None or not member.running:
        return True
    routes = [last.report.route for last in observed.proxies.values() if last.report and last.report.route]
    is_listed = any(name in it.read_only for it in (observed.endpoints, *routes))
    if is_listed or not is_settled or activity is None or activity.now is None:
        return False
    ignored = draft.spec.compute.monitoring_roles
    return not any(it.kind == "client" and it.role not in ignored for it in activity.now.sessions)


def _mark(draft: Draft, grant: ComputeGrant, since_ms: int | None, *, for_restart: bool = False) -> None:
    marked = grant.but(drains_since_ms=since_ms, drains_for_restart=for_restart)
    draft.grant(computes=tuple(marked if it == grant else it for it in draft.stored.computes))


def _drop(draft: Draft, grant: ComputeGrant, why: str) -> None:
    draft.grant(computes=tuple(it for it in draft.stored.computes if it != grant))
    draft.event("ComputeRemoved", f"{grant.name} {why}")
