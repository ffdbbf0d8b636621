"""A database whose index was built in another sort order than it has now, as after an update of ICU."""

from lakebase_testing.postgres import Connection, number

SWEDISH = "template template0 locale 'C' locale_provider icu icu_locale 'sv'"
"""The options of CREATE DATABASE for it. Swedish sorts å, ä and ö behind z."""
WORDS = """
create table words (word text primary key);
insert into words select letter || n from unnest('{a,å,ä,b,o,ö,z}'::text[]) letter, generate_series(1, 300) n;
grant select on words to public;
"""
AS_ENGLISH = "update pg_database set datlocale = 'en', datcollversion = '1.0' where datlocale = 'sv'"
"""Changes the order for new sessions."""


def missed_words(connection: Connection) -> int:
    """How many rows of `WORDS` a lookup by the key does not find."""
    connection.execute("set enable_seqscan = off; set enable_bitmapscan = off")
    return number(connection, "select count(*) from words w where (select 1 from words where word = w.word) is null")
