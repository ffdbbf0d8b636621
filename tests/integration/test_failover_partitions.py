"""Network partitions: each member has a network of its own, and the tests cut the connection between any two of them.

The operator and the clients' endpoint are together on the network of the machine.
"""

import time
from collections.abc import Iterator

import psycopg
import pytest

from lakebase_operator.api.status import ClusterStatus, FailoverCause, Signal
from lakebase_testing.clients import create_table
from lakebase_testing.local import SHORT_DETECTION, LocalLakebase, load, time_of_first_write
from lakebase_testing.networks import MACHINE, Networks
from lakebase_testing.waiting import hold, wait_for

SAFEKEEPERS = ["demo-sk-0", "demo-sk-1", "demo-sk-2"]
MEMBERS = [*SAFEKEEPERS, "demo-ps-0", "demo-ps-1", "demo-0", "demo-1", "demo-2"]
PAST_STALLS = "5s"
"""The detection time where a primary must stay: with a shorter one, a stall on busy cores would be a second signal."""


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[Networks, LocalLakebase]]:
    """One lakebase whose members have networks of their own."""
    reason = Networks.unavailable()
    if reason is not None:
        pytest.skip(reason)
    with (
        Networks(MEMBERS) as networks,
        LocalLakebase(replicas=2, shards=2, detection=SHORT_DETECTION, places=networks.places()) as lakebase,
    ):
        with lakebase.connect() as connection:
            create_table(connection)
        yield networks, lakebase


@pytest.fixture
def scene(shared: tuple[Networks, LocalLakebase]) -> Iterator[tuple[Networks, LocalLakebase]]:
    """The shared lakebase with all members healthy; the fixture ends all cuts after the test."""
    networks, lakebase = shared
    lakebase.declare(failover={"detection": SHORT_DETECTION})
    yield networks, lakebase
    networks.heal()


def port_of(lakebase: LocalLakebase, what: str) -> int:
    """A port of the primary."""
    return lakebase.directory.ports.all()[f"{lakebase.status().primary} {what}"]


def unchanged(before: ClusterStatus, after: ClusterStatus) -> bool:
    """Whether the writer is the same, and no change is under way."""
    return (after.term, after.primary, after.failover) == (before.term, before.primary, None)


def others(lakebase: LocalLakebase) -> list[str]:
    """All members but the primary."""
    return [name for name in MEMBERS if name != lakebase.status().primary]


@pytest.mark.promise("A primary that is cut off from the safekeepers is replaced, and no commit is lost")
def test_a_primary_without_safekeepers_is_replaced(scene: tuple[Networks, LocalLakebase]) -> None:
    """Clients still reach the old primary. It acknowledges no commit, and answers no query after its lease has ended; a replica
    takes over.
    """
    networks, lakebase = scene
    before = lakebase.status()
    with load(lakebase):
        networks.cut(before.primary, SAFEKEEPERS)
        record = lakebase.wait_failover(before.term)
    networks.heal()

    assert record.cause is FailoverCause.PRIMARY_UNREACHABLE
    assert len(record.signals) >= 2
    assert Signal.PROCESS_GONE not in record.signals
    assert record.acknowledged_commits_lost == 0


@pytest.mark.promise("A replica that cannot reach the safekeepers during its promotion is replaced by another one")
def test_a_target_without_safekeepers_is_replaced(scene: tuple[Networks, LocalLakebase]) -> None:
    """The target is a replica with little lag, and answers the operator all the time. But without safekeepers it is never
    elected, so writes would fail for ever.
    """
    networks, lakebase = scene
    # A target whose agent stalls must not be given up as silent first.
    before = lakebase.declare(failover={"detection": "30s"})
    target = next(grant.name for grant in before.computes if grant.name != before.primary)
    with load(lakebase):
        networks.cut(target, SAFEKEEPERS)
        lakebase.command("switchover", "--to", target, timeout_seconds=130)
        record = lakebase.wait_failover(before.term)
    networks.heal()

    assert (record.cause, record.signals) == (FailoverCause.TARGET_UNREACHABLE, (Signal.NO_QUORUM,))
    assert record.to.primary != target
    assert record.acknowledged_commits_lost == 0


@pytest.mark.promise("A primary that only its clients cannot reach stays, and the status says so")
def test_a_primary_that_only_its_clients_do_not_reach_stays(scene: tuple[Networks, LocalLakebase]) -> None:
    """Clients would not reach another primary either. `Available=False` names the endpoint until they get through again."""
    _, lakebase = scene
    before = lakebase.status()
    with load(lakebase) as inserters, lakebase.out_of_reach(before.primary):
        wait_for("the condition", lambda: lakebase.condition("Available") == "False/EndpointUnreachable")
        unreachable_at = time.monotonic()
        # Twice the detection time: a failover would have started by then.
        hold(3)
        assert inserters.sent_after(unreachable_at) == [], "clients came through"
        during = lakebase.status()
    wait_for("the end of it", lambda: lakebase.condition("Available") == "True/PrimaryServes")

    assert unchanged(before, during)
    assert unchanged(before, lakebase.status())


@pytest.mark.promise("A primary that only the operator cannot reach stays, and serves its clients")
def test_a_primary_that_only_the_operator_does_not_reach_stays(scene: tuple[Networks, LocalLakebase]) -> None:
    """Clients can write all the time, and the status reports both facts."""
    networks, lakebase = scene
    before = lakebase.declare(failover={"detection": PAST_STALLS})
    with load(lakebase) as inserters:
        networks.mute(before.primary, port_of(lakebase, "admin"), MACHINE)
        wait_for("the condition", lambda: lakebase.condition("Degraded") == "True/AgentUnreachable")
        hold(3)
        inserters.wait_more(20)
        wait_for("an available primary", lambda: lakebase.condition("Available") == "True/PrimaryServes")
        during = lakebase.status()
        networks.heal()

    assert unchanged(before, during)


@pytest.mark.promise("A primary that only the safekeepers and other members still reach is not replaced")
def test_a_primary_that_only_operator_and_clients_do_not_reach_stays(scene: tuple[Networks, LocalLakebase]) -> None:
    """The agent's silence towards the operator is only one signal, and a failover needs two. A condition says that clients do not
    reach the primary.
    """
    networks, lakebase = scene
    before = lakebase.declare(failover={"detection": PAST_STALLS})
    networks.cut(before.primary, [MACHINE])
    with lakebase.out_of_reach(before.primary):
        lakebase.wait_status(
            "Available=False", lambda s: any(c.type == "Available" and c.status == "False" for c in s.conditions)
        )
        # Longer than the detection time.
        hold(8)
        during = lakebase.status()
    networks.heal()
    time_of_first_write(lakebase.dsn(), "select 1")

    assert unchanged(before, during)


@pytest.mark.promise("An operator that was frozen or cut off replaces no member")
def test_an_operator_that_reaches_nobody_does_nothing(scene: tuple[Networks, LocalLakebase]) -> None:
    """If all members are silent at once, the operator's own network is the likely cause."""
    networks, lakebase = scene
    before = lakebase.status()
    for name in MEMBERS:
        networks.cut(name, [MACHINE])
    hold(8)
    during = lakebase.status()
    networks.heal()
    time_of_first_write(lakebase.dsn(), "select 1")

    assert unchanged(before, during)
    assert [s.generation for s in during.shards] == [s.generation for s in before.shards]


@pytest.mark.promise("A primary that is cut off from everything is replaced, and comes back as a replica")
def test_a_primary_that_nobody_reaches_is_replaced_and_comes_back_as_a_replica(
    scene: tuple[Networks, LocalLakebase],
) -> None:
    """The process of the old primary keeps running. When its network is back, it learns that it is fenced."""
    networks, lakebase = scene
    before = lakebase.status()
    networks.cut(before.primary, [*others(lakebase), MACHINE])
    record = lakebase.wait_failover(before.term)
    time_of_first_write(lakebase.dsn(), "create table if not exists cut ()")
    networks.heal()
    lakebase.wait_status("two replicas", lambda s: s.members.replicas == "2/2" and s.phase == "Ready")

    assert record.acknowledged_commits_lost == 0
    place = lakebase.directory.where(before.primary).host
    port = lakebase.directory.ports.all()[f"{before.primary} postgres"]
    login = lakebase.dsn().partition("@")[0]
    with psycopg.connect(f"{login}@{place}:{port}/app") as old:
        assert old.execute("select pg_is_in_recovery()").fetchone() == (True,)


@pytest.mark.promise("A page server that is cut off from everything is replaced")
def test_a_page_server_that_nobody_reaches_is_replaced(scene: tuple[Networks, LocalLakebase]) -> None:
    """As after the loss of its machine. TCP connections to the page server last for a quarter of an hour, so they are no sign of
    life.
    """
    networks, lakebase = scene
    before = lakebase.status()
    networks.cut("demo-ps-1", [*(name for name in MEMBERS if name != "demo-ps-1"), MACHINE])
    lakebase.wait_status(
        "the next generation of its shard", lambda s: s.shards[1].generation > before.shards[1].generation
    )
    networks.heal()
    lakebase.wait_page_server(1, before.shards[1].generation)

    assert lakebase.status().shards[0] == before.shards[0]
