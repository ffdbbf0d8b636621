"""Branches, restores and undos under load and faults, with real processes.

LAKEBASE_SEED chooses other positions and another order; LAKEBASE_ROUNDS repeats the actions of the first test.
"""

import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from random import Random

import psycopg
import pytest

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.status import ClusterStatus, RestorePhase
from lakebase_operator.naming import page_server
from lakebase_testing import bucket
from lakebase_testing.churn import Churn
from lakebase_testing.clients import Acknowledgement, Inserters, Pgbench, create_table, stored_ids, tpcb_sums
from lakebase_testing.environment import environment, give_to_postgres, scratch
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, load, superuser_dsn, time_of_first_write
from lakebase_testing.postgres import StockServer, format_lsn, parse_lsn, value
from lakebase_testing.waiting import wait_for

SEED = int(os.environ.get("LAKEBASE_SEED", "1"))
ROUNDS = int(os.environ.get("LAKEBASE_ROUNDS", "0"))


def dump(dsn: str) -> list[str]:
    """The lines of pg_dump, without its random token, and without the operator's schema, which names the branch."""
    command = [environment().postgres_bin / "pg_dump", "--exclude-schema=lakebase", dsn]
    lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    return [line for line in lines if not line.startswith(("\\restrict", "\\unrestrict"))]


def exported(lakebase: LocalLakebase, position: str) -> tuple[list[str], set[int]]:
    """The dump and the ids of an export at a position, read by stock PostgreSQL."""
    directory = scratch("export")
    lakebase.export(directory / "export", "--at", position)
    (directory / "export" / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
    for path in directory.rglob("*"):
        give_to_postgres(path)
    server = StockServer.create(directory, directory / "export")
    try:
        server.start()
        with server.connect("app") as connection:
            return dump(server.dsn("app")), stored_ids(connection)
    finally:
        server.stop()
        shutil.rmtree(directory)


def logs(lakebase: LocalLakebase) -> list[set[str]]:
    """The branches whose logs each safekeeper has."""
    directories = (lakebase.directory.volume(grant.name) / "data" / "logs" for grant in lakebase.status().safekeepers)
    return [{path.name for path in directory.glob("*/*")} for directory in directories]


def assert_nothing_is_left_or_missing(lakebase: LocalLakebase, branches: list[LocalBranch]) -> None:
    """Asserts that objects, logs and members are exactly those of the lakebase, its kept states and these branches."""
    status = lakebase.status()
    assert status.identity is not None
    objects = lakebase.directory.root / "objects" / status.identity.cluster
    states = [(branch.name, branch.status()) for branch in branches] + [(NAME, status)]
    # Compact the shards with hash 0 last: their sweeps remove the layers that the other shards' compactions have dropped.
    servers = [page_server(name, shard.shard) for name, state in states for shard in reversed(state.shards)]
    wanted = {state.identity.branch for _, state in states if state.identity} | {it.branch for it in status.kept}
    found: list[str] = []

    def is_exact() -> bool:
        for server in servers:
            for route in ("/v1/freeze", "/v1/compact"):
                assert lakebase.admin(server).call("POST", route).status == 200
        members = {grant.name for grant in lakebase.status().safekeepers} | set(servers)
        members |= {grant.name for it in (lakebase, *branches) for grant in it.status().computes}
        try:
            found[:] = bucket.differences(objects)
        except FileNotFoundError:
            return False
        found.extend(f"log {branch}" for held in logs(lakebase) for branch in held ^ wanted)
        found.extend(
            f"disk {name}" for name in {it.name for it in (lakebase.directory.root / "volumes").iterdir()} ^ members
        )
        return not found

    try:
        wait_for("the named objects, logs and disks, and no others", is_exact)
    finally:
        print(found)


@dataclass(frozen=True)
class Mark:
    """A flushed position: behind every commit acknowledged before `asked_at`, and before all that were sent after `known_at`."""

    branch: str
    lsn: int
    asked_at: float
    known_at: float


@dataclass
class State:
    """What the clients know of one state of the database."""

    acknowledged: list[Acknowledgement] = field(default_factory=list[Acknowledgement])
    marks: list[Mark] = field(default_factory=list[Mark])
    end_of_log: str = ""


class Journey:
    """A lakebase under load, taken to random positions of its history."""

    def __init__(self, lakebase: LocalLakebase, random: Random) -> None:
        self.lakebase = lakebase
        self.random = random
        self.is_open = True
        """Whether clients may connect. Those that are connected go on until a restore resets their connections."""
        self._primary_dsn = superuser_dsn(lakebase.directory, lakebase.status().primary)
        # The inserters use the primary's own socket: the forwarder would cut them off even if the old log were not fenced.
        self.inserters = Inserters(lambda: self._primary_dsn if self.is_open else None, threads=2)
        self.state = State()
        self.kept: dict[str, State] = {}
        self.branches: dict[str, tuple[LocalBranch, list[str]]] = {}
        self.rows_lost = 0
        self._counted = 0

    def target(self) -> str | None:
        """Where the clients that use the forwarder connect to."""
        return self.lakebase.dsn() if self.is_open else None

    def work(self) -> None:
        """Lets the clients write, with marks in between; then a random page server flushes, or compacts."""
        identity = self.lakebase.status().identity
        assert identity is not None
        with self.lakebase.connect() as connection:
            for _ in range(4):
                wanted = self.inserters.count() + 10
                wait_for("10 more rows", lambda wanted=wanted: self.inserters.count() >= wanted)
                asked_at = time.monotonic()
                lsn = parse_lsn(str(value(connection, "select pg_current_wal_flush_lsn()::text")))
                self.state.marks.append(Mark(identity.branch, lsn, asked_at, time.monotonic()))
        server = page_server(NAME, self.random.choice(self.lakebase.status().shards).shard)
        for route in ("/v1/freeze", "/v1/compact")[: self.random.randint(0, 2)]:
            assert self.lakebase.admin(server).call("POST", route).status == 200

    def branch(self) -> None:
        """A branch at a random position equals the export at that position."""
        position, name = format_lsn(self._position()[0]), f"b{time.monotonic_ns() % 100_000}"
        branch = self.lakebase.branch(name, "--at", position)
        assert dump(branch.superuser()) == exported(self.lakebase, position)[0]
        self._change(branch)

    def branch_of_branch(self) -> None:
        """A branch of a branch equals its parent, and outlives it."""
        parent, lines = self.branches.pop(self.random.choice(sorted(self.branches)))
        branch = self.lakebase.branch(f"{parent.name}-b", "--from", parent.name)
        parent.delete()
        assert dump(branch.superuser()) == lines
        self._change(branch)

    def restore(self) -> None:
        """The restored database equals the export at the record's position, and has the rows up to there and no later one."""
        position, before, after = self._position()
        lines, _ = exported(self.lakebase, format_lsn(position))
        self.is_open = False
        record = self.lakebase.restore(format_lsn(position))
        left, found = self._leave(record), self._ids()
        assert (record.lsn, record.lost_after_lsn) == (format_lsn(position), format_lsn(position))
        assert {row.id for row in left.acknowledged if row.received_at < before.asked_at} <= found
        lost = {row.id for row in left.acknowledged if row.sent_at > after.known_at}
        assert not lost & found
        self.rows_lost += len(lost)
        marks = [mark for mark in left.marks if mark.lsn <= position]
        self._serve(State([row for row in left.acknowledged if row.id in found], marks), lines)

    def undo(self) -> None:
        """Every row that a kept state acknowledged is back, below its recorded end of the log; the other state's are not."""
        target = self.random.choice(sorted(self.kept))
        self.is_open = False
        record = self.lakebase.undo(target)
        left, back = self._leave(record), self.kept.pop(target)
        assert (record.branch, record.lsn) == (target, back.end_of_log)
        lines, ids = exported(self.lakebase, back.end_of_log)
        assert {row.id for row in back.acknowledged} <= ids == self._ids()
        assert left.acknowledged[-1].id not in ids
        self._serve(back, lines)

    def _position(self) -> tuple[int, Mark, Mark]:
        """Any byte between two marks of the present state, and these marks. Most are not the end of a record."""
        # Positions between a restore's target and the beginning of its log are refused, so both marks are of one log.
        pairs = [(before, after) for before, after in pairwise(self.state.marks) if before.branch == after.branch]
        before, after = self.random.choice(pairs)
        return self.random.randrange(before.lsn, after.lsn), before, after

    def _leave(self, record: RestoreRecord) -> State:
        """Files the state that was left, with all that was acknowledged while it served."""
        rows, left = self.inserters.acknowledged(), self.state
        left.acknowledged += rows[self._counted :]
        left.end_of_log, self._counted = record.end_of_log, len(rows)
        assert parse_lsn(record.end_of_log) > left.marks[-1].lsn, "the clients wrote until the fence"
        self.kept[record.from_branch] = left
        return left

    def _serve(self, state: State, lines: list[str]) -> None:
        self._primary_dsn = superuser_dsn(self.lakebase.directory, self.lakebase.status().primary)
        assert dump(self._primary_dsn) == lines
        assert self.inserters.count() == self._counted, "the old state acknowledged a commit after the restore"
        self.state, self.is_open = state, True

    def _ids(self) -> set[int]:
        with self.lakebase.connect() as connection:
            assert len(tpcb_sums(connection)) == 1
            return stored_ids(connection)

    def _change(self, branch: LocalBranch) -> None:
        """Gives a branch pages and layers of its own, and remembers its contents."""
        with branch.connect() as connection:
            connection.execute("update acknowledged set note = %s where id %% 2 = 0", [branch.name])
        for route in ("/v1/freeze", "/v1/compact"):
            assert self.lakebase.admin(page_server(branch.name, 0)).call("POST", route).status == 200
        self.branches[branch.name] = branch, dump(branch.superuser())


def test_branches_restores_and_undos_equal_exports_at_the_same_positions() -> None:
    """Under TPC-B, inserts and changes of the schema. Afterwards no object is without a name, and none is missing."""
    random = Random(SEED)
    with LocalLakebase(shards=2) as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        Pgbench.initialise(lakebase.dsn(), scale=1)
        journey = Journey(lakebase, random)
        further = [journey.branch, journey.branch_of_branch, journey.restore, journey.undo] * ROUNDS
        random.shuffle(further)

        with (
            journey.inserters,
            Pgbench(journey.target, lakebase.root / "pgbench.log", clients=2),
            Churn(journey.target, Random(SEED)) as churn,
        ):
            for action in (journey.branch, journey.restore, journey.branch_of_branch, *further, journey.undo):
                journey.work()
                print(action.__name__, flush=True)
                action()

        assert churn.changes > 20
        assert journey.rows_lost > 0
        assert_nothing_is_left_or_missing(lakebase, [branch for branch, _ in journey.branches.values()])
        # New processes have no page in memory, so they read what is left in the layers.
        lakebase.command("down")
        lakebase.up()
        for branch, lines in journey.branches.values():
            wait_for(f"{branch.name} to be ready", lambda branch=branch: answers(branch.dsn()))
            assert dump(branch.superuser()) == lines


def answers(dsn: str) -> bool:
    """Whether a connection can be made."""
    try:
        psycopg.connect(dsn, connect_timeout=2).close()
    except psycopg.OperationalError:
        return False
    return True


def mark(lakebase: LocalLakebase, number: int) -> str:
    """Commits a row; returns the position behind it."""
    with lakebase.connect() as connection:
        connection.execute("create table if not exists marks (n int)")
        connection.execute("insert into marks values (%s)", [number])
        return str(value(connection, "select pg_current_wal_flush_lsn()::text"))


def marks(database: LocalLakebase | LocalBranch) -> object:
    """The rows that `mark` wrote."""
    with database.connect() as connection:
        return value(connection, "select array_agg(n order by n) from marks")


def restore_beside_a_client(lakebase: LocalLakebase, position: str) -> RestoreRecord:
    """Asserts that the reported standstill begins before a writing client is cut off, and outlasts its refusals."""
    dsn, ended = lakebase.dsn(), threading.Event()

    def now_ms() -> int:
        return time.time_ns() // 1_000_000

    def write(old: psycopg.Connection) -> tuple[int, int]:
        """Returns when it was cut off, and the start of its last attempt that the old state served, or none did."""
        written_ms = 0
        with suppress(psycopg.OperationalError):
            while not ended.wait(0.02):
                began_ms = now_ms()
                old.execute("select lo_create(0)")
                written_ms = began_ms
        cut_ms, closed_ms = now_ms(), written_ms
        while True:
            began_ms, is_last = now_ms(), ended.is_set()
            with suppress(psycopg.OperationalError), psycopg.connect(dsn, autocommit=True) as new:
                new.execute("select lo_create(0)")
                print(f"no write for {now_ms() - written_ms} ms")
                return cut_ms, closed_ms
            assert not is_last, "the command has returned, and clients cannot write"
            closed_ms = began_ms
            ended.wait(0.02)

    with psycopg.connect(dsn, autocommit=True) as connection, ThreadPoolExecutor(1) as pool:
        client = pool.submit(write, connection)
        try:
            record = lakebase.restore(position)
        finally:
            ended.set()
    cut_ms, closed_ms = client.result()
    print(f"{record.standstill_ms} ms by the record")
    assert record.standstill_ms > 0
    assert record.switched_ms <= cut_ms
    assert 0 < closed_ms <= record.switched_ms + record.standstill_ms
    return record


def is_starting(status: ClusterStatus) -> bool:
    """Whether the successor of a restore has its log and its shards."""
    restore = status.restore
    return (
        restore is not None
        and restore.phase is RestorePhase.START
        and bool(restore.successor and restore.successor.shards)
    )


@pytest.mark.soak
def test_a_restore_that_fails_leaves_the_database_and_one_that_loses_its_operator_goes_on() -> None:
    """The successor's page server is held back, so that the faults hit the middle of the restore."""
    with LocalLakebase(shards=1, replicas=1) as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        position, identity = mark(lakebase, 1), lakebase.status().identity
        mark(lakebase, 2)
        supervisor = lakebase.directory.supervisor

        supervisor.hold(page_server(NAME, 1))
        with load(lakebase), lakebase.spawn("restore", "--to", position, "--yes") as failing:
            lakebase.wait_status("the successor to start", is_starting)
            lakebase.command("fence")
            _, errors = failing.communicate(timeout=60)
            lakebase.command("fence", "--release")
        assert failing.returncode == 1
        assert "fenced meanwhile" in errors
        assert (lakebase.status().identity, marks(lakebase)) == (identity, [1, 2])
        assert_nothing_is_left_or_missing(lakebase, [])

        supervisor.hold(page_server(NAME, 2))
        with lakebase.spawn("restore", "--to", position, "--yes") as interrupted:
            lakebase.wait_status("the successor to start", is_starting)
            lakebase.kill("operator")
            lakebase.command("kill", "primary")
            # No failover is certain: an operator that hears no majority in its first round starts the primary again.
            time_of_first_write(lakebase.dsn(), "select pg_current_xact_id()")
            supervisor.release(page_server(NAME, 2))
            said, errors = interrupted.communicate(timeout=60)
        assert interrupted.returncode == 0, said + errors
        assert marks(lakebase) == [1]
        lakebase.wait_status("a replica", lambda status: status.replicas == 1)
        with lakebase.connect(read_only=True) as connection:
            assert value(connection, "select pg_is_in_recovery()") is True


@pytest.mark.soak
def test_a_restored_lakebase_outlives_its_status_its_safekeepers_and_its_first_state() -> None:
    """Object storage says which state is main. A branch follows a replaced safekeeper at once, a kept state at its undo."""
    with LocalLakebase(shards=1) as lakebase:
        position = mark(lakebase, 1)
        mark(lakebase, 2)
        left = datetime.now(UTC).isoformat()
        branch = lakebase.branch("copy")
        status_file = lakebase.directory.root / "store" / "status.json"
        backup = status_file.read_bytes()
        restored = restore_beside_a_client(lakebase, position)
        mark(lakebase, 3)

        for status in (backup, None):
            lakebase.command("down")
            status_file.unlink()
            if status is not None:
                status_file.write_bytes(status)
            lakebase.up()
            kept = lakebase.wait_status("the kept state", lambda status: status.kept and status.kept[0].end_of_log).kept
            assert (marks(lakebase), [state.branch for state in kept]) == ([1, 3], [restored.from_branch])
            # Regression: without the status, this restore succeeded with one of the two rows of that time.
            assert "restore --undo first" in lakebase.command("restore", "--to", left, "--yes", check=False).stderr
            # Regression: an export gave the rows of the restore's target instead.
            export = lakebase.command("export", str(lakebase.root / "left"), "--at", left, check=False)
            assert "restore --undo first" in export.stderr

        lakebase.command("kill", "demo-sk-1", "--lose-disk")
        for database in (lakebase, branch):
            wait_for(
                "a new member", lambda it=database: [grant.member for grant in it.status().safekeepers] == [1, 3, 4]
            )
        lakebase.change(retention={"undoFor": "1s"})
        lakebase.up()
        lakebase.undo()
        assert marks(lakebase) == [1, 2]
        assert [grant.member for grant in lakebase.status().safekeepers] == [1, 3, 4]
        lakebase.restore(position)
        lakebase.wait_status("both states to expire", lambda status: not status.kept and not status.removing)

        assert_nothing_is_left_or_missing(lakebase, [branch])
        assert "has nothing to undo" in lakebase.command("restore", "--undo", "--yes", check=False).stderr
        lakebase.reshard(2)
        assert (marks(lakebase), marks(branch)) == ([1], [1, 2])
