"""Questions about computes: what state each is in, and which provably have no backend of a writer left."""

from lakebase_operator.api.quantities import NO_LSN, Lsn, parse_lsn
from lakebase_operator.api.status import ComputeGrant
from lakebase_operator.naming import compute
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.states import state_of
from lakebase_operator.plan.model import DemoteReply
from lakebase_operator.plan.operations.failover.step_types import Demote
from lakebase_operator.plan.reports import ComputeReport, ComputeRole, LastReport

REPLICA_SILENT_MS_MAX = 120_000
"""A replica whose agent is silent for this long is replaced. Clients are sent elsewhere much sooner, and a machine that stalls
for a minute keeps its replica.
"""
UNKNOWN_PREDECESSOR = "?"
"""Stands for an earlier writer whose name is unknown, so that its end can never be proven."""
STARTS_MAX = 3
"""After this many failed or short-lived starts of PostgreSQL in a row, another compute is tried: it may not share the cause, such
as a full disk or a broken installation.
"""
CAUGHT_UP_LAG_MAX_BYTES = 16 << 20
"""A replica within this distance counts as caught up: on a busy log it is always a little behind."""
_WAITING = ("waiting_for_grant", "fenced")


def grant_of(draft: Draft, name: str) -> ComputeGrant | None:
    """The compute's entry in the stored status."""
    return next((grant for grant in draft.stored.computes if grant.name == name), None)


def is_leaving(draft: Draft, name: str) -> bool:
    """Whether the compute was told to stop, and will whatever the plan says."""
    member = draft.observed.members.get(name)
    return member is not None and member.leaving


def fails_to_start(report: ComputeReport | None, term: int) -> bool:
    """Whether an elected agent keeps failing to start PostgreSQL. It has its quorum, so no other source would notice."""
    if report is None or report.term != term or report.state not in ("recovering", "failed"):
        return False
    # An older agent counts only elections: one for each start, but also for its own restarts and for lost connections.
    return report.attempt > STARTS_MAX if report.failed_starts is None else report.failed_starts >= STARTS_MAX


def cannot_start(report: ComputeReport | None) -> bool:
    """Whether PostgreSQL's last start failed and it is not running yet, so that a restart of the compute interrupts no client."""
    return report is not None and bool(report.failed_starts) and report.state != "running"


def is_cordoned(draft: Draft, name: str) -> bool:
    """Whether the compute's node is cordoned."""
    member = draft.observed.members.get(name)
    return member is not None and member.cordoned


def is_replica(report: ComputeReport | None) -> bool:
    """Whether the compute serves read-only queries."""
    return report is not None and report.role is ComputeRole.REPLICA and report.state == "running"


def is_spare(draft: Draft, name: str) -> bool:
    """Whether the compute is a spare that has just reported that it waits for a term."""
    grant, report = grant_of(draft, name), draft.compute(name)
    return grant is not None and grant.is_spare and report is not None and report.state in _WAITING


def is_near_the_end(draft: Draft, report: ComputeReport) -> bool:
    """Whether a replica has replayed nearly all that the safekeepers know to be committed."""
    logs = [log for last in draft.observed.safekeepers.values() if last.report for log in last.report.logs]
    committed = max((log.commit_lsn for log in logs if log.identity == draft.stored.identity), default=NO_LSN)
    return committed - report.replay_lsn <= CAUGHT_UP_LAG_MAX_BYTES


def is_primary(report: ComputeReport | None, term: int) -> bool:
    """Whether the compute accepts writes in this term."""
    return (
        report is not None and report.role is ComputeRole.PRIMARY and report.state == "running" and report.term == term
    )


def has_primary(draft: Draft) -> bool:
    """Whether the status' primary has just reported that it accepts writes in the status' term."""
    return is_primary(draft.compute(draft.stored.primary), draft.stored.term)


def has_ended(draft: Draft, name: str) -> bool:
    """Whether it is proven that no backend of a writer is left in this compute.

    Proof is an exit that the platform saw, or the agent's report that it runs no primary. The proof lasts only if a majority was
    fenced before this observation began: then a restarted agent cannot be elected again.
    """
    member = draft.observed.members.get(name)
    if member is not None and member.sighted and not member.running:
        return True
    report = draft.compute(name)
    return report is not None and report.role is not ComputeRole.PRIMARY


def highest_commit_lsn_seen(draft: Draft, log: Log) -> Lsn:
    """The highest commit position in the status, or reported by any member for the current or a later term.

    Old reports from earlier terms are ignored: this term's log began after their commits, or a person accepted their loss.
    """
    observed, failover = draft.observed, draft.stored.failover
    term = failover.from_term if failover is not None else draft.stored.term
    if term == draft.stored.fenced_term:
        # A term granted by `spec.fenced` has no writer, so the last commits belong to earlier terms.
        term = 0
    found = [log.commit_lsn, parse_lsn(draft.stored.commit_lsn)]
    if failover is not None:
        found.append(parse_lsn(failover.highest_commit_lsn_seen))
    for safekeeper in observed.safekeepers.values():
        logs = safekeeper.report.logs if safekeeper.report else ()
        found += [log.commit_lsn for log in logs if log.identity == draft.stored.identity and log.term >= term]
    # A status that was lost does not tell the states apart yet, and the log of another state may be longer.
    own = ("", draft.stored.identity.branch) if draft.stored.identity else ()
    answers = [
        last.report
        for name, last in observed.computes.items()
        if last.report is not None and state_of(observed, name) in own and not _is_earlier(draft, name, last.report)
    ]
    # Replicas have no term.
    found += [report.commit_lsn for report in answers if report.term == 0 or report.term >= term]
    for name, server in observed.page_servers.items():
        if server.report is not None and state_of(observed, name) in own:
            found += [server.report.commit_lsn, server.report.ingested_lsn]
    return max([*found, last_commit_lsn(draft)])


def lacks_reported_commit(draft: Draft, log: Log) -> bool:
    """Whether no answering safekeeper has the log up to the highest commit seen. An election would then give commits up."""
    highest = highest_commit_lsn_seen(draft, log)
    return all(acceptor.log.flush_lsn < highest for acceptor in log.acceptors.values())


def _is_earlier(draft: Draft, name: str, report: ComputeReport) -> bool:
    """Whether the last report is from an earlier compute of this name, which may have belonged to another state."""
    member = draft.observed.members.get(name)
    return member is not None and member.labels.get("writer", report.writer) != report.writer


def last_commit_lsn(draft: Draft) -> Lsn:
    """The last commit of the writers demoted since the last observation. It is usually newer than their last status report."""
    # A late answer may come from the writer of the state that a restore has left, whose log is another one.
    own = {*draft.observed.members, *(grant.name for grant in draft.stored.computes)}
    answers = [outcome.answer for step, outcome in draft.outcomes(Demote) if step.member in own]
    return max((answer.commit_lsn for answer in answers if isinstance(answer, DemoteReply)), default=NO_LSN)


def is_lost(draft: Draft, name: str) -> bool:
    """Whether the platform has lost the compute, which may still be running."""
    member = draft.observed.members.get(name)
    return member is not None and member.lost


def silent_ms(draft: Draft, name: str) -> int:
    """How long the agent has not answered, counted from the start of its current process at the earliest."""
    member = draft.observed.members.get(name)
    last = draft.observed.computes.get(name) or LastReport[ComputeReport]()
    return min(last.silent_ms, member.running_ms) if member is not None else 0


def next_compute(draft: Draft, *, as_spare: bool = False) -> ComputeGrant:
    """A new compute, with a new writer UUID and the lowest number that neither the status nor the platform knows.

    The name of a writer whose end is unproven is not reused: the new compute's report would be mistaken for that proof.
    """
    taken = set(draft.whole.members)
    # During a restore, two states choose from the same names.
    outer = draft.whole.status
    for state in (outer, outer.restore.successor if outer.restore else None):
        if state is not None:
            taken |= {*(grant.name for grant in state.computes), *state.unproven}
            taken |= set(state.failover.predecessors if state.failover else ())
    name = next(name for n in range(len(taken) + 1) if (name := compute(draft.name, n)) not in taken)
    return ComputeGrant(
        name=name, writer=draft.observed.fresh_ids[0], is_spare=as_spare or draft.spec.compute.has_only_spares
    )
