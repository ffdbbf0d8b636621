"""Statistics and unlogged tables through sleeps, crashes and failovers: `docs/guides/sleep.md`."""

import os
from collections.abc import Iterator

import pytest

from lakebase_testing.local import LocalLakebase, compute_spec
from lakebase_testing.postgres import number, value
from lakebase_testing.storage_faults import plain_file_instead
from lakebase_testing.waiting import wait_for

STATEMENTS = "pg_stat_statements.stat"


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Not started yet: each test declares its computes."""
    with LocalLakebase(shards=1, up=False) as made:
        made.change(databases=[{"name": "app", "owner": "app", "extensions": [{"name": "pg_stat_statements"}]}])
        yield made


def ask(lakebase: LocalLakebase, query: str) -> int:
    """The answer to a query in a new session, which wakes the lakebase."""
    with lakebase.connect() as connection:
        return number(connection, query)


@pytest.mark.promise("Autovacuum comes for rows that died before a failover")
def test_autovacuum_comes_for_rows_that_died_before_a_failover(lakebase: LocalLakebase) -> None:
    """A promotion zeroes PostgreSQL's counters. A table for which autovacuum is off is left alone."""
    lakebase.declare(compute=compute_spec(1), postgres={"parameters": {"autovacuum_naptime": "1h"}})
    with lakebase.connect() as connection:
        for table, enabled in (("wanted", "on"), ("unwanted", "off")):
            rows = "select generate_series(1, 40000) as i"
            connection.execute(f"create table {table} with (autovacuum_enabled = {enabled}) as {rows}".encode())
            connection.execute(f"delete from {table} where i % 2 = 0".encode())
    lakebase.change(postgres={"parameters": {"autovacuum_naptime": "1s", "max_connections": "90"}})

    lakebase.up()

    counter = "select {} from pg_stat_user_tables where relname = '{}'"
    assert ask(lakebase, counter.format("n_tup_del", "wanted")) == 0
    wait_for("a vacuum", lambda: ask(lakebase, counter.format("autovacuum_count", "wanted")))
    assert ask(lakebase, counter.format("analyze_count", "unwanted")) == 0


@pytest.mark.promise("Unlogged tables survive a planned change of the primary")
def test_planned_changes_of_the_primary_keep_unlogged_rows(lakebase: LocalLakebase) -> None:
    """Regression: with a replica, the primary was fenced before it could stop, so a restart emptied the tables."""
    lakebase.declare(compute=compute_spec(1))
    first = lakebase.wait_ready().primary
    with lakebase.connect() as connection:
        connection.execute("create unlogged table carts (i int primary key)")
    lakebase.command("switchover")
    log = lakebase.directory.log(first).read_text()
    assert "unlogged tables are saved" not in log, "without rows, the switchover waits for no stop"
    lakebase.wait_ready()
    assert ask(lakebase, "insert into carts values (7) returning i") == 7

    lakebase.command("restart")

    assert lakebase.wait_ready().primary == first
    with lakebase.connect() as connection:
        assert number(connection, "select count(*) from carts") == 1
        connection.execute("drop table carts; create unlogged sequence tickets; select nextval('tickets')")
    lakebase.command("switchover")
    assert ask(lakebase, "select nextval('tickets')") == 2
    with lakebase.connect() as connection:
        connection.execute("drop sequence tickets")


@pytest.mark.promise("Statistics survive a sleep")
@pytest.mark.promise("Unlogged tables survive a sleep, or keep the lakebase awake if they are large")
def test_a_sleep_keeps_statistics_and_unlogged_rows(lakebase: LocalLakebase) -> None:
    """Regressions: a short wake never vacuumed, pg_stat_statements was emptied, and a crash brought old counters back.

    Users expect the loss of unlogged rows from a crash, and not from being idle.
    """
    lakebase.declare(compute=compute_spec(0, sleepAfter="5s"), postgres={"parameters": {"max_connections": "90"}})
    counter = "select {} from pg_stat_user_tables where relname = 'counted'"
    with lakebase.connect() as connection:
        connection.execute("create table counted as select generate_series(1, 1000) as i")
        connection.execute("delete from counted")
        connection.execute("create unlogged table scratch (i serial primary key)")
    lakebase.wait_asleep()

    assert ask(lakebase, counter.format("autovacuum_count")) > 0
    assert (
        ask(lakebase, "select coalesce(sum(calls), 0) from pg_stat_statements where query = 'delete from counted'") == 1
    )

    with lakebase.connect():
        status = lakebase.wait_ready()
        log = lakebase.directory.log(status.primary)
        dropped = f'outdated statistics file="pg_stat/{STATEMENTS}"'
        wait_for("their removal", lambda: dropped in log.read_text().rpartition("cold start")[2])
        lakebase.kill(status.primary)
    wait_for("its restart", lambda: log.read_text().rpartition(dropped)[2].count('state="running"'))
    assert ask(lakebase, counter.format("n_tup_del")) == 0

    assert ask(lakebase, "insert into scratch default values returning 1") == 1
    lakebase.wait_asleep()
    with lakebase.connect() as connection:
        assert number(connection, "select count(*) from scratch") == 1
        file = str(value(connection, "select pg_relation_filepath('scratch')"))
        # Empty pages, as PostgreSQL adds them.
        os.truncate(lakebase.directory.volume(lakebase.wait_ready().primary) / "data/pgdata" / file, 1 << 30)
    wait_for("the reason", lambda: lakebase.condition("Asleep") == "False/UnloggedTables")
    with plain_file_instead(lakebase.directory.root / "objects"):
        refused = lakebase.command("down", check=False)
    assert "down --may-empty-unlogged" in refused.stderr, refused
    wait_for("a stop", lambda: "the data is kept" in lakebase.command("down", check=False).stdout)
    lakebase.up()
    assert ask(lakebase, "select i from scratch limit 1") == 1
