"""The interval between rounds: healthy lakebases leave the operator's time to others, and a changing one never waits."""

from dataclasses import replace

import pytest

from control_plane.observations import changing
from control_plane.scenes import cluster, look, ready, silent, with_compute, with_status
from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch_model import DeclaredBranch, Host
from lakebase_operator.plan.model import Event, Observed, Plan, Request, RequestKind, WriteStatus
from lakebase_operator.plan.pace import (
    PASSING_MS,
    PATIENCE_SECONDS,
    STEP_SECONDS,
    glance_seconds,
    is_same,
    round_seconds,
    without_passing_words,
)
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, SafekeeperReport

USUAL = 0.3


def seconds(
    observed: Observed, *, still: float = 3600, lakebases: int = 100, chance: float = 0.5, decided: Plan | None = None
) -> float:
    """The seconds until the next round after this observation."""
    decided = decided or plan(cluster(), observed)
    return round_seconds(
        observed, decided, still_seconds=still, usual_seconds=USUAL, lakebases=lakebases, chance=chance
    )


@pytest.fixture(scope="module")
def well() -> Observed:
    """A healthy lakebase for which the operator has nothing to do."""
    observed = look(ready())
    assert plan(cluster(), observed).steps == ()
    return observed


@pytest.mark.parametrize(
    ("lakebases", "expected"), [(1, 1.0), (20, 1.0), (100, 5.0), (300, 15.0), (600, 30.0), (5000, 30.0)]
)
def test_rounds_of_healthy_lakebases_get_rarer_with_their_number(
    well: Observed, lakebases: int, expected: float
) -> None:
    """The interval has a limit: a change that glances do not notice must not stay unnoticed for minutes."""
    assert seconds(well, lakebases=lakebases, still=0.1) == expected


def test_rounds_of_lakebases_with_the_same_start_spread_out(well: Observed) -> None:
    """A hundred rounds at once take a second, during which the operator looks at no primary."""
    found = [seconds(well, chance=chance / 10) for chance in range(10)]

    assert len(set(found)) == 10
    assert (min(found), max(found)) == (2.5, pytest.approx(7.0))


@pytest.mark.parametrize(("lakebases", "expected"), [(1, 0.3), (180, 0.3), (300, 0.5), (600, 1.0), (5000, 1.0)])
def test_glances_come_as_often_as_rounds_did_until_there_are_too_many(lakebases: int, expected: float) -> None:
    """The operator needs them to detect a lost primary in time."""
    assert glance_seconds(USUAL, lakebases, 1500) == expected


@pytest.mark.parametrize(("detection_ms", "expected"), [(500, 0.15), (3000, 0.15), (6000, 0.3), (600_000, 0.5)])
def test_a_long_detection_time_needs_fewer_glances(detection_ms: int, expected: float) -> None:
    """Silence counts from the first glance without an answer, so it is late by a twentieth of the detection time at most."""
    assert glance_seconds(0.15, 1, detection_ms) == expected


def test_the_next_round_follows_at_once_after_a_step(well: Observed) -> None:
    """A failover takes a dozen rounds, and each of them must see the result of the previous one."""
    switching = replace(well, request=Request("r", RequestKind.SWITCHOVER))

    assert seconds(switching, still=0.0) == STEP_SECONDS
    assert seconds(switching, still=0.1) == USUAL, "the same steps once more"


@pytest.mark.parametrize(
    ("still", "lakebases", "expected"), [(1, 1, 0.05), (1, 100, 0.1), (1, 1000, USUAL), (5, 1, USUAL)]
)
def test_a_change_of_the_writer_has_rounds_also_while_it_waits(still: float, lakebases: int, expected: float) -> None:
    """The target does not report when it is ready, and clients cannot write before a round notices it."""
    observed = changing()
    assert observed.stored is not None

    assert seconds(observed, still=still, lakebases=lakebases, decided=Plan(observed.stored.status)) == expected


@pytest.mark.parametrize("change", [{"quorum": False}, {"lease_remaining_ms": 0}, {"state": "recovering"}, {"term": 0}])
def test_a_primary_that_is_not_well_is_looked_at_as_often_as_ever(well: Observed, change: dict[str, object]) -> None:
    """A second signal against the primary may come at any moment."""
    observed = with_compute(well, "demo-0", **change)

    assert seconds(observed, still=10) == USUAL
    assert seconds(silent(well, "demo-0", 400), still=10) == USUAL


def test_a_long_wait_that_holds_up_no_writes_has_fewer_rounds(well: Observed) -> None:
    """A job may take minutes, and rounds at the usual pace would take a tenth of a processor from it."""
    waiting = replace(plan(cluster(), well), waiting=("a job runs",))

    assert [seconds(well, still=still, lakebases=90, decided=waiting) for still in (1, 3, 60)] == [USUAL, 0.375, 0.4]
    assert [seconds(well, still=1, lakebases=count, decided=waiting) for count in (150, 5000)] == [0.5, 1]


@pytest.mark.parametrize(
    ("phase", "term", "later"), [("Bootstrapping", 1, 0.25), ("Bootstrapping", 2, 0.05), ("FailingOver", 1, 0.05)]
)
def test_a_slow_first_writer_gets_fewer_rounds_than_a_later_one(phase: str, term: int, later: float) -> None:
    """No client waits for the first writer, and on a busy machine the rounds would take the processor from its start."""
    observed = changing()
    decided = Plan(observed.status.but(phase=phase, term=term))

    assert [seconds(observed, still=still, lakebases=1, decided=decided) for still in (0.2, 2)] == [0.05, later]


@pytest.mark.parametrize("phase", ["Restoring", "Upgrading"])
def test_a_wait_keeps_its_pace_while_clients_are_locked_out(well: Observed, phase: str) -> None:
    """The sealed primary still answers the operator as a healthy one does."""
    waiting = Plan(well.status.but(phase=phase), waiting=("a job runs",))

    assert seconds(well, still=60, decided=waiting) == USUAL


def test_who_waits_in_vain_for_long_leaves_the_operator_to_others(well: Observed) -> None:
    """A hundred lakebases with a failing import or a lost node would otherwise take all of the operator's time."""
    stuck = with_compute(well, "demo-0", quorum=False)

    assert seconds(stuck, still=PATIENCE_SECONDS - 1) == USUAL
    assert seconds(stuck, still=PATIENCE_SECONDS) == 5.0


def test_a_primary_that_writes_and_does_not_answer_keeps_its_rounds(well: Observed) -> None:
    """Only the operator does not reach the primary. A glance could not tell whether it is dead."""
    assert seconds(silent(well, "demo-0", 600_000), still=600) == 1.0


def test_silence_is_followed_at_first_and_then_less_and_less(well: Observed) -> None:
    """Decisions that depend on the length of the silence are late by an eighth of it at most; a node may be down for days."""

    def after(silent_ms: int) -> float:
        heard = LastReport[SafekeeperReport](None, silent_ms, silent_ms, failures=2)
        observed = replace(well, safekeepers={**well.safekeepers, "demo-sk-0": heard})
        return seconds(observed, decided=plan(cluster(), well))

    assert [after(silent_ms) for silent_ms in (100, 1500, 8000, 16_000, 86_400_000)] == [USUAL, USUAL, 1.0, 2.0, 5.0]


def test_a_replica_that_catches_up_is_waited_for(well: Observed) -> None:
    """The endpoint gets the replica when it has caught up, and only a round notices that."""
    decided = plan(cluster(), well)
    members = decided.status.members.model_copy(update={"replicas": "1/2"})
    behind = replace(decided, status=decided.status.model_copy(update={"members": members}))

    assert [seconds(well, still=still, decided=behind) for still in (1, 8, 800)] == [USUAL, 1.0, 5.0]


def test_a_glance_sees_what_matters(well: Observed) -> None:
    """Positions and leases change all the time. If they counted, a busy lakebase would need a full round after each glance."""
    said = well.computes["demo-0"].report
    assert said is not None

    assert is_same(said, replace(said, commit_lsn=Lsn(1 << 40), lease_remaining_ms=7, replay_lag_ms=3))
    assert is_same(None, None)
    for other in (
        None,
        replace(said, lease_remaining_ms=0),
        replace(said, quorum=False),
        replace(said, state="fenced"),
        replace(said, attempt=said.attempt + 1),
        replace(said, last_error="no space"),
    ):
        assert not is_same(said, other)


@pytest.mark.parametrize(
    ("state", "expected"), [(BranchState.WAITING, 5.0), (BranchState.MAKING, 5.0), (BranchState.MADE, 0.1)]
)
def test_a_branch_does_not_poll_until_its_parent_has_made_it(
    well: Observed, state: BranchState, expected: float
) -> None:
    """Regression: fifty new branches filled the operator's core while their parent made one at a time, and it lost its lease."""
    assert well.stored is not None
    listing = well.stored.status.model_copy(update={"branches": (BranchEntry(name="pr", branch="b", state=state),)})
    observed = replace(well, stored=None, host=Host("demo", listing, DeclaredBranch("pr", "b")))
    waiting = Plan(ClusterStatus(phase="Bootstrapping"), waiting=("branch: waits",))

    assert seconds(observed, still=0.5, decided=waiting) == expected


def test_among_many_lakebases_only_the_words_about_a_young_phase_go_unwritten() -> None:
    """A grant must be written before it is acted on, and people must learn why a phase lasts."""
    before = changing().status.but(phase="FailingOver")
    assert before.failover is not None
    young = replace(with_status(changing(), phase="FailingOver"), now_ms=before.failover.phase_started_ms + 100)

    def writes(observed: Observed, lakebases: int, *events: Event, **changes: object) -> bool:
        after = before.but(waiting=("failover: demo-1 is recovering",), **changes)
        decided = Plan(after, steps=(WriteStatus("1", after),), events=events)
        return bool(without_passing_words(observed, decided, lakebases).steps)

    assert not writes(young, 300)
    assert writes(young, 1)
    assert writes(young, 300, term=before.term + 1)
    assert writes(young, 300, Event("ComputeLost", "demo-2"))
    assert writes(replace(young, now_ms=young.now_ms + PASSING_MS), 300)


def test_only_a_healthy_lakebase_without_clients_rests(well: Observed) -> None:
    """An idle lakebase on a laptop kept the operator at 3 % of a core."""
    unused = replace(well, is_unused=True)

    assert seconds(unused, lakebases=1) == 5
    assert seconds(well, lakebases=1) == seconds(unused, lakebases=1, still=10) == 1
    assert seconds(silent(unused, "demo-1", 500), lakebases=1) < 1
