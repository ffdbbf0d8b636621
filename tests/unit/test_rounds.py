"""Reconciliation rounds: when they run, when a glance at the primary replaces them, and what they keep for the views."""

import asyncio
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from control_plane import observations
from control_plane.clusters import demo
from control_plane.scenes import look, ready
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan.model import Event, Observed, Outcome, Plan, Result, Step, WriteStatus
from lakebase_operator.plan.operations.failover.step_types import Demote
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import CallProblem, ComputeReport, LastReport, PageServerReport
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.rounds import Rounds, TimeShare
from lakebase_operator.tasks import cancel


class Watched:
    """A fake platform on which every step succeeds at once."""

    def __init__(self, observed: Observed | None = None) -> None:
        self.is_readable = True
        self.observed = observed or observations.well()
        self.asked: list[str] = []
        """The calls so far, in order: `round`, or the name of the compute that was glanced at."""

    async def observe(self, cluster: Declared) -> Observed:
        """Returns the fixed observation. Raises: StatusUnreadable, if `is_readable` is false."""
        self.asked.append("round")
        if not self.is_readable:
            raise StatusUnreadable("the store does not answer")
        return self.observed

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Returns the compute's report from the fixed observation."""
        self.asked.append(compute)
        return self.observed.computes[compute]

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Reports success without doing anything."""
        return Outcome(Result.DONE)


class Clock:
    """A clock that advances one millisecond per reading, so that tests do not depend on the machine's load."""

    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        """Replaces `time.monotonic`."""
        self.now += 0.001
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Makes all rounds use the fake clock."""
    made = Clock()
    times = SimpleNamespace(monotonic=made.monotonic, time_ns=time.time_ns)
    monkeypatch.setattr("lakebase_operator.platform.rounds.time", times)
    return made


def test_latest_events_and_last_observation_are_kept() -> None:
    """The last observation survives a failed round. Old events are dropped, because an operator may run for years."""
    numbers = iter(range(100))
    platform, recorded = Watched(), list[Event]()

    def planner(_: Declared, __: Observed) -> Plan:
        return Plan(ClusterStatus(), events=(Event("Counted", f"number {next(numbers)}"),))

    async def rounds() -> None:
        rounds = Rounds(platform, planner, Metrics(CollectorRegistry()), recorded.append, round_seconds=0)
        before = rounds.snapshot
        for _ in range(30):
            await rounds.make(demo)
        platform.is_readable = False
        await rounds.make(demo)

        look = rounds.snapshot
        assert before is None
        assert look is not None
        assert look.observed.name == "demo"
        assert [event.message for event in look.events] == [f"number {number}" for number in range(29, 9, -1)]
        assert len(recorded) == 30

    asyncio.run(rounds())


@pytest.fixture(scope="module")
def well() -> Observed:
    """An observation of a healthy lakebase, for which the planner has no steps."""
    return look(ready())


def looking(platform: Watched, registry: CollectorRegistry | None = None) -> Rounds:
    """Returns rounds with a very short interval that discard their events."""
    metrics = Metrics(registry or CollectorRegistry())
    return Rounds(platform, plan, metrics, lambda event: None, round_seconds=0.001)


@pytest.mark.usefixtures("clock")
def test_a_lakebase_that_is_well_gets_glances_between_its_rounds(well: Observed) -> None:
    """A round costs twenty times as much as a glance, and one operator cannot run constant rounds for a hundred lakebases."""
    platform, registry = Watched(well), CollectorRegistry()

    async def whole() -> None:
        rounds = looking(platform, registry)
        for _ in range(5):
            await rounds.make(demo)

    asyncio.run(whole())
    assert platform.asked == ["round", *["demo-0"] * 4]
    assert registry.get_sample_value("lakebase_operator_round_seconds_count") == 1
    assert registry.get_sample_value("lakebase_operator_glances_total", {"result": "same"}) == 4


@pytest.mark.promise("The operator acts at once when a primary changes or hangs between two of its rounds")
@pytest.mark.parametrize("is_silent", [True, False])
def test_rounds_resume_at_once_when_a_glance_shows_a_change(
    well: Observed, is_silent: bool, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a primary that died or lost its lease would be noticed only at the next scheduled round."""
    # Shorten the patience, so that the lakebase has been healthy for longer than a change may take.
    monkeypatch.setattr("lakebase_operator.plan.pace.PATIENCE_SECONDS", 0.2)
    platform, said = Watched(well), well.computes["demo-0"].report
    assert said is not None
    found = (
        LastReport[ComputeReport](None, 500, 500, 1) if is_silent else LastReport(replace(said, lease_remaining_ms=0))
    )

    async def whole() -> None:
        rounds = looking(platform)
        await rounds.make(demo)
        clock.now += 0.3
        platform.observed = replace(well, computes={**well.computes, "demo-0": found})
        for _ in range(4):
            await rounds.make(demo)

    asyncio.run(whole())
    assert platform.asked == ["round", "demo-0", "round", "round", "round"]


@pytest.mark.usefixtures("clock")
def test_wake_causes_a_round(well: Observed) -> None:
    """A glance is not enough, because the change need not concern the primary."""
    platform = Watched(well)

    async def whole() -> None:
        rounds = looking(platform)
        await rounds.make(demo)
        rounds.wake()
        for _ in range(3):
            await rounds.make(demo)

    asyncio.run(whole())
    assert platform.asked == ["round", "demo-0", "round", "demo-0"]


@pytest.mark.parametrize(
    ("problem", "silent_ms", "is_fenced", "is_written"),
    [
        (CallProblem.TIMEOUT, 500, False, False),
        (CallProblem.TIMEOUT, 500, True, True),
        (CallProblem.TIMEOUT, 1500, False, True),
        (CallProblem.REFUSED, 1, False, True),
    ],
)
def test_new_operator_waits_for_first_answers_unless_it_has_to_act(
    well: Observed, problem: CallProblem, silent_ms: int, is_fenced: bool, is_written: bool
) -> None:
    """Regression: on a busy machine, a restarted operator wrote into the status that a healthy page server was silent."""
    late = dict.fromkeys(well.page_servers, LastReport[PageServerReport](None, 0, silent_ms, 1, problem))
    steps: list[Step] = []

    class Recording(Watched):
        async def apply(self, cluster: Declared, step: Step) -> Outcome:
            steps.append(step)
            return Outcome(Result.DONE)

    asyncio.run(looking(Recording(replace(well, page_servers=late))).make(lambda: demo(fenced=is_fenced)))

    assert [type(step) for step in steps] == [WriteStatus] * is_written


def test_slow_demotion_does_not_block_the_next_round(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a switchover blocked writes for up to a second while waiting. The step's completion triggers a round."""
    monkeypatch.setattr("lakebase_operator.platform.rounds._APPLY_SECONDS", 60)
    ended = asyncio.Event()

    class Ending(Watched):
        async def apply(self, cluster: Declared, step: Step) -> Outcome:
            await ended.wait()
            return Outcome(Result.DONE)

    def planner(_: Declared, __: Observed) -> Plan:
        return Plan(ClusterStatus(), steps=(Demote("demo-0", 1),))

    platform = Ending()

    async def whole() -> None:
        rounds = Rounds(platform, planner, Metrics(CollectorRegistry()), lambda event: None, round_seconds=60)
        async with asyncio.timeout(10):
            await rounds.make(demo)
            ended.set()
            await rounds.make(demo)

    asyncio.run(whole())
    assert platform.asked == ["round", "round"]


def test_a_status_that_is_refused_is_not_written_again_at_once() -> None:
    """Regression: each new status had fresh UUIDs and counted as progress, so a busy API server got a hundred writes a second."""

    class Refusing(Watched):
        async def apply(self, cluster: Declared, step: Step) -> Outcome:
            return Outcome(Result.UNKNOWN, message="too many requests")

    platform, numbers = Refusing(), iter(range(100))

    def planner(_: Declared, __: Observed) -> Plan:
        status = ClusterStatus(last_request=str(next(numbers)))
        return Plan(status, steps=(WriteStatus(None, status),))

    async def whole() -> None:
        rounds = Rounds(platform, planner, Metrics(CollectorRegistry()), lambda event: None, round_seconds=60)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await rounds.make(demo)

    asyncio.run(whole())
    assert platform.asked == ["round"]


@pytest.mark.long
def test_concurrent_rounds_are_bounded_and_every_lakebase_gets_one(well: Observed) -> None:
    """If all lakebases were observed at once, every member's answer would be processed too late.

    Regression: a new leader connected to the members of 32 lakebases at once, and took most of them for silent.
    """
    under_way, most = 0, 0

    class Slow(Watched):
        async def observe(self, cluster: Declared) -> Observed:
            nonlocal under_way, most
            under_way += 1
            most = max(most, under_way)
            await asyncio.sleep(0.001)
            under_way -= 1
            return await super().observe(cluster)

    async def whole() -> None:
        share, platforms = TimeShare(lambda: 100), [Slow(well) for _ in range(100)]
        metrics = Metrics(CollectorRegistry())
        every = [Rounds(platform, plan, metrics, lambda event: None, 0.001, share) for platform in platforms]
        await asyncio.gather(*(rounds.make(demo) for rounds in every))
        assert [platform.asked for platform in platforms] == [["round"]] * 100
        assert most == 4

        for rounds in every:
            rounds.wake()
        # A glance takes the wake-up, and makes the next round due.
        for _ in range(2):
            await asyncio.gather(*(rounds.make(demo) for rounds in every))
        assert most == 32

    asyncio.run(whole())


def test_events_are_recorded_after_a_slow_status_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next plan does not repeat the events. Regression: with a slow API server, a failover produced no event."""
    monkeypatch.setattr("lakebase_operator.platform.rounds._APPLY_SECONDS", 0.01)
    written, told, recorded = asyncio.Event(), asyncio.Event(), list[Event]()

    def record(event: Event) -> None:
        recorded.append(event)
        told.set()

    class Slow(Watched):
        async def apply(self, cluster: Declared, step: Step) -> Outcome:
            await written.wait()
            return Outcome(Result.DONE)

    def planner(_: Declared, __: Observed) -> Plan:
        return Plan(ClusterStatus(), (WriteStatus(None, ClusterStatus()),), events=(Event("FailoverStarted", ""),))

    async def whole() -> None:
        rounds = Rounds(Slow(), planner, Metrics(CollectorRegistry()), record, round_seconds=0.01)
        await rounds.make(demo)
        assert recorded == []
        written.set()
        async with asyncio.timeout(10):
            await told.wait()

    asyncio.run(whole())
    assert [event.reason for event in recorded] == ["FailoverStarted"]


def test_steps_that_a_round_waits_for_end_with_the_rounds() -> None:
    """Regression: only the steps of earlier rounds were cancelled, so a former leader went on with those of its last."""
    begun, cancelled = asyncio.Event(), asyncio.Event()

    class Hanging(Watched):
        async def apply(self, cluster: Declared, step: Step) -> Outcome:
            begun.set()
            try:
                return await asyncio.Future[Outcome]()
            finally:
                cancelled.set()

    def planner(_: Declared, __: Observed) -> Plan:
        return Plan(ClusterStatus(), steps=(WriteStatus(None, ClusterStatus()),))

    async def whole() -> None:
        rounds = Rounds(Hanging(), planner, Metrics(CollectorRegistry()), lambda event: None)
        making = asyncio.create_task(rounds.make(demo))
        await begun.wait()
        await cancel(making)
        rounds.close()
        await asyncio.wait_for(cancelled.wait(), 10)

    asyncio.run(whole())


@pytest.mark.parametrize(("other", "expected"), [("well", ["round"] * 3), ("failing", ["round", "demo-0", "round"])])
def test_healthy_lakebases_put_off_a_round_while_others_fail_over(
    well: Observed, clock: Clock, monkeypatch: pytest.MonkeyPatch, other: str, expected: list[str]
) -> None:
    """Their rounds would delay the failovers of a lost node. They still glance, and wait for at most one more pause."""
    monkeypatch.setattr("random.random", lambda: 0.5)
    share, healthy = TimeShare(lambda: 60), Watched(well)

    def rounds_of(platform: Watched) -> Rounds:
        return Rounds(platform, plan, Metrics(CollectorRegistry()), lambda event: None, 0.001, share)

    async def whole() -> None:
        rounds = rounds_of(healthy)
        for _ in range(3):
            await rounds_of(Watched(well if other == "well" else observations.changing())).make(demo)
            await rounds.make(demo)
            clock.now += 3.1

    asyncio.run(whole())
    assert healthy.asked == expected


@pytest.mark.parametrize("is_unused", [False, True])
def test_resting_saves_glances_and_delays_no_failover(
    well: Observed, clock: Clock, monkeypatch: pytest.MonkeyPatch, is_unused: bool
) -> None:
    """The primary freezes right after an answer. Its silence counts from the glance that would usually have followed."""
    platform, pauses, seen = Watched(replace(well, is_unused=is_unused)), list[float](), list[Observed]()

    async def pause(_: asyncio.Event, seconds: float) -> None:
        pauses.append(seconds)
        clock.now += seconds

    def planner(cluster: Declared, observed: Observed) -> Plan:
        seen.append(observed)
        return plan(cluster, observed)

    monkeypatch.setattr("lakebase_operator.platform.rounds.wait_until", pause)

    async def whole() -> float:
        rounds = Rounds(platform, planner, Metrics(CollectorRegistry()), lambda event: None)
        await rounds.make(demo)
        clock.now += 60
        await rounds.make(demo)
        frozen = replace(well.computes["demo-0"], age_ms=500, silent_ms=500, failures=1)
        platform.observed = replace(platform.observed, computes={**well.computes, "demo-0": frozen})
        for _ in range(2):
            await rounds.make(demo)
        return pauses[1]

    glance_seconds = asyncio.run(whole())

    assert glance_seconds == (0.75 if is_unused else 0.15)
    assert seen[-1].computes["demo-0"].silent_ms == pytest.approx(500 + 1000 * (glance_seconds - 0.15), abs=10)
