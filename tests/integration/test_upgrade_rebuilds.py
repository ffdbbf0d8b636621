"""Which objects `upgrade` names for a rebuild, by the kind of database. `test_major_upgrade.py` shows the cure."""

import shutil
from collections.abc import Iterator
from functools import partial

import pytest

from lakebase_operator.cli.verbs.upgrade_rebuilds import rebuilds
from lakebase_operator.postgres.connection import ask
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup

SCHEMA = """
create extension pg_trgm; create extension ltree; create extension citext;
create function words(text) returns tsvector immutable language plpgsql as $$begin return to_tsvector('simple', $1); end$$;
create function twice(int) returns int immutable return 2 * $1;
create table t (i int primary key, title text unique, doc jsonb, path ltree, email citext);
create index "Search; all" on t using gin (to_tsvector('simple', title));
create index of_json on t using gin (jsonb_to_tsvector('simple', doc, '"all"'));
create index wrapped on t using gin (words(title));
create index trigrams on t using gist (title gist_trgm_ops);
create index paths on t using gist (path);
create index emails on t (email);
create index lowered on t (lower(title));
create index matching on t (i) where title ilike 'a%';
create index lowered_by_unicode on t (lower(title collate pg_c_utf8));
create index normalized on t (normalize(title));
create index lowered_by_ascii on t (lower(title collate "C"));
create index doubled on t (twice(i), length(title));
create table parted (title text) partition by hash (title);
create table part partition of parted for values with (modulus 1, remainder 0);
create index of_all_parts on parted using gin (title gin_trgm_ops);
create table stored (title text, own tsvector, made tsvector generated always as (to_tsvector('simple', title)) stored);
create materialized view summary as select own from stored;
"""
ALWAYS = {"lowered_by_unicode", "normalized"}
SEARCH = {'"Search; all"', "of_json", "wrapped", "trigrams", "of_all_parts", "paths"}
STORED = [
    "UPDATE ONLY public.stored SET title = title WHERE made::text IS DISTINCT FROM "
    "(to_tsvector('simple'::regconfig, title))::text COLLATE \"C\";",
    "-- compute the column own of public.stored again, as your trigger or application does",
    "REFRESH MATERIALIZED VIEW public.summary;",
]


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """A stock server."""
    server = StockServer.create(scratch("rebuilds"), base_backup())
    server.start()
    yield server
    server.stop()
    shutil.rmtree(server.directory)


@pytest.mark.promise("An upgrade names the indexes and columns that have to be rebuilt")
@pytest.mark.parametrize(
    ("locale", "indexes", "others"),
    [
        ("locale 'C'", ALWAYS, []),
        ("locale 'C' locale_provider builtin", ALWAYS, []),
        ("locale 'C.UTF-8'", {*ALWAYS, "paths"}, []),
        ("locale 'C' locale_provider icu icu_locale 'de'", ALWAYS | SEARCH, STORED),
        (
            "locale 'C' locale_provider builtin builtin_locale 'C.UTF-8'",
            {*ALWAYS, *SEARCH, "emails", "lowered", "matching"},
            STORED,
        ),
    ],
)
def test_only_what_depends_on_a_changed_rule_is_named(
    server: StockServer, locale: str, indexes: set[str], others: list[str]
) -> None:
    """The expected names follow the release notes of 18. PostgreSQL accepts each statement."""
    with server.connect() as connection:
        connection.execute("drop database if exists shop with (force)")
        connection.execute(f"create database shop template template0 {locale}".encode())
    with server.connect("shop") as connection:
        connection.execute(SCHEMA)

        found = rebuilds(partial(ask, server.dsn()))

        assert found == {"shop": [*others, *sorted(f"REINDEX INDEX CONCURRENTLY public.{it};" for it in indexes)]}
        for statement in found["shop"]:
            connection.execute(statement.encode())


def test_indexes_of_an_outdated_collation_are_named(server: StockServer) -> None:
    """The two majors may use different versions of ICU. An exclusion constraint cannot be rebuilt concurrently."""
    with server.connect() as connection:
        connection.execute('create table t (i int primary key, name text collate "de-x-icu", exclude (name with =))')
        connection.execute("update pg_collation set collversion = '1.0' where collname = 'de-x-icu'")

        found = rebuilds(partial(ask, server.dsn()))

        assert found["postgres"] == ["REINDEX INDEX public.t_name_excl;"]
        connection.execute("drop table t")
