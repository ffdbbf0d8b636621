"""What an autoscaler of replicas needs: a selector of those that serve, and replicas that finish their queries before they go.

A replica that is one too many *drains*: its grant is marked, so it leaves the endpoints and the poolers' routes, but keeps its
sessions. It is dropped when they have ended. `rollout.py` chooses the replica.
"""

from collections.abc import Sequence

from lakebase_operator import naming
from lakebase_operator.api.status import ComputeGrant
from lakebase_operator.plan.branch.endpoints import SETTLE_MS, serves_reads
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.resources.kubernetes.meta import Owner

DRAIN_MS_MAX = 30_000
"""Sessions that are still open after this long end with their replica."""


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
    else:
        _drop(draft, grant, why)


def follow_drains(draft: Draft, replicas: int) -> bool:
    """Drops a replica that has drained, or keeps one that is needed again. Returns whether it has granted that.

    replicas: how many there are to be.
    """
    stored = draft.stored
    staying = len({it.name for it in stored.computes} - {stored.primary, *stored.spares, *stored.draining})
    for grant in stored.computes:
        if grant.drains_since_ms is None:
            continue
        spent_ms = draft.since_ms(grant.drains_since_ms)
        if grant.name == stored.primary or staying < replicas:
            _mark(draft, grant, None)
        elif has_primary(draft) and _has_drained(draft, grant.name, spent_ms):
            _drop(draft, grant, "is one more than declared")
        elif has_primary(draft) and spent_ms >= DRAIN_MS_MAX:
            _drop(draft, grant, f"is one more than declared, and its sessions had {DRAIN_MS_MAX // 1000} s to end")
        else:
            draft.wait(f"{grant.name}: is removed when its sessions have ended, or after {DRAIN_MS_MAX // 1000} s")
            continue
        return True
    return False


def _has_drained(draft: Draft, name: str, spent_ms: int) -> bool:
    """Whether no client is sent to a replica any more, and it has just reported that none is left."""
    observed = draft.observed
    member, activity = observed.members.get(name), observed.activities.get(name)
    if member is None or not member.running:
        return True
    routes = [last.report.route for last in observed.proxies.values() if last.report and last.report.route]
    is_listed = any(name in it.read_only for it in (observed.endpoints, *routes))
    if is_listed or spent_ms < SETTLE_MS or activity is None or activity.now is None:
        return False
    ignored = draft.spec.compute.monitoring_roles
    return not any(it.kind == "client" and it.role not in ignored for it in activity.now.sessions)


def _mark(draft: Draft, grant: ComputeGrant, since_ms: int | None) -> None:
    marked = grant.but(drains_since_ms=since_ms)
    draft.grant(computes=tuple(marked if it == grant else it for it in draft.stored.computes))


def _drop(draft: Draft, grant: ComputeGrant, why: str) -> None:
    draft.grant(computes=tuple(it for it in draft.stored.computes if it != grant))
    draft.event("ComputeRemoved", f"{grant.name} {why}")
