"""Makes a branch of the status' state in object storage: the part that named branches and restores have in common."""

from dataclasses import dataclass

from lakebase_operator.api.branch_status import FirstError
from lakebase_operator.api.point_in_time import Moment, Time, format_time
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import (
    BranchList,
    FindMoment,
    FoundMoment,
    ListedBranch,
    MakeBranch,
    ShareLayers,
)
from lakebase_operator.plan.cluster.branch_list import metadata_server, newest_main
from lakebase_operator.plan.cluster.left_moments import why_position_is_left, why_time_is_left
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import is_primary, lacks_reported_commit
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.model import HASHES, Applied, Result
from lakebase_operator.plan.reports import ShardRange

_FINAL = ("before_history", "in_future", "name_taken", "removed", "too_many", "lost_layers", "bad_branch", "damaged")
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
    failed_call: FirstError | None = None
    """The error that `why` quotes, if any."""


def obstacle(draft: Draft, log: Log) -> Impossible | NotYet | None:
    """What keeps a new branch from being made now; None if nothing does."""
    if held_by(draft, Work.MAKE_BRANCH):
        return NotYet(f"{draft.name} to be ready")
    if not log.majority_answers():
        return NotYet("a majority of the safekeepers")
    safekeepers = {name: last.now for name, last in sorted(draft.observed.safekeepers.items()) if last.now}
    full = [name for name, report in safekeepers.items() if report.disk_full]
    if full:
        return Impossible(
            f"the disk of {', '.join(full)} has no room for the WAL of another branch: make space, and try again"
        )
    older = [name for name, report in safekeepers.items() if not report.checks_branches]
    for shard in draft.stored.serving_shards:
        name = page_server(draft.name, shard.shard)
        last = draft.observed.page_servers.get(name)
        if last is None or last.report is None:
            return NotYet(f"{name} to answer")
        if last.report.branch_list_version is None:
            older.append(name)
    return NotYet(f"a newer engine on {', '.join(older)}: this one cannot make branches") if older else None


def committed_now(draft: Draft, log: Log) -> Lsn | Impossible | NotYet:
    """A committed position behind every commit that was acknowledged before this observation."""
    stored, report = draft.stored, draft.compute(draft.stored.primary)
    if stored.sleep is not None and stored.is_fenced:
        # No client has written since the position that the sleep began at. If the safekeepers lack it, the lakebase wakes.
        is_known = stored.is_asleep and log.commit_lsn >= parse_lsn(stored.sleep.commit_lsn)
        return log.commit_lsn if is_known else NotYet(f"a primary of {draft.name}")
    if stored.is_fenced and log.is_fenced(stored.term, NOBODY):
        # Safekeepers hear of a commit after the client does, and only an election settles the rest of the log.
        if log.is_end_known(stored.term):
            return log.commit_lsn
        known = format_lsn(log.commit_lsn)
        if stored.sealed_by and lacks_reported_commit(draft, log):
            return Impossible(
                f"the safekeepers of {draft.name} that answer lack commits after {known}: "
                f"bring the others back, or make the branch at {known}"
            )
        if stored.sealed_by:
            return NotYet(f"a compute of {draft.name} to have the safekeepers confirm its last commits")
        return Impossible(
            f"{draft.name} is fenced, and may have commits after {known} that only a primary can confirm: "
            f"release it first, or make the branch at {known}"
        )
    if stored.failover is not None or log.term != stored.term or report is None or not is_primary(report, stored.term):
        return NotYet(f"a primary of {draft.name}")
    return max(report.commit_lsn, log.commit_lsn)


def find_moment(draft: Draft, log: Log, moment: Moment, purpose: str) -> FoundMoment | Impossible | NotYet:
    """Asks the page server for the position of a moment, or returns its answer."""
    mistake = _mistake_in(draft, log, moment)
    if mistake:
        return Impossible(mistake)
    if draft.stored.lacks_restores and isinstance(moment, Time):
        # Without a branch list there was no restore, and `keep_records` needs no primary.
        if draft.spec.fenced and newest_main(draft)[0]:
            return Impossible(
                f"the status was lost or out of date, and {draft.name} is fenced, so no primary can report earlier "
                "restores: name an LSN, or release it first"
            )
        return NotYet(
            "the primary to report earlier restores, since the operator's record of them was lost; "
            "a restore to an LSN needs no wait"
        )
    step = FindMoment(metadata_server(draft), moment, purpose)
    calls = [applied for applied in draft.observed.outcomes if applied.step == step]
    found = next((it.outcome.answer for it in calls if isinstance(it.outcome.answer, FoundMoment)), None)
    result = found or _refusal(calls)
    if result is not None:
        return result
    draft.do(step)
    return _trouble(draft, calls)


def make(draft: Draft, step: MakeBranch) -> ListedBranch | Impossible | NotYet:
    """Has the parent's page servers make a branch, or returns their answer."""
    shares = [ShareLayers(page_server(draft.name, shard.shard), step.lsn) for shard in draft.stored.serving_shards]
    calls = [applied for applied in draft.observed.outcomes if applied.step in (step, *shares)]
    for outcome in (applied.outcome for applied in calls):
        listed = outcome.answer.get(step.branch) if isinstance(outcome.answer, BranchList) else None
        if listed is not None and listed.is_made:
            return listed
    refusal = _refusal(calls)
    if refusal is not None:
        return refusal
    for each in (*shares, step):
        draft.do(each)
    return _trouble(draft, calls)


def even_shards(count: int, first: int = 0) -> tuple[ShardRange, ...]:
    """Shards of equal size, numbered from `first`."""
    return tuple(ShardRange(first + n, HASHES * n // count, HASHES * (n + 1) // count) for n in range(count))


def time_of(moment: Moment, found: FoundMoment) -> int:
    """The time that people know a moment by, as Unix time in milliseconds; 0 if it is unknown."""
    return moment.unix_ms if isinstance(moment, Time) else found.commit_ms


def _refusal(calls: list[Applied]) -> Impossible | None:
    final = next((applied.outcome for applied in calls if applied.outcome.word in _FINAL), None)
    return None if final is None else Impossible(final.message[:_MESSAGE_CHARACTERS])


def _trouble(draft: Draft, calls: list[Applied]) -> NotYet:
    """Says why calls that are repeated have failed. The status keeps the first message while the error code stays."""
    failed = {
        (getattr(it.step, "member", ""), it.outcome.word or "no answer"): it.outcome.message[:_MESSAGE_CHARACTERS]
        for it in calls
        if it.outcome.result is not Result.DONE
    }
    quoted = (*draft.stored.first_errors, *(entry.failed_call for entry in draft.stored.branches))
    known = [it for it in quoted if it and it.code and (not calls or (it.member, it.code) in failed)]
    new = [FirstError(member=member, code=code, message=text) for (member, code), text in sorted(failed.items())]
    if not known and not new:
        return NotYet()
    error = (known or new)[0]
    return NotYet(f"{error.member}, whose last call failed ({error.code}): {error.message}", error)


def _mistake_in(draft: Draft, log: Log, moment: Moment) -> str:
    """Why the status' state has no such moment, as far as the planner can tell; otherwise empty."""
    if isinstance(moment, Time):
        if moment.unix_ms > draft.observed.now_ms + _CLOCKS_DIFFER_MS_MAX:
            named, now = format_time(moment.unix_ms), format_time(draft.observed.now_ms)
            return f"{named} is in the future, it is {now}: check the time and its zone"
        return why_time_is_left(draft.stored, moment.unix_ms)
    written = max(acceptor.log.flush_lsn for acceptor in log.acceptors.values())
    if moment > written:
        return f"{format_lsn(moment)} is not written yet: the WAL ends at {format_lsn(written)}; name an earlier LSN"
    return why_position_is_left(draft, log, moment)
