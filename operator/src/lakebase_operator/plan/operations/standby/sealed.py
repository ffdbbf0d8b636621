"""Fences a lakebase once its stream is sealed, and revives it on request if the standby never started.

The status keeps the seal, so no change of the manifest lifts the fence. After a lost status the shipper finds the seal again, and
`core/seal.py` holds up a new primary until then. A revival lifts the fence only after it has won the stream's next number against
the standby's confirmation of its seal.
"""

from itertools import pairwise

from lakebase_operator.api.cluster import Declared, LakebaseCluster
from lakebase_operator.api.status import ClusterStatus, Refusal
from lakebase_operator.api.stream import HandoverPhase, StreamStatus, sealed_text
from lakebase_operator.plan.branch.fence import drop_replicas
from lakebase_operator.plan.core.computes import lacks_reported_commit
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.requests import REFUSED, REQUEST_MS_MAX, pending_request, refuse
from lakebase_operator.plan.core.seal import shipper_report
from lakebase_operator.plan.model import JobState, Request, RequestKind, Result
from lakebase_operator.plan.operations.standby.jobs import JOB_MS_MAX, engine_words, follow_job
from lakebase_operator.plan.operations.standby.step_types import STANDBY_JOB, CommitLogEnd, ReviveJob
from lakebase_operator.resources.shipper import shipper_name, stream_store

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
    if stored.stream is not None and stored.sealed_by:
        if stored.stream.revival:
            _follow_revival(draft, stored.stream)
        elif request := pending_request(draft, RequestKind.REVIVE):
            _begin_revival(draft, stored.stream, request)
        elif request := pending_request(draft, *(kind for kind in RequestKind if kind not in _READING)):
            refuse(draft, request, stored.sealed_text(draft.command))
            # This ends the plan: later recipes would advise to release the fence.
            draft.grant(last_request=request.id)
    elif report is not None and report.sealed_by:
        url = stored.stream.url if stored.stream else ""
        sealed = StreamStatus(url=url, sealed_by=report.sealed_by, max_loss_ms=report.max_loss_ms)
        has_ended = stored.handover is not None and stored.handover.phase is HandoverPhase.ENDED
        draft.grant(stream=sealed.but(cancelled=report.handover, has_handed_over=has_ended))
        if stored.is_fenced:
            # Otherwise the fence does this, together with ending any change of the writer.
            drop_replicas(draft)
        draft.event(
            "StreamSealed", sealed_text(draft.command, report.sealed_by, has_handed_over=has_ended), warning=True
        )
    elif request := pending_request(draft, RequestKind.REVIVE):
        refuse(draft, request, "this lakebase has seen no seal in its stream")


def _begin_revival(draft: Draft, state: StreamStatus, request: Request) -> None:
    store = stream_store(draft.as_written)
    if request.asked_ms < draft.observed.now_ms - REQUEST_MS_MAX:
        refuse(draft, request, "the request is older than five minutes: ask again")
    elif store is None or state.url not in ("", store.url):
        refuse(draft, request, f"declare spec.backup.stream for {state.url or 'the sealed stream'} again first")
    else:
        draft.grant(stream=state.but(url=store.url, revival=request.id, revival_ms=draft.observed.now_ms))
    draft.grant(last_request=request.id)


def _follow_revival(draft: Draft, state: StreamStatus) -> None:
    store, number, job = stream_store(draft.as_written), state.cancelled + 1, None
    if store is not None and store.url == state.url:
        job = follow_job(
            draft, STANDBY_JOB, ReviveJob(store, f"revive-{state.revival}", draft.identity.cluster, number)
        )
    ended = state.but(revival="", revival_ms=0)
    if job is not None and job.state is JobState.SUCCEEDED:
        if (name := shipper_name(draft.name)) in draft.observed.members:
            # A shipper that has seen the seal reads the stream no more.
            draft.wait(f"the revival waits until {name} is removed")
            return
        draft.grant(stream=ended.but(sealed_by="", has_handed_over=False, cancelled=number))
        draft.event("Revived", f"the standby {state.sealed_by} never started, and its seal is withdrawn")
    elif job is not None or draft.since_ms(state.revival_ms) >= JOB_MS_MAX:
        why = _why_not_revived(engine_words(job.message)) if job else "the job did not end: ask again"
        draft.note(stream=ended, refusal=Refusal(request=state.revival, problem=why[:REASON_CHARACTERS]))
        draft.event(REFUSED, f"revive: {why}", warning=True)


def _why_not_revived(cause: str) -> str:
    if "unrecognized subcommand" in cause:
        return "this lakebase's engine is too old to withdraw a seal: upgrade it, and ask again"
    if "has taken over" in cause:
        return (
            f"{cause}. That standby has completed its restore, or its release is too old for a revival. "
            "Go on with it, or create a new lakebase with bootstrap.restore"
        )
    return cause


def commit_log_end(draft: Draft, log: Log) -> None:
    """Has the end of a sealed log committed, so that branches and exports have the last commits of a writer that was killed.

    No writer is elected for that. The term stays with `NOBODY`, so the fence stands throughout. Safekeepers may forget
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
