"""Ends a log without losing a commit, for an upgrade or a handover. The status has granted the next term to no writer."""

from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Topic
from lakebase_operator.plan.branch.fence import fence_to_nobody
from lakebase_operator.plan.branch.terms import is_term_taken
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.model import RemoveMember

_STOP_MS_MAX = 30_000
"""A primary that has not stopped by then is fenced while it runs."""


def stop_log(draft: Draft, log: Log, primary: str, started_ms: int, topic: Topic | None = None) -> Lsn | str | None:
    """Stops the primary and fences its log. Returns the log's end, or why that cannot be known, or None while it waits.

    The stop comes first: the primary tells the safekeepers of its last commits, and gives them to the consumers of its slots.
    """
    term, is_running = draft.stored.term, primary in draft.observed.members
    if is_term_taken(draft, log):
        return "another primary has taken over meanwhile"
    if is_running:
        draft.do(RemoveMember(primary, volume=True))
    if is_running and draft.since_ms(started_ms) <= _STOP_MS_MAX:
        draft.wait(f"waits for {primary} to stop", topic)
    elif not log.is_fenced(term, NOBODY):
        fence_to_nobody(draft, log)
        draft.wait("waits for a majority of the safekeepers to lock the old primary out", topic)
    elif log.is_end_known(term):
        return log.commit_lsn
    else:
        return f"{primary} did not stop cleanly, and only a running primary can confirm its last commits: try again"
    return None
