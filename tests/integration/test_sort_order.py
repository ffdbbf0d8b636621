"""Another version of ICU or glibc may sort text differently, so that index scans miss rows, on a stock PostgreSQL."""

import shutil
from collections.abc import Iterator
from functools import partial

import pytest

from lakebase_operator.postgres.connection import DeclarationRefused, ask, session
from lakebase_operator.postgres.declare.text_indexes import rebuild_all
from lakebase_operator.postgres.inspect.collations import sorted_otherwise
from lakebase_operator.postgres.settings import OPERATOR_SETTINGS
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.sort_order import AS_ENGLISH, SWEDISH, WORDS, missed_words


@pytest.fixture(scope="module")
def stock() -> Iterator[StockServer]:
    """A stock server."""
    server = StockServer.create(scratch("sorted"), base_backup(), settings={"max_prepared_transactions": "1"})
    server.start()
    yield server
    server.stop()
    shutil.rmtree(server.directory)


@pytest.fixture
def server(stock: StockServer) -> StockServer:
    """Has a new database `shop` with `WORDS`."""
    run(stock, "drop database if exists shop with (force)", "postgres")
    run(stock, f"create database shop {SWEDISH}", "postgres")
    run(stock, WORDS)
    return stock


def run(server: StockServer, statements: str, database: str = "shop") -> None:
    """Runs statements in a new session."""
    with server.connect(database) as connection:
        connection.execute(statements.encode())


def outdated(server: StockServer) -> tuple[str, ...]:
    """The databases that the operator's check finds."""
    return sorted_otherwise(partial(ask, server.dsn()))


def rebuild(server: StockServer) -> None:
    """Rebuilds as at a first start."""
    rebuild_all(partial(session, server.dsn()), is_upgraded=False)


def test_an_outdated_collation_causes_a_rebuild_only_if_it_is_used(server: StockServer) -> None:
    """Unused collations only get the new version, without which no query could name them."""
    run(server, "create table t (name text); create index lowered on t (lower(name))")
    for use, is_rebuilt in (("select", False), ('create table u (name text collate "de-x-icu" primary key)', True)):
        run(server, f"{use}; update pg_collation set collversion = '1.0' where collname = 'de-x-icu'")
        assert outdated(server) == ("shop",)
        with server.connect("shop") as connection:
            file = value(connection, "select pg_relation_filenode('lowered')")

            rebuild(server)

            assert outdated(server) == ()
            assert (value(connection, "select pg_relation_filenode('lowered')") != file) == is_rebuilt


@pytest.mark.parametrize("version", ["'1.0'", "null"])
def test_every_index_that_compares_text_is_rebuilt(server: StockServer, version: str) -> None:
    """Some do so without naming a collation. PostgreSQL on Alpine Linux records no version."""
    others = """
        create extension amcheck;
        create type pair as (word text, n int);
        create table mixed as select length(word) n, word, to_jsonb(word) doc, (word, 1)::pair pair from words;
        create index on mixed (doc); create index on mixed (pair); create index on mixed (n) where word < 'p';
        create index on mixed ((word < 'p')); create index numbers on mixed (n);
    """
    run(server, others)
    run(server, f"{AS_ENGLISH}; update pg_database set datcollversion = {version} where datname = 'shop'")
    with server.connect("shop") as connection:
        assert missed_words(connection) > 0
        file_of_numbers = value(connection, "select pg_relation_filenode('numbers')")

        rebuild(server)

        assert (missed_words(connection), outdated(server)) == (0, ())
        connection.execute("select bt_index_check(indexrelid, true) from pg_index where indrelid = 'mixed'::regclass")
        assert value(connection, "select pg_relation_filenode('numbers')") == file_of_numbers


def test_duplicates_are_refused_until_they_are_deleted(server: StockServer) -> None:
    """The outdated key has admitted them."""
    run(server, AS_ENGLISH)
    run(server, "insert into words select word from words on conflict do nothing")

    with pytest.raises(DeclarationRefused, match=r"the index public\.words_pkey in the database shop cannot be"):
        rebuild(server)
    assert outdated(server) == ("shop",)

    run(server, 'delete from words where ctid not in (select min(ctid) from words group by word collate "C")')
    rebuild(server)


def test_rows_that_now_belong_in_another_partition_are_refused(server: StockServer) -> None:
    """Queries would look for them only there."""
    parted = """
        create table parted (word text) partition by range (word);
        create table early partition of parted for values from (minvalue) to ('p');
        create table late partition of parted default;
        insert into parted values ('a'), ('ä'), ('ö'), ('z');
    """
    run(server, parted + AS_ENGLISH)

    with pytest.raises(DeclarationRefused, match=r"2 rows of public\.late in the database shop now belong in another"):
        rebuild(server)

    run(server, "with moved as (delete from late returning *) insert into parted table moved")
    rebuild(server)


def test_prepared_transaction_that_blocks_the_rebuild_is_named(server: StockServer) -> None:
    """No client can connect yet, so nothing else would end it."""
    run(server, "begin; insert into words values ('new'); prepare transaction 'open'")
    run(server, AS_ENGLISH)
    impatient = partial(session, server.dsn(), settings={**OPERATOR_SETTINGS, "lock_timeout": "50ms"})

    try:
        with pytest.raises(DeclarationRefused, match="ROLLBACK PREPARED: 'open' in the database 'shop'"):
            rebuild_all(impatient, is_upgraded=False)
    finally:
        run(server, "rollback prepared 'open'")
