"""Fences a lakebase for good once its stream is sealed.

The status keeps the seal, so no change of the manifest lifts the fence. After a lost status the shipper finds the seal again, and
`core/seal.py` holds up a new primary until then.
"""

from itertools import pairwise

from lakebase_operator.api.cluster import Declared, LakebaseCluster
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import HandoverPhase, StreamStatus, sealed_text
from lakebase_operator.plan.core.computes import lacks_reported_commit
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.requests import pending_request, refuse
from lakebase_operator.plan.core.seal import shipper_report
from lakebase_operator.plan.model import RequestKind, Result
from lakebase_operator.plan.operations.standby.step_types import CommitLogEnd

_READING = (RequestKind.PREVIEW, RequestKind.WAKE_STORAGE)


def in_effect(cluster: Declared, status: ClusterStatus) -> Declared:
    """Returns the manifest to follow. It is fenced after a handover's stop, and after a seal it has no backups either."""
    has_ended = status.handover is not None and status.handover.phase is not HandoverPhase.STOP
    if not (status.sealed_by or has_ended) or not isinstance(cluster, LakebaseCluster):
        return cluster
    changes = {"fenced": True, "backup": None if status.sealed_by else cluster.spec.backup}
    return cluster.model_copy(update={"spec": cluster.spec.model_copy(update=changes)})


def notice_seal(draft: Draft, _log: Log) -> None:
    """Stores the seal that the shipper reports. From then on, refuses the requests that would write."""
    stored, report = draft.stored, shipper_report(draft)
    if stored.sealed_by:
        if request := pending_request(draft, *(kind for kind in RequestKind if kind not in _READING)):
            refuse(draft, request, sealed_text(stored.sealed_by))
            # This ends the plan: later recipes would advise to release the fence.
            draft.grant(last_request=request.id)
    elif report is not None and report.sealed_by:
        url = stored.stream.url if stored.stream else ""
        draft.grant(stream=StreamStatus(url=url, sealed_by=report.sealed_by, max_loss_ms=report.max_loss_ms))
        draft.event("StreamSealed", sealed_text(report.sealed_by), warning=True)


def commit_log_end(draft: Draft, log: Log) -> None:
    """Has the end of a sealed log committed, so that branches and exports have the last commits of a writer that was killed.

    No writer will ever be elected for that. The term stays with `NOBODY`, so the fence stands throughout. Safekeepers may forget
    the result in a restart, and the step is then repeated.
    """
    stored = draft.stored
    if not stored.sealed_by or not stored.is_fenced or not log.is_fenced(stored.term, NOBODY):
        return
    if log.is_end_known(stored.term) or lacks_reported_commit(draft, log):
        return
    names = [grant.name for grant in stored.computes if draft.compute(grant.name)]
    # An agent may be cut off from the safekeepers, or have an engine without this call. Then the next one tries.
    failed = {step.member for step, outcome in draft.outcomes(CommitLogEnd) if outcome.result is not Result.DONE}
    for name in (*names[:1], *(following for earlier, following in pairwise(names) if earlier in failed)):
        draft.do(CommitLogEnd(name, stored.term))
