"""Stops all writes while `spec.fenced` is true, by granting the next term to a writer that does not exist (`NOBODY`).

Once a majority has that term, no commit is acknowledged, whatever still runs. Replicas keep serving and members are maintained,
except for membership changes, which need a writer. When `spec.fenced` is false again, a compute gets a higher term.
"""

from lakebase_operator.plan.branch.terms import is_term_taken, known_term
from lakebase_operator.plan.core.computes import UNKNOWN_PREDECESSOR
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.requests import displace_request, pending_request, refuse
from lakebase_operator.plan.model import Fence, RequestKind


def keep_fenced(draft: Draft, log: Log) -> None:
    """Grants a term to `NOBODY`, cancelling any change of the writer, and fences the safekeepers until a majority has it."""
    stored = draft.stored
    if not draft.spec.fenced or not stored.bootstrap.log_created:
        return
    if is_term_taken(draft, log) or not stored.is_fenced:
        if not log.majority_answers():
            draft.wait("fence: waits for a majority of the safekeepers")
            return
        term = known_term(stored.term, log.term) + 1
        displace_request(draft, "the lakebase was fenced meanwhile")
        if stored.sealed_by:
            drop_replicas(draft)
        draft.grant(term=term, fenced_term=term, primary="", failover=None, unproven=(UNKNOWN_PREDECESSOR,))
        draft.event("Fenced", "the primary is locked out: no commit is acknowledged any more", warning=True)
        return
    fence_to_nobody(draft, log)
    if request := pending_request(draft, RequestKind.SWITCHOVER, RequestKind.FAILOVER):
        refuse(draft, request, "the lakebase is fenced: release it first")


def drop_replicas(draft: Draft) -> None:
    """Has the replicas replaced after a takeover. A closed Service keeps its connections, which would read frozen data."""
    stored = draft.stored
    draft.grant(computes=tuple(it for it in stored.computes if it.name == stored.primary or it.is_spare))


def fence_to_nobody(draft: Draft, log: Log) -> None:
    """Sends the status' term, which has no writer, to the safekeepers until a majority has it."""
    term = draft.stored.term
    for acceptor in log.acceptors.values():
        if acceptor.log.term < term and not log.is_fenced(term, NOBODY):
            draft.do(Fence(acceptor.name, acceptor.log.identity, term, NOBODY))
