"""The condition `Streaming`. It affects neither `Ready` nor the phase: clients are served without a stream."""

from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.api.stream import (
    HANDED_OVER,
    LIMIT_DEFERRED,
    STREAMING,
    HandoverPhase,
    ShipperReport,
    sealed_text,
)
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.max_loss import is_limit_deferred, obeyed_limit_ms, why_commits_wait
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.core.seal import SILENT_MS_MAX, shipper_report
from lakebase_operator.resources.shipper import shipper_name, stream_store

LAG_MS_MAX = 10_000
"""A larger lag makes the condition false."""
_CURRENT = "StreamCurrent"


def is_current(draft: Draft, report: ShipperReport) -> bool:
    """Whether a restore would get all commits but those of the last seconds."""
    return _judge_report(draft, report)[0] == _CURRENT


def _conditions(draft: Draft, log: Log) -> list[Condition]:
    found = _streaming(draft, log)
    if draft.kind is Kind.MAIN and draft.spec.standby and draft.spec.backup is None and not draft.stored.sealed_by:
        text = "nothing that was written since the promotion is backed up: declare spec.backup"
        found.append(Condition.of("BackedUp", False, "NoBackupYet", text))
    return found


def _streaming(draft: Draft, log: Log) -> list[Condition]:
    stored, report = draft.stored, shipper_report(draft)
    by = stored.sealed_by or (report and report.sealed_by)
    if by and draft.spec.paused and not (stored.is_fenced and log.is_fenced(stored.term, NOBODY)):
        text = (
            f"the standby {by} has taken over, but spec.paused keeps this lakebase from fencing itself: set it to false"
        )
        return [Condition.of(STREAMING, False, "SealedButPaused", text)]
    if stored.sealed_by:
        return [Condition.of(STREAMING, False, "StreamSealed", stored.sealed_text(draft.command))]
    if stored.handover is not None:
        return [Condition.of(STREAMING, False, "HandingOver", draft.command.fill(HANDED_OVER))]
    if stream_store(draft.spec) is None:
        return []
    known = next((it for it in stored.conditions if it.type == STREAMING), None)
    reason, text = _judge_with_limit(draft)
    # Errors of a store have times and request numbers. Each new message would cost a write of the status.
    if known is not None and (not reason or (known.reason == reason and reason in ("StreamFailing", "CommitsHeld"))):
        return [known]
    return [Condition.of(STREAMING, reason == _CURRENT, reason or "StreamStarting", text[:REASON_CHARACTERS])]


def _judge_with_limit(draft: Draft) -> tuple[str, str]:
    if why := why_commits_wait(draft):
        return "CommitsHeld", why
    (reason, text), report, limit_ms = _judge(draft), shipper_report(draft), obeyed_limit_ms(draft)
    if is_limit_deferred(draft) and reason and not text.startswith(LIMIT_DEFERRED):
        return ("MaxLossPending", LIMIT_DEFERRED) if reason == _CURRENT else (reason, f"{LIMIT_DEFERRED}: {text}")
    if reason == _CURRENT and report is not None and report.max_loss_ms != limit_ms:
        promised = format_duration(report.max_loss_ms) if report.max_loss_ms else "no limit"
        return "MaxLossPending", f"the stream still promises {promised} to a standby"
    return reason, text


def _judge(draft: Draft) -> tuple[str, str]:
    """Returns reason and message. The reason is empty if there is no news, as during a restart of the shipper or the operator."""
    name, state = shipper_name(draft.name), draft.stored.stream
    if draft.stored.is_asleep and state is not None and not state.shipper:
        return "", "the stream begins when the lakebase wakes"
    member, last = draft.observed.members.get(name), draft.observed.reports.get(name)
    report = shipper_report(draft)
    if report is not None and (report.lag_ms is not None or report.trouble or report.state != "starting"):
        is_new = member is not None and member.running_ms < SILENT_MS_MAX
        reason, text = _judge_report(draft, report)
        # After a sleep, the lag is at first that of the last object before it.
        return ("", f"{name} is starting") if is_new and reason == "StreamBehind" else (reason, text)
    if why := draft.start_refusal(name):
        return "StreamFailing", f"{name}: {why}"
    if member is None:
        known = draft.stored.reason("StreamFailing")
        return (known.reason, known.message) if known else ("", f"{name} is starting")
    if why := member.start_problem or ("" if member.running else member.exit):
        return "StreamFailing", f"{name}: {why}"
    if last is not None and max(last.silent_ms, member.running_ms if report else 0) >= SILENT_MS_MAX:
        return "StreamBehind", f"{name} cannot read the stream" if report else f"{name} does not answer"
    return "", f"{name} is starting"


def _judge_report(draft: Draft, report: ShipperReport) -> tuple[str, str]:
    if report.sealed_by:
        return "StreamSealed", sealed_text(draft.command, report.sealed_by)
    # Without a writer, safekeepers may have WAL that never gets committed, so the shipper cannot vouch for a later time.
    has_all = draft.stored.is_fenced and report.lag_bytes == 0 and not report.trouble
    if not has_all and (report.lag_ms is None or report.lag_ms > LAG_MS_MAX):
        if report.trouble:
            return "StreamFailing", report.trouble
        return "StreamBehind", f"commits from more than {format_duration(LAG_MS_MAX)} ago may not be in the stream"
    if report.backup_due == "first":
        return "StreamStarting", "the stream waits for the first backup"
    identity = draft.stored.identity
    if report.backup_due == "gap" or (identity is not None and report.branch != identity.branch):
        return "StreamGap", "new commits cannot be restored before the next backup, which starts by itself"
    return _CURRENT, ""


def _is_moving(status: ClusterStatus) -> bool:
    if status.stream is not None and status.stream.revival:
        return True
    return status.handover is not None and status.handover.phase is not HandoverPhase.ENDED


STREAM = Reporter(
    conditions=_conditions, is_urgent=lambda it: _is_moving(it) or it.is_being_promoted, is_busy=_is_moving
)
