"""The rules of terms and commits, which hold for each log. Each `judge_` method raises Violation; `note_` only records."""

from collections import defaultdict
from collections.abc import Collection

from control_plane.acceptor import START_LSN
from control_plane.agent import Agent
from control_plane.loop import TICK_MS, Loop
from control_plane.members import Members
from control_plane.violation import Violation
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.api.status import ClusterStatus, FailoverCause, Signal
from lakebase_operator.plan.core.quorum import NOBODY, is_majority
from lakebase_operator.plan.model import Fence, Observed, Plan
from lakebase_operator.plan.operations.failover.step_types import Grant
from lakebase_operator.plan.reports import ComputeRole


class WriterRules:
    """What has happened to the logs so far, as far as the rules need it. Branches are named by their UUIDs."""

    def __init__(self, members: Members) -> None:
        """Starts before the first term."""
        self.members = members
        self.acknowledged: defaultdict[str, dict[int, int]] = defaultdict(dict)
        """By branch: the position of each commit, by its id."""
        self.granted: list[tuple[str, int, str]] = []
        """The branch, the term and the writer of each grant that an agent has accepted."""
        self._recorded: set[tuple[str, int, str]] = set()
        """The same for all that a status has ever held."""
        self._kept: set[str] = set()
        """Branches that a status has listed as kept. They are fenced without a grant."""
        self._terms: defaultdict[str, dict[int, tuple[str, int]]] = defaultdict(dict)
        """By branch and term: the writer that has acknowledged commits, and the position of its last one."""
        self._ends: dict[tuple[str, int], int] = {}
        """By branch and term: the end of the log according to the status."""
        self._finished: dict[str, int] = {}
        self._unhealthy_ms: dict[str, int] = {}

    def forget_commits(self) -> None:
        """Lets a later writer lack the commits so far: a person has given them up."""
        self.acknowledged.clear()
        self._terms.clear()

    def note_health(self, now: int) -> None:
        """Records which computes are not a primary with a quorum."""
        for agent in self.members.agents.values():
            is_primary = agent.awake and agent.role is ComputeRole.PRIMARY
            logs = self.members.reachable(agent) if is_primary and agent.branch not in self.members.broken else []
            # A test that moves the clock on without ticks has stalled every writer.
            reached = [it.disk for it in logs if it.elected == it.ballot == agent.ballot and it.heard_ms == now]
            if not reached or agent.configuration is None or not is_majority(agent.configuration, reached):
                self._unhealthy_ms[agent.name] = now

    def judge_commit(self, agent: Agent, commit: int, now: int) -> None:
        """A term has one writer, which has all earlier commits, and no other compute answers reads while it commits."""
        known, terms = self.acknowledged[agent.branch], self._terms[agent.branch]
        if agent.term in terms and terms[agent.term][0] != agent.writer:
            raise Violation(f"two writers acknowledge in term {agent.term}")
        for other in self.members.computes:
            if other.branch == agent.branch and other is not agent and other.answers_reads(now):
                raise Violation(f"{other.name} may answer reads of term {other.term} while term {agent.term} commits")
        # Logs that agree in one entry agree in all earlier ones.
        last = next(reversed(known), None)
        if last is not None and [it.id for it in agent.entries[known[last] - START_LSN - 1 :][:1]] != [last]:
            raise Violation(f"{agent.name} commits without acknowledged commits")
        if max(terms, default=0) > agent.term:
            raise Violation(f"term {agent.term} commits after a later one")
        known[commit] = START_LSN + len(agent.entries)
        terms[agent.term] = agent.writer, known[commit]

    def judge_fence(self, step: Fence) -> None:
        """A term is in the status before a safekeeper hears of it."""
        branch = step.identity.branch
        is_kept = step.writer == NOBODY and branch in self._kept
        if not is_kept and (branch, step.term, step.writer) not in self._recorded:
            raise Violation(f"{step.member} is fenced to term {step.term}, which nobody was granted")

    def judge_grant(self, branch: str, step: Grant, grants_seen: int) -> None:
        """A majority is fenced before a new term is granted, and the recorded end of the log covers all acknowledged commits."""
        for place, (log, term, writer) in enumerate(self.granted):
            # Another writer may have a higher term by now. A late call is harmless, since the safekeepers are fenced to that
            # term. But an operator that decided this grant after that fence has ignored the safekeepers.
            is_taken = term == step.term or (term > step.term and place < grants_seen)
            if log == branch and writer != step.writer and is_taken:
                raise Violation(f"term {step.term} is given to {step.member}, but another writer has term {term}")
        self.granted.append((branch, step.term, step.writer))
        newest = self.members.configuration(branch)
        if newest is None or self.members.storage.list.get(branch) is None:
            return  # The branch was removed meanwhile, and its log is being deleted.
        fenced = {it.disk for it in self.members.acceptors(branch) if it.ballot[0] >= step.term}
        for members in (newest.members, newest.new_members or newest.members):
            if 2 * sum(member.disk in fenced for member in members) <= len(members):
                raise Violation(f"term {step.term} is given to {step.member}, but no majority is fenced to it")
        end = self._ends.get((branch, step.term), 0)
        if any(position > end for term, (_, position) in self._terms[branch].items() if term < step.term):
            raise Violation(
                f"term {step.term} is given away with the end of the log at {end}, below acknowledged commits"
            )

    def judge_status(self, loop: Loop, before: ClusterStatus) -> None:
        """Records the grants. The terms of finished changes rise, even after the status was lost or put back."""
        after = loop.status
        self._kept.update(state.branch for state in after.kept)
        for branch, state in loop.states.items():
            self._recorded.add((branch, state.fenced_term, NOBODY))
            if (failover := state.failover) is not None:
                self._recorded.add((branch, failover.term, failover.writer))
                if failover.end_of_log:
                    self._ends[branch, failover.term] = parse_lsn(failover.end_of_log)
        has_finished = after.failovers and after.failovers[0] not in before.failovers
        if has_finished and after.identity is not None and after.identity == before.identity:
            term, last = after.failovers[0].to.term, self._finished.get(after.identity.branch, 0)
            if term < last:
                raise Violation(f"a change to term {term} finished after one to term {last}")
            self._finished[after.identity.branch] = term

    def judge_plan(self, observed: Observed, decided: Plan, detection_ms: int) -> None:
        """Checks that no primary is replaced as unreachable if it was healthy during the whole detection time."""
        before = observed.stored.status.failover if observed.stored else None
        after = decided.status.failover
        if after is None or before == after or after.cause is not FailoverCause.PRIMARY_UNREACHABLE:
            return
        if (before is not None and before.term == after.term) or after.signals == (Signal.GRANT_LOST,):
            return
        # The operator observed at `now_ms`. In the two ticks before, it may have heard nothing yet.
        since = observed.now_ms - self._unhealthy_ms.get(after.from_primary, 0)
        if since > detection_ms + 2 * TICK_MS:
            raise Violation(f"{after.from_primary} is replaced by {after.signals}, but was well for {since} ms")

    def note_gone(self, names: Collection[str], now: int) -> None:
        """Records that these computes do not exist."""
        self._unhealthy_ms.update(dict.fromkeys(names, now))
