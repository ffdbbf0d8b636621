"""Databases that look years old, made with `pg_resetwal`: with gigabytes of transaction status, or before the wraparound."""

import os
import struct
from dataclasses import dataclass
from pathlib import Path

from lakebase_testing.environment import give_to_postgres
from lakebase_testing.postgres import Connection, StockServer, base_backup, number, run_as_postgres

PAGE_BYTES = 8192
FILE_PAGES = 32
ENTRIES_PER_PAGE = {"pg_xact": 32768, "pg_multixact/offsets": 2048, "pg_multixact/members": 1636, "pg_commit_ts": 819}
PARAMETERS = {"track_commit_timestamp": "on", "autovacuum_freeze_max_age": "1000000000"}
"""With these, PostgreSQL keeps the files of an `OldDatabase`."""
EAGER_AUTOVACUUM = {
    "track_commit_timestamp": "on",
    "autovacuum_naptime": "1s",
    "autovacuum_freeze_max_age": "100000",
    "autovacuum_multixact_freeze_max_age": "10000",
    "vacuum_freeze_min_age": "0",
    "vacuum_multixact_freeze_min_age": "0",
}
"""The lowest ages at which autovacuum freezes all databases."""
WRAP = 1 << 32
LAST_FILES = {"pg_xact/0FFF", "pg_multixact/offsets/FFFF", "pg_multixact/members/14078", "pg_commit_ts/28027"}
"""Files with ids from just before the wraparound."""
_MEMBERS = ENTRIES_PER_PAGE["pg_multixact/members"]
_TIMES = ENTRIES_PER_PAGE["pg_commit_ts"]
_SAMPLES = 20


@dataclass(frozen=True)
class OldDatabase:
    """A stopped PGDATA whose files of members and commit timestamps are holes, except for some pages with predictable entries.

    Multixact `n` has all members of page `n`. The table `aged` has rows of one committed and one aborted transaction from the
    beginning of `pg_xact`, without hint bits.
    """

    data: Path
    member_pages: int
    timestamp_pages: int

    @staticmethod
    def make(directory: Path, member_bytes: int, timestamp_bytes: int) -> OldDatabase:
        """Makes it in `directory`, which is empty."""
        server = StockServer.create(directory, base_backup(), settings={**PARAMETERS, "autovacuum": "off"})
        old = OldDatabase(server.data, member_bytes // PAGE_BYTES, timestamp_bytes // PAGE_BYTES)
        _run(
            server,
            "create table aged (i int) with (autovacuum_enabled = off)",
            "insert into aged values (1)",
            "begin; insert into aged values (2); rollback",
        )
        next_xid, next_multi = old.timestamp_pages * _TIMES, old.member_pages
        _reset(old.data, (3, next_xid), (1, next_multi), (0, next_multi * _MEMBERS))
        offsets = (multi * _MEMBERS for multi in range(next_multi + 1))
        _write(old.data, "pg_multixact/offsets", 0, struct.pack(f"<{next_multi + 1}I", *offsets))
        for page in _samples(old.member_pages):
            _write(old.data, "pg_multixact/members", page, struct.pack("<5I", 0, *[1000 + page] * 4) * (_MEMBERS // 4))
        for page in _samples(old.timestamp_pages):
            _write(old.data, "pg_commit_ts", page, struct.pack("<qH", page * 1_000_000, 0))
        # `pg_resetwal` has switched commit timestamps off in pg_control.
        _run(server)
        return old

    def check(self, connection: Connection) -> None:
        """Asserts that a server with this data knows the old transactions, multixacts and commit timestamps."""
        assert connection.execute("select i from aged").fetchall() == [(1,)]
        for page in _samples(self.member_pages):
            members = f"select count(*) from pg_get_multixact_members('{page}') where xid = '{1000 + page}'"
            assert number(connection, members) == _MEMBERS, page
        for page in _samples(self.timestamp_pages):
            time = f"pg_xact_commit_timestamp('{page * _TIMES}') - '2000-01-01 00:00+00'"
            assert number(connection, f"select extract(epoch from {time})::int") == page


def before_the_wraparound(directory: Path, ids_left: int) -> Path:
    """Returns a stopped PGDATA in which so many transaction ids, multixacts and members are left. All its rows are frozen.

    It has `LAST_FILES`, until a VACUUM of all databases behind the wraparound.
    """
    server = StockServer.create(directory, base_backup(), settings={"track_commit_timestamp": "on"})
    _run(server, "alter database template0 allow_connections on")
    for step, next_id in enumerate([WRAP - 20_000, WRAP - ids_left]):
        server.start()
        try:
            with server.connect() as connection:
                # After the first jump, this replaces the horizons in the catalogs, which seem to lie in the future.
                run_as_postgres("vacuumdb", "--all", "--freeze", f"--maintenance-db={server.dsn()}")
                if step:
                    connection.execute("alter database template0 allow_connections off")
        finally:
            server.stop()
        ids = (WRAP - 20_000, next_id)
        _reset(server.data, ids, ids, ids)
        offsets = struct.pack("<I", next_id) * ENTRIES_PER_PAGE["pg_multixact/offsets"] * FILE_PAGES
        _write(server.data, "pg_multixact/offsets", WRAP // 2048 - FILE_PAGES, offsets[: (next_id % 65536 + 1) * 4])
    _run(server)
    return server.data


def use_ids(connection: Connection, transactions: int, multixacts: int) -> None:
    """Uses up at least so many transaction ids and multixacts. A subtransaction that locks its parent's row makes a multixact."""
    statement = f"""
        do $$ begin
          create table if not exists used_ids as select 1 as i;
          for step in 1..{transactions} loop
            if step % 50 = 1 then commit; perform from used_ids for key share; end if;
            begin
              if step <= {multixacts} then perform from used_ids for update;
              else perform pg_logical_emit_message(true, '', ''); end if;
              raise exception 'undo';
            exception when raise_exception then null;
            end;
          end loop;
        end $$"""
    connection.execute(statement.encode())


def last_files(connection: Connection) -> set[str]:
    """Those of `LAST_FILES` that a server has."""
    return {name for name in LAST_FILES if number(connection, f"select count(size) from pg_stat_file('{name}', true)")}


def status_files(pgdata: Path) -> list[Path]:
    """The files of all four directories."""
    return sorted(file for directory in ENTRIES_PER_PAGE for file in (pgdata / directory).iterdir())


def status_disk_bytes(pgdata: Path) -> int:
    """The room that those files take on the disk."""
    return sum(file.stat().st_blocks * 512 for file in status_files(pgdata))


def _samples(pages: int) -> range:
    return range(pages - 1, 1, -(pages // _SAMPLES))


def _run(server: StockServer, *statements: str) -> None:
    server.start()
    try:
        with server.connect() as connection:
            for statement in statements:
                connection.execute(statement.encode())
    finally:
        server.stop()


def _reset(data: Path, xids: tuple[int, int], multis: tuple[int, int], members: tuple[int, int]) -> None:
    """Sets the oldest and the next id of each kind, and lengthens the files by holes to cover the ids between them."""
    run_as_postgres(
        "pg_resetwal", "--pgdata", str(data), f"--oldest-transaction-id={xids[0]}", f"--next-transaction-id={xids[1]}",
        f"--commit-timestamp-ids={xids[0]},{xids[1] - 1}", f"--multixact-ids={multis[1]},{multis[0]}",
        f"--multixact-offset={members[1]}",
    )  # fmt: skip
    for (directory, per_page), (oldest, next_id) in zip(
        ENTRIES_PER_PAGE.items(), [xids, multis, members, xids], strict=True
    ):
        end = next_id // per_page + 1
        segments = range(oldest // per_page // FILE_PAGES, -(-end // FILE_PAGES))
        for file in (data / directory).iterdir():
            if int(file.name, 16) not in segments:
                file.unlink()
        for segment in segments:
            file = data / directory / f"{segment:04X}"
            file.touch(0o600)
            os.truncate(give_to_postgres(file), min(FILE_PAGES, end - segment * FILE_PAGES) * PAGE_BYTES)


def _write(data: Path, directory: str, page: int, contents: bytes) -> None:
    """Writes from the start of a page on, into files that exist."""
    while contents:
        room = (FILE_PAGES - page % FILE_PAGES) * PAGE_BYTES
        with (data / directory / f"{page // FILE_PAGES:04X}").open("r+b") as file:
            file.seek(page % FILE_PAGES * PAGE_BYTES)
            file.write(contents[:room])
        page, contents = page + room // PAGE_BYTES, contents[room:]
