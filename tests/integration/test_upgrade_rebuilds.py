"""Which objects an upgrade rebuilds, by the kind of database. `test_major_upgrade.py` shows the cure."""

import shutil
from collections.abc import Iterator
from functools import partial

import pytest

from lakebase_operator.postgres.connection import ask, session
from lakebase_operator.postgres.declare.text_indexes import rebuild_all
from lakebase_operator.postgres.inspect.upgraded_text import stored_values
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
SEARCH = {'"Search; all"', "of_json", "wrapped", "trigrams", "part_title_idx", "paths", "stored"}
STORED = [
    "-- compute the column own of public.stored again, as your trigger or application does",
    "REFRESH MATERIALIZED VIEW public.summary;",
]
FILES = "select oid::regclass::text, relfilenode from pg_class where relnamespace = 'public'::regnamespace"


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """A stock server."""
    server = StockServer.create(scratch("rebuilds"), base_backup())
    server.start()
    yield server
    server.stop()
    shutil.rmtree(server.directory)


@pytest.mark.promise("An upgrade rebuilds the indexes and generated columns that PostgreSQL 18 computes differently")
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
def test_only_what_depends_on_a_changed_rule_is_rebuilt(
    server: StockServer, locale: str, indexes: set[str], others: list[str]
) -> None:
    """The expected names follow the release notes of 18."""
    with server.connect() as connection:
        connection.execute("drop database if exists shop with (force)")
        connection.execute(f"create database shop template template0 {locale}".encode())
    with server.connect("shop") as connection:
        connection.execute(SCHEMA)
        before = set(connection.execute(FILES))

        rebuild_all(partial(session, server.dsn()), is_upgraded=True)

        assert {name for name, _ in before - set(connection.execute(FILES))} == indexes
        assert stored_values(partial(ask, server.dsn())).get("shop", []) == others


def test_a_generated_column_is_computed_as_the_owner_of_its_table(server: StockServer) -> None:
    """The superuser must not run an owner's function. Neither a policy nor a publication may prevent the upgrade."""
    with server.connect() as connection:
        connection.execute("""
            create role ana;
            create function who(text) returns text immutable language plpgsql as $$
                begin return normalize(current_user || $1 || current_setting('application_name')); end$$;
            create table notes (body text, made text generated always as (who(body)) stored) partition by list (body);
            create table all_notes partition of notes default;
            insert into notes values (' in ');
            create publication everything for all tables;
            alter table all_notes owner to ana, enable row level security, force row level security;
        """)

        rebuild_all(partial(session, server.dsn()), is_upgraded=True)

        assert connection.execute("select made from notes").fetchall() == [("ana in lakebase-operator",)]
        connection.execute("drop table notes")
