"""A compute on an empty disk finds all state that the WAL describes, not only the pages of tables."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from typing import Literal

import psycopg
import pytest

from lakebase_testing.cluster import Writer
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import amcheck, format_lsn, number, value
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import wait_for

SETTINGS = PageServiceSettings(shards=3, stripe_blocks=16)


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """With short stripes, small tables are spread over all shards."""
    with closing(SharedCluster(SETTINGS, {"max_prepared_transactions": "10"})) as cluster:
        yield cluster


def test_blocks_that_were_never_written_are_empty(shared: SharedCluster) -> None:
    """A relation may grow by many blocks of which only the last is written, so page servers have nothing for the stripes between.
    A read of the whole relation after a cold start got an I/O error, and no export was possible.
    """
    with shared.turn() as cluster:
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create extension pg_prewarm")
            connection.execute("create table t (i int)")
            connection.execute("create index t_i on t using hash (i)")
            connection.execute("insert into t select generate_series(1, 30000)")
            blocks = number(connection, "select pg_relation_size('t_i') / 8192")
        cluster.export(cluster.directory / "exported", "--at", format_lsn(cluster.wait_caught_up()))

        writer = shared.cold_start()

        with writer.connect() as connection:
            assert number(connection, "select pg_prewarm('t_i')") == blocks
            connection.execute("insert into t select generate_series(1, 60000)")
            connection.execute("set enable_seqscan = off")
            assert number(connection, "select count(*) from t where i = 7") == 2


@pytest.mark.promise("A prepared transaction keeps its locks and its changes over a cold start")
def test_a_prepared_transaction_can_be_committed(shared: SharedCluster) -> None:
    """After the cold start, one prepared transaction still holds its locks, and its rows appear when it commits. Another one is
    rolled back.
    """
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table t (i int primary key)")
            for name, i in (("one", 1), ("two", 2)):
                connection.execute("begin")
                connection.execute("insert into t values (%s)", (i,))
                connection.execute(f"prepare transaction '{name}'".encode())
            connection.execute("insert into t values (3)")

        writer = shared.cold_start()

        with writer.connect() as connection:
            assert value(connection, "select string_agg(gid, ' ' order by gid) from pg_prepared_xacts") == "one two"
            connection.execute("set lock_timeout = '200ms'")
            with pytest.raises(psycopg.errors.LockNotAvailable):
                connection.execute("insert into t values (1)")
            connection.execute("commit prepared 'one'")
            connection.execute("rollback prepared 'two'")
        writer = shared.cold_start()
        with writer.connect() as connection:
            assert value(connection, "select array_agg(i order by i) from t") == [1, 3]
            assert value(connection, "select count(*) from pg_prepared_xacts") == 0


@pytest.mark.promise("A sequence never returns a value twice")
def test_sequences_never_go_back(shared: SharedCluster) -> None:
    """A sequence may skip the 32 values that PostgreSQL logs ahead, but must not return a value twice."""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create sequence s")
            last = [number(connection, "select nextval('s')") for _ in range(5)][-1]
        for _ in range(2):
            writer = shared.cold_start()
            with writer.connect() as connection:
                following = number(connection, "select nextval('s')")
                assert last < following <= last + 33
                last = following


@pytest.mark.promise("A sequence never returns a value twice")
@pytest.mark.parametrize("end", ["kill", "clean_stop"])
def test_copied_and_rewritten_sequences_repeat_no_value(shared: SharedCluster, end: str) -> None:
    """PostgreSQL keeps `log_cnt` when it copies or rewrites a sequence, and so returns values that no record covers."""
    names = ("copied", "started", "logged")
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create database seeded")
            with writer.connect("seeded") as seeded:
                seeded.execute("create sequence copied; select nextval('copied')")
            connection.execute(f"create database {end} template seeded".encode())
        with writer.connect(end) as copy:
            copy.execute("create sequence started; create unlogged sequence logged; create sequence unused")
            copy.execute("select nextval('started'), nextval('logged')")
            copy.execute("alter sequence started start 1; alter sequence logged set logged")
            for name in names:
                copy.execute(f"create table {name}_ids as select nextval('{name}') from generate_series(1, 5)".encode())
            copy.execute("begin; alter sequence started restart; select nextval('started'); rollback")
        if end == "clean_stop":
            writer.stop_cleanly()

        writer = shared.cold_start()

        with writer.connect(end) as copy:
            for name in names:
                assert 6 < number(copy, f"select nextval('{name}')") <= (7 if end == "clean_stop" else 6 + 33), name
            assert number(copy, "select nextval('unused')") == 1
        with writer.connect() as connection:
            connection.execute("drop database seeded")
            connection.execute(f"drop database {end}".encode())


@pytest.mark.promise("A copied database has all pages of its template, also after a cold start")
def test_copy_keeps_pages_that_have_data_in_their_free_space(shared: SharedCluster) -> None:
    """Regression: PostgreSQL logs a copied page without the bytes between `pd_lower` and `pd_upper`. The copy lost its visibility
    maps and BRIN's range maps, and an index of an extension found no rows.
    """
    contents = """select array[md5(substr(get_raw_page('t', 'vm', 0), 25)), md5(substr(get_raw_page('t_i', 1), 25)),
        md5(substr(get_raw_page('pg_proc', 'vm', 0), 25)), (select count(*)::text from pg_visibility('t') where all_visible)]"""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create database original")
            with writer.connect("original") as original:
                original.execute("create extension pageinspect; create extension pg_visibility")
                original.execute("create table t as select generate_series(1, 10000) i")
                original.execute("create index t_i on t using brin (i) with (pages_per_range = 1)")
                original.execute("create unlogged table u as table t; create index on u using brin (i)")
                original.execute("vacuum freeze analyze")
                expected = value(original, contents)
            connection.execute("create database copied template original")

        writer = shared.cold_start()

        with writer.connect("copied") as copied:
            assert value(copied, contents) == expected
            assert number(copied, "select count(*) from pg_visibility('t') where all_visible") > 0
        with writer.connect() as connection:
            connection.execute("drop database original")
            connection.execute("drop database copied")


# How a sequence is declared and used, and the value that PostgreSQL returns next after a clean restart.
_SEQUENCES = {
    "unused": ("", "1", 1),
    "used": ("", "nextval('used')", 2),
    "falling": ("increment -5", "nextval('falling'), nextval('falling')", -11),
    "cached": ("cache 10", "nextval('cached')", 11),
    "cycling": ("maxvalue 7 cycle", "nextval('cycling') from generate_series(1, 9)", 3),
    "uncalled": ("", "nextval('uncalled'), setval('uncalled', 5, false)", 5),
}


def draw_until_stopped(writer: Writer, drawn: list[int]) -> None:
    """Inserts rows with ids of the sequence `busy` until the server ends the session."""
    with writer.connect() as connection, suppress(psycopg.OperationalError):
        while True:
            drawn.append(number(connection, "insert into ids values (nextval('busy')) returning id"))


@pytest.mark.promise("A clean stop or a sleep skips no values of sequences")
@pytest.mark.parametrize("evict", ["as_needed", "always"])
def test_sequences_continue_after_a_clean_stop(shared: SharedCluster, evict: Literal["as_needed", "always"]) -> None:
    """The last value may be in a buffer, in the file or in a scratch object, and a session may draw values up to the end.

    Regression: each stop skipped the 32 values that PostgreSQL logs ahead.
    """
    drawn: list[int] = []
    with shared.turn(replace(SETTINGS, evict=evict)):
        writer = shared.primary()
        with writer.connect() as connection:
            for name, (options, use, _) in _SEQUENCES.items():
                connection.execute(f"create sequence {name} {options}; select {use}".encode())
            connection.execute("create sequence busy; create table ids (id bigint primary key)")
            connection.execute("create sequence dropped; create sequence prepared; select nextval('dropped')")
            connection.execute("create sequence newer; select nextval('newer')")
            connection.execute("checkpoint")
            connection.execute("drop sequence dropped")
            connection.execute("begin; select nextval('prepared'); prepare transaction 'open'")
            connection.execute("select nextval('newer')")
        with ThreadPoolExecutor() as threads:
            session = threads.submit(draw_until_stopped, writer, drawn)
            wait_for("inserted rows", lambda: len(drawn) > 40 or session.done())
            writer.stop_cleanly()
            session.result()

        with shared.cold_start().connect() as connection:
            connection.execute("commit prepared 'open'")
            expected = {name: it[2] for name, it in _SEQUENCES.items()} | {"prepared": 2, "newer": 3}
            assert {name: number(connection, f"select nextval('{name}')") for name in expected} == expected
            # The statement that the stop has interrupted may have drawn a value.
            assert number(connection, "insert into ids values (nextval('busy')) returning id") - drawn[-1] in (1, 2)


@pytest.mark.promise("A copied database has the rows of its template after a cold start, and no others")
def test_a_copied_database_survives_with_either_strategy(shared: SharedCluster) -> None:
    """With `file_copy`, the WAL has the copy as one record, and page servers copy the pages themselves. A later database with the
    oid of a dropped one has files of the same names, and must show nothing of the dropped one.
    """
    oids = {"wal_log": 90_000, "file_copy": 90_001}
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create database source strategy file_copy")
            with writer.connect("source") as source:
                source.execute("create table t as select i, repeat('x', 100) note from generate_series(1, 5000) i")
                source.execute("create index on t (i)")
            for name, oid in oids.items():
                connection.execute(f"create database {name} template source strategy {name} oid {oid}".encode())
                with writer.connect(name) as copy:
                    copy.execute("insert into t values (0, 'new')")

        writer = shared.cold_start()

        for name in oids:
            with writer.connect(name) as copy:
                assert value(copy, "select count(*) from t") == 5001
                assert value(copy, "select note from t where i = 0") == "new"
        with writer.connect() as connection:
            connection.execute("drop database wal_log")
            connection.execute(
                f"create database again template source strategy file_copy oid {oids['wal_log']}".encode()
            )
            connection.execute("drop database source")
        writer = shared.cold_start()
        with writer.connect("again") as connection:
            assert value(connection, "select count(*) from pg_database where datname in ('source', 'wal_log')") == 0
            assert value(connection, "select count(*) from t") == 5000
        amcheck(writer.port, ["again", "file_copy"])


@pytest.mark.promise("A compute on an empty disk has all tables and indexes as DDL has left them")
def test_the_results_of_ddl_survive(shared: SharedCluster) -> None:
    """Relations that were created, rewritten, truncated, moved to other files, or dropped; also the files of the catalog."""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table kept (i int primary key, note text)")
            connection.execute("insert into kept select i, repeat('x', 200) from generate_series(1, 3000) i")
            connection.execute("create table dropped as select * from kept")
            connection.execute("create table truncated as select * from kept")
            connection.execute("create table shorter as select * from kept")
            connection.execute("create index on kept using hash (i)")
            connection.execute("create index on kept using gin (to_tsvector('simple', note))")
            connection.execute("drop table dropped")
            connection.execute("truncate truncated")
            connection.execute("insert into truncated select * from kept limit 10")
            connection.execute("delete from shorter where i > 1000")
            connection.execute("vacuum (freeze) shorter")
            connection.execute("insert into shorter select i, 'grown' from generate_series(20001, 21000) i")
            connection.execute("alter table kept add column more int default 7")
            connection.execute("alter table kept alter column i type bigint")
            connection.execute("cluster kept using kept_pkey")
            connection.execute("reindex table concurrently kept")
            connection.execute("vacuum full pg_class")
            connection.execute("create materialized view m as select count(*) c from kept")

        for _ in range(2 if IS_SOAK else 1):
            writer = shared.cold_start()
            with writer.connect() as connection:
                assert value(connection, "select count(*) || ' ' || sum(more) from kept") == "3000 21000"
                assert value(connection, "select count(*) from truncated") == 10
                assert value(connection, "select count(*) from shorter") == 2000
                assert value(connection, "select count(*) from shorter where note = 'grown'") == 1000
                assert value(connection, "select c from m") == 3000
                assert value(connection, "select to_regclass('dropped')") is None
            amcheck(writer.port, ["postgres"])


@pytest.mark.promise("ALTER SYSTEM survives the loss of the compute, also together with its page servers")
def test_settings_that_were_made_by_sql_are_kept(shared: SharedCluster) -> None:
    """postgresql.auto.conf is not in the WAL; the page servers keep it as advisory state."""
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("alter system set work_mem = '12345kB'")
            connection.execute("checkpoint")
        writer.stop_cleanly()

        successor = shared.cold_start()

        with successor.connect() as connection:
            assert value(connection, "show work_mem") == "12345kB"


def test_wal_is_removed_with_summarize_wal_switched_on(shared: SharedCluster) -> None:
    """The summarizer would start at the first segment, which is empty before X, and fail there: PostgreSQL would then keep all
    later WAL.
    """
    with shared.turn():
        writer = shared.primary()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
        writer = shared.cold_start()
        with writer.connect() as connection:
            connection.execute("alter system set summarize_wal = on")
            connection.execute("select pg_reload_conf()")
            oldest = "select min(name) from pg_ls_waldir() where length(name) = 24"
            first = value(connection, oldest)
            for _ in range(3):
                connection.execute("insert into t values (0)")
                connection.execute("select pg_switch_wal()")
            connection.execute("checkpoint")
            assert value(connection, oldest) != first
