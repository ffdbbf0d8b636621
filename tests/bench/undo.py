"""undo: how long `psql --at` and `revert --apply` take in one lakebase with tables of 0.5 and 5 GB, while a client commits.

LAKEBASE_BENCH_UNDO_ROWS and LAKEBASE_BENCH_UNDO_MANY set the rows of the large table and of the large mistake, and
LAKEBASE_BENCH_UNDO_ROUNDS the rounds. The goals hold for the defaults.
"""

import os
import re
import statistics
import subprocess
import time
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bench.report import Row, compare, fact
from bench.variables import setting
from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import Inserters, create_table, longest_gap
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number, value
from lakebase_testing.undoing import commit

ROUNDS = setting("UNDO_ROUNDS", 3)
ROW_BYTES = 205
LARGE_ROWS = setting("UNDO_ROWS", 25_000_000)
SMALL_ROWS = LARGE_ROWS // 10
FEW_ROWS = 1000
MANY_ROWS = setting("UNDO_MANY", 1_000_000)
CUSTOMERS = 1000
_COPY_ROWS = 100_000
_SAMPLE_SECONDS = 0.2


@dataclass(frozen=True)
class Revert:
    """What one `revert --apply` has cost."""

    seconds: float
    memory_mib: float
    """The peak of the command with its psql processes."""
    commit_wait_seconds: float
    """The longest time in which a client got no commit."""
    mistake_seconds: float
    """What the wrong UPDATE took."""


def measure() -> Generator[Row]:
    """The few rows are each in a block of their own, and the many are neighbours."""
    with LocalLakebase() as lakebase:
        load(lakebase, "small", SMALL_ROWS)
        load(lakebase, "large", LARGE_ROWS)
        small: list[Revert] = []
        large: list[Revert] = []
        for _ in range(ROUNDS):
            small.append(revert(lakebase, "small", FEW_ROWS, SMALL_ROWS // FEW_ROWS))
            large.append(revert(lakebase, "large", FEW_ROWS, LARGE_ROWS // FEW_ROWS))
        reads = [first_row_seconds(lakebase, "large") for _ in range(ROUNDS)]
        yield from rows(small, large, reads, revert(lakebase, "large", MANY_ROWS, 1))
        yield fact(
            "undo-previewed", f"`--apply` of {FEW_ROWS:,} rows after a preview", "s", after_preview_seconds(lakebase)
        )
        what = f"one customer of {CUSTOMERS:,} in {_size(LARGE_ROWS)} back to a time"
        yield fact("undo-customer", what, "s", customer_seconds(lakebase), 30.0)


def rows(small: list[Revert], large: list[Revert], reads: list[float], many: Revert) -> list[Row]:
    """The figures beside their goals."""
    pairs = [(ours.seconds, reference.seconds) for ours, reference in zip(large, small, strict=True)]
    few = f"reverting {FEW_ROWS:,} scattered rows of {_size(LARGE_ROWS)}"
    wait_seconds = max(it.commit_wait_seconds for it in (*small, *large, many))
    return [
        fact(
            "undo-psql", f"`psql --at` of {_size(LARGE_ROWS)}, until the first row", "s", statistics.median(reads), 3.0
        ),
        fact("undo-few", few, "s", statistics.median(it.seconds for it in large), 10.0),
        compare("undo-few-ratio", f"{few} ÷ of {_size(SMALL_ROWS)}", "s", pairs, 1.3, "lower"),
        fact("undo-many", f"reverting {MANY_ROWS:,} rows", "s", many.seconds),
        fact("undo-mistake", "the wrong UPDATE of these rows", "s", many.mistake_seconds),
        compare(
            "undo-many-ratio",
            "that revert ÷ the wrong UPDATE",
            "s",
            [(many.seconds, many.mistake_seconds)],
            1.5,
            "lower",
        ),
        fact("undo-memory", "the memory of that revert", "MiB", many.memory_mib, 300.0),
        fact("undo-commits", "a client's longest wait for a commit during these reverts", "s", wait_seconds),
    ]


def load(lakebase: LocalLakebase, table: str, count: int) -> None:
    """Creates a table as a vacuum would leave it. No block has two rows of one customer."""
    with lakebase.connect() as connection:
        with connection.transaction():
            columns = "id bigint, balance int default 0, customer int, note char(156) default 'note'"
            connection.execute(f"create table {table} ({columns})".encode())
            with connection.cursor().copy(f"copy {table} (id, customer) from stdin (freeze)".encode()) as copy:
                for first in range(0, count, _COPY_ROWS):
                    keys = range(first, min(first + _COPY_ROWS, count))
                    copy.write("".join(f"{key}\t{key % CUSTOMERS}\n" for key in keys))
        connection.execute(f"alter table {table} add primary key (id)".encode())
        connection.execute(f"vacuum analyze {table}".encode())
        size = number(connection, f"select pg_table_size('{table}')")
    lakebase.wait_page_server(0, after_generation=0, timeout_seconds=600)
    # Commits would wait for the disk while the kernel writes the layers.
    os.sync()
    print(f"  {table}: {size / 1e9:.2f} GB", flush=True)


def revert(lakebase: LocalLakebase, table: str, count: int, distance: int) -> Revert:
    """Spoils so many rows, changes another one afterwards, and times the command that takes the first back."""
    spoiled = f"id = any (array(select generate_series(0, {(count - 1) * distance}, {distance})))"
    with lakebase.connect() as connection, _writer(lakebase) as writer:
        spoiled_at = time.monotonic()
        with connection.transaction():
            assert connection.execute(f"update {table} set balance = -1 where {spoiled}".encode()).rowcount == count
            xid = str(value(connection, "select pg_current_xact_id()::text"))
        mistake_seconds = time.monotonic() - spoiled_at
        connection.execute(f"insert into {table} values (-{xid}, 1)".encode())
        writer.wait_more(1)
        lakebase.wait_page_server(0, after_generation=0, timeout_seconds=600)

        began_at, memory_mib = time.monotonic(), 0.0
        with lakebase.spawn("revert", xid, "--apply") as command:
            while command.returncode is None:
                memory_mib = max(memory_mib, _memory_mib(command.pid))
                with suppress(subprocess.TimeoutExpired):
                    command.wait(_SAMPLE_SECONDS)
            ended_at = time.monotonic()
            told, errors = command.communicate()

        assert f"public.{table}: {count:,} rows went back\n" in told, f"{told}{errors}"
        as_before = f"select count(*) from {table} where {spoiled} and balance = 0 and note = 'note'"
        assert number(connection, as_before) == count
        assert number(connection, f"select balance from {table} where id = -{xid}") == 1
        wait_seconds = longest_gap(writer.acknowledged(), began_at, ended_at)
        result = Revert(ended_at - began_at, memory_mib, wait_seconds, mistake_seconds)
    _await_removal(lakebase)
    print(f"  {count:,} rows of {table}: {result}", flush=True)
    return result


def after_preview_seconds(lakebase: LocalLakebase) -> float:
    """Times the `--apply` that follows a preview."""
    spoiled = f"id = any (array(select generate_series(1, {LARGE_ROWS - 1}, {LARGE_ROWS // FEW_ROWS})))"
    with lakebase.connect() as connection, _writer(lakebase):
        xid = commit(connection, f"update large set balance = -1 where {spoiled}")
        lakebase.wait_page_server(0, after_generation=0, timeout_seconds=600)
        _seconds(lakebase, "revert", xid)
        lakebase.wait_status("the past's branches to be removed", lambda it: len(it.branches) == 1 and not it.removing)
        seconds = _seconds(lakebase, "revert", xid, "--apply")
        assert number(connection, f"select count(*) from large where {spoiled} and balance <> 0") == 0
    _await_removal(lakebase)
    return seconds


def customer_seconds(lakebase: LocalLakebase) -> float:
    """Spoils all rows of one customer, and times their return. Its index comes last, since it would slow the other mistakes."""
    with lakebase.connect() as connection:
        connection.execute("create index on large (customer); analyze large")
        with _writer(lakebase):
            moment = str(value(connection, "select clock_timestamp()::text"))
            commit(
                connection,
                "update large set balance = -1 where customer = 7",
                "update large set balance = 1 where id = 8",
            )
            lakebase.wait_page_server(0, after_generation=0, timeout_seconds=600)
            seconds = _seconds(
                lakebase, "revert", "--to", moment, "--where", "customer = 7", "--except=small", "--apply"
            )
        assert (
            number(connection, "select count(*) from large where customer = 7 and balance = 0")
            == LARGE_ROWS // CUSTOMERS
        )
        assert number(connection, "select balance from large where id = 8") == 1
    _await_removal(lakebase)
    return seconds


def first_row_seconds(lakebase: LocalLakebase, table: str) -> float:
    """Times `psql --at` up to a row that was deleted since."""
    with lakebase.connect() as connection, _writer(lakebase) as writer:
        key = number(connection, f"select max(id) from {table}")
        moment = str(value(connection, "select clock_timestamp()::text"))
        connection.execute(f"delete from {table} where id = {key}".encode())
        writer.wait_more(1)
        began_at = time.monotonic()
        with lakebase.spawn("psql", "--at", moment, "-Atc", f"select id from {table} where id = {key}") as command:
            assert command.stdout is not None
            row, seconds = command.stdout.readline(), time.monotonic() - began_at
            _, errors = command.communicate()
        assert row == f"{key}\n", errors
    _await_removal(lakebase)
    print(f"  psql --at: {seconds:.2f} s", flush=True)
    return seconds


def _seconds(lakebase: LocalLakebase, *arguments: str) -> float:
    began_at = time.monotonic()
    with lakebase.spawn(*arguments) as command:
        told, errors = command.communicate()
    assert command.returncode == 0, f"{told}{errors}"
    seconds = time.monotonic() - began_at
    print(f"  {' '.join(arguments)}: {seconds:.2f} s", flush=True)
    return seconds


def _size(row_count: int) -> str:
    return f"{float(f'{row_count * ROW_BYTES / 1e9:.1g}'):g} GB"


def _writer(lakebase: LocalLakebase) -> Inserters:
    with lakebase.connect() as connection:
        connection.execute("drop table if exists acknowledged")
        create_table(connection)
    return Inserters(lakebase.dsn, threads=1)


def _await_removal(lakebase: LocalLakebase) -> None:
    lakebase.wait_status("the branches to be removed", lambda status: not status.branches and not status.removing)


def _memory_mib(pid: int) -> float:
    """The resident memory of a process and its descendants. Pages that they share count for each."""
    kib = 0
    for each in (pid, *(process.pid for process in procfs.descendants(pid))):
        with suppress(FileNotFoundError, ProcessLookupError):
            found = re.search(r"^VmRSS:\s+(\d+)", Path(f"/proc/{each}/status").read_text(), re.MULTILINE)
            kib += int(found[1]) if found else 0
    return kib / 1024
