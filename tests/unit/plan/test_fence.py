"""`spec.fenced`: no compute may write until a person removes the fence; then the operator elects a writer as in other changes."""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, conditions, look, made_once, ready, status_of, with_status
from control_plane.world import World
from lakebase_operator.api.status import FailoverCause, FailoverPhase
from lakebase_operator.plan.core.quorum import NOBODY
from lakebase_operator.plan.model import Endpoints, Fence, Request, RequestKind
from lakebase_operator.plan.planner import plan


def let_pass(world: World, rounds: int = 30) -> None:
    """Runs rounds of one operator for a while."""
    for _ in range(rounds):
        world.round(world.operators[0])
        world.tick()


@made_once
def fenced(**spec: object) -> World:
    """A healthy lakebase that was then fenced by the user."""
    world = ready(**spec)
    world.declare(fenced=True)
    let_pass(world)
    return world


def test_the_status_reports_a_fence_only_after_a_majority_has_it() -> None:
    """First the term is granted to no writer, then the safekeepers are fenced, and only then does the condition say so: people
    rely on it.
    """
    world = ready()
    world.declare(fenced=True)

    granted = world.round(world.operators[0])
    sent = plan(world.cluster, look(world))

    assert granted is not None
    assert (acts(granted), granted.status.term, granted.status.primary) == ([], 2, "")
    assert {(s.member, s.term, s.writer) for s in acts(sent) if isinstance(s, Fence)} == {
        (f"demo-sk-{n}", 2, NOBODY) for n in range(3)
    }
    assert conditions(sent)["Fenced"].reason == "Unconfirmed"
    let_pass(world)
    assert (status_of(world).phase, conditions(plan(world.cluster, look(world)))["Fenced"].status) == ("Fenced", "True")


def test_nothing_is_acknowledged_while_it_is_fenced_and_reads_go_on() -> None:
    """The former primary is a replica like the others, and the read-write endpoint leads to no compute."""
    world = fenced()
    before = len(world.acknowledged)

    let_pass(world)

    assert len(world.acknowledged) == before > 0
    assert world.host.endpoints == Endpoints("", ("demo-0", "demo-1", "demo-2"))
    assert plan(world.cluster, look(world)).steps == ()


@pytest.mark.promise("A person can fence a primary that nobody reaches")
def test_a_primary_that_nobody_reaches_is_fenced_all_the_same() -> None:
    """The fence is made for this case: only a majority of the safekeepers has to answer."""
    world = ready(compute={"replicas": 0})
    world.agents["demo-0"].frozen = True
    world.declare(fenced=True)
    let_pass(world)
    before = len(world.acknowledged)

    world.agents["demo-0"].frozen = False
    let_pass(world)

    assert (status_of(world).phase, len(world.acknowledged)) == ("Fenced", before)


def test_when_it_is_released_a_writer_is_elected_and_nothing_is_lost() -> None:
    """The election works as in a failover, and has its own record."""
    world = fenced()

    world.declare(fenced=False)
    world.settle()

    record = status_of(world).failovers[0]
    assert (record.cause, record.to.term, record.acknowledged_commits_lost) == (FailoverCause.FENCE_RELEASED, 3, 0)


def test_a_fence_takes_the_place_of_a_change_that_is_under_way() -> None:
    """The target of that change may already have its term, and would write."""
    world = ready()
    world.request = Request("r1", RequestKind.SWITCHOVER, "demo-1")
    while (failover := status_of(world).failover) is None or failover.phase is not FailoverPhase.PROMOTE:
        world.round(world.operators[0])
    world.round(world.operators[0])
    assert world.agents["demo-1"].term == 2

    world.declare(fenced=True)
    let_pass(world)

    assert (status_of(world).phase, status_of(world).term, world.agents["demo-1"].term) == ("Fenced", 3, 0)


def test_a_commit_that_stopped_a_failover_is_not_forgotten_by_a_fence() -> None:
    """Otherwise a fence and its release would lose the commit without a warning."""
    world = fenced()
    world.declare(fenced=False)
    observed = with_status(look(world), commit_lsn="1/0")
    begun = plan(world.cluster, observed).status.failover
    assert begun is not None
    stopped = begun.model_copy(update={"phase": FailoverPhase.STOPPED, "highest_commit_lsn_seen": "2/0"})
    world.declare(fenced=True)

    again = plan(world.cluster, with_status(observed, failover=stopped, term=stopped.term)).status

    assert (again.failover, again.is_fenced, again.commit_lsn) == (None, True, "2/0")


@pytest.mark.parametrize("kind", sorted(set(RequestKind) - {RequestKind.WAKE_STORAGE, RequestKind.RESTART}))
def test_a_request_is_refused_while_it_is_fenced(kind: RequestKind) -> None:
    """A waiting request would be carried out at the release, when no person expects it any more."""
    world = fenced()

    decided = plan(world.cluster, replace(look(world), request=Request("r1", kind)))

    assert [event.reason for event in decided.events] == ["RequestRefused"]
    assert decided.status.last_request == "r1"


def test_a_restart_begins_while_it_is_fenced() -> None:
    """It needs no primary, and so does not wait for the release."""
    world = fenced()

    decided = plan(world.cluster, replace(look(world), request=Request("r1", RequestKind.RESTART)))

    assert ([event.reason for event in decided.events], decided.status.is_fenced) == (["RolloutStarted"], True)


def test_a_fence_uses_a_new_term_when_a_safekeeper_has_another_writer() -> None:
    """The status was restored, and a late call fenced a safekeeper to an old writer in the same term: this writer could be
    elected.
    """
    world = fenced()
    other = world.acceptors["demo-sk-0"]
    other.writer = world.agents["demo-1"].writer

    let_pass(world)

    assert (status_of(world).phase, status_of(world).term, other.writer) == ("Fenced", 3, NOBODY)


def test_computes_on_lost_machines_are_replaced_while_it_is_fenced() -> None:
    """Otherwise there would be no compute to become the writer after the release."""
    world = fenced()
    for agent in world.agents.values():
        agent.lost = True

    let_pass(world, 60)
    world.declare(fenced=False)
    world.settle()

    assert status_of(world).primary in {"demo-3", "demo-4", "demo-5"}


def test_a_lost_safekeeper_is_replaced_after_the_release() -> None:
    """To leave a joint configuration, the log needs a new commit. A fenced lakebase has none, so the operator does not start a
    replacement, which could not finish.
    """
    world = fenced()
    world.safekeepers["demo-sk-1"].lose_disk()
    let_pass(world)
    before = sorted(world.acceptors)

    world.declare(fenced=False)
    world.settle()

    assert before == ["demo-sk-0", "demo-sk-1", "demo-sk-2"]
    assert sorted(world.acceptors) == ["demo-sk-0", "demo-sk-2", "demo-sk-3"]
