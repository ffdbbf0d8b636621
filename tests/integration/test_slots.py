"""Logical replication slots outlive their primary: `docs/guides/logical-replication.md`."""

import random
import re
import shutil
import signal
import time
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import Event

import psycopg
import pytest

from lakebase_operator.api.status import RestorePhase
from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import procfs
from lakebase_operator.view_model import RESTORE_PHASES
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.consumers import LOGICAL, Receiver, as_superuser, debezium, receiving, subscribing, wait_refused
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.local import NAME, LocalLakebase, compute_spec, superuser_dsn
from lakebase_testing.postgres import Connection, compile_extension, number, parse_lsn, run_as_postgres, value
from lakebase_testing.waiting import hold, wait_for

SLOTS = "select array(select slot_name::text from pg_replication_slots where database is not null order by 1)"
PENDING = "select data from pg_logical_slot_peek_changes(%s, null, null, 'skip-empty-xacts', '1')"

without_replica = pytest.mark.parametrize("lakebase", [0], ids=["alone"], indirect=True)
"""For tests that promote nothing: a replica would start anew with each of their primaries. They come last."""


@pytest.fixture(scope="module")
def running() -> Iterator[LocalLakebase]:
    """One lakebase for all tests. The role `app` may replicate."""
    with LocalLakebase(replicas=1, parameters=LOGICAL, up=False) as lakebase:
        lakebase.change(roles=[{"name": "app", "login": True, "replication": True}])
        lakebase.change_compute(sleepAfter=None)
        lakebase.up()
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture
def lakebase(running: LocalLakebase, request: pytest.FixtureRequest) -> Iterator[LocalLakebase]:
    """That lakebase, with its first settings and without slots. It has a replica unless the test is marked `without_replica`."""
    compute = compute_spec(getattr(request, "param", 1), sleepAfter=None)
    running.declare(compute=compute, postgres={"parameters": LOGICAL})
    yield running
    with as_superuser(running) as connection:
        active = "select count(*) from pg_replication_slots where active and database = 'app'"
        wait_for("the consumers' end", lambda: not number(connection, active))
        connection.execute(
            "select pg_drop_replication_slot(slot_name) from pg_replication_slots where database = 'app'"
        )
    wait_listed(running)


def wait_listed(lakebase: LocalLakebase, *names: str) -> None:
    """Waits until the status lists exactly these slots. Until the primary's next report it has the earlier ones."""
    lakebase.wait_status(f"the slots {names}", lambda s: {it.name for it in s.slots or ()} == set(names))


def create_slot(lakebase: LocalLakebase, name: str) -> None:
    """Creates a slot for `test_decoding`."""
    with lakebase.connect() as connection:
        connection.execute("select pg_create_logical_replication_slot(%s, 'test_decoding')", [name])


def ask(lakebase: LocalLakebase, query: str) -> object:
    """The answer to a query in a new session."""
    with lakebase.connect() as connection:
        return value(connection, query)


def slots(lakebase: LocalLakebase) -> object:
    """The names of the logical slots."""
    return ask(lakebase, SLOTS)


def recovery(lakebase: LocalLakebase) -> object:
    """How the primary came to be: `promotion` or `cold_start`."""
    return lakebase.admin(lakebase.status().primary).get("/v1/status")["recovery"]


def kill(lakebase: LocalLakebase) -> None:
    """Kills the primary, and waits for the next one."""
    term = lakebase.status().term
    lakebase.command("kill", "primary")
    lakebase.wait_failover(term)


def switch_over(lakebase: LocalLakebase) -> None:
    """Makes the replica the primary."""
    lakebase.command("switchover")


def restart(lakebase: LocalLakebase) -> None:
    """Stops and starts all members."""
    lakebase.command("down")
    lakebase.up()


def sleep(lakebase: LocalLakebase) -> None:
    """Lets the lakebase fall asleep, and wakes it."""
    lakebase.change_compute(sleepAfter="5s")
    lakebase.up()
    lakebase.wait_asleep()
    lakebase.change_compute(sleepAfter=None)
    lakebase.up()


def leave_difficult_changes(lakebase: LocalLakebase, slot: str) -> None:
    """Leaves changes in a slot that cannot be decoded without its snapshot, and others that need a rewrite's mappings."""
    with as_superuser(lakebase) as main, as_superuser(lakebase) as first, as_superuser(lakebase) as second:
        main.execute("drop table if exists shaped; create table shaped (a int)")
        # One of two transactions is open at every snapshot record, so decoding cannot build a snapshot of its own in time.
        for turn in range(4):
            older, newer = (first, second) if turn % 2 else (second, first)
            newer.execute("begin; insert into shaped values (1)")
            older.execute("commit")
            main.execute("select pg_log_standby_snapshot()")
            main.execute("select pg_replication_slot_advance(%s, pg_current_wal_lsn())", [slot])
        main.execute("insert into shaped values (2)")
        first.execute("commit")
        second.execute("commit")
        main.execute(
            "begin; insert into shaped values (3); alter table shaped add b int; insert into shaped values (4, 4); "
            "alter table shaped add c int; insert into shaped values (5, 5, 5); commit"
        )
        for catalog in ("pg_class", "pg_attribute"):
            main.execute(f"vacuum full {catalog}".encode())
        main.execute("select pg_switch_wal()")
        main.execute("insert into shaped values (6, 6, 6)")


def pending(lakebase: LocalLakebase, slot: str) -> list[str]:
    """The changes that a slot of `test_decoding` has yet to deliver."""
    with lakebase.connect() as connection:
        return [str(change) for (change,) in connection.execute(PENDING, [slot])]


def remove_wal_at_the_replica(lakebase: LocalLakebase) -> None:
    """Begins further segments, and has the replica remove the earlier ones in a restartpoint.

    The replica has replayed them afterwards. One that is a segment behind may be given up for a cold start.
    """
    with as_superuser(lakebase) as connection:
        for _ in range(2):
            connection.execute("select pg_switch_wal()")
            connection.execute("vacuum pg_class, pg_attribute")
            connection.execute("checkpoint")
        end = value(connection, "select pg_current_wal_flush_lsn()::text")
    status = lakebase.status()
    replica = next(it.name for it in status.computes if it.name != status.primary)
    with psycopg.connect(superuser_dsn(lakebase.directory, replica), autocommit=True) as connection:
        wait_for("the replica's replay", lambda: value(connection, f"select pg_last_wal_replay_lsn() >= '{end}'"))
        connection.execute("checkpoint")


@pytest.mark.soak
@pytest.mark.promise("A logical slot has the same pending changes after a failover and a switchover")
@pytest.mark.parametrize("directory", ["snapshots", "mappings"])
def test_the_comparison_fails_without_these_files(lakebase: LocalLakebase, directory: str) -> None:
    """Planted faults. PostgreSQL raises no error for either."""
    create_slot(lakebase, "lagging")
    leave_difficult_changes(lakebase, "lagging")
    expected = pending(lakebase, "lagging")

    for file in (lakebase.directory.volume(lakebase.status().primary) / "data/pgdata/pg_logical" / directory).iterdir():
        file.unlink()

    try:
        assert pending(lakebase, "lagging") != expected
    except psycopg.InternalError:
        assert directory == "mappings"


@pytest.mark.promise("A logical slot has the same pending changes after a failover and a switchover")
@pytest.mark.soak
def test_the_comparison_fails_with_a_stale_state(lakebase: LocalLakebase) -> None:
    """A planted fault, and the reason why no later copy of a slot will do: VACUUM has removed the catalog rows that it needs."""
    create_slot(lakebase, "lagging")
    state = lakebase.directory.volume(lakebase.status().primary) / "data/pgdata/pg_replslot/lagging/state"
    stale, library = state.read_bytes(), lakebase.root / "planted.so"
    compile_extension(Path(__file__).with_name("planted_slot_state.c"), library)
    with as_superuser(lakebase) as connection:
        connection.execute(f"create function plant_state() returns int language c as '{library}'".encode())
        for statement in ("create table gone (a int)", "insert into gone values (1)", "drop table gone"):
            connection.execute(statement.encode())

        def is_vacuumed() -> bool:
            connection.execute("select pg_log_standby_snapshot()")
            connection.execute("select pg_replication_slot_advance('lagging', pg_current_wal_lsn())")
            connection.execute("vacuum pg_class")
            return not value(connection, "select pg_stat_get_dead_tuples('pg_class'::regclass)")

        wait_for("the removal of the table's row", is_vacuumed)
        assert pending(lakebase, "lagging") == []
        state.with_suffix(".tmp").write_bytes(stale)
        assert value(connection, "select plant_state()") == 0

    kill(lakebase)

    with pytest.raises(psycopg.InternalError, match="could not map filenumber"):
        pending(lakebase, "lagging")


@pytest.mark.promise("Creating and dropping a logical slot is as durable as a commit")
def test_creation_and_drop_are_as_durable_as_a_commit(lakebase: LocalLakebase) -> None:
    """The page server has neither change when the next primary is elected, which has to wait for them.

    Temporary slots end with their primary, and an export gets no slot.
    """
    status = lakebase.status()
    replica = lakebase.admin(next(it.name for it in status.computes if it.name != status.primary))
    lagging = lakebase.process(page_server(NAME, status.shards[0].shard))
    create = "select pg_create_logical_replication_slot(%s, 'test_decoding', %s)"
    drop = "select pg_drop_replication_slot(%s)"
    with closing(lakebase.connect()) as connection:
        connection.execute(create, ["dropped", False])
        connection.execute(create, ["temporary", True])
        # This reads the catalogs that the drop below needs while no page server answers.
        connection.execute(create, ["first", False])
        connection.execute(drop, ["first"])
        wait_listed(lakebase, "dropped")
        assert procfs.send(lagging, signal.SIGSTOP)
        try:
            connection.execute(drop, ["dropped"])
            connection.execute(create, ["created", False])

            lakebase.kill(status.primary)
            wait_for("the replica's election", lambda: replica.get("/v1/status").get("x"))
        finally:
            procfs.send(lagging, signal.SIGCONT)
        lakebase.wait_failover(status.term)

    assert slots(lakebase) == ["created"]
    wait_listed(lakebase, "created")
    lakebase.settled()
    assert "slot created is under 16Mi behind" in lakebase.command("status").stdout
    exported = scratch("export") / "data"
    lakebase.export(exported)
    assert list((exported / "pg_replslot").iterdir()) == []
    shutil.rmtree(exported.parent)


@pytest.mark.promise("A role that is declared with replication may replicate physically")
def test_a_declared_role_may_replicate_physically(lakebase: LocalLakebase) -> None:
    """`all` in pg_hba.conf does not match such a connection."""
    assert run_as_postgres("psql", f"{lakebase.dsn()}?replication=true", "--command=IDENTIFY_SYSTEM").stdout


def disturb(lakebase: LocalLakebase, turn: int) -> bool:
    """Commits and rolls back what makes decoding difficult. Negative ids are never committed.

    Returns whether `pg_class` was rewritten. Debezium locks it while it opens more sessions, which would wait for ever.
    """
    with as_superuser(lakebase) as main, as_superuser(lakebase) as other:
        other.execute("begin")
        other.execute("insert into acknowledged values (%s, 'rolled back')", [-turn])
        main.execute(f"create table t{turn} (a int); alter table t{turn} add b int".encode())
        main.execute("select pg_log_standby_snapshot()")
        other.execute(f"prepare transaction 'p{turn}'".encode())
        main.execute("set lock_timeout = '1s'")
        try:
            main.execute("vacuum full pg_class")
        except psycopg.errors.LockNotAvailable:
            return False
    return True


def replace_safekeeper(lakebase: LocalLakebase) -> None:
    """Loses the disk of a safekeeper, and waits for its replacement."""
    lost = lakebase.status().safekeepers[0].name
    lakebase.command("kill", lost, "--lose-disk")
    lakebase.wait_status(
        "a replacement", lambda s: lost not in [it.name for it in s.safekeepers] and s.members.safekeepers == "3/3"
    )
    kill(lakebase)


def reshard(lakebase: LocalLakebase) -> None:
    """Splits or merges the shard with the slots."""
    lakebase.reshard(3 - len(lakebase.status().shards))
    kill(lakebase)


def kill_after_slot_changes(lakebase: LocalLakebase, turn: int) -> None:
    """Kills the primary right after a slot's creation, and the next one right after its drop."""
    create_slot(lakebase, f"brief_{turn}")
    kill(lakebase)
    lakebase.settled()
    ask(lakebase, f"select pg_drop_replication_slot('brief_{turn}')")
    kill(lakebase)
    lakebase.settled()
    assert "brief" not in str(slots(lakebase))


@contextmanager
def disconnected(receivers: Collection[Receiver], subscriber: Connection) -> Generator[None]:
    """Ends the consumers for the block, since a connected one keeps a lakebase awake."""
    subscriber.execute("alter subscription subscriber disable")
    for receiver in receivers:
        receiver.process.kill()
    yield
    subscriber.execute("alter subscription subscriber enable")
    for receiver in receivers:
        receiver.process.start()


@pytest.mark.promise("Consumers of a logical slot miss no commit across failovers, switchovers and restarts")
@pytest.mark.promise("A logical slot has the same pending changes after a failover and a switchover")
@pytest.mark.timeout(3000)
def test_consumers_miss_no_acknowledged_commit(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """One consumer reads only at the end, so its WAL has to outlast everything. A soak run makes 50 changes.

    Its slot lags across timelines and segments, and the replica has removed that WAL.
    """
    changes: list[Callable[[LocalLakebase], None]] = [kill, switch_over, restart]
    if IS_SOAK:
        usual = [*[kill, switch_over] * 15, *[sleep, restart] * 7]
        changes = random.Random(1).sample([*usual, *[replace_safekeeper, reshard] * 3], 50)
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged; create publication ledger for table acknowledged")
    create_slot(lakebase, "late")
    leave_difficult_changes(lakebase, "late")
    difficult = pending(lakebase, "late")
    assert "c[integer]:5" in str(difficult)
    create_slot(lakebase, "live")
    dsn, rewrites, resting = lakebase.dsn(), 0, Event()
    with ExitStack() as stack:
        receivers = {"live": stack.enter_context(receiving(lakebase, "live", tmp_path))}
        stock = stack.enter_context(subscribing(lakebase, "ledger", scratch("subscriber")))
        subscriber = stack.enter_context(stock.connect())
        wait_for("the first copy", lambda: value(subscriber, "select srsubstate = 'r' from pg_subscription_rel"))
        if IS_SOAK:
            receivers["debezium"] = stack.enter_context(debezium(lakebase, "ledger", tmp_path))
            is_streaming = "select count(*) from pg_stat_replication where application_name like 'Debezium%'"
            wait_for("Debezium", lambda: ask(lakebase, is_streaming), 300)
        with Inserters(lambda: None if resting.is_set() else dsn) as inserters:
            for turn, change in enumerate(changes, start=1):
                wanted = inserters.count() + 30
                wait_for("more commits", lambda wanted=wanted: inserters.count() > wanted)
                remove_wal_at_the_replica(lakebase)
                rewrites += disturb(lakebase, turn)
                if change is sleep:
                    with disconnected(receivers.values(), subscriber):
                        resting.set()
                        inserters.drop_connections()
                        sleep(lakebase)
                        resting.clear()
                else:
                    change(lakebase)
                lakebase.settled()
                with as_superuser(lakebase) as connection:
                    connection.execute(f"rollback prepared 'p{turn}'".encode())
                assert recovery(lakebase) == ("cold_start" if change in (sleep, restart) else "promotion")
                assert pending(lakebase, "late")[: len(difficult)] == difficult
                if turn % 15 == 0:
                    kill_after_slot_changes(lakebase, turn)
                print(f"{turn}: {change.__name__}; {inserters.count()} commits, {rewrites} rewrites", flush=True)
        with lakebase.connect() as connection:
            committed = stored_ids(connection)
        assert inserters.ids() <= committed
        assert rewrites > 0

        receivers["late"] = stack.enter_context(receiving(lakebase, "late", tmp_path))
        consumers = {name: it.ids for name, it in receivers.items()} | {"stock": lambda: stored_ids(subscriber)}
        for name, ids in consumers.items():
            wait_for(f"all commits at the consumer {name}", lambda ids=ids: ids() >= committed, 300)
            assert ids() == committed


@pytest.mark.promise("A slot that keeps too much WAL becomes invalid, is reported, and stays until it is dropped")
def test_a_forgotten_slot_becomes_invalid_and_stays(lakebase: LocalLakebase) -> None:
    """A slot that vanished would be created anew by its consumer, which would skip the gap. `wal_level` is kept for it."""
    create_slot(lakebase, "forgotten")
    with as_superuser(lakebase) as connection:
        assert value(connection, "show max_slot_wal_keep_size") != "-1"
        connection.execute("alter system set max_slot_wal_keep_size = '16MB'")
        connection.execute("select pg_reload_conf()")
        # The postmaster begins a new session with the limit only after it has told the checkpointer.
        wait_for("the limit", lambda: ask(lakebase, "show max_slot_wal_keep_size") == "16MB")
        for _ in range(3):
            connection.execute("select pg_current_xact_id(), pg_switch_wal()")
        connection.execute("checkpoint")
        connection.execute("alter system reset max_slot_wal_keep_size")
    wait_for("the condition", lambda: lakebase.condition("SlotsValid") == "False/SlotInvalid")
    assert "more than max_slot_wal_keep_size" in lakebase.command("status", check=False).stdout.replace("\n", " ")

    lakebase.change(postgres={"parameters": {**LOGICAL, "wal_level": "replica"}})
    lakebase.up()

    assert (
        ask(lakebase, "select invalidation_reason from pg_replication_slots where slot_name = 'forgotten'")
        == "wal_removed"
    )
    assert "wal_level = logical, more than declared" in lakebase.command("status", "--verbose").stdout


@pytest.mark.promise("The safekeepers keep a logical slot's WAL until the slot is dropped")
@pytest.mark.promise("A stalled consumer of a slot does not delay a stop")
@without_replica
def test_safekeepers_keep_a_slots_wal_through_a_stop_that_no_consumer_delays(
    lakebase: LocalLakebase, tmp_path: Path
) -> None:
    """Object storage has that WAL's pages, and replicas begin behind it. The page server knows the slot after a restart, too.

    Regression: the stop waited a minute for the confirmation of a stalled consumer. Its socket is full, too.
    """
    create_slot(lakebase, "lagging")
    restart_lsn = parse_lsn(str(ask(lakebase, "select restart_lsn from pg_replication_slots where database = 'app'")))

    def oldest_after_more_wal() -> list[int]:
        with as_superuser(lakebase) as connection:
            connection.execute("select pg_current_xact_id(), pg_switch_wal()")
            connection.execute("checkpoint")
        status = lakebase.status()
        for grant in status.shards:
            lakebase.admin(page_server(NAME, grant.shard)).call("POST", "/v1/freeze")
        # A page server tells the safekeepers every 5 s.
        hold(6)
        path = f"/v1/logs/{status.identity.cluster}/{status.identity.branch}" if status.identity else ""
        return [parse_lsn(str(lakebase.admin(it.name).get(path)["oldest_lsn"])) for it in status.safekeepers]

    oldest_after_more_wal()
    create_slot(lakebase, "stalled")
    with receiving(lakebase, "stalled", tmp_path) as receiver:
        is_read = "select active from pg_replication_slots where slot_name = 'stalled'"
        wait_for("the consumer", lambda: ask(lakebase, is_read))
        receiver.process.freeze()
        messages = "select count(pg_logical_emit_message(true, 'x', repeat('x', 1000000))) from generate_series(1, 30)"
        ask(lakebase, messages)
        began = time.monotonic()

        lakebase.command("down")

        assert time.monotonic() - began < 30
    lakebase.up()
    assert slots(lakebase) == ["lagging", "stalled"]
    assert max(oldest_after_more_wal()) <= restart_lsn

    ask(lakebase, "select pg_drop_replication_slot('lagging'), pg_drop_replication_slot('stalled')")

    wait_for("its removal", lambda: min(oldest_after_more_wal()) > restart_lsn)


@pytest.mark.promise("A stop saves the slots' positions, and applies their limit of WAL")
@without_replica
def test_a_stop_saves_the_slots_and_applies_their_limit(lakebase: LocalLakebase) -> None:
    """Regression: in a lakebase that only woke for moments, a forgotten slot kept its WAL for ever."""
    create_slot(lakebase, "forgotten")
    with as_superuser(lakebase) as connection:
        for _ in range(3):
            connection.execute("select pg_current_xact_id(), pg_switch_wal()")
        create_slot(lakebase, "read")
        connection.execute("insert into acknowledged values (0, 'read')")
        # An ANALYZE of autovacuum would count as an empty transaction.
        changes = "pg_logical_slot_get_changes('read', null, null, 'skip-empty-xacts', '1')"
        assert number(connection, f"select count(*) from {changes}") == 3
    lakebase.change(postgres={"parameters": {**LOGICAL, "max_slot_wal_keep_size": "16MB"}})
    lakebase.up()

    restart(lakebase)

    assert ask(lakebase, "select wal_status from pg_replication_slots where slot_name = 'forgotten'") == "lost"
    assert pending(lakebase, "read") == []


@pytest.mark.promise("A restored state has no logical slots, and an undo brings them back")
@pytest.mark.promise("An undo brings back no slot whose consumer would skip changes")
@pytest.mark.promise("A logical slot has the same pending changes after a sleep")
@without_replica
def test_an_undo_brings_back_only_the_slots_whose_names_no_other_state_has_served(lakebase: LocalLakebase) -> None:
    """The preview of the restore names the slots. The kept state's log still has their WAL.

    Regression: the subscriber resumed at its position from the other state, and skipped changes without an error.
    The undo passes over a state without slots, and its operator is killed. The slot stays away after a wake.
    If a person then creates it again, the status says what follows.
    """
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged; create publication undone for table acknowledged")
    create_slot(lakebase, "untouched")
    leave_difficult_changes(lakebase, "untouched")
    expected = pending(lakebase, "untouched")
    assert "c[integer]:5" in str(expected)
    with subscribing(lakebase, "undone", scratch("subscriber")) as stock, stock.connect() as subscriber:
        wait_for("the first copy", lambda: value(subscriber, "select srsubstate = 'r' from pg_subscription_rel"))
        wait_listed(lakebase, "subscriber", "untouched")
        restored = lakebase.command("restore", "--to", str(ask(lakebase, "select pg_current_wal_flush_lsn()")), "--yes")
        first = lakebase.status().restores[0].from_branch
        (named,) = re.findall(r"These replication slots will be missing afterwards \((.*?)\)", restored.stdout)
        assert sorted(named.split(", ")) == ["subscriber", "untouched"]
        assert slots(lakebase) == []
        wait_refused(stock.process.log, "subscriber")
        with as_superuser(lakebase) as connection:
            for _ in range(3):
                connection.execute("select pg_current_xact_id(), pg_switch_wal()")
            connection.execute("select pg_create_logical_replication_slot('subscriber', 'pgoutput')")
            connection.execute("insert into acknowledged values (1, 'in the second state')")
        wait_for("the row", lambda: stored_ids(subscriber) == {1})
        wait_listed(lakebase, "subscriber")
        lakebase.restore(str(ask(lakebase, "select pg_current_wal_flush_lsn()")))

        with halting_operator(lakebase, RESTORE_PHASES[RestorePhase.COMMIT]) as wait_halted:
            undoing = lakebase.spawn("restore", f"--undo={first}", "--yes")
            wait_halted()
            # No endpoint leads to that primary yet.
            undo = lakebase.status().restore
            assert undo is not None
            assert undo.successor is not None
            with psycopg.connect(superuser_dsn(lakebase.directory, undo.successor.primary)) as early:
                assert value(early, SLOTS) == ["untouched"]
        said, errors = undoing.communicate()
        assert (undoing.returncode, "are restored too (untouched)" in said) == (0, True), said + errors
        assert pending(lakebase, "untouched") == expected

        ask(lakebase, "insert into acknowledged values (2, 'in the first state') returning id")
        wait_refused(stock.process.log, "subscriber")
        with disconnected((), subscriber):
            sleep(lakebase)
        assert (slots(lakebase), recovery(lakebase)) == (["untouched"], "cold_start")
        *earlier, _begin, inserted, _commit = pending(lakebase, "untouched")
        assert (earlier, "id[bigint]:2 " in inserted) == (expected, True)

        ask(lakebase, "select pg_create_logical_replication_slot('subscriber', 'pgoutput')")
        with as_superuser(lakebase) as connection:

            def is_reported() -> bool:
                # PostgreSQL saves a slot that has passed a snapshot record.
                connection.execute("select pg_log_standby_snapshot()")
                return any(it.invalidation_reason == "ahead_of_wal" for it in lakebase.status().slots or ())

            wait_for("the status to say that the subscriber skips changes", is_reported)


@pytest.mark.promise("A new or reset branch has no logical slots")
@without_replica
def test_a_new_or_reset_branch_has_no_slots(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """After a reset it serves at the address that a consumer knows, with other positions."""
    create_slot(lakebase, "feed")
    branch = lakebase.branch("again")
    with branch.connect() as connection:
        assert value(connection, SLOTS) == []
        connection.execute("select pg_create_logical_replication_slot('feed', 'test_decoding')")
    with receiving(branch, "feed", tmp_path) as consumer:
        # pg_recvlogical ends if its first connection fails, and repeats only later ones.
        with branch.connect() as connection:
            is_read = "select active from pg_replication_slots where slot_name = 'feed'"
            wait_for("the consumer", lambda: value(connection, is_read))
        lakebase.command("branch", "reset", "again")
        wait_refused(consumer.process.log, "feed")
    branch.delete()
    assert slots(lakebase) == ["feed"]
