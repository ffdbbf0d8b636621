"""Stops all writes while `spec.fenced` is true, by granting the next term to a writer that does not exist (`NOBODY`).

Once a majority has that term, no commit is acknowledged, whatever still runs. Replicas keep serving and members are maintained,
except for membership changes, which need a writer. When `spec.fenced` is false again, `writer.py` grants a higher term.
"""

from lakebase_operator.plan.computes import UNKNOWN_PREDECESSOR
from lakebase_operator.plan.draft import Draft
from lakebase_operator.plan.model import BACKUP_REQUESTS, RESTORE_REQUESTS, Fence
from lakebase_operator.plan.quorum import NOBODY, Log
from lakebase_operator.plan.writer import known_term, refuse


def keep_fenced(draft: Draft, log: Log) -> None:
    """Grants a term to `NOBODY`, cancelling any change of the writer, and fences the safekeepers until a majority has it."""
    stored, acceptors = draft.stored, [acceptor.log for acceptor in log.acceptors.values()]
    # A fence from before a restore of the status may have arrived late, and given this term to a real writer.
    is_taken = any(report.term == stored.term and report.writer != NOBODY for report in acceptors)
    if is_taken or not stored.is_fenced:
        if not log.majority_answers():
            draft.wait("fence: waits for a majority of the safekeepers")
            return
        term = known_term(stored.term, log.term) + 1
        draft.grant(term=term, fenced_term=term, primary="", failover=None, unproven=(UNKNOWN_PREDECESSOR,))
        draft.event("Fenced", f"term {term} has no writer: no commit is acknowledged any more", warning=True)
        return
    for acceptor in log.acceptors.values():
        if acceptor.log.term < stored.term and not log.is_fenced(stored.term, NOBODY):
            draft.do(Fence(acceptor.name, acceptor.log.identity, stored.term, NOBODY))
    request = draft.observed.request
    if (
        request is not None
        and request.id != stored.last_request
        and request.kind not in RESTORE_REQUESTS + BACKUP_REQUESTS
    ):
        refuse(draft, request, "the lakebase is fenced: release it first")
