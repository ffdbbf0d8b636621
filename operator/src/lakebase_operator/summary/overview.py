"""Builds the summary: the health in words, what needs attention, and a row for each feature in use."""

from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import quote

from lakebase_operator.addresses import DEMAND_TLS
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.migration_status import MIGRATION_STREAMS
from lakebase_operator.api.point_in_time import Time, parse_moment
from lakebase_operator.api.quantities import format_duration, size_text, spell_duration
from lakebase_operator.api.schedule import local_time
from lakebase_operator.api.slot_status import SLOTS_VALID
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.api.stream import STANDBY_PHASE, STREAMING
from lakebase_operator.api.survival import FAULT_TOLERANT, Survives
from lakebase_operator.resources.outline import comparison_lines
from lakebase_operator.summary.explanations import Weight
from lakebase_operator.summary.notices import DOWN, FAILOVER_MS_USUAL, Notice, notices
from lakebase_operator.summary.situation import Situation
from lakebase_operator.summary.words import DAY_MS, ago, counted, earliest, listed, when
from lakebase_operator.view_model import Change, Moment, Restore, fails_first_start, from_status

STARTS = frozenset({FailoverCause.BOOTSTRAP, FailoverCause.WAKE, FailoverCause.FENCE_RELEASED})
"""Changes of the writer that are no failovers to people."""

_CAUSES: dict[str, str] = {
    FailoverCause.PRIMARY_UNREACHABLE: "the primary had stopped or did not answer",
    FailoverCause.TARGET_UNREACHABLE: "an earlier attempt to start a new primary had failed",
    FailoverCause.FORCED: "somebody forced the failover",
    FailoverCause.TERM_UNKNOWN: "the safekeepers had recorded a primary that the operator did not know",
}
_HEALTH = {
    "": "is being created",
    "Waiting": "is being created",
    "Bootstrapping": "is being created",
    "Waking": "is waking up",
    "Restoring": "is being restored",
    "Upgrading": "is being upgraded",
    "Paused": "is not being looked after",
    "Fenced": "accepts no writes",
    "Stopped": "accepts no writes",
    "Unavailable": "is unavailable",
    "Expired": "has expired",
    "Refused": "could not be created",
    STANDBY_PHASE: "is a standby",
    DOWN: "is stopped",
}
"""By phase, where that says it all."""
_ROWS_OF_CONDITIONS = {SLOTS_VALID: "slots", MIGRATION_STREAMS: "migration", "PostgresChecked": "release"}
_WAITING_MAX = 5
_LAG_BYTES_IN_FLIGHT = 16 << 20
"""A replica that follows a busy primary may not have received this much WAL yet."""


@dataclass(frozen=True)
class Row:
    """One fact with its label. Several rows may have the same label."""

    label: str
    text: str


@dataclass(frozen=True)
class Summary:
    """The first screen."""

    name: str
    health: str
    """Continues the name, as in `is healthy`."""
    weight: Weight | None
    """Colours `health`; None if all is well."""
    figures: str
    """PostgreSQL's version, the size and the connections, as far as they are known."""
    notices: tuple[Notice, ...]
    rows: tuple[Row, ...]


def summarize(situation: Situation) -> Summary:
    """Returns what a person should see first."""
    moment = from_status(situation.name, situation.status)
    found = notices(situation, moment)
    health, weight = _health(situation, found)
    if moment.end or situation.status.promotion_failure:
        return Summary(moment.name, health, weight, "", found, ())
    if situation.status.phase == STANDBY_PHASE:
        return Summary(moment.name, health, weight, "", found, (*_waiting(situation, found), *_standby(situation)))
    rows = (
        *_waiting(situation, found),
        *_addresses(situation),
        *_computes(situation, is_healthy=weight is None),
        *_size(situation),
        *_restarts(situation),
        *_survives(situation),
        *_history(situation, moment),
        *_deleted_data(situation),
        *_backup(situation),
        *_stream(situation),
        *_branches(situation, moment),
        *_features(situation, moment),
        *_lately(situation, moment),
    )
    return Summary(moment.name, health, weight, _figures(situation, moment), found, rows)


def _health(situation: Situation, found: tuple[Notice, ...]) -> tuple[str, Weight | None]:
    status, worst = situation.status, found[0].weight if found else None
    if status.is_being_promoted and status.phase != STANDBY_PHASE:
        return "could not be promoted" if status.promotion_failure else "is being promoted", worst or Weight.WORK
    if fails_first_start(status):
        return "cannot start", Weight.OUTAGE
    if status.phase in _HEALTH:
        return _HEALTH[status.phase], worst or Weight.WORK
    if (change := status.failover) is not None:
        if change.cause in STARTS or change.target == change.from_primary:
            return "is starting its primary", worst
        return "is switching over" if change.cause is FailoverCause.SWITCHOVER else "is failing over", worst
    if worst is Weight.OUTAGE:
        return "accepts no writes", worst
    if worst is Weight.PROBLEM or status.phase not in ("Ready", "Asleep"):
        if status.is_asleep:
            return "is asleep, and needs attention", Weight.PROBLEM
        has_primary = not any(it.end or it.silence for it in situation.members if it.name == status.primary)
        works = status.holds("Ready") and has_primary and not situation.is_unattended
        return "works, but needs attention" if works else "needs attention", Weight.PROBLEM
    return "is asleep" if status.phase == "Asleep" else "is healthy", None


def _figures(situation: Situation, moment: Moment) -> str:
    measured = situation.measured
    version = measured.version or moment.postgres_major
    parts = [f"PostgreSQL {version}"] if version else []
    parts += [] if measured.size_bytes is None else [size_text(measured.size_bytes)]
    parts += [] if measured.connections is None else [counted(measured.connections, "connection")]
    return ", ".join(parts)


def _waiting(situation: Situation, found: tuple[Notice, ...]) -> Iterator[Row]:
    """The operator's own words are for a lakebase that does not get on; they would only confuse in a quick failover."""
    status = situation.status
    is_quick = status.failover is not None and situation.now_ms - status.failover.started_ms < FAILOVER_MS_USUAL
    if found and not is_quick:
        yield from (Row("waiting", line) for line in status.waiting[:_WAITING_MAX])
        if more := status.waiting[_WAITING_MAX:]:
            yield Row("waiting", f"for {len(more)} more")


def _restarts(situation: Situation) -> Iterator[Row]:
    state = situation.status.maintenance
    if state is not None and state.rollout is not None:
        problem = state.rollout.problem
        yield Row("restarts", f"have failed, and are tried again: {problem}" if problem else "are under way")
    if state is not None and state.waiting:
        window, local = situation.spec.maintenance if situation.spec else None, ""
        if state.until and window is not None and window.time_zone != "UTC":
            local = f" ({local_time(_unix_ms(state.until), window.time_zone)})"
        yield Row("restarts", state.waiting_text + local)


def _addresses(situation: Situation) -> Iterator[Row]:
    spec, access = situation.spec, situation.access
    if spec is None:
        return
    # An imported database brings its own users.
    database, owner = (quote(part, safe="") for part in spec.bootstrap.login or ("", ""))
    for label, address, is_used in (
        ("connect", access.read_write, True),
        ("pooler", access.pooler, spec.pooler is not None),
        ("read pooler", access.read_pooler, spec.has_read_pooler),
        ("read-only", access.read_only, spec.compute.replicas > 0),
    ):
        if address and is_used:
            uri = f"postgresql://{owner}@{address}/{database}" if owner else f"postgresql://{address}"
            yield Row(label, uri + (DEMAND_TLS if access.requires_tls else ""))
    if owner and access.read_write:
        yield Row("password", f"`{access.command('dsn')}` prints the address with its password")


def _computes(situation: Situation, *, is_healthy: bool) -> Iterator[Row]:
    status = situation.status
    if status.phase == DOWN:
        return
    if status.is_asleep:
        at = f" {when(status.sleep.since_ms, situation.now_ms)}" if status.sleep else ""
        text = f"PostgreSQL was stopped{at} because nobody used it. The next connection starts it again, with all its data."
        yield Row("computes", text)
        return
    leaders = (status.failover.target if status.failover else "", status.primary)
    names = sorted((grant.name for grant in status.computes), key=lambda name: name not in leaders)
    serving, _, wanted = status.members.replicas.partition("/")
    is_short = status.failover is None and int(serving) < int(wanted)
    if names:
        text = ", ".join(f"{name} ({_compute(situation, name, is_healthy=is_healthy)})" for name in names)
        yield Row("computes", f"{text}; replicas that serve queries: {serving} of {wanted}" if is_short else text)


def _compute(situation: Situation, name: str, *, is_healthy: bool) -> str:
    status = situation.status
    if status.failover is not None and name == status.failover.target:
        return "becoming the primary"
    role = "spare" if name in status.spares else "replica"
    if name == status.primary:
        role = "primary" if status.failover is None else "old primary"
    lag_ms = situation.measured.lag_ms.get(name)
    if (member := next((it for it in situation.members if it.name == name), None)) is not None:
        if member.end:
            return f"{role}, not running"
        if member.silence:
            # A busy machine misses single polls. Silence that lasts becomes a condition, which changes the headline.
            return f"{role}, {'slow to answer' if is_healthy else 'no answer'}"
        if member.state not in ("running", "ready"):
            return f"{role}, {'failed' if member.state == 'failed' else 'not ready'}"
        # A replica that receives no WAL has nothing left to replay, and reports no lag however far behind it is.
        lag_ms = member.lag_ms if member.lag_ms or (member.lag_bytes or 0) < _LAG_BYTES_IN_FLIGHT else None
        if lag_ms is None and member.lag_bytes:
            return f"{role}, {size_text(member.lag_bytes)} of WAL behind"
    return f"{role}, {lag_ms // 1000} s behind" if role == "replica" and lag_ms is not None else role


def _size(situation: Situation) -> Iterator[Row]:
    size = situation.status.compute_size
    if size is None or situation.status.phase == DOWN or situation.status.is_asleep:
        return
    shown_only = "; not enforced on one machine" if situation.access.up else ""
    for name, request in (("CPU", size.cpu), ("memory", size.memory)):
        if request is not None:
            since = ago(request.since_ms, situation.now_ms)
            yield Row("size", f"{request.quantity} {name}, set {since}: {request.why}{shown_only}")


def _survives(situation: Situation) -> Iterator[Row]:
    status = situation.host or situation.status
    own = next((it for it in situation.status.conditions if it.type == FAULT_TOLERANT), None)
    if situation.access.up:
        yield Row("survives", "crashes and restarts, but not the loss of this machine or its disk")
    elif own is not None and own.status == "True" and status.survives is not Survives.NOTHING:
        yield Row("survives", own.message.removeprefix("survives "))
    elif status.survives is Survives.NOTHING:
        yield Row("survives", "crashes and restarts, but not the loss of a node")
    elif status.survives is not None:
        yield Row("survives", f"the loss of a {status.survives.noun}")


def _history(situation: Situation, moment: Moment) -> Iterator[Row]:
    history = moment.history
    if history is not None and history.begins_ms:
        size = f" ({size_text(history.size_bytes)})" if history.size_bytes else ""
        uses = "branches" if moment.origin else "point-in-time restores and branches"
        yield Row("history", f"back to {earliest(history.begins_ms, situation.now_ms)}{size}, for {uses}")


def _deleted_data(situation: Situation) -> Iterator[Row]:
    if holders := situation.status.deleted_data_in:
        stopped = "; nothing is erased while the lakebase is stopped" if situation.status.phase == DOWN else ""
        yield Row("erasure", f"deleted data stays in {holders[0]}, and up to a day longer{stopped}")
        if holders[1:]:
            yield Row("erasure", f"it also stays in: {'; '.join(holders[1:])}")


def _backup(situation: Situation) -> Iterator[Row]:
    state, now_ms = situation.status.backup, situation.now_ms
    if state is None:
        if situation.status.origin is None and situation.spec is not None and not situation.status.sealed_by:
            yield Row("backup", "none is configured" if situation.spec.backup is None else "none yet")
        return
    last, verified = state.last, state.last_proven
    text = "none yet"
    if last is not None:
        text = f"{'the last good one was made ' if state.backups.failures else ''}{ago(last.at_ms, now_ms)}"
        if verified is not None and verified.number == last.number:
            text += ", verified"
        else:
            text += f"; an earlier one was verified {ago(verified.at_ms, now_ms)}" if verified else ", not verified"
        if state.complete_ms < state.restored_ms:
            text += "; no complete backup has been made since the last restore"
    for what, run in (("a backup", state.backups.running), ("a verification", state.proofs.running)):
        if run is not None:
            text += f"; {what} is under way" + (f" ({run.progress})" if run.progress else "")
    yield Row("backup", text)
    if verified is not None and verified.scope:
        yield Row("backup", f"within its budget, the verification has checked {verified.scope}")
    if verified is not None and verified.warning:
        yield Row("backup", f"the verification was incomplete: {verified.warning}")


def _stream(situation: Situation) -> Iterator[Row]:
    status = situation.status
    if status.stream is None or not status.holds(STREAMING) or status.phase == DOWN:
        return
    lag_ms = situation.measured.lag_ms.get(status.stream.shipper)
    text = "keeps up" if lag_ms is None else f"is {lag_ms / 1000:.1f} s behind"
    yield Row("stream", f"{status.stream.url} {text if status.stream.shipper else 'has every commit'}")


def _standby(situation: Situation) -> Iterator[Row]:
    state, now_ms = situation.status.standby, situation.now_ms
    if state is None:
        return
    if state.lag_ms is not None:
        yield Row("stream", f"{state.source} was {state.lag_ms / 1000:.1f} s behind {ago(state.looked_ms, now_ms)}")
    if (reach := state.reach) is not None and reach.is_echoed is None:
        yield Row("source", "it is not known yet whether it would see a takeover")
    elif reach is not None and reach.is_echoed:
        limit = f", and has maxLoss: {format_duration(reach.max_loss_ms)}" if reach.max_loss_ms else ""
        yield Row("source", f"reads this bucket{limit}")
    if not state.verification_problem:
        yield Row("verified", ago(state.verification_ms, now_ms) if state.verification_ms else "never")
    if state.reach is not None:
        yield from (Row("manifests", line) for line in comparison_lines(state.manifest_differences))
    if state.promotion or state.seal:
        yield Row("take over", "under way")
    elif not any(map(situation.status.reason, ("TakeoverBlocked", "OtherStandbyPromoted", "StreamUnreadable"))):
        yield Row("take over", situation.access.command("promote"))


def _branches(situation: Situation, moment: Moment) -> Iterator[Row]:
    now_ms = situation.now_ms
    if (origin := moment.origin) is not None:
        text = origin.parent + (f" as of {when(_unix_ms(origin.at), now_ms)}" if origin.at else "")
        entries = situation.host.branches if situation.host else ()
        if alone := next((it.alone_bytes for it in entries if it.name == situation.name), None):
            text += f"; its own data takes {size_text(alone)} in object storage"
        yield Row("branch of", text)
        yield Row("expires", when(_unix_ms(origin.expires), now_ms) if origin.expires else "never")
    if made := [it.name for it in moment.branches if it.state in (BranchState.MADE, BranchState.MAKING)]:
        yield Row("branches", listed(made))
    noted = [it for it in moment.branches if it.note and it.state is not BranchState.EXPIRED]
    yield from (Row("branches", f"{it.name} is {it.state.value.lower()}: {it.note}") for it in noted)


def _unix_ms(time: str) -> int:
    """Reads a time of the status."""
    found = parse_moment(time)
    assert isinstance(found, Time), "the status has positions in other fields"
    return found.unix_ms


def _features(situation: Situation, moment: Moment) -> Iterator[Row]:
    status, spec = situation.status, situation.spec
    if moment.phase == DOWN:
        return
    for condition in status.conditions:
        if condition.type in _ROWS_OF_CONDITIONS and condition.status == "True":
            yield Row(_ROWS_OF_CONDITIONS[condition.type], condition.message)
        elif condition.reason == "TablesCurrent":
            yield Row("lakehouse", "all tables are current")
        elif condition.type == "Asleep" and status.sleep is None:
            period = spec.compute.sleep_after if spec else None
            rule = f"after {spell_duration(period)} without use; " if period else ""
            why = "about to fall asleep" if condition.reason == "FallingAsleep" else f"awake: {condition.message}"
            yield Row("sleeps", rule + why)
    if status.shards_note:
        yield Row("storage", f"{counted(len(status.shards), 'page server')}: {status.shards_note}")


def _lately(situation: Situation, moment: Moment) -> Iterator[Row]:
    """What has happened within the last day, and can be undone."""
    now_ms, restore = situation.now_ms, moment.restore
    change = next((it for it in moment.changes if it.cause not in STARTS), None)
    if change is not None and now_ms - change.finished_ms < DAY_MS:
        yield Row(change_word(change), f"{ago(change.finished_ms, now_ms)}, {change_text(change)}")
    yield from (Row("crash", f"{ago(it.at_ms, now_ms)} on {it.member}: {it.message}") for it in moment.crashes)
    if restore is not None and not restore.doing and now_ms - restore.finished_ms < DAY_MS:
        yield Row("restore", f"{ago(restore.finished_ms, now_ms)}: {restore_text(restore, now_ms)}")
    for kept in moment.kept:
        left = f" (the database as of {when(kept.left_ms, now_ms)})" if kept.left_ms else ""
        yield Row("undo", f"until {when(kept.until_ms, now_ms)}, you can return to the state {kept.state}{left}")


def change_word(change: Change) -> str:
    """Returns `switchover` or `failover`."""
    return "switchover" if change.cause == FailoverCause.SWITCHOVER else "failover"


def change_text(change: Change) -> str:
    """Says who became the primary, what that has cost, and the cause of a failover."""
    who = f"from {change.source} to" if change.source not in ("", change.target) else "with a restart of"
    lost = "no commit was lost" if change.acknowledged_commits_lost == 0 else "commits may have been lost"
    cause = f". Cause: {_CAUSES[change.cause]}" if change.cause in _CAUSES else ""
    return f"{who} {change.target} in {change.total_ms / 1000:.1f} s; {lost}{cause}"


def restore_text(restore: Restore, now_ms: int) -> str:
    """Says what a restore, an undo or an upgrade has done."""
    target = when(restore.at_ms, now_ms) if restore.at_ms else f"the WAL position {restore.lsn}"
    word, done = "restore", f"restored to {target}"
    if restore.upgrades_to:
        word, done = "upgrade", f"upgraded to PostgreSQL {restore.upgrades_to}"
    elif restore.is_undo:
        word, done = "undo", "an undo returned the database to an earlier kept state"
    return f"the {word} failed, and changed nothing: {restore.problem}" if restore.problem else done
