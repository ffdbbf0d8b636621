"""A dump that is many times the compute's cache is restored in one transaction, on a lakebase as `up` starts it."""

import os
import shutil
import subprocess
from collections.abc import Generator
from contextlib import contextmanager

import psycopg
import pytest

from lakebase_testing.admin import figure
from lakebase_testing.environment import environment, scratch
from lakebase_testing.local import LocalLakebase, compute_spec, superuser_dsn
from lakebase_testing.postgres import Connection, StockServer, base_backup, value
from lakebase_testing.waiting import wait_for

MIB = int(os.environ.get("LAKEBASE_RESTORE_MIB", "320"))
"""The size of the largest table. The cache has a tenth."""
SOURCE = f"""
    create extension vector;
    create table orders as select i as id, array[md5(i::text), md5((-i)::text), md5((i / 7)::text)] as tags,
        repeat(md5(i::text), 26) as note from generate_series(1, {MIB * 1024}) i;
    create table places (id int, place vector(1500) storage plain);
    insert into places select i, array(select sin(i * j) from generate_series(1, 1500) j) from generate_series(1, 6000) i;
    alter table orders add primary key (id);
    create index on orders using gin (tags);
    create index on places using hnsw (place vector_l2_ops) with (m = 2, ef_construction = 4);
"""
REWRITE = "alter table orders alter id type bigint"
CHECKS = (
    "select sum(hashtextextended(orders::text, 0)) from orders",
    "select sum(hashtextextended(places::text, 0)) from places",
    "select sum(id) from orders where tags && array(select md5(i::text) from generate_series(1, 9000, 90) i)",
    "select count(*) from (select from places order by place <-> (select place from places where id = 7) limit 1) nearest",
)


@contextmanager
def source() -> Generator[StockServer]:
    """A stock PostgreSQL with the tables."""
    directory = scratch("source")
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute(SOURCE.encode())
        yield server
    finally:
        server.stop()
        shutil.rmtree(directory)


def answers(connection: Connection) -> list[object]:
    """The answers to all checks, through the indexes where there are some."""
    connection.execute("set enable_seqscan = off; set jit = off")
    return [value(connection, check) for check in CHECKS]


@pytest.mark.promise("A statement or transaction may write any amount, and the compute's cache keeps to its size")
@pytest.mark.soak
@pytest.mark.timeout(600 + 3 * MIB)
def test_a_large_dump_is_restored_in_one_transaction_beside_a_split() -> None:
    """The shard splits while the transaction has spilled pages. Then the largest table is rewritten, and a replica takes over."""
    programs = environment().postgres_bin
    with source() as stock, LocalLakebase(replicas=1, up=False) as lakebase:
        lakebase.change(compute=compute_spec(1, cache={"size": f"{MIB // 10}Mi"}))
        lakebase.up()
        before = lakebase.status()
        dsn, dump = superuser_dsn(lakebase.directory, before.primary), lakebase.root / "dump"
        subprocess.run(
            [programs / "pg_dump", "--format=custom", "--compress=lz4", f"--file={dump}", stock.dsn()], check=True
        )

        with subprocess.Popen([programs / "pg_restore", "--single-transaction", f"--dbname={dsn}", dump]) as restore:
            metrics = lakebase.metrics_port(before.primary)
            wait_for("spilled pages", lambda: figure(metrics, "scratch_bytes") > 32 << 20)
            lakebase.reshard(2)
        assert restore.returncode == 0
        with psycopg.connect(dsn, autocommit=True) as connection, stock.connect() as theirs:
            for each in (connection, theirs):
                each.execute(REWRITE)
            expected = answers(theirs)
            assert answers(connection) == expected
        print(f"{figure(metrics, 'block_spills_total') / 128:.0f} MiB were spilled")
        lakebase.command("kill", "primary")
        lakebase.wait_failover(before.term)

        dsn = superuser_dsn(lakebase.directory, lakebase.settled().primary)
        with psycopg.connect(dsn, autocommit=True) as connection:
            assert answers(connection) == expected
        subprocess.run([programs / "pg_amcheck", "--install-missing", "--heapallindexed", dsn], check=True)
