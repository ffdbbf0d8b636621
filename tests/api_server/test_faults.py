"""Faults of the API server and of the operator's leader do not harm a lakebase, because members depend on neither.

The tests with two replicas of the operator come last: the second replica stays until the module ends.
"""

import json
from collections.abc import Callable, Iterator
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Pod, kubectl, wait_for
from lakebase_testing.metrics import samples
from lakebase_testing.waiting import hold
from simulated_nodes.api_proxy import EXPIRED, LOST, SILENT, is_watch
from simulated_nodes.api_server import ApiServer
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

Replicas = tuple[OperatorProcess, OperatorProcess]


def writer(lakebase: Lakebase) -> tuple[object, Pod | None]:
    """Returns the term and the primary's pod. Both change with every failover."""
    return lakebase.status()["term"], lakebase.pod(lakebase.primary())


def exists(lakebase: Lakebase, which: str) -> Callable[[], bool]:
    """Returns a condition for `wait_for`: whether the object exists."""
    return lambda: lakebase.namespace.find(*which.split("/")) is not None


def wait_following(operator: OperatorProcess, since: int) -> None:
    """Waits until a leader has become a follower, which answers its probes. since: the length of its log before."""

    def follows() -> bool:
        operator.check()
        return "waits for the lease" in operator.process.log_text()[since:]

    wait_for(f"{operator.name} follows", follows, 60)
    assert "lakebase_operator_term{" not in operator.metrics()


@pytest.mark.promise("A failing or absent API server causes no failover and no restart")
@pytest.mark.parametrize(
    ("status", "seconds"),
    [
        pytest.param(409, 5, id="conflicts", marks=pytest.mark.soak),
        pytest.param(429, 5, id="too many requests", marks=pytest.mark.soak),
        pytest.param(500, 5, id="errors", marks=pytest.mark.soak),
        # Longer than the operator's request timeout.
        pytest.param(SILENT, 12, id="silence"),
    ],
)
def test_api_errors_cause_no_failover_and_changes_are_applied_afterwards(
    lakebase: Lakebase, simulation: Simulation, status: int, seconds: float
) -> None:
    """The errors last several times the failure detection time. Conflicts are injected into writes only.

    Lease requests are spared: an operator that cannot renew its lease stops leading, and a conflict on the lease means that
    another replica leads.
    """
    before, replicas = writer(lakebase), int(str(lakebase.status()["replicas"]))
    refused: list[str] = []

    def refuse(method: str, address: str, body: bytes) -> int | None:
        del body
        if "/leases/" in address or (status == 409 and method == "GET"):
            return None
        refused.append(address)
        return status

    with simulation.proxy.failing(refuse):
        lakebase.change(compute={"replicas": replicas + 1})
        wait_for("a request is refused", lambda: refused, 60)
        hold(seconds)

    wait_for("there is one more replica", lambda: lakebase.status()["replicas"] == replicas + 1, 60)
    lakebase.wait_ready()
    assert writer(lakebase) == before
    lakebase.change(compute={"replicas": replicas})
    lakebase.wait_ready()


@pytest.mark.promise("The operator catches up with what its watches have missed")
def test_deletion_between_two_watches_is_noticed(lakebase: Lakebase, simulation: Simulation) -> None:
    """The API server ends every watch after some minutes and keeps only a short history, so a watch can miss a deletion."""

    def lose_reads(method: str, address: str, body: bytes) -> int | None:
        del body
        # If the cut hits a renewal, the operator reads its lease again, and stops leading if it cannot for some seconds.
        return LOST if method == "GET" and "/leases/" not in address else None

    with simulation.proxy.failing(lose_reads):
        simulation.cut_watches()
        lakebase.namespace.kubectl("delete", "service", "demo-ro", "--wait=false")

    wait_for("there is another one", exists(lakebase, "service/demo-ro"), 60)


@pytest.mark.promise("The operator catches up with what its watches have missed")
def test_operator_relists_when_watches_expire(lakebase: Lakebase, simulation: Simulation) -> None:
    """Every watch is answered with 410 Gone: its resource version is too old."""
    heard: list[str] = []

    def forget(method: str, address: str, body: bytes) -> int | None:
        del method, body
        if is_watch(address):
            heard.append(address)
            return EXPIRED
        return None

    with simulation.proxy.failing(forget):
        simulation.cut_watches()
        lakebase.namespace.kubectl("delete", "service", "demo-r", "--wait=false")
        wait_for("a watch has expired", lambda: heard, 60)
        wait_for("there is another one", exists(lakebase, "service/demo-r"), 60)

    lakebase.wait_ready()


@pytest.mark.promise("The operator catches up with what its watches have missed")
@pytest.mark.promise("On Kubernetes, a lost primary is replaced, and no commit is lost")
def test_primary_lost_while_watches_lag_is_replaced(lakebase: Lakebase, simulation: Simulation) -> None:
    """The operator detects the loss by polling members. The delayed watch events must not cause a second failover."""
    old = lakebase.primary()

    with simulation.late_watches():
        simulation.kill(old)
        wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    replaced = lakebase.status()["term"]

    lakebase.wait_ready()
    assert lakebase.status()["term"] == replaced
    assert lakebase.failovers()[0]["acknowledgedCommitsLost"] == 0


@pytest.mark.promise("A failing or absent API server causes no failover and no restart")
def test_api_server_outage_stops_only_the_leadership(
    lakebase: Lakebase, simulation: Simulation, operator: OperatorProcess
) -> None:
    """Regression: the leader ended, so that a few pauses of the API server left it in `CrashLoopBackOff`.

    Each new leader also listed all CustomResourceDefinitions, and those of a large cluster filled its memory.
    """
    before, since, asked = writer(lakebase), len(operator.process.log_text()), list[str]()

    with simulation.proxy.failing(lambda method, address, body: LOST):
        simulation.cut_watches()
        wait_following(operator, since)
        with simulation.proxy.failing(lambda method, address, body: asked.append(address) or LOST):
            wait_for("it asks again and again", lambda: len(asked) > 2, 60)
    assert all("/leases/" in address for address in asked), asked

    with simulation.proxy.failing(lambda method, address, body: asked.append(address)):
        lakebase.namespace.kubectl("delete", "service", "demo-rw", "--wait=false")
        wait_for("it looks after the lakebase again", exists(lakebase, "service/demo-rw"), 60)
        lakebase.wait_ready()
    assert writer(lakebase) == before
    assert [address for address in asked if "customresourcedefinitions" in address] == []
    assert "Unclosed" not in operator.process.log_text()[since:]


@pytest.fixture(scope="module")
def second(simulation: Simulation, api_server: ApiServer, operator: OperatorProcess) -> Iterator[OperatorProcess]:
    """Another replica of the operator."""
    api_server.wait_leader(operator.name)
    with simulation.operator("second") as found:
        yield found


@pytest.fixture
def replicas(api_server: ApiServer, operator: OperatorProcess, second: OperatorProcess) -> Iterator[Replicas]:
    """The leader and the standby. The replica that the last test has ended starts again, as the standby."""
    leader, standby = (operator, second) if operator.process.is_running else (second, operator)
    api_server.wait_leader(leader.name)
    since = 0
    if not standby.process.is_running:
        since = len(standby.process.log_text())
        standby.process.start()
    wait_for("the standby waits", lambda: "waits for the lease" in standby.process.log_text()[since:], 120)
    yield leader, standby
    # Also after a test that failed halfway, and left the leader frozen.
    leader.process.kill()


def test_the_lease_has_the_priority_of_kubernetes_own_leaders(api_server: ApiServer, operator: OperatorProcess) -> None:
    """Otherwise any client that keeps the API server busy could cost the operator its lease."""
    expected = {"flow_schema": "lakebase-operator-lease", "priority_level": "leader-election"}

    def has_it() -> bool:
        counted = samples(kubectl("get", "--raw", "/metrics"), "apiserver_flowcontrol_dispatched_requests_total")
        return any(expected.items() <= sample.labels.items() for sample in counted)

    api_server.wait_leader(operator.name)
    wait_for("requests for the lease are counted apart", has_it, 60)


@pytest.mark.soak
@pytest.mark.promise("A new or restarted operator restarts no member")
def test_a_leader_that_is_asked_to_end_hands_over_at_once(
    lakebase: Lakebase, api_server: ApiServer, replicas: Replicas
) -> None:
    """As in an upgrade of the operator: the standby need not wait for the lease to run out, and no member restarts."""
    leader, standby = replicas
    before = lakebase.status()["term"], lakebase.pods()

    assert leader.process.stop() == 0

    assert api_server.leader() != leader.name
    api_server.wait_leader(standby.name)
    wait_for("its first round", lambda: "lakebase_operator_term{" in standby.metrics(), 60)
    standby.wait_rounds()
    lakebase.wait_ready()
    assert (lakebase.status()["term"], lakebase.pods()) == before


@pytest.mark.promise("When the operator's leader hangs or dies, another replica finishes the failover")
def test_a_leader_that_hangs_is_followed_and_follows_when_it_wakes(
    lakebase: Lakebase, api_server: ApiServer, replicas: Replicas, simulation: Simulation
) -> None:
    """The thawed replica still believes that it leads, and does not know of its successor's failover."""
    (leader, standby), old = replicas, lakebase.primary()

    leader.process.freeze()
    api_server.wait_leader(standby.name)
    simulation.kill(old)
    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    lakebase.wait_ready()
    before = lakebase.status()["term"], lakebase.pods()

    since = len(leader.process.log_text())
    leader.process.thaw()

    wait_following(leader, since)
    lakebase.wait_ready()
    assert (lakebase.status()["term"], lakebase.pods()) == before
    assert api_server.leader() == standby.name
    assert leader.process.stop() == 0, "kopf has not kept the signals"


@pytest.mark.promise("When the operator's leader hangs or dies, another replica finishes the failover")
@pytest.mark.parametrize(
    "phase", ["promote", *(pytest.param(each, marks=pytest.mark.soak) for each in ("fence", "switch"))]
)
def test_a_failover_whose_leader_dies_is_finished_by_the_other_one(
    lakebase: Lakebase, api_server: ApiServer, replicas: Replicas, simulation: Simulation, phase: str
) -> None:
    """The leader dies with the status write that begins a phase: its grant is stored, but not carried out."""
    (leader, standby), old = replicas, lakebase.primary()
    begun: list[str] = []

    def stop_there(method: str, address: str, body: bytes) -> None:
        if method == "PUT" and "/demo/status" in address and not begun:
            status = cast("dict[str, Document]", json.loads(body))["status"]
            if cast("Document", status.get("failover") or {}).get("phase") == phase:
                # Not killed yet: the write would be given up with its connection.
                leader.process.freeze()
                begun.append(phase)

    with simulation.proxy.failing(stop_there):
        simulation.kill(old)
        wait_for(f"phase {phase} has begun", lambda: bool(begun), 60)
        leader.process.kill()
    api_server.wait_leader(standby.name)

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    lakebase.wait_ready()
    assert lakebase.succession(old)["acknowledgedCommitsLost"] == 0
