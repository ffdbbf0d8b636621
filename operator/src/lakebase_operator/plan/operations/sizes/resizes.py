"""Stores the size that `rule.py` chooses, and gives it to the running computes.

This is no part of a rollout: it restarts nothing, waits for nothing, holds nothing up, and is no difference from the manifest. A
compute whose node is full keeps its pod. New pods start with the least size, which most nodes have room for, and grow at once.
"""

from collections.abc import Iterator

from lakebase_operator.api.compute_size import ComputeSize, Shortage
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.plan.branch.pooler_pause import pause_poolers
from lakebase_operator.plan.branch.resize_or_restart import is_being_resized
from lakebase_operator.plan.branch.terms import record
from lakebase_operator.plan.core.computes import has_primary, is_cordoned, is_leaving, is_near_the_end, is_replica
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.promotion_candidates import successors
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import ObservedMember
from lakebase_operator.plan.operations.sizes.rule import choose, size_of
from lakebase_operator.plan.operations.sizes.step_types import ObservedRequests, SetRequests, Size

SHORTAGE_MS_MAX = 300_000
"""A primary that still lacks room after this long hands over to a replica that has it."""


def follow_load(draft: Draft, _log: Log) -> None:
    """Notes the next size, and asks for the stored one."""
    limits, stored = draft.spec.compute.autoscale, draft.stored
    if limits is None or stored.is_asleep:
        draft.note(compute_size=None)
        return
    known, pods = stored.compute_size or ComputeSize(), list(resizable(draft))
    found = Size(*map(max, zip(Size(), *(requests.asked for _, requests in pods), strict=True)))
    chosen = choose(limits, known, draft.observed.compute_load, draft.observed.now_ms, found)
    for name, before, after in (("CPU", known.cpu, chosen.cpu), ("memory", known.memory, chosen.memory)):
        if before is not None and after is not None and before != after:
            draft.event("ComputesResized", f"{name} from {before.quantity} to {after.quantity}: {after.why}")
    draft.note(compute_size=chosen.but(shortage=_shortage(draft, known.shortage)))
    if size_of(chosen) != size_of(known):
        return
    for member, requests in pods:
        size = wanted_by(draft, requests)
        if size not in (requests.asked, requests.refused) and not is_being_resized(member):
            draft.do(SetRequests(member.name, member.instance, size))


def leave_full_node(draft: Draft, log: Log) -> None:
    """Begins a switchover if the primary itself has long needed more than its node gives, and a replica has the whole size."""
    stored = draft.stored
    shortage = stored.compute_size.shortage if stored.compute_size else None
    if shortage is None or shortage.term != stored.term or draft.since_ms(shortage.since_ms) < SHORTAGE_MS_MAX:
        return
    pods = {member.name: requests for member, requests in resizable(draft)}
    own, need = pods.get(stored.primary), draft.observed.compute_load.needs.get(stored.primary)
    if own is None or need is None or not own.no_room or not has_primary(draft) or not log.majority_answers():
        return
    wanted = wanted_by(draft, own)
    if not lacks(own, Size(*map(min, wanted, need.size))):
        return
    for target in successors(draft):
        requests, report = pods.get(target.name), draft.compute(target.name)
        if requests is None or lacks(requests, wanted) or is_cordoned(draft, target.name):
            continue
        if report is not None and is_replica(report) and is_near_the_end(draft, report):
            if pause_poolers(draft):
                draft.event("PrimaryLacksRoom", f"{target.name} has the size that {stored.primary} cannot get")
                record(draft, log, target, FailoverCause.SWITCHOVER)
            return


def resizable(draft: Draft) -> Iterator[tuple[ObservedMember, ObservedRequests]]:
    """Yields the computes whose requests can change. Spares are among them: one may be the next primary."""
    for grant in draft.stored.computes:
        member = draft.observed.members.get(grant.name)
        if member is not None and member.requests is not None and not member.lost and not is_leaving(draft, grant.name):
            yield member, member.requests


def wanted_by(draft: Draft, pod: ObservedRequests) -> Size:
    """The stored size, as far as this pod can have it. A pod that awaits a restart may have lower limits than declared."""
    chosen = size_of(draft.stored.compute_size)
    size = Size(*(min(new, most or new) or old for new, old, most in zip(chosen, pod.asked, pod.limits, strict=True)))
    if size != pod.limits:
        return size
    # With all requests at their limits the pod would change its QoS class, which Kubernetes refuses.
    return size._replace(cpu=size.cpu - 1) if chosen.cpu else size._replace(memory=size.memory - (1 << 20))


def lacks(pod: ObservedRequests, size: Size) -> bool:
    """Whether a pod's node has granted less than this."""
    return any(granted < wanted for granted, wanted in zip(pod.granted, size, strict=True))


def _shortage(draft: Draft, known: Shortage | None) -> Shortage | None:
    stored = draft.stored
    own = next((requests for member, requests in resizable(draft) if member.name == stored.primary), None)
    if own is None or stored.failover is not None or not lacks(own, wanted_by(draft, own)):
        return None
    if known is not None and known.term == stored.term:
        # The node's message is gone for a moment whenever the size changes.
        return known
    return Shortage(term=stored.term, since_ms=draft.observed.now_ms) if own.no_room else None
