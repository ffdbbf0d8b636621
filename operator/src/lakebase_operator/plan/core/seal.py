"""Whether a new primary has to wait, because a standby may have sealed the stream and taken over (`operations/standby`)."""

from lakebase_operator.api.stream import ShipperReport
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.resources.shipper import shipper_name, stream_store

SILENT_MS_MAX = 10_000
"""A shipper's last report counts for this long."""
FIRST_LOOK_MS_MAX = 3_000
"""A failover waits at most this long for a shipper that has just started."""


def shipper_report(draft: Draft) -> ShipperReport | None:
    """The last report of the running shipper."""
    return draft.report_of(shipper_name(draft.name), ShipperReport, SILENT_MS_MAX)


def awaits_stream(draft: Draft) -> bool:
    """Whether the change of the writer that is under way waits until the shipper has read the stream.

    Without a primary, as after a sleep or a fence, any time may have passed unobserved, so the wait has no limit. A failover
    must not depend on the backups' store. It waits only if the shipper is new too, as when a whole region returns.
    """
    failover = draft.stored.failover
    if failover is None or failover.from_term == 0 or draft.kind is not Kind.MAIN or stream_store(draft.spec) is None:
        return False
    report = shipper_report(draft)
    if report is not None and report.is_open:
        return False
    if not draft.stored.primary:
        return True
    if draft.stored.reason("StreamFailing") or (report is not None and report.trouble):
        return False
    member = draft.observed.members.get(shipper_name(draft.name))
    return max(member.running_ms if member else 0, draft.since_ms(failover.started_ms)) < FIRST_LOOK_MS_MAX
