"""Decides when a lakebase is observed next, and how closely. Times are arguments, as everywhere in `plan/`.

A *round* observes everything, plans and applies, for ten milliseconds of the operator's CPU. A *glance* asks only the primary,
for less than one. A changing lakebase gets rounds back to back. A healthy one gets mostly glances, which notice the loss of the
primary just as soon. A change seen in a glance, or reported by the platform, triggers a round at once (`platform/rounds.py`).
"""

from dataclasses import replace

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.quantities import NO_LSN
from lakebase_operator.api.status import MemberCounts
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.model import Observed, Plan, WriteStatus
from lakebase_operator.plan.planner import REPORTERS
from lakebase_operator.plan.reports import CallProblem, ComputeReport, LastReport

STEP_SECONDS = 0.01
"""The pause after a round with new steps: members need a moment to act on them."""
CHANGE_SECONDS = 0.05
"""The pause between rounds that wait for the next writer, without which clients cannot write, or for a change of the shards,
a new branch or a restore.
"""
CHANGES_PER_SECOND = 1000
"""The limit on such rounds for all lakebases together, if all changed their writer at once; never slower than the usual pace."""
CHANGE_PATIENCE_SECONDS = 5.0
"""A change of the writer that has stalled for this long returns to the usual pace: faster rounds would not help it."""
CALM_ROUNDS_PER_SECOND = 20
"""Rounds for all healthy lakebases together: a quarter of one operator's capacity, which leaves the rest to changing ones."""
CALM_SECONDS_MIN = 1.0
CALM_SECONDS_MAX = 30.0
"""The bounds of the mean pause for a healthy lakebase. With more than 600 lakebases, CALM_ROUNDS_PER_SECOND is exceeded."""
CALM_BRANCHES_PER_SECOND = 25
"""A round of a lakebase reads the logs and entries of all its branches, so with 200 of them a healthy one has one in 8 s."""
DORMANT_SECONDS = 5.0
DORMANT_BRANCH_SECONDS = 300.0
"""The least mean pause for a lakebase whose safekeepers sleep, and for a branch that needs none. Clients and changes start a
round at once. Only the lakebase has work that is due to the minute: backups, and the expiry of branches.
"""
RESTING_SECONDS = 5.0
"""The mean pause for a lakebase that `is_resting`. The end of a process, a command or a client starts a round at once."""
RESTING_STILL_SECONDS = 30.0
_FIRST_SILENCE_SECONDS = 0.75
"""How long an unanswered glance and the round after it take, with room to spare."""
GLANCES_PER_SECOND = 600
"""Glances for all lakebases together: half of one operator's capacity."""
GLANCE_SECONDS_MAX = 1.0
"""The longest pause between glances, and so the most that many lakebases can delay noticing the loss of a primary."""
GIVE_WAY_SECONDS_MIN = 2.0
GIVE_WAY_SECONDS_MAX = 10.0
"""300 healthy lakebases take a third of the operator's time, which the failovers of a lost node need. See `giving_way`."""
MANY_LAKEBASES = 50
"""With fewer, the operator has time for everything at once."""
PASSING_MS = 3000
"""With many lakebases, a phase of a failover is described in the status only once it has lasted so long."""
_WORDS = ("conditions", "summary", "waiting", "members", "replicas", "selector")
PATIENCE_SECONDS = 300.0
"""A lakebase that has made no progress for this long gets fewer rounds: what it waits for is not coming soon."""
WAIT_PAUSE_SECONDS_MAX = 0.4
"""In a wait that holds up no writes, as for a job, the pauses grow by `_RAMP` to three times the usual one, or to this limit."""
WAITS_PER_SECOND = 300
"""The limit on the rounds in such waits, if all lakebases had one. With 300, a start gets a round each second."""
GLANCES_PER_DETECTION = 20
PATIENT_GLANCE_SECONDS_MAX = 0.5
"""A lakebase with a long detection time needs fewer glances: so many in that time, with pauses up to this limit."""
FIRST_ANSWER_MS_MAX = 5000
"""The longest that a new operator waits for a member's first answer, however long the detection time is."""
_RAMP = 8
"""A state that has lasted for a time is checked again after an eighth of that time, so timeouts fire an eighth late at most."""


def glance_seconds(usual_seconds: float, lakebases: int, detection_ms: int) -> float:
    """Returns the time from a round or a glance to the next glance.

    usual_seconds: the pause between rounds of a changing lakebase. lakebases: how many this operator manages.
    """
    patient = min(detection_ms / 1000 / GLANCES_PER_DETECTION, PATIENT_GLANCE_SECONDS_MAX)
    return max(usual_seconds, patient, min(lakebases / GLANCES_PER_SECOND, GLANCE_SECONDS_MAX))


def is_resting(observed: Observed, plan: Plan, still_seconds: float) -> bool:
    """Whether a healthy lakebase has no clients and nothing to do, as a developer's has most of the day.

    One with a stream never rests: a standby may take over at any time.
    """
    status = plan.status
    is_well = status.phase in ("Ready", "Asleep") and _is_complete(status.members) and not _silences(observed)
    is_still = still_seconds >= RESTING_STILL_SECONDS and not (plan.steps or plan.waiting)
    return observed.is_unused and is_well and is_still and status.stream is None


def resting_glance_seconds(glance: float, detection_ms: int) -> float:
    """Returns the pause between glances at a resting lakebase: a silent primary is still found within the detection time."""
    return max(glance, min(detection_ms / 1000 - _FIRST_SILENCE_SECONDS, GLANCE_SECONDS_MAX))


def with_earlier_silence(observed: Observed, primary: str, late_ms: int) -> Observed:
    """Counts the primary's silence from when the usual glance would have met it, so that resting delays no failover.

    It hastens none beyond the detection time either: the safekeepers, which have to agree, time the silence themselves.
    """
    last = observed.computes.get(primary)
    if last is None or not last.failures or not late_ms:
        return observed
    return replace(observed, computes={**observed.computes, primary: replace(last, silent_ms=last.silent_ms + late_ms)})


def round_seconds(
    observed: Observed, plan: Plan, *, still_seconds: float, usual_seconds: float, lakebases: int, chance: float
) -> float:
    """Returns the time from this round to the next one, unless something triggers a round sooner.

    still_seconds: since the steps or the primary's report (`is_same`) last changed; 0 if they changed in this round.
    chance: a random number in [0, 1), which spreads out the rounds of lakebases that started together.
    """
    if plan.steps and still_seconds == 0:
        return STEP_SECONDS
    status, host = plan.status, observed.host
    pauses = (CALM_SECONDS_MIN, lakebases / CALM_ROUNDS_PER_SECOND, len(status.branches) / CALM_BRANCHES_PER_SECOND)
    calm = min(max(pauses), CALM_SECONDS_MAX) * (0.5 + chance)
    if (
        host is not None
        and status.identity is None
        and (host.entry is None or host.entry.state is not BranchState.MADE)
    ):
        # The status that lists the branch as made wakes it. Fifty that polled would leave their parent no time to make them.
        return max(usual_seconds, calm)
    is_new_branch = host is not None and status.phase == "Bootstrapping"
    is_urgent = is_new_branch or any(it.is_urgent(status) for it in REPORTERS)
    holds_up_writes = clients_wait(observed, plan)
    ramp = 0.0 if holds_up_writes else min(still_seconds / _RAMP, 3 * usual_seconds, WAIT_PAUSE_SECONDS_MAX)
    if is_urgent and not plan.steps and still_seconds < CHANGE_PATIENCE_SECONDS:
        return max(ramp, min(usual_seconds, max(CHANGE_SECONDS, lakebases / CHANGES_PER_SECOND)))
    if _is_changing(observed, plan) and still_seconds < PATIENCE_SECONDS:
        return max(ramp, usual_seconds, 0 if holds_up_writes else min(lakebases / WAITS_PER_SECOND, GLANCE_SECONDS_MAX))
    report = observed.computes.get(plan.status.primary, LastReport[ComputeReport]()).now
    if plan.status.primary and report is None and plan.status.holds("WriteQuorum"):
        # The primary does not answer the operator, but may be writing. A glance could not tell that from its death.
        return max(usual_seconds, GLANCE_SECONDS_MAX)
    silences = _silences(observed)
    if plan.status.phase in ("Ready", "Asleep") and _is_complete(plan.status.members) and not silences:
        dormant = DORMANT_SECONDS if host is None else DORMANT_BRANCH_SECONDS
        resting = RESTING_SECONDS if is_resting(observed, plan, still_seconds) else 0
        return max(usual_seconds, calm, (dormant if status.is_without_safekeepers else resting) * (0.5 + chance))
    return max(usual_seconds, min(calm, min([still_seconds, *silences]) / _RAMP))


def clients_wait(observed: Observed, plan: Plan) -> bool:
    """Whether clients may be waiting to write. A lakebase or a branch has no clients before its first start is complete."""
    status = plan.status
    if status.is_being_promoted:
        return True
    # A status that was lost goes through this phase again, with the term of the safekeepers.
    if status.phase == "Bootstrapping" and status.term <= 1:
        return False
    is_without_writer = status.term > 0 and not _is_served(observed, plan)
    is_closed = status.is_waking or status.reopening is not None or status.phase in ("Restoring", "Upgrading")
    return is_without_writer or is_closed or status.failover is not None or status.pause is not None


def giving_way(pause_seconds: float, glance_seconds: float) -> tuple[float, float]:
    """Returns how much later a lakebase's next round is, and its pause between glances, while another's clients wait to write.

    pause_seconds: from `round_seconds`. It is short for a lakebase that is changing, which does not give way.
    """
    if pause_seconds <= GIVE_WAY_SECONDS_MIN:
        return 0.0, glance_seconds
    return min(pause_seconds, GIVE_WAY_SECONDS_MAX), min(2 * glance_seconds, GLANCE_SECONDS_MAX)


def without_passing_words(observed: Observed, plan: Plan, lakebases: int) -> Plan:
    """Returns the plan without its status write, if that only describes a phase of a failover that has just begun.

    Those are a third of a failover's writes. Each delays the next round, the more so if a lost node had many primaries.
    """
    before, after = observed.status, plan.status
    if lakebases < MANY_LAKEBASES or before.failover is None or before.phase != "FailingOver" or plan.events:
        return plan
    is_passing = 0 <= observed.now_ms - before.failover.phase_started_ms < PASSING_MS
    if not is_passing or after.but(**{name: getattr(before, name) for name in _WORDS}) != before:
        return plan
    return replace(plan, steps=tuple(step for step in plan.steps if not isinstance(step, WriteStatus)))


def awaits_first_answers(observed: Observed, plan: Plan, detection_ms: int) -> bool:
    """Whether an operator should drop its first plan for a lakebase, and observe again.

    A first answer needs a TLS handshake, and may take longer than an observation waits. Without an earlier report to go by, the
    plan writes a healthy member into the status as down. A plan that acts, or begins a failover or a fence, is never dropped.
    """
    before, after = observed.status, plan.status
    is_same_writer = (after.term, after.failover, after.pause) == (before.term, before.failover, before.pause)
    if before.phase != "Ready" or not is_same_writer or not all(isinstance(it, WriteStatus) for it in plan.steps):
        return False
    patience_ms = min(detection_ms, FIRST_ANSWER_MS_MAX)
    members = (observed.safekeepers, observed.page_servers, observed.computes, observed.proxies)
    return any(
        last.report is None and last.problem is CallProblem.TIMEOUT and last.silent_ms < patience_ms
        for reports in members
        for last in reports.values()
    )


def is_same(before: ComputeReport | None, now: ComputeReport | None) -> bool:
    """Whether two reports of a primary are equal, apart from positions and times. None stands for no answer."""
    return _stable_part(before) == _stable_part(now)


def _is_changing(observed: Observed, plan: Plan) -> bool:
    """Whether there are steps or waits, or the lakebase should accept writes and does not."""
    status = plan.status
    if any(it.is_busy(status) for it in REPORTERS):
        return True
    is_as_wanted = _is_served(observed, plan) or status.is_fenced or status.phase in ("Expired", "Refused", "Standby")
    return bool(plan.steps or plan.waiting) or status.holds("Progressing") or not is_as_wanted


def _is_served(observed: Observed, plan: Plan) -> bool:
    status = plan.status
    report = observed.computes.get(status.primary, LastReport[ComputeReport]()).now
    return report is not None and is_primary(report, status.term) and report.quorum and report.lease_remaining_ms > 0


def _silences(observed: Observed) -> list[float]:
    """For each member or probe that does not answer, the seconds of its silence."""
    reports = [
        *observed.safekeepers.values(),
        *observed.page_servers.values(),
        *observed.computes.values(),
        *observed.proxies.values(),
        # During sleep the endpoint leads to no PostgreSQL.
        *(() if observed.status.is_asleep else (observed.read_write_probe,)),
    ]
    return [each.silent_ms / 1000 for each in reports if each.failures]


def _is_complete(members: MemberCounts) -> bool:
    counts = (members.safekeepers, members.page_servers, members.replicas, members.spares or "")
    return all(present == wanted for present, _, wanted in (count.partition("/") for count in counts))


def _stable_part(report: ComputeReport | None) -> ComputeReport | None:
    if report is None:
        return None
    has_lease = min(report.lease_remaining_ms, 1)
    return replace(report, commit_lsn=NO_LSN, replay_lsn=NO_LSN, replay_lag_ms=0, lease_remaining_ms=has_lease)
