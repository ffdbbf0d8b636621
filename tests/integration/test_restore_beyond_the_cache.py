"""A dump that is many times the members' disks is restored in one transaction, on a lakebase as `up` starts it.

`LAKEBASE_RESTORE_MIB=20480` gives the default budgets with a cache of 1 GiB, and a page server of 2 GiB. It needs 45 GB of disk.
`test_spilled_pages.py` has the same with a small cache.
"""

import os
import shutil
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.naming import compute, page_server
from lakebase_testing.admin import figure
from lakebase_testing.environment import environment, scratch
from lakebase_testing.faults import FailingDisk, sized_volume
from lakebase_testing.local import NAME, LocalLakebase, compute_spec, superuser_dsn
from lakebase_testing.postgres import Connection, StockServer, base_backup, value
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

MIB = int(os.environ.get("LAKEBASE_RESTORE_MIB", "2048"))
"""The size of the dump as plain text."""
CACHE_MIB = max(16, MIB // 20)
WAL_MIB, TEMPORARY_MIB, PAGE_SERVER_MIB = max(512, 2 * CACHE_MIB), max(32, CACHE_MIB // 4), max(64, 2 * CACHE_MIB)
SMALL_FILES_MIB = 512
SECONDS = PATIENCE_SECONDS + 300 + MIB // 4
TABLES = {"orders": 0.4, "invoices": 0.3, "letters": 0.3}
"""Each table's share of the dump, in rows of about 1 KiB."""
ROWS = """select i as id, array[lpad(i::text, 60, '0')] collate "C" as tags, repeat(md5(i::text), 30) as note"""
INDEXES = f"""
    create extension vector;
    create table places (id int, place vector(1500) storage plain);
    insert into places select i, array(select sin(i * j) from generate_series(1, 1500) j)
        from generate_series(1, {min(6000, 4 * MIB)}) i;
    alter table orders add primary key (id);
    create index on orders using gin (tags);
    create index on places using hnsw (place vector_l2_ops) with (m = 2, ef_construction = 4);
"""
CHECKSUM = "select (count(*), sum(hashtextextended(tags[1] || note, id))) from {}"
CHECKS = (
    *(CHECKSUM.format(table) for table in TABLES),
    "select sum(hashtextextended(places::text, 0)) from places",
    "select sum(id) from orders where tags && array(select lpad(i::text, 60, '0') from generate_series(1, 9000, 90) i)",
    "select count(*) from (select from places order by place <-> (select place from places where id = 7) limit 1) nearest",
)


def answers(connection: Connection) -> list[object]:
    """The answers to all checks, through the indexes where there are some."""
    connection.execute("set enable_seqscan = off; set jit = off")
    return [value(connection, check) for check in CHECKS]


def dump_of_stock(dump: Path) -> list[object]:
    """Writes the dump with a stock PostgreSQL; returns its answers."""
    directory = scratch("source")
    # At this level new tables are written without WAL, which saves time and room.
    server = StockServer.create(directory, base_backup(), settings={"wal_level": "minimal", "max_wal_senders": "0"})
    server.start()
    try:
        with server.connect() as connection:
            for table, share in TABLES.items():
                rows = f"{ROWS} from (select generate_series(1, {int(share * MIB * 1024)}) as i) numbers"
                connection.execute(f"create table {table} as {rows}".encode())
            connection.execute(INDEXES.encode())
            expected = answers(connection)
        pg_dump = environment().postgres_bin / "pg_dump"
        subprocess.run([pg_dump, "--format=custom", "--compress=lz4", f"--file={dump}", server.dsn()], check=True)
        return expected
    finally:
        server.stop()
        shutil.rmtree(directory)


@contextmanager
def peaks_mib(volumes: dict[str, Path]) -> Generator[Counter[str]]:
    """Measures how full the file systems get during the block."""
    peaks, ended = Counter[str](), threading.Event()

    def watch() -> None:
        while not ended.wait(0.1):
            for name, path in volumes.items():
                peaks[name] = max(peaks[name], shutil.disk_usage(path).used >> 20)

    with ThreadPoolExecutor(1) as pool:
        watching = pool.submit(watch)
        try:
            yield peaks
        finally:
            ended.set()
            print(f"peaks in MiB: {dict(peaks)}")
        watching.result()


@contextmanager
def step(name: str) -> Generator[None]:
    """Prints how long the block took."""
    began = time.monotonic()
    yield
    print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)


def follow(primary: Connection, replica: Connection) -> None:
    """Waits until the replica has replayed what is committed now."""
    end = value(primary, "select pg_current_wal_flush_lsn()")
    wait_for("the replica", lambda: value(replica, f"select pg_last_wal_replay_lsn() >= '{end}'"), SECONDS)


def restore_and_rewrite(lakebase: LocalLakebase, dump: Path, expected: list[object]) -> None:
    """One session on the replica lasts throughout. Its query holds up the replay of the whole rewrite."""
    status = lakebase.settled()
    dsn = superuser_dsn(lakebase.directory, status.primary)
    (standby,) = set(lakebase.computes()) - {status.primary}
    with (
        psycopg.connect(dsn, autocommit=True) as primary,
        psycopg.connect(superuser_dsn(lakebase.directory, standby), autocommit=True) as replica,
    ):
        with step("restore"):
            pg_restore = environment().postgres_bin / "pg_restore"
            subprocess.run([pg_restore, "--single-transaction", f"--dbname={dsn}", dump], check=True)
        assert figure(lakebase.metrics_port(status.primary), "block_spills_total") * 8192 > (MIB << 20) // 2
        with step("the replica follows"):
            follow(primary, replica)
        with replica.transaction():
            replica.execute(f"declare long cursor for {CHECKSUM.format('orders')}".encode())
            with step("rewrite"):
                primary.execute("alter table orders alter id type bigint")
            with step("the replica's query"):
                assert value(replica, "fetch long") == expected[0]
        with step("the replica catches up"):
            follow(primary, replica)


@pytest.mark.soak
@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
@pytest.mark.timeout(2 * SECONDS)
def test_a_large_dump_is_restored_in_one_transaction_on_small_volumes() -> None:
    """Then its largest table is rewritten, and the replica takes over with the answers of a stock PostgreSQL."""
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    parameters = {"max_standby_streaming_delay": "-1", "maintenance_work_mem": f"{min(64, CACHE_MIB // 2)}MB"}
    lakebase = LocalLakebase(up=False, parameters=parameters)
    budgets = {"cache": {"size": f"{CACHE_MIB}Mi"}, "walSize": f"{WAL_MIB}Mi", "temporarySize": f"{TEMPORARY_MIB}Mi"}
    lakebase.change(compute=compute_spec(1, **budgets), pageServers={"cache": {"size": f"{PAGE_SERVER_MIB}Mi"}})
    computes = [compute(NAME, 0), compute(NAME, 1)]
    sizes = dict.fromkeys(computes, CACHE_MIB + WAL_MIB + TEMPORARY_MIB + SMALL_FILES_MIB)
    sizes[page_server(NAME, 0)] = PAGE_SERVER_MIB
    volumes = {name: lakebase.directory.volume(name) for name in sizes}
    dump = lakebase.root / "dump"
    with ExitStack() as mounts, lakebase:
        with step("stock PostgreSQL"):
            expected = dump_of_stock(dump)
        # The first `up` takes only an empty directory.
        lakebase.up()
        lakebase.command("down")
        for name, path in volumes.items():
            mounts.enter_context(sized_volume(path, sizes[name]))
        lakebase.up()

        with peaks_mib(volumes) as peaks:
            restore_and_rewrite(lakebase, dump, expected)
            term = lakebase.status().term
            lakebase.command("kill", "primary")
            lakebase.wait_failover(term)
            dsn = superuser_dsn(lakebase.directory, lakebase.settled().primary)
            with step("checksums"), psycopg.connect(dsn, autocommit=True) as connection:
                assert answers(connection) == expected
            with step("pg_amcheck"):
                pg_amcheck = environment().postgres_bin / "pg_amcheck"
                subprocess.run([pg_amcheck, "--install-missing", "--heapallindexed", dsn], check=True)

        assert all(CACHE_MIB < peaks[name] < sizes[name] - SMALL_FILES_MIB // 2 for name in computes), peaks
        assert not [log for log in lakebase.directory.members.glob("*/log") if "No space left" in log.read_text()]
        # A mount point cannot be deleted with the lakebase.
        lakebase.command("down")
        mounts.close()
