"""Starts, restarts and removes the shipper of `spec.backup.stream`, and asks for the backups that the stream needs.

The shipper has no state, and two at once are safe, so the status grants nothing for it.
"""

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.api.status import Topic
from lakebase_operator.api.stream import ShipperReport, StreamStatus
from lakebase_operator.plan.branch.rollout import keep_member
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.max_loss import is_limit_deferred, obeyed_limit_ms, promised_limit_ms, why_commits_wait
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.seal import (
    awaits_stream,
    is_seen_open,
    is_stream_in_trouble,
    note_written_stream,
    shipper_report,
    ships_other_log,
)
from lakebase_operator.plan.model import RemoveMember
from lakebase_operator.plan.operations.standby.status import is_current
from lakebase_operator.resources.max_loss import promising
from lakebase_operator.resources.shipper import BUCKET_LABEL, bucket_of, shipper, shipper_name, stream_store

LAST_WAL_MS_MAX = 60_000
"""The sleep of page servers and safekeepers waits this long for the shipper. Later, only a backup takes the last commits."""
BACKUP_PAUSE_MS = 30_000
"""The least time from the end of a backup to one that the shipper asks for. It needs seconds to see the first."""
WITHDRAWAL_MS_MAX = 120_000
"""After this long without the bucket, a stream whose `maxLoss` was removed may be stopped or moved all the same."""
REPLACE_AFTER_MS_MIN = 3_000
"""With `maxLoss`, a shipper is replaced after a silence of a quarter of the limit, but at least this long."""
REPLACE_PAUSE_MS = 30_000
"""A younger shipper is not replaced for its silence."""


def keep_stream(draft: Draft, log: Log) -> None:
    """Plans the shipper. Call it after `keep_backups`, and before `drive_storage`."""
    stored, store, name = draft.stored, stream_store(draft.spec), shipper_name(draft.name)
    _end_deferral(draft)
    note_written_stream(draft)
    if not stored.sealed_by and stored.handover is None:
        draft.note(stream=None if store is None else _state(draft, log, store.url))
    # A handover belongs to one stream, whatever the manifest says meanwhile.
    if store is None or (state := draft.status.stream) is None or not state.shipper or state.url != store.url:
        if name in draft.observed.members:
            draft.do(RemoveMember(name, volume=True))
        return
    member, bucket = draft.observed.members.get(name), bucket_of(store)
    if ships_other_log(draft) or (member is not None and member.labels.get(BUCKET_LABEL, bucket) != bucket):
        # A restart would leave it running if the platform refuses the next pod.
        draft.do(RemoveMember(name, volume=True))
        return
    if _is_silent_for_too_long(draft, name):
        draft.do(RemoveMember(name, volume=False, at_once=True))
        draft.wait(f"{name}: does not answer, and is replaced")
        return
    safekeepers = [grant for grant in stored.safekeepers if grant.disk]
    if not stored.bootstrap.log_created or not safekeepers:
        return
    wanted = promising(shipper(draft.name, store, draft.identity, safekeepers, draft.site), state.max_loss_ms)
    for manifest in keep_member(draft, wanted):
        if _restarts_later(draft, state):
            draft.wait(f"{name}: restart waits for the safekeepers")
        else:
            draft.ensure(manifest)
        if draft.differences is not None:
            draft.differences += (f"{name} needs a restart for the changed manifest",)
    _ask_for_backup(draft)
    if awaits_stream(draft):
        draft.wait(f"waits until {name} has seen in {store.url} that no standby has taken over", Topic.START)
    elif stored.is_asleep and draft.since_ms(stored.sleep.since_ms if stored.sleep else 0) < LAST_WAL_MS_MAX:
        draft.wait(f"{name}: ships the last commits before it stops")


def _restarts_later(draft: Draft, state: StreamStatus) -> bool:
    """Under `maxLoss`, a shipper whose new image does not start would stop all commits, so the safekeepers try that first."""
    is_untried = any(grant.name in draft.outdated for grant in draft.stored.safekeepers)
    return is_untried and state.max_loss_ms > 0 and not why_commits_wait(draft)


def _state(draft: Draft, log: Log, url: str) -> StreamStatus:
    known, name = draft.stored.stream, shipper_name(draft.name)
    if known is None or known.url != url:
        known = StreamStatus(url=url, shipper=name)
    is_resting = draft.stored.is_asleep and (not known.shipper or _may_rest(draft, log))
    limit_ms = promised_limit_ms(draft, known.max_loss_ms)
    withdrawing_ms = 0 if limit_ms else _withdrawing_ms(draft, known, is_resting=is_resting)
    return known.but(shipper="" if is_resting else name, max_loss_ms=limit_ms, withdrawing_ms=withdrawing_ms)


def _withdrawing_ms(draft: Draft, known: StreamStatus, *, is_resting: bool) -> int:
    """`StreamStatus.withdrawing_ms` while the shipper is to promise nothing."""
    report, now_ms = shipper_report(draft), draft.observed.now_ms
    if known.max_loss_ms or (known.withdrawing_ms and not known.shipper and not is_resting):
        # The time of a sleep does not count.
        return now_ms
    if report is not None and is_seen_open(draft) and not is_stream_in_trouble(draft):
        return (known.withdrawing_ms or now_ms) if report.max_loss_ms else 0
    is_overdue = known.withdrawing_ms and draft.since_ms(known.withdrawing_ms) >= WITHDRAWAL_MS_MAX
    if is_overdue and not is_resting and is_stream_in_trouble(draft):
        text = f"{known.url} may still promise maxLoss: if you stop or move the stream, delete its standby"
        draft.event("MaxLossNotWithdrawn", text, warning=True)
        return 0
    return known.withdrawing_ms


def _end_deferral(draft: Draft) -> None:
    """Puts the limit of a promoted standby into force once its own stream is current."""
    state, backup, report = draft.status.standby, draft.spec.backup, shipper_report(draft)
    if state is None or not is_limit_deferred(draft):
        return
    if backup is None or not backup.max_loss or (report is not None and is_current(draft, report)):
        draft.note(standby=state.but(is_limit_deferred=False))


def _is_silent_for_too_long(draft: Draft, name: str) -> bool:
    """Whether commits depend on a shipper that has stopped answering. Kubernetes needs a minute to give its node up.

    One that has never answered stays, as while its image is pulled. If the primary is silent too, the operator may be cut off.
    """
    limit_ms, member, last = obeyed_limit_ms(draft), draft.observed.members.get(name), draft.observed.reports.get(name)
    if not limit_ms or member is None or last is None or draft.compute(draft.stored.primary) is None:
        return False
    has_answered = draft.report_of(name, ShipperReport, member.running_ms) is not None
    is_silent = last.silent_ms >= max(REPLACE_AFTER_MS_MIN, limit_ms // 4)
    return has_answered and is_silent and member.running_ms >= REPLACE_PAUSE_MS


def _may_rest(draft: Draft, log: Log) -> bool:
    """Whether the shipper of a sleeping lakebase has nothing left that it could ship."""
    stored, report = draft.stored, shipper_report(draft)
    if stored.is_without_safekeepers:
        return True
    if report is None or stored.sleep is None or not log.is_fenced(stored.term, NOBODY):
        return False
    end = max(log.commit_lsn, parse_lsn(stored.sleep.commit_lsn))
    return is_current(draft, report) and parse_lsn(report.shipped_lsn or "0/0") >= end


def _ask_for_backup(draft: Draft) -> None:
    """A failed backup is repeated anyway, after a pause that grows."""
    report, state = shipper_report(draft), draft.status.backup
    if report is None or not report.backup_due or state is None or state.last is None:
        return
    runs = state.backups
    if runs.running is None and not runs.failures and draft.since_ms(runs.ended_ms) >= BACKUP_PAUSE_MS:
        draft.note(backup=state.but(backups=runs.but(is_requested=True)))
