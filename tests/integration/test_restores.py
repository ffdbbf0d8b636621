"""Branches, restores and undos under load, with real processes.

LAKEBASE_SEED chooses other positions and another order; LAKEBASE_ROUNDS repeats the actions of the test.
"""

import os
import shutil
import subprocess
import time
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random

import psycopg
import pytest

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.naming import page_server
from lakebase_testing.churn import Churn
from lakebase_testing.clients import Acknowledgement, Inserters, Pgbench, create_table, stored_ids, tpcb_sums
from lakebase_testing.environment import IS_SOAK, environment, give_to_postgres, scratch
from lakebase_testing.leftovers import assert_nothing_is_left_or_missing
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, superuser_dsn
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
        # The inserters use the primary's own socket: the local proxy would cut them off even if the old log were not fenced.
        self.inserters = Inserters(lambda: self._primary_dsn if self.is_open else None, threads=2)
        self.state = State()
        self.kept: dict[str, State] = {}
        self.branches: dict[str, tuple[LocalBranch, list[str]]] = {}
        self.rows_lost = 0
        self._counted = 0

    def target(self) -> str | None:
        """Where the clients that use the local proxy connect to."""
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


@pytest.mark.promise("Branches, restores and undos under load have exactly the data of their position")
@pytest.mark.promise("A branch begins at the chosen time or position, and outlives its parent")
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
        # `test_branches.py` has a branch of a branch, too.
        further[:0] = [journey.branch_of_branch] * IS_SOAK

        with (
            journey.inserters,
            Pgbench(journey.target, lakebase.root / "pgbench.log", clients=2),
            Churn(journey.target, Random(SEED)) as churn,
        ):
            for action in (journey.branch, journey.restore, *further, journey.undo):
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
