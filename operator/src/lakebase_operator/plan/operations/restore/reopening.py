"""After a restore or an undo: waits until connections come through the read-write endpoint, and records how long none did.

The nodes of Kubernetes follow an endpoint one by one, and a node that is behind may still reach the old primary. So one probe
that succeeds is not enough.
"""

from lakebase_operator.plan.branch.endpoints import SETTLE_MS
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.operations.restore.saved_restores import are_saved

REOPENING_MS_MAX = 60_000
"""After this long the wait ends, and the condition `Available` says what is wrong."""


def await_clients(draft: Draft) -> None:
    """Ends `status.reopening` once the probes have succeeded for as long as the nodes need to follow."""
    stored, reopening, observed = draft.stored, draft.stored.reopening, draft.observed
    if reopening is None:
        return
    record, *earlier = draft.status.restores
    if record.problem or stored.is_fenced or draft.since_ms(record.finished_ms) > REOPENING_MS_MAX:
        draft.note(reopening=None)
        return
    if observed.endpoints.read_write != stored.primary or observed.read_write_probe.failures:
        draft.note(reopening=reopening.but(reached_ms=0))
        return
    reached_ms = reopening.reached_ms or observed.now_ms
    has_settled = draft.site.local_proxy or draft.since_ms(reached_ms) >= SETTLE_MS
    if has_settled and are_saved(stored) and has_primary(draft):
        record = record.but(
            standstill_ms=max(0, reached_ms - reopening.closed_ms),
            milliseconds=record.milliseconds + max(0, reached_ms - record.finished_ms),
        )
        draft.note(reopening=None, restores=(record, *earlier))
    else:
        draft.note(reopening=reopening.but(reached_ms=reached_ms))
