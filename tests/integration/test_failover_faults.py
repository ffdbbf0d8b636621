"""Failures of the primary and of the operator, under load: every id whose COMMIT came back must be there afterwards.

All tests of this file share one lakebase, one after the other; each test starts when all members are healthy again.
"""

import os
import signal
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg
import pytest

from lakebase_operator.api.status import FailoverCause, FailoverPhase, Signal
from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.local import SHORT_DETECTION, LocalLakebase, compute_spec, load
from lakebase_testing.postgres import number, value
from lakebase_testing.waiting import PATIENCE_SECONDS, hold, wait_for

# How long a primary stays frozen after its replacement. After the thaw, the fence and the expired lease (1.5 s) keep it from
# answering: a longer freeze changes neither. `make soak-failover` uses a full minute, in which TCP gives up, too.
FROZEN_SECONDS = float(os.environ.get("LAKEBASE_FROZEN_SECONDS", "3"))
WAITING_CLIENTS = 8


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase with two replicas for all tests of this file."""
    with LocalLakebase(replicas=2) as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, once the effects of the last test are over. Only an ended process causes a failover."""
    shared.declare(compute=compute_spec(2), failover={"detection": "30s"})
    return shared


@pytest.fixture
def impatient(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, which replaces a silent primary as soon as users' lakebases do."""
    shared.declare(compute=compute_spec(2), failover={"detection": SHORT_DETECTION})
    return shared


@contextmanager
def frozen(lakebase: LocalLakebase, member: str) -> Generator[None]:
    """Freezes a member with all its processes; thaws them children first."""
    process = lakebase.process(member)
    processes = [process, *procfs.descendants(process.pid)]
    for each in processes:
        procfs.send(each, signal.SIGSTOP)
    try:
        yield
    finally:
        for each in reversed(processes):
            procfs.send(each, signal.SIGCONT)


def assert_is_replica(lakebase: LocalLakebase, compute: str) -> None:
    """Waits until the former primary serves again, and checks that it is a replica."""
    assert lakebase.settled().primary != compute
    with psycopg.connect(lakebase.direct(compute)) as connection:
        assert value(connection, "select pg_is_in_recovery()") is True


@pytest.mark.promise("A killed primary is replaced by a replica, and no commit is lost")
@pytest.mark.promise("PostgreSQL never outlives its agent")
@pytest.mark.promise("A failover promotes the most advanced replica")
def test_a_killed_primary_is_replaced_by_the_most_advanced_replica(lakebase: LocalLakebase) -> None:
    """kill -9 of the agent: two signals agree at once, and the old primary becomes a replica.

    PostgreSQL must not outlive its agent, even with connected clients: without an agent, it would not learn of its replacement.
    A replica that lags is not promoted although it answers, and comes first by its name. It catches up afterwards without a
    copy: both replicas have every row.
    """
    before = lakebase.status()
    behind, other = (grant.name for grant in before.computes if grant.name != before.primary)
    postgres = lakebase.postgres(before.primary)
    with load(lakebase) as inserters, psycopg.connect(lakebase.direct(before.primary)) as direct:
        lakebase.administer(behind, "psql", "--command", "select pg_wal_replay_pause()", "app")
        with lakebase.connect() as connection, psycopg.connect(lakebase.direct(other), autocommit=True) as reader:
            connection.execute("create table t as select i, repeat('x', 500) note from generate_series(1, 2000) i")
            wait_for("the table on the other", lambda: value(reader, "select to_regclass('t') is not null") is True)
        lakebase.kill(before.primary)
        wait_for("the end of its PostgreSQL", lambda: not any(procfs.is_alive(process) for process in postgres))
        with pytest.raises(psycopg.OperationalError):
            direct.execute("select 1")
        record = lakebase.wait_failover(before.term)
        assert (record.to.primary, record.acknowledged_commits_lost) == (other, 0)
        lakebase.administer(behind, "psql", "--command", "select pg_wal_replay_resume()", "app")

    assert len(postgres) > 4
    assert record.cause is FailoverCause.PRIMARY_UNREACHABLE
    assert Signal.PROCESS_GONE in record.signals
    assert len(record.signals) >= 2
    assert (record.source.primary, record.source.term) == (before.primary, before.term)
    assert {"detect", "fence", "promote", "switch", "total"} <= record.milliseconds.keys()
    assert_is_replica(lakebase, before.primary)
    for name in (other, behind):
        with psycopg.connect(lakebase.direct(name), autocommit=True) as connection:
            wait_for(f"all ids on {name}", lambda reader=connection: inserters.ids() <= stored_ids(reader))
            assert connection.execute("select count(*) from t").fetchone() == (2000,)


@pytest.mark.promise("A primary that is silent for less than the detection time is not replaced")
def test_a_short_freeze_causes_no_failover(lakebase: LocalLakebase) -> None:
    """The primary is frozen for longer than its lease, and for less than the declared detection time: clients only wait."""
    before = lakebase.status()
    with load(lakebase), frozen(lakebase, before.primary):
        hold(3)
    after = lakebase.settled()

    assert (before.term, before.primary) == (after.term, after.primary)


@pytest.mark.promise("Failovers in quick succession lose no commit")
@pytest.mark.promise("A failover succeeds while a safekeeper is dead")
def test_two_failovers_in_a_row_while_a_safekeeper_is_dead(lakebase: LocalLakebase) -> None:
    """The other two safekeepers accept each fence. The second primary is killed right after its promotion."""
    before = lakebase.status()
    with load(lakebase):
        lakebase.directory.supervisor.hold("demo-sk-1")
        try:
            lakebase.kill("demo-sk-1")
            lakebase.command("kill", "primary")
            first = lakebase.wait_failover(before.term)
            lakebase.kill(first.to.primary)
            second = lakebase.wait_failover(first.to.term)
        finally:
            lakebase.directory.supervisor.release("demo-sk-1")

    assert second.source == first.to
    assert (first.acknowledged_commits_lost, second.acknowledged_commits_lost) == (0, 0)


@pytest.mark.promise("A replica that dies during its promotion is replaced by another one")
def test_the_target_dies_in_the_middle_of_its_promotion(lakebase: LocalLakebase) -> None:
    """The target has accepted its term, and dies before the operator has seen it write: another replica takes over."""
    with load(lakebase), halting_operator(lakebase, "granted") as wait_halted:
        lakebase.command("kill", "primary")
        operator = wait_halted()
        failover = lakebase.status().failover
        assert failover is not None
        assert failover.phase is FailoverPhase.PROMOTE
        target = lakebase.kill(failover.target)
        wait_for("the end of the target", lambda: not procfs.is_alive(target))
        procfs.send(operator, signal.SIGCONT)
        # The dead target had a term of its own, so the next one is higher.
        record = lakebase.wait_failover(failover.term)

    assert record.cause is FailoverCause.TARGET_UNREACHABLE
    assert record.to.primary != failover.target
    assert record.acknowledged_commits_lost == 0


@pytest.mark.promise("A failover goes on where it was when its operator was killed")
@pytest.mark.parametrize(
    "phase",
    [
        pytest.param(FailoverPhase.FENCE, marks=pytest.mark.soak),
        FailoverPhase.PROMOTE,
        pytest.param(FailoverPhase.SWITCH, marks=pytest.mark.soak),
    ],
)
def test_an_operator_killed_in_a_phase_of_the_failover_goes_on_there(
    lakebase: LocalLakebase, phase: FailoverPhase
) -> None:
    """The status has what the operator granted: the next operator does the remaining steps, and each only once."""
    before = lakebase.status()
    with load(lakebase), halting_operator(lakebase, phase) as wait_halted:
        lakebase.command("kill", "primary")
        operator = wait_halted()
        failover = lakebase.status().failover
        procfs.send(operator, signal.SIGKILL)
        record = lakebase.wait_failover(before.term)

    assert failover is not None
    assert failover.phase is phase
    assert record.to.term == before.term + 1, f"a further term, because of {record.cause} {record.signals}"
    assert record.acknowledged_commits_lost == 0


@pytest.mark.promise("An operator that was frozen or cut off replaces no member")
def test_a_frozen_operator_replaces_no_member(impatient: LocalLakebase) -> None:
    """After its thaw, the operator has heard no member for 5 s. It must recognise its own pause, and not treat the members as
    silent.
    """
    before = impatient.status()
    with load(impatient):
        with frozen(impatient, "operator"):
            hold(5)
        hold(2)
    after = impatient.settled()

    assert (before.term, before.primary) == (after.term, after.primary)


@pytest.mark.promise("A frozen primary is replaced, and answers no client after its thaw")
@pytest.mark.promise("Clients that wait for a frozen primary get the next one")
def test_a_frozen_primary_is_replaced_and_never_answers_again(impatient: LocalLakebase) -> None:
    """After its thaw, clients of the old primary get an error, never an acknowledgement or a row; it becomes a replica.

    The kernel still accepts connections for a frozen primary. At the endpoint, sessions get a reset as soon as there is another
    primary, and clients that were connecting get that one.
    """
    before, dsn = impatient.status(), impatient.dsn()

    def port_of_server() -> int:
        with psycopg.connect(dsn) as connection:
            return number(connection, "select current_setting('port')")

    with (
        ThreadPoolExecutor(WAITING_CLIENTS + 1) as clients,
        impatient.connect() as session,
        # This client uses the primary's own port, so no local proxy ends its session.
        psycopg.connect(impatient.direct(before.primary), autocommit=True) as direct,
        load(impatient),
    ):
        with frozen(impatient, before.primary):
            stale = clients.submit(direct.execute, "insert into acknowledged values (-1, 'stale')")
            waiting = [clients.submit(port_of_server) for _ in range(WAITING_CLIENTS)]
            record = impatient.wait_failover(before.term)
            ports = {client.result(PATIENCE_SECONDS) for client in waiting}
            with pytest.raises(psycopg.OperationalError):
                session.execute("select 1")
            hold(FROZEN_SECONDS)
        assert isinstance(stale.exception(PATIENCE_SECONDS), psycopg.Error)

    assert record.cause is FailoverCause.PRIMARY_UNREACHABLE
    assert Signal.PROCESS_GONE not in record.signals
    assert record.acknowledged_commits_lost == 0
    assert ports == {impatient.directory.ports.all()[f"{record.to.primary} postgres"]}
    assert_is_replica(impatient, before.primary)
    with impatient.connect() as connection:
        assert connection.execute("select 1 from acknowledged where id = -1").fetchone() is None


@pytest.mark.promise("A spare replaces a killed primary, and no commit is lost")
def test_a_spare_without_postgres_replaces_a_killed_primary_and_loses_no_commit(shared: LocalLakebase) -> None:
    """The spare takes over by a cold start. Afterwards another spare waits, and the promoted one has not been restarted."""
    old = shared.declare(compute=compute_spec(0, spares=1), failover={"detection": "30s"})
    (spare,) = old.spares
    agent = shared.process(spare)

    with load(shared):
        assert shared.postgres(old.primary)
        assert not shared.postgres(spare)
        assert not (shared.directory.volume(spare) / "data" / "postgres.log").exists()
        shared.command("kill", "primary")
        record = shared.wait_failover(old.term)

    shared.wait_status("another spare", lambda s: s.spares not in ((), (old.primary,)))
    new = shared.settled()
    assert (record.to.primary, record.acknowledged_commits_lost) == (spare, 0)
    assert (new.term, shared.process(spare)) == (old.term + 1, agent)
    assert (shared.directory.volume(spare) / "data" / "postgres.log").exists()
    assert not shared.postgres(new.spares[0])
