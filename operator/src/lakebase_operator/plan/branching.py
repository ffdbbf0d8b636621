"""Makes a branch of the status' state in object storage: the part that named branches and restores have in common."""

from dataclasses import dataclass

from lakebase_operator.api.branch_status import RestoreKind, RestoreRecord
from lakebase_operator.api.moments import Moment, Time, format_time
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_list import metadata_server
from lakebase_operator.plan.branch_model import (
    BranchList,
    FindMoment,
    FoundMoment,
    ListedBranch,
    MakeBranch,
    ShareLayers,
)
from lakebase_operator.plan.computes import current_report, is_primary
from lakebase_operator.plan.draft import Draft
from lakebase_operator.plan.model import HASHES, Outcome
from lakebase_operator.plan.quorum import Log
from lakebase_operator.plan.reports import ShardRange

_FINAL = ("before_history", "in_future", "name_taken", "removed", "too_many", "lost_layers", "bad_branch")
"""Error codes of page servers after which asking again is useless."""
_CLOCKS_DIFFER_MS_MAX = 5_000
_MESSAGE_CHARACTERS = 400


@dataclass(frozen=True)
class Impossible:
    """A branch or a restore cannot be made."""

    why: str
    """A sentence for people, which says what to do."""


@dataclass(frozen=True)
class NotYet:
    """A later plan may get on."""

    why: str = ""
    """What it waits for, if that is more than the answer to a step."""


def obstacle(draft: Draft, log: Log) -> Impossible | NotYet | None:
    """What keeps a new branch from being made now; None if nothing does."""
    if not draft.has_clients or not draft.stored.bootstrap.declared:
        return NotYet(f"{draft.name} to be ready")
    if not log.majority_answers():
        return NotYet("a majority of the safekeepers")
    safekeepers = {name: last.now for name, last in sorted(draft.observed.safekeepers.items()) if last.now}
    full = [name for name, report in safekeepers.items() if report.disk_full]
    if full:
        return Impossible(f"the disk of {', '.join(full)} is full and takes no further log: make space, and try again")
    older = [name for name, report in safekeepers.items() if not report.checks_branches]
    for shard in draft.stored.serving_shards:
        name = page_server(draft.name, shard.shard)
        last = draft.observed.page_servers.get(name)
        if last is None or last.report is None:
            return NotYet(f"{name} to answer")
        if last.report.branch_list_version is None:
            older.append(name)
    return NotYet(f"a newer engine on {', '.join(older)}: this one cannot make branches") if older else None


def committed_now(draft: Draft, log: Log) -> Lsn | None:
    """A committed position behind every commit acknowledged before this observation; None while there is no writer to ask.

    In a fenced lakebase it is what the safekeepers know to be committed.
    """
    stored, report = draft.stored, current_report(draft, draft.stored.primary)
    if stored.is_fenced:
        return log.commit_lsn
    if stored.failover is not None or log.term != stored.term or report is None or not is_primary(report, stored.term):
        return None
    return max(report.commit_lsn, log.commit_lsn)


def find_moment(draft: Draft, log: Log, moment: Moment, purpose: str) -> FoundMoment | Impossible | NotYet:
    """Asks the page server for the position of a moment, or returns its answer."""
    mistake = _mistake_in(draft, log, moment)
    if mistake:
        return Impossible(mistake)
    step = FindMoment(metadata_server(draft), moment, purpose)
    outcomes = [applied.outcome for applied in draft.observed.outcomes if applied.step == step]
    found = next((outcome.answer for outcome in outcomes if isinstance(outcome.answer, FoundMoment)), None)
    result = found or _refusal(outcomes)
    if result is not None:
        return result
    draft.do(step)
    return NotYet()


def make(draft: Draft, step: MakeBranch) -> ListedBranch | Impossible | NotYet:
    """Has the parent's page servers make a branch, or returns their answer."""
    shares = [ShareLayers(page_server(draft.name, shard.shard), step.lsn) for shard in draft.stored.serving_shards]
    outcomes = [applied.outcome for applied in draft.observed.outcomes if applied.step == step]
    for outcome in outcomes:
        listed = outcome.answer.get(step.branch) if isinstance(outcome.answer, BranchList) else None
        if listed is not None and listed.is_made:
            return listed
    refusal = _refusal([*outcomes, *(it.outcome for it in draft.observed.outcomes if it.step in shares)])
    if refusal is not None:
        return refusal
    for each in (*shares, step):
        draft.do(each)
    return NotYet()


def even_shards(count: int, first: int = 0) -> tuple[ShardRange, ...]:
    """Shards of equal size, numbered from `first`."""
    return tuple(ShardRange(first + n, HASHES * n // count, HASHES * (n + 1) // count) for n in range(count))


def time_of(moment: Moment, found: FoundMoment) -> int:
    """The time that people know a moment by, as Unix time in milliseconds; 0 if it is unknown."""
    return moment.unix_ms if isinstance(moment, Time) else found.commit_ms


def _refusal(outcomes: list[Outcome]) -> Impossible | None:
    final = next((outcome for outcome in outcomes if outcome.word in _FINAL), None)
    return None if final is None else Impossible(final.message[:_MESSAGE_CHARACTERS])


def _mistake_in(draft: Draft, log: Log, moment: Moment) -> str:
    """Why the status' state has no such moment, as far as the planner can tell; otherwise empty."""
    if not isinstance(moment, Time):
        written = max(acceptor.log.flush_lsn for acceptor in log.acceptors.values())
        text = (
            f"{format_lsn(moment)} is not written yet: the log ends at {format_lsn(written)}; name an earlier position"
        )
        return text if moment > written else ""
    if moment.unix_ms > draft.observed.now_ms + _CLOCKS_DIFFER_MS_MAX:
        now = format_time(draft.observed.now_ms)
        return f"{format_time(moment.unix_ms)} is in the future, it is {now}: check the time and its zone"
    record = _restore_that_left(draft, moment.unix_ms)
    if record is None:
        return ""
    text = (
        f"{format_time(moment.unix_ms)} belongs to a state that was left by the {record.kind.value.lower()} of "
        f"{format_time(record.finished_ms)}"
    )
    if any(state.branch == record.from_branch for state in draft.stored.kept):
        return f"{text}: go back to that state with restore --undo first"
    return f"{text}, and is not kept any more: name a time up to {format_time(record.at_ms)}, or a later one than that"


def _restore_that_left(draft: Draft, time_ms: int) -> RestoreRecord | None:
    """The restore or undo that has cut this time out of the present state's history. Clients saw another state then."""
    branch = draft.stored.identity.branch if draft.stored.identity else ""
    for record in draft.stored.restores:
        if record.problem or record.branch != branch:
            continue
        if record.at_ms < time_ms < record.finished_ms - record.standstill_ms:
            return record
        if record.kind is RestoreKind.RESTORE:
            branch = record.from_branch
    return None
