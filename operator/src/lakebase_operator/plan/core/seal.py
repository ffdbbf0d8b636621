"""Whether a primary or a backup has to wait, because a standby may have sealed the stream (`operations/standby`)."""

from lakebase_operator.api.stream import ShipperReport
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.resources.shipper import shipper_name, stream_store

SILENT_MS_MAX = 10_000
"""A shipper's last report counts for this long."""
FIRST_LOOK_MS_MAX = 3_000
"""A failover waits at most this long for a shipper that has just started."""


def shipper_report(draft: Draft) -> ShipperReport | None:
    """The last report of the running shipper."""
    return draft.report_of(shipper_name(draft.name), ShipperReport, SILENT_MS_MAX)


def is_seen_open(draft: Draft) -> bool:
    """Whether the shipper reaches the stream, and finds neither an end nor a seal."""
    report = shipper_report(draft)
    return report is not None and report.is_open and not report.is_cut_off


def ships_other_log(draft: Draft) -> bool:
    """Whether the shipper is from before a restore. It tells the standby that the log that was left has every commit."""
    report = shipper_report(draft)
    return report is not None and report.branch != draft.identity.branch


def has_stream(draft: Draft) -> bool:
    """Whether this branch declares a stream."""
    return draft.kind is Kind.MAIN and stream_store(draft.spec) is not None


def may_be_sealed(draft: Draft) -> bool:
    """Whether a standby could have taken over from this branch.

    A promoted standby's `backup.to` is usually in the region that it has replaced. It must not wait for a bucket there to which
    it has never written.
    """
    standby = draft.stored.standby
    return has_stream(draft) and not (standby is not None and standby.is_stream_unwritten)


def note_written_stream(draft: Draft) -> None:
    """Notes that a promoted standby has written something from which another standby could take over."""
    standby, backup, report = draft.status.standby, draft.status.backup, shipper_report(draft)
    if standby is None or not standby.is_stream_unwritten:
        return
    is_shipped = report is not None and (report.shipped_lsn or report.state not in ("starting", "shipping"))
    if is_shipped or (backup is not None and backup.last is not None):
        draft.note(standby=standby.but(is_stream_unwritten=False))


def is_stream_in_trouble(draft: Draft) -> bool:
    """Whether the status says that the shipper fails, lags or is silent."""
    return bool(draft.stored.reason("StreamFailing") or draft.stored.reason("StreamBehind"))


def awaits_stream(draft: Draft) -> bool:
    """Whether the change of the writer that is under way waits until the shipper has read the stream.

    After a sleep, a fence or the return of the region, any time may have passed unobserved, so the wait has no limit. Any other
    failover must not depend on the backups' store. It waits only if the shipper is new too.
    """
    failover = draft.stored.failover
    if failover is None or failover.from_term == 0 or not may_be_sealed(draft) or is_seen_open(draft):
        return False
    if not draft.stored.primary or is_returning(draft):
        return True
    report = shipper_report(draft)
    if draft.stored.reason("StreamFailing") or (report is not None and report.trouble):
        return False
    member = draft.observed.members.get(shipper_name(draft.name))
    return max(member.running_ms if member else 0, draft.since_ms(failover.started_ms)) < FIRST_LOOK_MS_MAX


def why_start_waits(draft: Draft) -> str:
    """Names the bucket if PostgreSQL has waited for it for longer than a shipper needs to start; otherwise empty."""
    failover, state, store = draft.stored.failover, draft.stored.stream, stream_store(draft.spec)
    if failover is not None and awaits_stream(draft):
        since_ms = failover.started_ms
    else:
        since_ms = state.returned_ms if state is not None and is_returning(draft) else 0
    if store is None or not since_ms or draft.since_ms(since_ms) < FIRST_LOOK_MS_MAX:
        return ""
    return f"PostgreSQL starts only once the stream in {store.url} can be used, since a standby may have taken over"


def is_returning(draft: Draft) -> bool:
    """Whether most safekeepers have stopped since a primary last served, as when a whole region returns, and the shipper is yet
    to find the stream open.
    """
    stored = draft.stored
    if not may_be_sealed(draft) or not stored.primary or is_seen_open(draft):
        return False
    primary = draft.compute(stored.primary)
    if primary is not None and is_primary(primary, stored.term) and primary.lease_remaining_ms > 0:
        return False
    if stored.stream is not None and stored.stream.returned_ms:
        return True
    return 2 * sum(_may_have_stopped(draft, grant.name) for grant in stored.safekeepers) > len(stored.safekeepers)


def note_return(draft: Draft, log: Log) -> None:
    """Stores that the lakebase is returning, before a failover begins: the safekeepers' reports no longer show it then."""
    state = draft.stored.stream
    if state is None:
        return
    if not is_returning(draft):
        if state.returned_ms:
            draft.grant(stream=state.but(returned_ms=0))
    elif not state.returned_ms and log.majority_answers():
        draft.grant(stream=state.but(returned_ms=draft.observed.now_ms))


def backup_awaits_stream(draft: Draft) -> bool:
    """Whether a backup waits for the shipper's first look: the standby would restore a backup that is made behind its seal.

    Backups go on beside a shipper that is known to fail, and during a sleep, which has no shipper.
    """
    if not may_be_sealed(draft) or draft.stored.is_asleep:
        return False
    report = shipper_report(draft)
    is_unread = report is None or report.state == "starting"
    return is_unread and (is_returning(draft) or not is_stream_in_trouble(draft))


def _may_have_stopped(draft: Draft, name: str) -> bool:
    """Whether the safekeeper has not heard the primary since its start, or cannot say so. A fence has the same effect on its
    report, so during a failover the age of its process counts.
    """
    failover, member, report = draft.stored.failover, draft.observed.members.get(name), draft.safekeeper(name)
    if failover is not None:
        return member is None or member.running_ms < draft.since_ms(failover.started_ms)
    logs = report.logs if report is not None else ()
    return not any(log.identity == draft.stored.identity and log.writer_silent_ms is not None for log in logs)
