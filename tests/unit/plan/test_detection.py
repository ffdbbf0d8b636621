"""Detection of a lost primary: two sources must agree, and the operator must reach a majority of the safekeepers."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from control_plane.scenes import (
    acts,
    cluster,
    conditions,
    ended,
    look,
    ready,
    silent,
    with_compute,
    without_safekeepers,
    writer_silent,
)
from lakebase_operator.api.status import FailoverCause, FailoverPhase, Signal
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole, LastReport

Change = Callable[[Observed], Observed]
READY = look(ready())
LONG, SHORT = 1600, 1400
"""Milliseconds above and below the declared detection of 1500."""


def agent(silent_ms: int) -> Change:
    """The operator does not reach the primary's agent."""
    return lambda observed: silent(observed, "demo-0", silent_ms)


def writer(silent_ms: int | None, safekeepers: int = 3) -> Change:
    """Some safekeepers have not heard the writer."""
    return lambda observed: writer_silent(observed, silent_ms, safekeepers=safekeepers)


def gone(observed: Observed) -> Observed:
    """The primary's process has ended."""
    return ended(observed, "demo-0")


def no_quorum(observed: Observed) -> Observed:
    """The agent reports that it has no quorum."""
    return with_compute(observed, "demo-0", quorum=False)


def lease_lost(observed: Observed) -> Observed:
    """The agent reports that its lease has ended."""
    return with_compute(observed, "demo-0", lease_remaining_ms=0)


def starting(*, running_ms: int) -> Change:
    """The agent started `running_ms` ago, and is in its election."""

    def change(observed: Observed) -> Observed:
        member = replace(observed.members["demo-0"], running_ms=running_ms)
        observed = replace(observed, members={**observed.members, "demo-0": member})
        return with_compute(observed, "demo-0", state="electing")

    return change


def cut_off(observed: Observed) -> Observed:
    """This operator reaches only one of three safekeepers."""
    return without_safekeepers(observed, 2)


def decided_by(*changes: Change) -> tuple[Signal, ...] | None:
    """The signals of the failover that the planner starts; None if it starts none."""
    observed = READY
    for change in changes:
        observed = change(observed)
    failover = plan(cluster(), observed).status.failover
    return failover.signals if failover else None


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([agent(LONG), writer(LONG)], (Signal.AGENT_SILENT, Signal.WRITER_SILENT)),
        ([writer(LONG), no_quorum], (Signal.WRITER_SILENT, Signal.NO_QUORUM)),
        ([writer(LONG), no_quorum, starting(running_ms=60_000)], (Signal.WRITER_SILENT, Signal.NO_QUORUM)),
        ([writer(LONG), lease_lost], (Signal.WRITER_SILENT, Signal.LEASE_LOST)),
        ([agent(LONG), writer(None)], (Signal.AGENT_SILENT, Signal.WRITER_SILENT)),
        ([gone, agent(50)], (Signal.AGENT_SILENT, Signal.PROCESS_GONE)),
        ([gone, writer(LONG)], (Signal.WRITER_SILENT, Signal.PROCESS_GONE)),
        ([agent(LONG), writer(LONG, safekeepers=2)], (Signal.AGENT_SILENT, Signal.WRITER_SILENT)),
    ],
)
def test_two_sources_that_agree_begin_a_failover(changes: list[Change], expected: tuple[Signal, ...]) -> None:
    """An ended process counts at once; silence must last for the detection time."""
    assert decided_by(*changes) == expected


@pytest.mark.promise("A primary that is silent for less than the detection time is not replaced")
@pytest.mark.parametrize(
    "changes",
    [
        [],
        [agent(LONG)],
        [agent(60_000)],
        [writer(LONG)],
        [no_quorum, lease_lost],
        [writer(None), no_quorum],
        [writer(None), agent(SHORT)],
        [writer(LONG), no_quorum, starting(running_ms=5000)],
        [agent(SHORT), writer(SHORT)],
        [agent(LONG), writer(SHORT)],
        [agent(SHORT), writer(LONG)],
        [agent(LONG), writer(LONG, safekeepers=1)],
        [gone],
        [agent(LONG), writer(LONG), cut_off],
        [agent(LONG), gone, cut_off],
    ],
)
def test_one_source_or_a_short_time_or_no_majority_does_not(changes: list[Change]) -> None:
    """A short pause, a cut between operator and primary, two signals from the same source, or an operator that is cut off from
    all members.
    """
    assert decided_by(*changes) is None


def test_the_most_advanced_replica_is_chosen() -> None:
    """This replica has the least WAL left to replay."""
    observed = with_compute(writer(LONG)(agent(LONG)(READY)), "demo-2", replay_lsn=1 << 40)

    decided = plan(cluster(), observed)

    failover = decided.status.failover
    assert failover is not None
    assert (failover.target, failover.from_primary, failover.term, failover.from_term) == ("demo-2", "demo-0", 2, 1)
    assert (failover.phase, failover.cause) == (FailoverPhase.FENCE, FailoverCause.PRIMARY_UNREACHABLE)
    assert acts(decided) == []


def test_clients_that_are_cut_off_cause_no_failover() -> None:
    """Another primary would be unreachable for them, too; a condition names the problem."""
    world = ready()
    observed = look(world)

    decided = plan(cluster(), replace(observed, read_write_probe=LastReport(report=False)))

    assert decided.status.failover is None
    assert conditions(decided)["Available"].reason == "EndpointUnreachable"


def test_an_unreachable_agent_alone_is_told_and_nothing_more() -> None:
    """Only the operator does not reach the agent. The safekeepers hear the writer, so the lakebase is available."""
    decided = plan(cluster(), agent(60_000)(READY))

    assert decided.status.failover is None
    told = conditions(decided)
    assert (told["Available"].status, told["Degraded"].reason) == ("True", "AgentUnreachable")


def test_an_agent_that_lost_its_grant_is_replaced_at_once() -> None:
    """The agent itself reports that it is no primary, for example after the loss of its disk: this needs no second signal."""
    observed = with_compute(READY, "demo-0", role=ComputeRole.REPLICA, term=0)

    failover = plan(cluster(), observed).status.failover

    assert failover is not None
    assert (failover.target, failover.signals) == ("demo-1", (Signal.GRANT_LOST,))


@pytest.mark.parametrize(
    ("attempt", "failed_starts", "expected"),
    [(3, None, None), (4, None, "demo-1"), (9, 0, None), (9, 2, None), (3, 3, "demo-1")],
)
def test_a_primary_whose_postgres_does_not_start_is_replaced_by_a_replica(
    attempt: int, failed_starts: int | None, expected: str | None
) -> None:
    """The agent answers and keeps its quorum, so no other signal shows that PostgreSQL does not accept statements any more.

    If the agent counts failed starts, that number decides. Without it, the fourth start in months was mistaken for one after
    three failures.
    """
    failing = with_compute(
        look(ready()), "demo-0", attempt=attempt, failed_starts=failed_starts, state="recovering", start_error="no room"
    )

    decided = plan(cluster(), failing)

    failover = decided.status.failover
    assert (failover.target if failover else None) == expected
