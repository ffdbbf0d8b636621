"""Failures of members in a lakebase with two replicas, under load: every id whose COMMIT came back must be there afterwards.

All tests of this file share one lakebase, one after the other; each test starts when all members are healthy again.
"""

import os
import signal
import threading
from collections.abc import Iterator
from typing import cast

import psycopg
import pytest

from lakebase_operator.api.status import ClusterStatus, FailoverCause, FailoverPhase, Signal
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.state_files import read_request
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.local import LocalLakebase, load, time_of_first_write
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import hold, wait_for

# How long a primary stays frozen after its replacement. After the thaw, the fence and the expired lease (1.5 s) keep it from
# answering: a longer freeze changes neither. `make soak-failover` uses a full minute, in which TCP gives up, too.
FROZEN_SECONDS = float(os.environ.get("LAKEBASE_FROZEN_SECONDS", "5"))


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase with two replicas for all tests of this file."""
    with LocalLakebase(replicas=2, shards=2, detection="1500ms") as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, once the effects of the last test are over."""
    wait_well(shared)
    return shared


@pytest.fixture
def patient(lakebase: LocalLakebase) -> Iterator[LocalLakebase]:
    """The shared lakebase, in which only an ended process causes a failover.

    On a busy machine, a target can be silent for the default detection time while it is promoted, and is rightly replaced.
    """
    usual = cast("dict[str, object]", lakebase.manifest["spec"])["failover"]
    lakebase.change(failover={"detection": "30s"})
    lakebase.up()
    yield lakebase
    lakebase.change(failover=usual)
    lakebase.up()


def wait_well(lakebase: LocalLakebase) -> ClusterStatus:
    """Waits until the primary has two replicas again; returns the status."""
    return lakebase.wait_status(
        "everything to be well", lambda s: s.phase == "Ready" and s.members.replicas == "2/2" and s.failover is None
    )


def settle(lakebase: LocalLakebase, status: ClusterStatus) -> None:
    """Waits until the former primary is a replica again."""
    lakebase.wait_status(
        f"{status.primary} to be a replica", lambda s: s.primary != status.primary and s.members.replicas == "2/2"
    )


def test_a_killed_primary_is_replaced_by_a_replica(lakebase: LocalLakebase) -> None:
    """kill -9 of the primary: two signals agree at once. The failover record and the clients agree that no commit is lost, and
    the old primary becomes a replica.
    """
    before = lakebase.status()
    with load(lakebase):
        lakebase.command("kill", "primary")
        record = lakebase.wait_failover(before.term)

    assert record.cause is FailoverCause.PRIMARY_UNREACHABLE
    assert Signal.PROCESS_GONE in record.signals
    assert len(record.signals) >= 2
    assert (record.source.primary, record.source.term) == (before.primary, before.term)
    assert record.acknowledged_commits_lost == 0
    assert {"detect", "fence", "promote", "switch", "total"} <= record.milliseconds.keys()
    settle(lakebase, before)


def test_a_frozen_primary_is_replaced_and_never_answers_again(lakebase: LocalLakebase) -> None:
    """After its thaw, clients of the old primary get an error, never an acknowledgement or a row; it becomes a replica."""
    before = lakebase.status()
    answers: list[object] = []
    errors: list[str] = []
    # This client uses the primary's own port, so no forwarder ends its session.
    direct = psycopg.connect(lakebase.direct(before.primary), autocommit=True)
    asked = threading.Event()

    def ask() -> None:
        asked.wait()
        try:
            answers.append(direct.execute("insert into acknowledged values (-1, 'stale')").statusmessage)
        except psycopg.Error as error:
            errors.append(str(error))

    client = threading.Thread(target=ask, daemon=True)
    client.start()
    with load(lakebase):
        frozen = [lakebase.process(before.primary), *procfs.descendants(lakebase.process(before.primary).pid)]
        for process in frozen:
            procfs.send(process, signal.SIGSTOP)
        asked.set()
        record = lakebase.wait_failover(before.term)
        hold(FROZEN_SECONDS)
        for process in reversed(frozen):
            procfs.send(process, signal.SIGCONT)
        client.join(90)
        assert not client.is_alive(), "the client of the frozen primary hangs"
    direct.close()
    settle(lakebase, before)

    assert record.cause is FailoverCause.PRIMARY_UNREACHABLE
    assert Signal.PROCESS_GONE not in record.signals
    assert record.acknowledged_commits_lost == 0
    assert answers == []
    assert len(errors) == 1
    with lakebase.connect() as connection:
        assert connection.execute("select 1 from acknowledged where id = -1").fetchone() is None


def test_a_short_freeze_causes_no_failover(lakebase: LocalLakebase) -> None:
    """The primary is frozen for less than the detection time of 1.5 s: clients wait, and the term stays the same."""
    before = lakebase.status()
    with load(lakebase):
        primary = lakebase.process(before.primary)
        frozen = [primary, *procfs.descendants(primary.pid)]
        for process in frozen:
            procfs.send(process, signal.SIGSTOP)
        hold(0.5)
        for process in reversed(frozen):
            procfs.send(process, signal.SIGCONT)
        hold(4)

    assert (before.term, before.primary) == (lakebase.status().term, lakebase.status().primary)


def test_a_frozen_operator_replaces_no_member(lakebase: LocalLakebase) -> None:
    """After its thaw, the operator has heard no member for 5 s. It must recognise its own pause, and not treat the members as
    silent.
    """
    before = lakebase.status()
    with load(lakebase):
        operator = lakebase.process("operator")
        procfs.send(operator, signal.SIGSTOP)
        hold(5)
        procfs.send(operator, signal.SIGCONT)
        hold(3)

    assert (before.term, before.primary) == (lakebase.status().term, lakebase.status().primary)


def test_postgresql_ends_with_its_killed_agent(lakebase: LocalLakebase) -> None:
    """PostgreSQL must not outlive its agent, even with connected clients: without an agent, it would not learn of its
    replacement.
    """
    before = lakebase.status()
    postgres = lakebase.postgres(before.primary)
    with load(lakebase), psycopg.connect(lakebase.direct(before.primary)) as direct:
        lakebase.kill(before.primary)
        wait_for("the end of its PostgreSQL", lambda: not any(procfs.is_alive(process) for process in postgres))
        with pytest.raises(psycopg.OperationalError):
            direct.execute("select 1")
        record = lakebase.wait_failover(before.term)

    assert len(postgres) > 4
    assert record.acknowledged_commits_lost == 0


def test_commits_continue_after_a_kill_of_postgresql(lakebase: LocalLakebase) -> None:
    """Either the agent recovers PostgreSQL in the next attempt of its term, or a replica takes over: no commit is lost."""
    before = lakebase.status()
    with load(lakebase):
        procfs.send(lakebase.postmaster(before.primary), signal.SIGKILL)
        time_of_first_write(lakebase.dsn(), "insert into acknowledged values (-2, 'after') on conflict do nothing")


@pytest.mark.soak
def test_a_switchover_goes_where_it_is_told(lakebase: LocalLakebase) -> None:
    """The user chooses the new primary; no commit is lost."""
    before = lakebase.status()
    target = next(grant.name for grant in before.computes if grant.name != before.primary)
    with load(lakebase):
        output = lakebase.command("switchover", "--to", target, timeout_seconds=130).stdout
    after = lakebase.status()

    assert after.primary == target
    assert after.term > before.term
    assert after.failovers[0].cause is FailoverCause.SWITCHOVER
    assert after.failovers[0].acknowledged_commits_lost == 0
    assert target in output
    request = read_request(lakebase.directory)
    assert request is not None
    assert request.id == after.last_request
    settle(lakebase, before)


@pytest.mark.soak
def test_two_failovers_in_a_row(lakebase: LocalLakebase) -> None:
    """The second primary is killed right after its promotion."""
    first = lakebase.status()
    with load(lakebase):
        lakebase.command("kill", "primary")
        lakebase.wait_failover(first.term)
        second = lakebase.status()
        lakebase.command("kill", "primary")
        record = lakebase.wait_failover(second.term)

    assert record.to.term > second.term > first.term
    assert record.acknowledged_commits_lost == 0


def test_a_safekeeper_is_dead_during_the_failover(lakebase: LocalLakebase) -> None:
    """The other two safekeepers accept the fence, and have every acknowledged commit."""
    before = lakebase.status()
    with load(lakebase):
        lakebase.directory.supervisor.hold("demo-sk-1")
        try:
            lakebase.kill("demo-sk-1")
            lakebase.command("kill", "primary")
            record = lakebase.wait_failover(before.term)
        finally:
            lakebase.directory.supervisor.release("demo-sk-1")

    assert record.acknowledged_commits_lost == 0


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


@pytest.mark.parametrize(
    "phase",
    [
        pytest.param(FailoverPhase.FENCE, marks=pytest.mark.soak),
        FailoverPhase.PROMOTE,
        pytest.param(FailoverPhase.SWITCH, marks=pytest.mark.soak),
    ],
)
def test_an_operator_killed_in_a_phase_of_the_failover_goes_on_there(
    patient: LocalLakebase, phase: FailoverPhase
) -> None:
    """The status has what the operator granted: the next operator does the remaining steps, and each only once."""
    before = patient.status()
    with load(patient), halting_operator(patient, phase) as wait_halted:
        patient.command("kill", "primary")
        operator = wait_halted()
        failover = patient.status().failover
        procfs.send(operator, signal.SIGKILL)
        record = patient.wait_failover(before.term)

    assert failover is not None
    assert failover.phase is phase
    assert record.to.term == before.term + 1, f"a further term, because of {record.cause} {record.signals}"
    assert record.acknowledged_commits_lost == 0


def test_an_emptied_status_is_found_again(lakebase: LocalLakebase) -> None:
    """The operator restores it from the safekeepers, the certificates and object storage: no term goes back, and no data is
    initialised again.
    """
    before = lakebase.status()
    with load(lakebase):
        status = lakebase.directory.root / "store" / "status.json"
        status.unlink()
        lakebase.wait_status("the status to be found again", lambda s: s.identity is not None and s.primary != "")
        lakebase.wait_ready()
        after = lakebase.status()

    assert after.identity == before.identity
    assert after.term >= before.term
    assert {grant.name for grant in after.computes} == {grant.name for grant in before.computes}
    for now, then in zip(after.shards, before.shards, strict=True):
        assert now.generation >= then.generation


def test_a_page_server_that_is_gone_for_good_is_replaced(lakebase: LocalLakebase) -> None:
    """The next generation of the shard has the same rows."""
    before = lakebase.status()
    replica = next(grant.name for grant in before.computes if grant.name != before.primary)
    with load(lakebase):
        lakebase.command("kill", "demo-ps-1", "--lose-disk")
        lakebase.wait_page_server(1, before.shards[1].generation)
        # A restarted replica has no local pages, so each read asks the page servers.
        postgres = lakebase.postgres(replica)
        lakebase.kill(replica)
        wait_for("the end of its PostgreSQL", lambda: not any(procfs.is_alive(process) for process in postgres))
        time_of_first_write(lakebase.direct(replica), "select 1")
        with lakebase.connect() as connection, psycopg.connect(lakebase.direct(replica)) as reader:
            expected = catalog_rows(connection)
            # The replica starts at the last checkpoint, and has to replay the WAL after it.
            lsn = value(connection, "select pg_current_wal_lsn()::text")
            reader.execute("select lakebase.wait_lsn(%s::pg_lsn, '30s')", (lsn,))
            assert len(expected) > 30, "too few tables for each shard to have some"
            assert catalog_rows(reader) == expected

    assert lakebase.status().shards[0].generation == before.shards[0].generation


def catalog_rows(connection: Connection) -> dict[str, int]:
    """Returns the row count of each catalog that every user may read: dozens of tables, spread over all shards."""
    names = connection.execute(
        "select oid::regclass::text from pg_class where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r'"
        " and has_table_privilege(oid, 'select')"
    ).fetchall()
    return {name: number(connection, f"select count(*) from {name}") for (name,) in names}


def test_up_recovers_everything_after_all_processes_died(lakebase: LocalLakebase) -> None:
    """Supervisor, operator and all members are killed; `up` starts them again with their granted roles."""
    dsn = lakebase.dsn()
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")
    with Inserters(lambda: dsn) as inserters:
        first = inserters.count()
        wait_for("50 ids", lambda: inserters.count() >= first + 50)
        lakebase.kill_everything()
        acknowledged = {a.id for a in inserters.acknowledged()[first:]}
        lakebase.up()
        wanted = inserters.count() + 50
        wait_for("50 more ids", lambda: inserters.count() >= wanted)
    with lakebase.connect() as connection:
        assert not acknowledged - stored_ids(connection)
