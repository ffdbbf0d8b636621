"""Notices a safekeeper whose disk was set back, as by a snapshot, and keeps it from deciding an election.

Such a safekeeper has forgotten WAL that it acknowledged, so a majority that includes it may lack commits. The status keeps a
*mark* for each member: a term and a committed position that were on its disk. Neither falls by itself, whereas an election may
cut an uncommitted tail. A member below its mark is *in doubt* until a primary has filled its log. `membership.py` replaces it.
"""

from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.api.status import FailoverPhase, FenceAnswer, SafekeeperGrant, SafekeeperMark
from lakebase_operator.plan.core.computes import has_primary, highest_commit_lsn_seen
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log, is_majority
from lakebase_operator.plan.operations.failover.step_types import LogEnd
from lakebase_operator.plan.reports import LogReport


def judge_marks(draft: Draft, log: Log) -> None:
    """Compares each answering member with its mark."""
    for disk, mark in _marks(draft).items():
        acceptor = log.acceptors.get(disk)
        if acceptor is None:
            continue
        if mark.is_in_doubt and _has_caught_up(draft, acceptor.log, mark):
            caught_up = SafekeeperMark(branch=mark.branch, disk=disk, was_set_back=draft.kind is Kind.MAIN)
            _grant(draft, caught_up)
            return
        if not mark.is_in_doubt and (acceptor.log.term < mark.term or acceptor.log.flush_lsn < parse_lsn(mark.lsn)):
            # It may have acknowledged more than its mark says.
            owed = max(highest_commit_lsn_seen(draft, log), parse_lsn(mark.lsn))
            _grant(draft, mark.but(lsn=format_lsn(owed), is_in_doubt=True, was_set_back=True))
            text = (
                f"{acceptor.name} had term {mark.term} and WAL up to {mark.lsn}, "
                f"and now has term {acceptor.log.term} and WAL up to {format_lsn(acceptor.log.flush_lsn)}"
            )
            draft.event("SafekeeperSetBack", text, warning=True)
            return


def note_marks(draft: Draft) -> None:
    """Raises the marks if the status is written anyway, or a member has fallen silent: no disk is set back while it answers."""
    stored, status = draft.stored, draft.status
    if status.safekeeper_marks != stored.safekeeper_marks or stored.identity is None or stored.membership is None:
        return
    if status.identity != stored.identity or status.membership is None:
        draft.note(safekeeper_marks=())
        return
    before, members = _marks(draft), {member.disk for member in status.membership.members}
    marks, is_due = list[SafekeeperMark](), status != stored
    for grant in (it for it in stored.safekeepers if it.disk in members):
        known = before.get(grant.disk) or SafekeeperMark(branch=stored.identity.branch, disk=grant.disk)
        mark = known if known.is_in_doubt else _raised(draft, grant, known, stored.membership.generation)
        is_due |= mark != known and draft.safekeeper(grant.name) is None
        marks.append(mark)
    if is_due:
        draft.note(safekeeper_marks=tuple(it for it in marks if it.term or it.was_set_back))


def in_doubt(draft: Draft) -> list[SafekeeperGrant]:
    """The members that may lack WAL which they have acknowledged."""
    disks = {disk for disk, mark in _marks(draft).items() if mark.is_in_doubt}
    return [grant for grant in draft.stored.safekeepers if grant.disk in disks]


def was_set_back(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether the lakebase replaces this member. Its disk has other logs too, which no primary may ever fill again."""
    mark = _marks(draft).get(grant.disk)
    return draft.kind is Kind.MAIN and mark is not None and mark.was_set_back


def holds_up_election(draft: Draft, log: Log, answers: tuple[FenceAnswer, ...]) -> bool:
    """Whether these answers to a fence may miss the end of the log, because they are no majority without the members in doubt."""
    if not _guards_election(draft) or log.configuration is None:
        return False
    answered = {it.member for it in answers} - {grant.member for grant in in_doubt(draft)}
    return not is_majority(log.configuration, (disk for disk, it in log.acceptors.items() if it.member in answered))


def least_end(draft: Draft, answers: tuple[FenceAnswer, ...]) -> LogEnd | None:
    """The log that an election has to reach while a member is in doubt. Otherwise any majority of votes has all commits."""
    ends = (LogEnd(it.last_term, it.last_attempt, parse_lsn(it.flush_lsn)) for it in answers)
    return max(ends, default=None) if _guards_election(draft) else None


def holds_up_restart(draft: Draft, log: Log) -> bool:
    """Whether an ended primary has to stay down: it would be elected in its own term, by any majority.

    It waits until a majority is compared with its marks, and if a member is in doubt, until its term is fenced.
    """
    failover = draft.stored.failover
    if failover is None:
        return bool(in_doubt(draft)) or not log.majority_answers()
    return _guards_election(draft) and failover.phase in (FailoverPhase.FENCE, FailoverPhase.STOPPED)


def doubt_text(draft: Draft) -> str:
    """Says which members are in doubt, and what follows; empty if none is."""
    names = ", ".join(grant.name for grant in in_doubt(draft))
    text = f"{names}: the disk was set back to an earlier state, and may lack commits that it had acknowledged"
    if draft.stored.failover is not None:
        text += (
            '. PostgreSQL waits for the other safekeepers: bring them back, or see "Disaster recovery" in the manual'
        )
    return text if names else ""


def _guards_election(draft: Draft) -> bool:
    failover = draft.stored.failover
    return failover is not None and not failover.accept_lost_commits and bool(in_doubt(draft))


def _marks(draft: Draft) -> dict[str, SafekeeperMark]:
    """The stored marks of the present log, by disk."""
    identity = draft.stored.identity
    return {it.disk: it for it in draft.stored.safekeeper_marks if identity and it.branch == identity.branch}


def _grant(draft: Draft, changed: SafekeeperMark) -> None:
    draft.grant(safekeeper_marks=tuple({**_marks(draft), changed.disk: changed}.values()))


def _raised(draft: Draft, grant: SafekeeperGrant, mark: SafekeeperMark, generation: int) -> SafekeeperMark:
    """The mark with the member's last report, however old. One of another generation may be of a copy that was deleted since."""
    last = draft.observed.safekeepers.get(grant.name)
    logs = last.report.logs if last and last.report and last.report.disk == grant.disk else ()
    log = next((it for it in logs if it.identity == draft.stored.identity), None)
    # Until it hears a writer, a safekeeper may report a term that is not on its disk yet, or a tail that is about to be cut.
    if log is None or not log.serving or log.writer_silent_ms is None or log.configuration.generation != generation:
        return mark
    committed = max(min(log.flush_lsn, log.commit_lsn), parse_lsn(mark.lsn))
    return mark.but(term=max(mark.term, log.term), lsn=format_lsn(committed))


def _has_caught_up(draft: Draft, log: LogReport, mark: SafekeeperMark) -> bool:
    """Whether the member follows the primary, and has all that it can have forgotten, unless a person has given that up."""
    stored, primary = draft.stored, draft.compute(draft.stored.primary)
    if stored.failover is not None or primary is None or not has_primary(draft):
        return False
    is_following = log.term == stored.term and log.writer_silent_ms is not None
    return is_following and log.flush_lsn >= min(parse_lsn(mark.lsn), primary.commit_lsn)
