"""Takes up and refuses the request that a person has stored beside the status."""

from lakebase_operator.api.branch_status import RestoreAnswer
from lakebase_operator.api.status import Refusal
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.model import RESTORE_REQUESTS, Request, RequestKind

REQUEST_MS_MAX = 300_000
"""An older request is refused: whoever asked has stopped waiting, and does not expect the database to change any more."""
REFUSED = "RequestRefused"
"""Reason of the event that says why a request was not carried out."""


def refuse(draft: Draft, request: Request, why: str) -> None:
    """Marks a request as handled without carrying it out, and gives the reason in the status and in an event."""
    draft.note(last_request=request.id, refusal=Refusal(request=request.id, problem=why[:REASON_CHARACTERS]))
    if request.kind in RESTORE_REQUESTS:
        draft.note(restore_answer=RestoreAnswer(request=request.id, problem=why))
    draft.event(REFUSED, f"{request.kind.value}: {why}", warning=True)


def postpone(draft: Draft, request: Request, awaited: str) -> None:
    """Lets a request wait, and refuses it in the end: while it is pending, no backup or restore can be requested."""
    if 0 < request.asked_ms < draft.observed.now_ms - REQUEST_MS_MAX:
        refuse(draft, request, f"it has waited over {REQUEST_MS_MAX // 60_000} minutes for {awaited}")
    else:
        draft.wait(f"{request.kind.value}: waits for {awaited}")


def pending_request(draft: Draft, *kinds: RequestKind) -> Request | None:
    """The request, if it is of one of these kinds and has not been handled yet."""
    request = draft.observed.request
    return request if request and request.kind in kinds and request.id != draft.stored.last_request else None


def displace_request(draft: Draft, why: str) -> None:
    """Answers the request behind the present change of the writer, if there is one: no record is going to name it."""
    if (failover := draft.stored.failover) and failover.request:
        draft.note(refusal=Refusal(request=failover.request, problem=why))
