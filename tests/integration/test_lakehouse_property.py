"""Random changes, schema changes and faults under a seed: after each round, three readers find PostgreSQL's rows.

LAKEBASE_SEED=n replays one history at its full length, and LAKEBASE_WALKS=n runs more of them.
"""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace

import numpy as np
import psycopg
import pytest

from lakebase_lakehouse import postgres_tables
from lakebase_lakehouse import source as source_module
from lakebase_lakehouse.changes import Blocks, Changes, Cursor
from lakebase_lakehouse.columns import Column
from lakebase_lakehouse.lake_rows import LakeRows, Limits
from lakebase_lakehouse.mirror import ReplicaFailed
from lakebase_lakehouse.source import Snapshot, Source, Tids
from lakebase_operator.api.lakehouse import TableState
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.lake import Contents, check_readers, difference, in_postgres
from lakebase_testing.mirror_scene import Scene, Servers, scene, servers
from lakebase_testing.postgres import Connection

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A killed process closes no files.

_SEED = os.environ.get("LAKEBASE_SEED")
SEEDS = [int(_SEED)] if _SEED else range(int(os.environ.get("LAKEBASE_WALKS", 10 if IS_SOAK else 1)))
STEPS = 60 if IS_SOAK or _SEED else 20
# Small, so that a few hundred rows need several rounds, many files and merges.
_LIMITS = Limits(chunk_blocks=3, file_rows=150, pass_seconds=0)
_TABLES = ("plain", "parted", "heirs")
_VALUES = {
    "int": "(random() * 1000)::int",
    "text": "case when random() < 0.02 then (select string_agg(md5(n || id::text), '') from generate_series(1, 400) n) "
    "else repeat('é', (random() * 60)::int) end",
    "numeric(12,3)": "random() * 1e6",
    "timestamptz": "timestamptz '2020-01-01' + random() * interval '9 years'",
    "int[]": "array[id, null, 7]",
    "jsonb": "jsonb_build_object('id', id)",
    "mood": "(enum_range(null::mood))[1 + id % 2]",
}
_SCHEMA = """
create type mood as enum ('sad', 'fine');
create table plain (id int, a int, b text, c mood);
create table parted (id int, a int, b text) partition by hash (id);
create table part_0 partition of parted for values with (modulus 2, remainder 0);
create table part_1 partition of parted for values with (modulus 2, remainder 1);
create table heirs (id int, a int, b text);
create schema elsewhere;
create table elsewhere.heir () inherits (heirs);
"""


class History:
    """One seed's changes and faults."""

    def __init__(self, world: Scene, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.world, self.random, self.patch = world, random.Random(seed), patch
        world.keep_ms = 1
        world.select(tables=("public.*",))
        self.sessions = [world.connect() for _ in range(2)]
        for session in (world.connection, *self.sessions):
            session.execute("set lock_timeout = '20ms'")
            session.execute("select setseed(%s)", [self.random.random()])
        world.run(_SCHEMA)
        self.prepared = False
        self.names = (f"n{number}" for number in range(1_000_000))
        self.shown: dict[str, Contents | None] = dict.fromkeys(_TABLES)
        self.compared, self.read = 0, set[str]()

    def step(self) -> None:
        """Changes something, perhaps breaks something, and judges the rounds that follow."""
        for _ in range(self.random.randint(1, 4)):
            self.random.choices([self._write, self._write_and_stay_open, self._end_one, self._alter], [6, 3, 2, 2])[0]()
        faults = [lambda: None, self._kill, self._lose_store, self._commit_behind_snapshot, self._replace_standby]
        fault = self.random.choices(faults, [12, 2, 3, 4, 1])[0]
        fault()
        for _ in range(self.random.choice([1, 2, 500, 500, 500])):
            if not self._round():
                break
        if self.world.store.writes_left is not None:
            self.world.store.writes_left = None
            self.world.mirror.retry_now()
            if self.random.random() < 0.5:
                self._kill()

    def finish(self) -> None:
        """With all transactions ended, every table must become current."""
        self._end_all()
        for table in _TABLES:
            self.world.check(table)
        assert [it.problem for it in self.world.mirror.verify()] == [""] * len(_TABLES)

    def _round(self) -> bool:
        """A table is as PostgreSQL had it at the round's snapshot. Only one that is not current may be as it was before."""
        world = self.world
        world.await_standby()
        with world.servers.standby.connect(world.database) as standby:
            expected = {table: in_postgres(standby, table) for table in _TABLES}
        try:
            has_more = world.mirror.run_round()
        except ReplicaFailed:
            return True
        for table, wanted in expected.items():
            found, report = world.lake(table), world.report(table)
            assert report.state is not TableState.STOPPED or "cut off the store" in report.problem, report
            if found != self.shown[table] or (report.state is TableState.CURRENT and not has_more):
                assert found is not None
                assert not difference(found, wanted), f"{table} differs"
                self.compared += 1
                if (metadata := world.metadata(table)) and metadata not in self.read:
                    self.read.add(metadata)
                    check_readers(metadata, wanted)
            self.shown[table] = found
        return has_more

    # --- Changes -------------------------------------------------------------------------------------------------------

    def _columns(self, table: str) -> list[tuple[str, str]]:
        query = """
            select attname::text, replace(replace(format_type(atttypid, atttypmod), 'integer', 'int'),
                                          'timestamp with time zone', 'timestamptz')
            from pg_attribute where attrelid = %s::regclass and attnum > 1 and not attisdropped order by attnum
        """
        return self.world.connection.execute(query, [table]).fetchall()

    def _statement(self) -> str:
        table, first = self.random.choice(_TABLES), self.random.randrange(1000)
        columns = self._columns(table)
        some = self.random.choice(
            [f"id between {first} and {first + 40}", f"id % 17 = {first % 17}", f"id % 3 = {first % 3}"]
        )
        values = "".join(f", {_VALUES[kind]}" for _, kind in columns)
        into = self.random.choice([table, "elsewhere.heir"]) if table == "heirs" else table
        insert = f"insert into {into} select id{values} from generate_series({first}, {first + self.random.randrange(200)}) id"
        updates = [f"update {table} set {name} = {_VALUES[kind]} where {some}" for name, kind in columns[:2]]
        moves = f"update {table} set id = id + 1 where {some}"
        return self.random.choice([insert, insert, *updates, moves, f"delete from {table} where {some}"])

    def _try(self, session: Connection, sql: str) -> None:
        """A statement that would wait for an open transaction is left out."""
        with suppress(psycopg.errors.LockNotAvailable):
            session.execute(sql.encode())

    def _write(self) -> None:
        self._try(self.world.connection, self._statement())
        if self.random.random() < 0.3:
            # New rows then take the places of old ones.
            self._try(self.world.connection, f"vacuum (truncate false) {self.random.choice(_TABLES)}")
            self._try(self.world.connection, self._statement())

    def _write_and_stay_open(self) -> None:
        session = self.random.choice(self.sessions)
        session.execute("savepoint s" if _is_open(session) else "begin; savepoint s")
        self._try(session, self._statement())
        if session.info.transaction_status is psycopg.pq.TransactionStatus.INERROR or self.random.random() < 0.2:
            session.execute("rollback to s")

    def _end_one(self) -> None:
        session, ending = self.random.choice(self.sessions), self.random.choice(["commit", "commit", "rollback"])
        if self.prepared:
            self.world.run(f"{ending} prepared '{self.world.database}'")
            self.prepared = False
        elif _is_open(session):
            self.prepared = self.random.random() < 0.3
            session.execute((f"prepare transaction '{self.world.database}'" if self.prepared else ending).encode())

    def _end_all(self) -> None:
        while self.prepared or any(map(_is_open, self.sessions)):
            self._end_one()

    def _alter(self) -> None:
        self._end_all()
        table, name, kind = self.random.choice(_TABLES), next(self.names), self.random.choice(list(_VALUES))
        columns = self._columns(table)
        statements = [
            f"alter table {table} add {name} {kind}",
            f"alter table {table} add {name} int default 5",
            f"truncate {self.random.choice([table, 'part_0'])}",
            f"vacuum full {self.random.choice([table, 'part_0'])}",
            f"vacuum {table}",
            "alter table parted detach partition part_1; delete from part_1 where id % 5 = 0; "
            "alter table parted attach partition part_1 for values with (modulus 2, remainder 1)",
            "alter table elsewhere.heir no inherit heirs; delete from elsewhere.heir where id % 5 = 0; "
            "create table elsewhere.next () inherits (heirs); insert into elsewhere.next table elsewhere.heir; "
            "drop table elsewhere.heir; alter table elsewhere.next rename to heir",
            f"do $$ begin execute format('alter type mood rename value %L to %L', enum_first(null::mood), '{name}'); end $$",
            "create table other (like plain); insert into other select * from plain where id % 2 = 0; drop table plain; "
            "alter table other rename to plain",
        ]
        if len(columns) > 2:
            old = self.random.choice(columns)[0]
            statements += [
                f"alter table {table} drop {old}",
                f"alter table {table} drop {old}, add {old} {kind}",
                f"alter table {table} rename {old} to {name}",
                f"alter table {table} alter {old} drop default, alter {old} type text using 'was ' || {old}::text",
            ]
        self.world.run(self.random.choice(statements))

    # --- Faults --------------------------------------------------------------------------------------------------------

    def _kill(self) -> None:
        self.world.restart()

    def _lose_store(self) -> None:
        self.world.store.writes_left, self.world.store.takes_effect = (
            self.random.randrange(12),
            self.random.random() < 0.5,
        )

    def _replace_standby(self) -> None:
        self.world.servers.replace_standby()

    def _commit_behind_snapshot(self) -> None:
        """Has a transaction end between the snapshot in which rows are read and the listing of the WAL."""
        self._write_and_stay_open()
        self._write()
        lock, take, world = Source.try_lock, Source.snapshot, self.world

        def commit_after(source: Source) -> Snapshot:
            snapshot = take(source)
            once.setattr(Source, "snapshot", take)
            for session in filter(_is_open, self.sessions):
                session.execute("commit")
            world.await_standby()
            return snapshot

        def arm(source: Source, table: postgres_tables.SourceTable) -> bool:
            once.setattr(Source, "snapshot", commit_after)
            return lock(source, table)

        with self.patch.context() as once:
            once.setattr(Source, "try_lock", arm)
            self._round()


def _is_open(session: Connection) -> bool:
    return session.info.transaction_status is not psycopg.pq.TransactionStatus.IDLE


@pytest.fixture(scope="module")
def pair() -> Iterator[Servers]:
    """The servers of all histories."""
    with servers() as found:
        yield found


def _run(pair: Servers, seed: int, patch: pytest.MonkeyPatch) -> History:
    with scene(pair, _LIMITS) as world:
        history = History(world, seed, patch)
        try:
            for _ in range(STEPS):
                history.step()
            history.finish()
        finally:
            if history.prepared:
                world.run(f"rollback prepared '{world.database}'")
        return history


@pytest.mark.promise("The lake has each table as PostgreSQL had it at one moment, whatever changes or fails")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
def test_duckdb_reads_the_rows_of_postgres_after_each_round(
    pair: Servers, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So do pyiceberg and ClickHouse. Tables without keys, with TOAST, partitions and children; unfinished transactions."""
    history = _run(pair, seed, monkeypatch)

    assert min(history.compared, len(history.read)) > STEPS / 2


def _reports_blocks_only_once(states: Callable[[int], bool]) -> Callable[[pytest.MonkeyPatch], None]:
    note = Changes._note  # pyright: ignore[reportPrivateUsage]  # The bug is planted there.

    def planted(self: Changes, xid: int, first: int, blocks: Blocks, found: Blocks) -> None:
        note(self, 0 if states(xid) else xid, first, blocks, found)

    return lambda patch: patch.setattr(Changes, "_note", planted)


def _changes_columns(**changes: object) -> Callable[[pytest.MonkeyPatch], None]:
    mapped: Callable[..., Column] = postgres_tables.column
    return lambda patch: patch.setattr(postgres_tables, "column", lambda *a, **k: replace(mapped(*a, **k), **changes))  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  # It passes on any arguments.


def _ignores_xmin(patch: pytest.MonkeyPatch) -> None:
    frombuffer = source_module._versions  # pyright: ignore[reportPrivateUsage]  # The bug is planted there.

    def planted(packed: bytes, count: int = -1) -> tuple[Tids, Tids]:
        tids, _ = frombuffer(packed, count)
        return tids, np.zeros_like(tids)

    patch.setattr(source_module, "_versions", planted)


def _ignores_gaps(patch: pytest.MonkeyPatch) -> None:
    catch_up = Changes.catch_up

    def planted(self: Changes, since: Cursor) -> Blocks:
        return catch_up(self, since) or {}

    patch.setattr(Changes, "catch_up", planted)


def _keeps_dropped_heaps(patch: pytest.MonkeyPatch) -> None:
    def planted(_self: LakeRows, _heap: int) -> None:
        """Deletes nothing."""

    patch.setattr(LakeRows, "drop_heap", planted)


_BUGS = {
    "open transactions are forgotten": _reports_blocks_only_once(lambda xid: xid > 1),
    "a commit just behind the snapshot is missed": _reports_blocks_only_once(lambda xid: xid == 1),
    "a reused place passes for its old row": _ignores_xmin,
    "a gap in the WAL passes for no change": _ignores_gaps,
    "a new column's default is missed": _changes_columns(fills_old_rows=False),
    "a renamed label is missed": _changes_columns(facts=frozenset[int]()),
    "a truncated partition keeps its rows": _keeps_dropped_heaps,
}


@pytest.mark.promise("The lake has each table as PostgreSQL had it at one moment, whatever changes or fails")
@pytest.mark.soak
@pytest.mark.parametrize("bug", _BUGS)
def test_planted_bug_is_found(pair: Servers, bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The histories reach each rule that the mirror depends on."""
    _BUGS[bug](monkeypatch)
    with pytest.raises(AssertionError, match="rows too many"):
        [_run(pair, seed, monkeypatch) for seed in range(12)]
