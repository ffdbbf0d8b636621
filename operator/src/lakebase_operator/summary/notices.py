"""Finds what needs attention or is under way, from the conditions, the members and the measurements."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from lakebase_operator.api.object_storage import OBJECT_KEY
from lakebase_operator.api.quantities import size_text
from lakebase_operator.api.status import Condition, FailoverCause, FailoverPhase
from lakebase_operator.api.stream import PROMOTION_FAILED
from lakebase_operator.summary.explanations import EXPLANATIONS, NORMAL, Explanation, Weight
from lakebase_operator.summary.situation import Situation
from lakebase_operator.summary.words import listed
from lakebase_operator.view_model import ASLEEP, Moment

DOWN = "Down"
"""The phase of a lakebase on one machine whose processes are stopped."""
FAILOVER_MS_USUAL = 15_000
"""A failover that takes longer is reported as a problem."""

_RESERVE_BYTES = 272 << 20
"""A safekeeper refuses WAL with less free space: its headroom and one segment."""
_FULL_BYTES = 1 << 20
_ROOM_BYTES_LOW = 2 << 30
"""A disk counts as filling with less room for WAL than this, or than a fifth of its declared size."""
_STARTING_PHASES = ("", "Waiting", "Bootstrapping")
_CHANGING_PHASES = (*_STARTING_PHASES, "Waking", "Restoring", "Upgrading", "FailingOver", "Stopped")
_FALSE_AT_START = ("Available", "WriteQuorum", "PageService", "FencingArmed", "Pooler")
_EFFECTS_OF_A_MOVE = ("MajorityFenced", "Rollout")
"""A handover or a takeover fences the source and takes its primary away. Its own notice says so, and what still helps."""
_PLANNED = {
    FailoverCause.SWITCHOVER: "A planned switchover is under way",
    FailoverCause.FORCED: "Somebody has forced a failover",
    FailoverCause.FENCE_RELEASED: "Writes were allowed again",
}


@dataclass(frozen=True)
class Notice:
    """Something that a person should know before anything else."""

    weight: Weight
    text: str
    detail: str = ""
    """The error or the message behind it."""
    advice: str = ""
    """A line for each alternative."""
    command: str = ""
    """A command line that goes with the advice."""


def notices(situation: Situation, moment: Moment) -> tuple[Notice, ...]:
    """Returns the notices, the weightiest first."""
    if moment.end:
        return (
            Notice(
                Weight.OUTAGE, "This branch has no data.", moment.end, "Create a new branch; you can reuse the name."
            ),
        )
    if moment.phase == DOWN:
        text = "None of its processes is running, so clients cannot connect. Its data is kept."
        return (Notice(Weight.WORK, text, advice="To start it:", command=situation.access.up),)
    if failure := situation.status.promotion_failure:
        cause, _, ways = situation.access.command.with_context(failure).partition("\n")
        return (Notice(Weight.OUTAGE, f"{PROMOTION_FAILED.capitalize()}.", cause, ways), *_operator(situation))
    found = [
        *_operator(situation),
        *_operation(situation, moment),
        *_disks(situation),
        *_conditions(situation, moment),
    ]
    found += [*(() if found else _unexplained(situation)), *_others(situation, moment)]
    # Several conditions may have one cause.
    first = {notice.text: notice for notice in reversed(found)}
    return tuple(sorted((it for it in found if first[it.text] is it), key=lambda it: list(Weight).index(it.weight)))


def _operator(situation: Situation) -> Iterator[Notice]:
    status, up = situation.status, situation.access.up
    if situation.is_unattended and up:
        text = "The operator is not running, so failed servers are not replaced, and this status may be out of date."
        yield Notice(Weight.PROBLEM, text, advice="To start it:", command=up)
    elif situation.is_unattended:
        text = "The operator has not seen the latest change of the manifest yet, so this status may be out of date."
        yield Notice(Weight.PROBLEM, text, advice="If this lasts, check that the operator is running.")
    elif status.refused_generation and not status.reason("ManifestRefused"):
        # A more serious reason has displaced it in the condition `Degraded`.
        yield _notice(situation, EXPLANATIONS["ManifestRefused"], "the event ManifestRefused gives the reason")


def _operation(situation: Situation, moment: Moment) -> Iterator[Notice]:
    status, change = situation.status, situation.status.failover
    if (restore := status.restore) is not None:
        what = f"An upgrade to PostgreSQL {restore.upgrade.to_major}" if restore.upgrade else f"A {restore.word}"
        waits = status.phase in ("Restoring", "Upgrading")
        clients = (
            "Clients cannot write until it is done." if waits else "Clients keep using the current database for now."
        )
        text = f"{what.replace('A undo', 'An undo')} is under way. {clients}"
        yield Notice(Weight.WORK, text, moment.restore.doing if moment.restore else "")
    elif status.phase in _STARTING_PHASES:
        yield Notice(Weight.WORK, "The database is starting. Clients can connect when it is ready.")
    elif status.phase == "Waking":
        yield Notice(Weight.WORK, "PostgreSQL is starting. Clients that connect wait for it.")
    elif change is not None and change.phase is not FailoverPhase.STOPPED:
        old = f"The primary, {change.from_primary}, has" if change.from_primary else "The primary has"
        cause = _PLANNED.get(change.cause, f"{old} stopped or does not answer")
        action = "is restarting" if change.target == change.from_primary else "is becoming the primary"
        text = (
            f"{cause}, and {change.target} {action}. Until then clients cannot write, "
            "and sessions on the old primary are disconnected. "
            "Acknowledged commits are kept."
        )
        if situation.now_ms - change.started_ms < FAILOVER_MS_USUAL:
            yield Notice(
                Weight.WORK,
                text,
                advice="No action is needed yet. This normally takes seconds, and clients then reconnect to the same "
                f"address. If it takes more than {FAILOVER_MS_USUAL // 1000} s, look for the cause in the logs.",
            )
        else:
            advice = "The change of primary is taking longer than usual. Look for the cause in the logs:"
            yield Notice(Weight.OUTAGE, text, advice=advice, command=situation.access.command("logs"))


def _disks(situation: Situation) -> Iterator[Notice]:
    status, spec = situation.status, situation.spec
    free_up = (
        "Free some space on the disk that holds the lakebase's directory: ./.lakebase, or the one that you named with --dir."
        if situation.access.up
        else "Raise spec.safekeepers.storage.size."
    )
    advice = (
        f"{free_up} Also check that object storage works and that every replication slot is being read: "
        "otherwise WAL accumulates on the disk."
    )
    if (condition := status.reason("DiskFull")) is not None:
        full = condition.member.split(", ")
        stops = 2 * len(full) >= len((situation.host or status).safekeepers)
        effect = "Commits wait until there is space" if stops else "Commits go on with the other copies of the WAL"
        text = f"The disk is full on {_safekeepers(full)}. {effect}, and nothing is lost."
        text += " Small ones may still fit into the last WAL file." if stops else ""
        text += f" A disk counts as full until more than {size_text(_RESERVE_BYTES)} are free."
        yield Notice(Weight.OUTAGE if stops else Weight.PROBLEM, text, advice=advice)
        return
    if situation.access.up and any(free < _FULL_BYTES for free in situation.measured.free_bytes.values()):
        # Safekeepers notice only when they need another file, but PostgreSQL shares their disk.
        text = "The disk is full. Statements that need space fail or wait, and nothing that was committed is lost."
        yield Notice(Weight.OUTAGE, text, advice=advice)
        return
    least = min(_ROOM_BYTES_LOW, spec.safekeepers.storage.size // 5) if spec else 0
    rooms = {name: max(0, free - _RESERVE_BYTES) for name, free in situation.measured.free_bytes.items()}
    if low := sorted(name for name, room in rooms.items() if room < least):
        text = (
            f"Disk space is running out on {_safekeepers(low)}: there is room for {size_text(min(rooms.values()))} more. "
            "Commits still work. They will wait when there is no room left, but nothing is lost."
        )
        yield Notice(Weight.PROBLEM, text, advice=advice)


def _safekeepers(names: Sequence[str]) -> str:
    what = "a safekeeper, which stores WAL" if len(names) == 1 else "safekeepers, which store WAL"
    return f"{listed(names)} ({what})"


def _conditions(situation: Situation, moment: Moment) -> Iterator[Notice]:
    has_moved = any(it.reason in ("HandingOver", "StreamSealed") for it in moment.conditions)
    for condition in moment.conditions:
        if has_moved and condition.reason in _EFFECTS_OF_A_MOVE:
            continue
        if condition.type == "Pooler" and condition.reason == "SomePoolersServe":
            yield Notice(
                Weight.PROBLEM, "Some poolers do not accept connections. Clients use the others.", condition.message
            )
        elif (condition.type, condition.reason) == ("Fenced", "Unconfirmed"):
            text = "The database is being fenced to stop all writes, but the primary may still commit."
            yield Notice(Weight.PROBLEM, text, advice="If this lasts, get the safekeepers running and reachable again.")
        elif condition.reason == "StreamSealed" and situation.status.has_handed_over:
            text = "A standby has taken over after a handover, so this lakebase accepts no writes."
            advice = "Send clients to the standby. If it never started, and no lakebase was restored in its place, run:"
            yield Notice(Weight.OUTAGE, text, advice=advice, command=situation.access.command("revive"))
        elif not condition.is_good and not _is_covered(condition, moment.phase):
            # A later operator may know further reasons.
            unknown = Explanation(f"The condition {condition.type} is {condition.status}: {condition.reason}.")
            yield _notice(situation, EXPLANATIONS.get(condition.reason, unknown), condition.message)


def _is_covered(condition: Condition, phase: str) -> bool:
    """Whether a bad condition is normal in this phase, or has a notice from elsewhere."""
    if condition.type == "Ready" or condition.reason in NORMAL or condition.reason == "DiskFull":
        return True
    if phase in _STARTING_PHASES:
        return condition.type in _FALSE_AT_START
    is_stuck = condition.reason in ("CannotWake", "AwaitsStream")
    is_about_primary = condition.type in ("Available", "FencingArmed") and not is_stuck
    return is_about_primary and phase in _CHANGING_PHASES


def _notice(situation: Situation, words: Explanation, message: str) -> Notice:
    build = situation.access.command
    command = f"{build(words.verb)} {words.operand}".rstrip() if words.verb else ""
    detail = OBJECT_KEY.sub("…", message) if words.quotes else ""
    return Notice(words.weight, words.text, build.with_context(detail), build.fill(words.advice), command)


def _unexplained(situation: Situation) -> Iterator[Notice]:
    """Reports trouble that no condition names. They follow a member's end only after the time of `failover.detection`."""
    status, logs = situation.status, situation.access.command("logs")
    advice = "Wait: servers are restarted or replaced automatically. The logs may say what happened:"
    members = situation.members if status.sleep is None else ()
    if ended := [it for it in members if it.end and it.state != ASLEEP]:
        text = f"Not running: {listed([f'{it.name} ({it.role})' for it in ended])}."
        yield Notice(Weight.PROBLEM, text, ended[0].end, advice, logs)
    elif any(it.silence for it in members if it.name == status.primary) and not situation.measured.version:
        yield Notice(Weight.PROBLEM, f"The primary, {status.primary}, does not answer.", "", advice, logs)
    elif status.phase in ("Degraded", "Unavailable"):
        detail = status.summary.partition(": ")[2]
        yield Notice(Weight.PROBLEM, "The database is not ready.", detail, "If this lasts, read the logs:", logs)


def _others(situation: Situation, moment: Moment) -> Iterator[Notice]:
    status, access = situation.status, situation.access
    if failed := situation.measured.failed_queries:
        text = f"Monitoring lacks some of PostgreSQL's metrics, because these queries fail: {listed(failed)}."
        advice = "Correct your own queries in spec.postgres.metrics. The primary's log has each error:"
        yield Notice(Weight.PROBLEM, text, advice=advice, command=access.command("logs", status.primary))
    if (last := status.backup and status.backup.last) and last.warning:
        yield Notice(Weight.PROBLEM, "The last backup is complete, but has a warning.", last.warning)
    if (borrowing := status.borrowing) is not None and borrowing.bytes:
        text = (
            f"The database was restored from a backup, and {size_text(borrowing.bytes)} are yet to be copied from the "
            "backup to the lakebase's object storage."
        )
        weight = Weight.PROBLEM if borrowing.problem else Weight.WORK
        yield Notice(weight, text, borrowing.problem, "Keep that backup until the copy is done.")
