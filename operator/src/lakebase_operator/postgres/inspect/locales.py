"""Compares the encoding and the locale of a database with declared ones."""

import re

from psycopg import errors
from psycopg.sql import SQL

from lakebase_operator.api.locales import Locale
from lakebase_operator.postgres.connection import Connection

_PRESENT = """
SELECT json_build_object(
    'ENCODING', pg_encoding_to_char(encoding), 'LC_COLLATE', datcollate, 'LC_CTYPE', datctype,
    'LOCALE_PROVIDER', CASE datlocprovider WHEN 'c' THEN 'libc' WHEN 'i' THEN 'icu' ELSE 'builtin' END,
    'ICU_LOCALE', CASE datlocprovider WHEN 'i' THEN datlocale END, 'ICU_RULES', daticurules,
    'BUILTIN_LOCALE', CASE datlocprovider WHEN 'b' THEN datlocale END) ->> %s
FROM pg_database WHERE datname = %s
"""


def other_locale(connection: Connection, database: str, declared: Locale) -> str:
    """Returns how the database differs, and the way out; empty if it does not, or does not exist. Raises: psycopg.Error."""

    def present(option: str) -> str:
        return _value(connection, _PRESENT, option, database)

    if not declared or not (provider := present("LOCALE_PROVIDER")):
        return ""
    wanted = dict(declared)
    if locale := wanted.pop("LOCALE", ""):
        own = {} if provider == "libc" else {f"{provider.upper()}_LOCALE": locale}
        wanted = {"LC_COLLATE": locale, "LC_CTYPE": locale} | own | wanted
    differences = [
        f"{option} {found or 'none'}, not {value}"
        for option, value in wanted.items()
        if not _is_same(connection, option, value, found := present(option))
    ]
    cure = "write that or leave it out, or load a dump into a new database"
    return f"{database} was created with {'; '.join(differences)}, which cannot change: {cure}" if differences else ""


def _is_same(connection: Connection, option: str, declared: str, found: str) -> bool:
    if declared == found or not found:
        return declared == found
    match option:
        case "ENCODING":
            return _value(connection, "SELECT pg_encoding_to_char(pg_char_to_encoding(%s))", declared) == found
        case "ICU_LOCALE":
            return _language_tag(connection, declared) == found
        case "ICU_RULES":
            return False
        case _:
            return _plain(declared) == _plain(found)


def _language_tag(connection: Connection, locale: str) -> str:
    """PostgreSQL stores `de_DE` as `de-DE`, and has no function for that. Empty if it is no locale of ICU."""
    try:
        with connection.transaction(force_rollback=True):
            connection.execute(SQL("CREATE COLLATION pg_temp.declared (provider = icu, locale = {})").format(locale))
            return _value(connection, "SELECT colllocale FROM pg_collation WHERE collnamespace = pg_my_temp_schema()")
    except errors.DataError:
        return ""


def _plain(locale: str) -> str:
    """The C library takes `en_US.UTF-8` for `en_US.utf8`, and `POSIX` for `C`."""
    return re.sub(r"^posix$", "c", locale.lower().replace("-", ""))


def _value(connection: Connection, query: str, *parameters: str) -> str:
    row = connection.execute(query.encode(), parameters).fetchone()
    return str(row[0] or "") if row is not None else ""
