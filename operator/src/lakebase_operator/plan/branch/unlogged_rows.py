"""What a planned stop of the primary needs to keep unlogged rows (`docs/internals/scratch.md`, "A clean stop").

The primary stores them through the page servers, and the next one gets them only by a cold start, which needs all page servers.
"""

from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.store_check import may_stop
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Role

STOP_MS_MAX = 1000 * ROLES[Role.COMPUTE].stop_seconds
"""How long a fence or a wake waits for the primary's stop, which saves the unlogged tables."""


def awaited_for_unlogged_rows(draft: Draft) -> str:
    """What a planned stop of the primary has to wait for, since it would lose unlogged rows now; empty if nothing."""
    primary = draft.stored.primary
    if draft.kind is Kind.SUCCESSOR or not has_unlogged_rows(draft, primary):
        return ""
    awaited = page_server_in_trouble(draft) or ("" if may_stop(draft, primary) else "object storage")
    return awaited and f"{awaited}, without which unlogged tables would be emptied"


def has_unlogged_rows(draft: Draft, name: str) -> bool:
    """Whether the compute is a writer with unlogged rows that it has not stored yet. Outlasts a missed answer, but no failure."""
    member, last = draft.observed.members.get(name), draft.observed.computes.get(name)
    if member is None or not member.running or member.lost or last is None or last.report is None:
        return False
    return last.report.has_unlogged_rows and last.silent_ms < draft.spec.failover.detection


def page_server_in_trouble(draft: Draft) -> str:
    """The name of a page server that is silent, or does not reach object storage; empty if there is none."""
    for name in (page_server(draft.name, shard.shard) for shard in draft.stored.shards):
        last = draft.page_server(name)
        if last.report is None or last.report.storage_trouble or last.silent_ms >= draft.spec.failover.detection:
            return name
    return ""
