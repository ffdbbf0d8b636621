"""A change of the writer, phase by phase: its steps, its end, and the reasons to stop it."""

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
    status_of,
    with_commit,
    with_compute,
    with_status,
    writer_silent,
)
from control_plane.world import World
from lakebase_operator.api.quantities import Lsn, parse_lsn
from lakebase_operator.api.status import FailoverCause, FailoverPhase, FailoverState, Signal
from lakebase_operator.plan.model import (
    Applied,
    DemoteReply,
    Endpoints,
    Fence,
    FenceReply,
    Observed,
    Outcome,
    Plan,
    PointEndpoints,
    Request,
    RequestKind,
    Result,
)
from lakebase_operator.plan.operations.failover.step_types import Demote, Grant
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole, LastReport


def failover_of(world: World) -> FailoverState:
    """The current change of the writer."""
    failover = status_of(world).failover
    assert failover is not None
    return failover


def until(world: World, phase: FailoverPhase) -> Plan:
    """Runs rounds until the stored status has this phase; returns the plan that set it."""
    for _ in range(40):
        decided = world.round(world.operators[0])
        world.tick()
        failover = status_of(world).failover
        if decided is not None and failover is not None and failover.phase is phase:
            return decided
    raise AssertionError(f"never in phase {phase}")


def killed() -> World:
    """A world in which the primary's process has ended, and no operator has reacted yet."""
    world = ready()
    world.agents["demo-0"].kill(world.now)
    return world


def answered(observed: Observed, flush_lsn: int, members: tuple[str, ...]) -> Observed:
    """The same observation, but these safekeepers have accepted the fence, and reported `flush_lsn` as the end of their logs."""
    assert observed.stored is not None
    status = observed.stored.status
    assert status.failover is not None
    assert status.identity is not None
    failover, identity = status.failover, status.identity
    outcomes = tuple(
        Applied(
            Fence(name, identity, failover.term, failover.writer),
            Outcome(Result.DONE, answer=FenceReply(Lsn(flush_lsn), 1, 1, 1, 0)),
        )
        for name in members
    )
    return replace(observed, outcomes=outcomes)


def test_the_record_comes_first_and_alone() -> None:
    """The status gets term and target by compare-and-swap before any other step. If the operator dies here, nothing has changed
    for the members.
    """
    world = killed()

    decided = until(world, FailoverPhase.FENCE)

    assert acts(decided) == []
    assert (failover_of(world).term, status_of(world).term, status_of(world).primary) == (2, 2, "demo-0")


def test_the_term_goes_to_all_safekeepers_and_clients_are_refused() -> None:
    """All safekeepers get the fence at the same time, since a frozen one must not delay the majority. The grant waits for their
    answers.
    """
    world = killed()
    until(world, FailoverPhase.FENCE)

    decided = plan(cluster(), look(world))

    fences = [step for step in acts(decided) if isinstance(step, Fence)]
    assert {step.member for step in fences} == {"demo-sk-0", "demo-sk-1", "demo-sk-2"}
    assert {(step.term, step.writer) for step in fences} == {(2, world.agents["demo-1"].writer)}
    assert PointEndpoints(Endpoints("", ("demo-1", "demo-2"))) in acts(decided)
    assert not any(isinstance(step, Grant) for step in acts(decided))


@pytest.mark.parametrize("members", [(), ("demo-sk-0",)])
def test_a_minority_of_answers_is_no_fence(members: tuple[str, ...]) -> None:
    """The end of the log is unknown before a majority has answered."""
    world = killed()
    until(world, FailoverPhase.FENCE)

    decided = plan(cluster(), answered(look(world), 1 << 30, members))

    assert decided.status.failover is not None
    assert decided.status.failover.phase is FailoverPhase.FENCE


def test_a_majority_of_answers_says_where_the_log_ends() -> None:
    """The status records the end of the log before the term is granted."""
    world = killed()
    until(world, FailoverPhase.FENCE)

    decided = plan(cluster(), answered(look(world), 0x5000, ("demo-sk-0", "demo-sk-2")))

    assert acts(decided) == []
    assert decided.status.failover is not None
    assert (decided.status.failover.phase, decided.status.failover.end_of_log) == (FailoverPhase.PROMOTE, "0/5000")


def test_a_log_that_ends_below_a_reported_commit_stops_the_failover() -> None:
    """A member has reported a commit that the majority does not have. No replica is promoted before a person has looked."""
    world = killed()
    until(world, FailoverPhase.FENCE)
    observed = answered(look(world), 0x100, ("demo-sk-0", "demo-sk-1", "demo-sk-2"))

    decided = plan(cluster(), observed)

    assert decided.status.failover is not None
    assert decided.status.failover.phase is FailoverPhase.STOPPED
    assert [event.reason for event in decided.events] == ["EndOfLogBelowCommit"]
    assert observed.stored is not None
    stopped = replace(observed, stored=replace(observed.stored, status=decided.status), outcomes=())
    later = plan(cluster(), stopped)
    assert [step for step in acts(later) if isinstance(step, Grant)] == []
    assert (conditions(later)["Degraded"].reason, later.status.phase) == ("EndOfLogBelowCommit", "Stopped")


def test_the_last_commit_in_the_old_primarys_answer_to_demote_counts() -> None:
    """The old primary's last status was from a moment before. Its later commits once did not count, and the record said that none
    was lost.
    """
    world = ready()
    world.request = Request("r1", RequestKind.SWITCHOVER, "demo-2")
    told = Applied(Demote("demo-0", 1), Outcome(Result.DONE, answer=DemoteReply(Lsn(1 << 30))))
    until(world, FailoverPhase.FENCE)
    fenced = answered(look(world), 0x5000, ("demo-sk-0", "demo-sk-1"))

    stopped = plan(cluster(), replace(fenced, outcomes=(*fenced.outcomes, told))).status.failover

    assert stopped is not None
    assert (stopped.phase, stopped.highest_commit_lsn_seen) == (FailoverPhase.STOPPED, "0/40000000")
    until(world, FailoverPhase.PROMOTE)
    late = plan(cluster(), replace(look(world), outcomes=(told,))).status.failover
    assert late is not None
    assert (late.phase, late.highest_commit_lsn_seen) == (FailoverPhase.PROMOTE, "0/40000000")


def test_a_person_may_give_the_missing_commits_up() -> None:
    """This needs a request that says so; the record then makes no statement about losses."""
    world = killed()
    until(world, FailoverPhase.FENCE)
    observed = answered(look(world), 0x100, ("demo-sk-0", "demo-sk-1", "demo-sk-2"))
    stopped = plan(cluster(), observed).status
    assert observed.stored is not None
    again = replace(observed, stored=replace(observed.stored, status=stopped), outcomes=())

    plain = plan(cluster(), replace(again, request=Request("r1", RequestKind.FAILOVER)))
    accepting = plan(cluster(), replace(again, request=Request("r2", RequestKind.FAILOVER, accept_lost_commits=True)))

    assert plain.status.failover is not None
    assert plain.status.failover.phase is FailoverPhase.STOPPED
    assert accepting.status.failover is not None
    assert (accepting.status.failover.phase, accepting.status.failover.accept_lost_commits) == (
        FailoverPhase.FENCE,
        True,
    )


def test_commits_that_were_given_up_do_not_stop_the_next_change() -> None:
    """Their position once stayed in the status for ever, so that the next ordinary failover also waited for a person."""
    world = killed()
    until(world, FailoverPhase.SWITCH)
    failover = failover_of(world)
    pointed = replace(look(world), endpoints=Endpoints(failover.target))
    lost = {"commit_lsn": "0/40000000", "failover": failover.model_copy(update={"accept_lost_commits": True})}

    accepted = plan(cluster(), with_status(pointed, **lost)).status
    usual = plan(cluster(), with_status(pointed, commit_lsn="0/40000000")).status

    assert (accepted.failover, accepted.commit_lsn) == (None, failover.end_of_log)
    assert (usual.failover, usual.commit_lsn) == (None, "0/40000000")


def test_commit_positions_from_earlier_terms_do_not_count() -> None:
    """This safekeeper has the commits that a person gave up, and does not answer. Its last answer once brought their position
    back into the status.
    """
    world = killed()
    world.settle()
    observed = look(world)
    last = observed.safekeepers["demo-sk-2"].report
    assert last is not None
    logs = tuple(replace(log, term=log.term - 1, commit_lsn=Lsn(1 << 30)) for log in last.logs)
    away = LastReport(replace(last, logs=logs), age_ms=60_000, silent_ms=60_000, failures=100)
    observed = replace(observed, generation=2, safekeepers={**observed.safekeepers, "demo-sk-2": away})

    assert parse_lsn(plan(cluster(), observed).status.commit_lsn) < 1 << 30
    fenced = with_status(observed, fenced_term=status_of(world).term)
    assert parse_lsn(plan(cluster(), fenced).status.commit_lsn) == 1 << 30, (
        "behind a fence the last commits are of before"
    )


def test_the_grant_says_whether_the_predecessor_has_ended() -> None:
    """After a proven end, the new writer need not wait for the old writer's read lease; otherwise it must."""
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    observed = look(world)
    unproven = replace(
        observed, members={**observed.members, "demo-0": replace(observed.members["demo-0"], running=True)}
    )
    lost_sight = replace(
        observed, members={**observed.members, "demo-0": replace(observed.members["demo-0"], sighted=False)}
    )

    granted = [
        step.predecessor_ended
        for facts in (observed, unproven, lost_sight)
        for step in acts(plan(cluster(), facts))
        if isinstance(step, Grant)
    ]

    assert granted == [True, False, False]


@pytest.mark.parametrize(
    ("attempt", "other", "target"),
    [(3, "running", "demo-1"), (4, "running", "demo-2"), (4, "recovering", "demo-1")],
    ids=["may still come up", "fails again and again", "nobody else is up"],
)
def test_a_target_whose_postgres_does_not_start_is_replaced_by_a_replica(attempt: int, other: str, target: str) -> None:
    """The target answers and has a quorum, so no signal speaks against it. But its disk may be full, and then the change would
    never end.
    """
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    failing = with_compute(
        look(world), "demo-1", term=2, attempt=attempt, state="recovering", role=ComputeRole.PRIMARY, quorum=True
    )

    decided = plan(cluster(), with_compute(failing, "demo-2", state=other))

    assert decided.status.failover is not None
    assert decided.status.failover.target == target


@pytest.mark.parametrize(
    ("after_ms", "said", "other", "target"),
    [
        (9_000, {"state": "electing"}, "running", "demo-1"),
        (10_000, {"state": "electing"}, "running", "demo-2"),
        (10_000, {"state": "promoting"}, "running", "demo-2"),
        (10_000, {"state": "electing"}, "recovering", "demo-1"),
        (600_000, {"state": "promoting", "quorum": True}, "running", "demo-1"),
    ],
    ids=["not yet", "not elected", "cut off later", "nobody else is up", "has much to replay"],
)
def test_a_target_that_finds_no_quorum_is_replaced_by_a_replica(
    after_ms: int, said: dict[str, object], other: str, target: str
) -> None:
    """The operator reaches the target and the safekeepers, but the target does not reach the safekeepers. No other signal shows
    that, so the operator once waited for ever.
    """
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    granted: dict[str, object] = {"term": 2, "role": ComputeRole.PRIMARY, "quorum": False, **said}
    observed = with_compute(with_compute(look(world), "demo-1", **granted), "demo-2", state=other)
    later = replace(observed, now_ms=failover_of(world).phase_started_ms + after_ms)

    decided = plan(cluster(), later)

    assert decided.status.failover is not None
    assert decided.status.failover.target == target


@pytest.mark.parametrize(
    ("target", "source", "tried", "expected"),
    [
        ("demo-1", "demo-0", (), ("demo-2", 3)),
        ("demo-2", "demo-0", ("demo-1",), ("demo-2", 2)),
        ("demo-2", "demo-1", (), ("demo-1", 3)),
    ],
    ids=["another one", "all were tried", "the primary of before"],
)
def test_a_target_that_cannot_write_its_grant_down_is_replaced_by_a_replica(
    target: str, source: str, tried: tuple[str, ...], expected: tuple[str, int]
) -> None:
    """The target's disk is full. It was healthy as a replica, so the operator once sent it the grant for ever. Targets that were
    tried before are not tried again.
    """
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    writer = world.agents[target].writer
    for acceptor in world.acceptors.values():
        acceptor.writer = writer
    changes = {"target": target, "writer": writer, "from_primary": source, "predecessors": (source, *tried)}
    observed = with_status(look(world), failover=failover_of(world).model_copy(update=changes))
    refused = Applied(Grant(target, 2, writer, predecessor_ended=True), Outcome(Result.REFUSED, word="not_kept"))

    decided = plan(cluster(), replace(observed, outcomes=(refused,)))

    assert decided.status.failover is not None
    assert (decided.status.failover.target, decided.status.failover.term) == expected


def test_a_target_that_only_the_operator_has_lost_is_replaced_by_a_replica() -> None:
    """The safekeepers have elected the target and hear it, so there is only one signal against it. But the operator cannot lead
    clients to it.
    """
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    world.round(world.operators[0])
    world.tick()
    assert (world.agents["demo-1"].term, failover_of(world).phase) == (2, FailoverPhase.PROMOTE)
    for operator in world.operators:
        operator.cut_off.add("demo-1")

    world.settle()

    assert status_of(world).primary == "demo-2"
    assert status_of(world).failovers[0].signals == (Signal.AGENT_SILENT,)


def test_a_target_that_the_platform_has_given_up_is_replaced_when_clients_are_led_to_it() -> None:
    """The target's pod is gone and will not start again, so no endpoint can lead to it."""
    world = killed()
    until(world, FailoverPhase.SWITCH)
    observed = ended(silent(look(world), "demo-1", 2000), "demo-1")
    lost = replace(observed.members["demo-1"], lost=True)
    observed = replace(observed, members={**observed.members, "demo-1": lost})

    decided = plan(cluster(), observed)

    assert decided.status.failover is not None
    assert (decided.status.failover.target, decided.status.failover.phase) == ("demo-2", FailoverPhase.FENCE)


@pytest.mark.promise("A new primary that ends before clients are led to it is replaced by another")
def test_a_target_that_ends_before_clients_are_led_to_it_is_replaced() -> None:
    """The target's next pod may find no node, and so has no address: the endpoint could not lead to it during that time."""
    world = killed()
    until(world, FailoverPhase.SWITCH)
    observed = writer_silent(silent(look(world), "demo-1", 2000), 2000)
    observed = replace(observed, endpoints=Endpoints("", ("demo-2",)))

    decided = plan(cluster(), observed)

    assert decided.status.failover is not None
    assert (decided.status.failover.target, decided.status.failover.phase) == ("demo-2", FailoverPhase.FENCE)
    assert decided.status.failover.predecessors == ("demo-0", "demo-1")


def test_a_replaced_writer_leaves_the_read_only_endpoint() -> None:
    """The old writer comes back as a replica that starts at the last checkpoint. If it stayed in the endpoint, it could serve
    reads with any lag.
    """
    world = killed()
    until(world, FailoverPhase.FENCE)
    observed = look(world)
    observed = replace(observed, endpoints=Endpoints("demo-0", ("demo-0",)))

    assert PointEndpoints(Endpoints("", ())) in acts(plan(cluster(), observed))


def test_a_switchover_to_a_compute_that_is_cut_off_from_the_safekeepers_ends_with_another_primary() -> None:
    """As a replica, the target had little lag, so the switchover was accepted."""
    world = ready()
    world.members.links_cut |= {("demo-1", acceptor) for acceptor in world.acceptors}
    world.request = Request("r1", RequestKind.SWITCHOVER, "demo-1")

    world.settle()

    record = status_of(world).failovers[0]
    assert (record.cause, record.signals) == (FailoverCause.TARGET_UNREACHABLE, (Signal.NO_QUORUM,))
    assert status_of(world).primary != "demo-1"


def test_the_endpoint_moves_only_to_a_target_that_serves_in_its_term() -> None:
    """A replica that still replays would answer writes with read-only errors."""
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    observed = look(world)
    recovering = with_compute(observed, "demo-1", term=2, state="recovering")
    running = with_compute(observed, "demo-1", term=2, state="running", role=ComputeRole.PRIMARY, quorum=True)

    assert not [step for step in acts(plan(cluster(), recovering)) if isinstance(step, PointEndpoints)]
    decided = plan(cluster(), running)
    assert PointEndpoints(Endpoints("demo-1", ("demo-2",))) in acts(decided)
    assert decided.status.primary == "demo-0"


def test_the_record_of_a_failover_says_what_happened() -> None:
    """The record has cause, signals, terms, the end of the log and the milliseconds of each phase, and says that no commit was
    lost.
    """
    world = killed()
    world.settle()

    record = status_of(world).failovers[0]

    assert (record.cause, [signal.value for signal in record.signals]) == (
        FailoverCause.PRIMARY_UNREACHABLE,
        ["AgentSilent", "ProcessGone"],
    )
    assert (record.source.primary, record.source.term, record.to.primary, record.to.term) == ("demo-0", 1, "demo-1", 2)
    assert record.acknowledged_commits_lost == 0
    assert set(record.milliseconds) == {"fence", "promote", "switch", "detect", "total"}
    assert record.milliseconds["total"] <= 1000


def test_a_clock_that_was_set_back_gives_no_phase_a_negative_time() -> None:
    """The next operator's clock may be behind by more than the duration of a phase: a failover once took -300 ms."""
    world = killed()
    until(world, FailoverPhase.FENCE)
    observed = answered(replace(look(world), now_ms=0), 0x5000, ("demo-sk-0", "demo-sk-1"))

    failover = plan(cluster(), observed).status.failover

    assert failover is not None
    assert failover.milliseconds == {"fence": 0}


def test_the_last_five_records_are_kept() -> None:
    """The newest record comes first."""
    world = ready()
    for number in range(6):
        world.request = Request(f"r{number}", RequestKind.SWITCHOVER)
        world.settle()
        world.tick(10)
        world.settle()

    terms = [record.to.term for record in status_of(world).failovers]

    assert terms == [7, 6, 5, 4, 3]


def test_a_switchover_asks_the_old_primary_to_end_while_the_term_is_fenced() -> None:
    """One step after the other would refuse writes for longer. The target gets its term when the old primary has ended."""
    world = ready()
    world.request = Request("r1", RequestKind.SWITCHOVER, "demo-2")

    until(world, FailoverPhase.FENCE)
    decided = plan(cluster(), look(world))

    assert [step for step in acts(decided) if isinstance(step, Demote)] == [Demote("demo-0", 1)]
    assert len([step for step in acts(decided) if isinstance(step, Fence)]) == 3
    world.settle()
    record = status_of(world).failovers[0]
    assert (record.cause, record.to.primary, record.acknowledged_commits_lost) == (
        FailoverCause.SWITCHOVER,
        "demo-2",
        0,
    )
    assert world.agents["demo-0"].role is ComputeRole.REPLICA


def test_the_target_is_elected_while_the_old_primary_ends_and_hears_of_that_end_once() -> None:
    """One step after the other once refused writes for longer. When the proof came after the grant, the new writer waited for the
    whole lease.
    """
    world = ready()
    world.request = Request("r1", RequestKind.SWITCHOVER, "demo-2")
    until(world, FailoverPhase.PROMOTE)
    observed = look(world)
    ending = with_compute(observed, "demo-0", role=ComputeRole.PRIMARY, term=1)
    electing: dict[str, object] = {"role": ComputeRole.PRIMARY, "term": 2, "state": "electing", "quorum": False}

    def granted(facts: Observed) -> list[bool]:
        return [step.predecessor_ended for step in acts(plan(cluster(), facts)) if isinstance(step, Grant)]

    assert granted(ending) == [False]
    assert granted(with_compute(ending, "demo-2", **electing)) == []
    assert Demote("demo-0", 1) in acts(plan(cluster(), with_compute(ending, "demo-2", **electing)))
    proven = with_compute(observed, "demo-2", **electing)
    assert granted(proven) == [True]
    told = Applied(Grant("demo-2", 2, world.agents["demo-2"].writer, predecessor_ended=True), Outcome(Result.DONE))
    assert granted(replace(proven, outcomes=(told,))) == []


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (
            Request("r", RequestKind.SWITCHOVER, "demo-7"),
            "there is no compute demo-7; there are demo-0, demo-1, demo-2",
        ),
        (Request("r", RequestKind.SWITCHOVER, "demo-0"), "demo-0 is the primary already"),
        (Request("r", RequestKind.FAILOVER, "demo-0"), "demo-0 is the primary already"),
        (Request("r", RequestKind.SWITCHOVER, mistake="it is not understood"), "it is not understood"),
        (
            Request("r", RequestKind.SWITCHOVER, "demo-1"),
            "the node of demo-1 is cordoned: the primary would not stay there",
        ),
    ],
)
def test_requests_that_make_no_sense_are_refused_once(request_: Request, text: str) -> None:
    """The event has the reason, and the request is not evaluated again in each round."""
    world = ready()
    world.agents["demo-1"].is_cordoned = True
    world.request = request_

    decided = plan(cluster(), look(world))

    assert [event.message for event in decided.events] == [f"{request_.kind.value}: {text}"]
    assert decided.status.last_request == "r"
    world.settle()
    assert plan(cluster(), look(world)).events == ()


@pytest.mark.parametrize(
    ("behind_mib", "lag_ms", "asked_s", "waits"),
    [
        pytest.param(1, 9000, 0, False, id="soon replayed, a query is in the way"),
        pytest.param(15, 200, 0, False, id="keeps up with a busy log"),
        pytest.param(15, 300, 9, True, id="has just begun"),
        pytest.param(15, 11_000, 11, False, id="a query is in the way for long"),
        pytest.param(1023, 0, 11, True, id="receives little"),
    ],
)
def test_a_switchover_waits_for_a_target_that_has_much_to_replay(
    behind_mib: int, lag_ms: int, asked_s: int, waits: bool
) -> None:
    """Otherwise writes would be refused until the target has caught up: 16 MiB take two seconds on a replica that has just
    started.
    """
    observed = replace(look(ready()), now_ms=1_000_000)
    asked_ms = observed.now_ms - asked_s * 1000
    observed = replace(observed, request=Request("r", RequestKind.SWITCHOVER, "demo-1", asked_ms=asked_ms))
    observed = with_compute(observed, "demo-1", replay_lsn=Lsn(1 << 30), replay_lag_ms=lag_ms)

    decided = plan(cluster(), with_commit(observed, (1 << 30) + (behind_mib << 20)))

    assert (decided.status.failover is None) == waits
    assert any(f"demo-1, which is {behind_mib} MiB behind" in text for text in decided.waiting) == waits


def test_a_switchover_whose_target_stays_away_is_given_up() -> None:
    """A pending request keeps backups and restores from being requested."""
    request = Request("r", RequestKind.SWITCHOVER, "demo-1", asked_ms=1)
    observed = silent(replace(look(ready()), request=request), "demo-1", 1000)

    assert plan(cluster(), replace(observed, now_ms=299_000)).status.refusal is None
    refusal = plan(cluster(), replace(observed, now_ms=301_000)).status.refusal
    assert refusal is not None
    assert refusal.problem == "it has waited over 5 minutes for demo-1 to answer as a replica"


def test_a_target_that_dies_is_replaced_with_the_next_term() -> None:
    """The target dies during its promotion: the next one has to wait for both predecessors."""
    world = killed()
    until(world, FailoverPhase.PROMOTE)
    world.agents["demo-1"].kill(world.now)

    for _ in range(4):
        world.round(world.operators[0])
        world.tick()

    failover = failover_of(world)
    assert (failover.term, failover.target, failover.cause) == (3, "demo-2", FailoverCause.TARGET_UNREACHABLE)
    assert failover.predecessors == ("demo-0", "demo-1")
    world.settle()
    assert status_of(world).failovers[0].source.primary == "demo-0"


def test_a_paused_cluster_does_nothing() -> None:
    """There is no failover either, and a condition says that the cluster is paused."""
    world = killed()

    decided = plan(cluster(paused=True), look(world))

    assert acts(decided) == []
    assert decided.status.failover is None
    assert conditions(decided)["Paused"].status == "True"


@pytest.mark.promise("A paused lakebase refuses a switchover or a failover at once")
@pytest.mark.parametrize("kind", RequestKind)
def test_a_paused_cluster_refuses_requests(kind: RequestKind) -> None:
    """Otherwise the user would wait without an answer, and the change would come as a surprise when the pause ends."""
    world = ready()
    world.request = Request("r", kind, "demo-1")

    decided = plan(cluster(paused=True), look(world))

    assert acts(decided) == []
    assert decided.status.last_request == "r"
    text = f"{kind.value}: the lakebase is paused: set spec.paused to false first"
    assert [(event.reason, event.message) for event in decided.events] == [("RequestRefused", text)]


def test_without_replicas_an_ended_primary_is_started_again_in_its_term() -> None:
    """The compute remembers its grant, and elects itself in the next attempt."""
    world = ready(compute={"replicas": 0})
    world.agents["demo-0"].kill(world.now)
    world.settle()

    assert (status_of(world).term, status_of(world).primary, world.agents["demo-0"].attempt) == (1, "demo-0", 2)


def test_without_replicas_a_frozen_primary_is_replaced_by_a_new_compute() -> None:
    """Another compute starts from storage. When the old one is back, the surplus compute is removed."""
    world = ready(compute={"replicas": 0})
    world.agents["demo-0"].frozen = True
    world.settle(600)
    primary = status_of(world).primary
    world.heal()
    world.settle()

    assert primary == "demo-1"
    assert (status_of(world).term, list(world.agents)) == (2, ["demo-1"])


def test_a_second_change_remembers_the_leases_of_the_first_writer() -> None:
    """A frozen writer was replaced, and then its successor as well, whose end was proven. So the third writer did not wait for
    the first one's read lease, and acknowledged commits while that writer could still answer reads. Found by a walk.
    """
    world = ready()
    world.agents["demo-0"].frozen = True
    world.request = Request("r1", RequestKind.FAILOVER, "demo-1")
    for _ in range(10):
        world.round(world.operators[0])
    world.tick(2)
    while status_of(world).failover is not None:
        world.round(world.operators[0])
    assert (status_of(world).primary, status_of(world).unproven) == ("demo-1", ("demo-0",))

    world.request = Request("r2", RequestKind.FAILOVER, "demo-2")
    until(world, FailoverPhase.PROMOTE)

    assert failover_of(world).predecessors == ("demo-0", "demo-1")
    granted = [step for step in acts(plan(cluster(), look(world))) if isinstance(step, Grant)]
    assert [step.predecessor_ended for step in granted] == [False]
    world.settle()
    assert status_of(world).unproven == ()


def test_a_late_answer_from_the_writer_of_another_state_is_no_commit() -> None:
    """Regression: after a restore, the old log's end got into the status, and would have stopped the next failover."""
    world = ready()
    late = Applied(Demote("demo-9", 1), Outcome(Result.DONE, answer=DemoteReply(Lsn(1 << 32))))

    decided = plan(world.cluster, replace(look(world), outcomes=(late,), generation=2))

    assert decided.status.commit_lsn.startswith("0/")
