"""Reads a lakehouse with DuckDB, and the same tables in PostgreSQL, in a form that compares."""

import math
import os
from collections import Counter
from collections.abc import Mapping
from functools import cache
from importlib import resources
from pathlib import Path
from typing import cast

import duckdb
from psycopg.sql import SQL, Identifier
from psycopg.types.string import TextLoader

from lakebase_testing.postgres import Connection

Contents = tuple[tuple[str, ...], Counter[tuple[object, ...]]]
"""The names of a table's columns, and its rows."""


@cache
def reader() -> duckdb.DuckDBPyConnection:
    """Returns DuckDB with its extension for Iceberg. It downloads nothing."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "enable_external_file_cache": False})
    for name in ("avro", "httpfs", "iceberg"):
        (file,) = Path(str(resources.files(f"duckdb_extension_{name}"))).rglob("*.duckdb_extension")
        connection.execute(f"load '{file}'")
    return connection


def allow_s3(variables: Mapping[str, str] = os.environ) -> None:
    """Gives DuckDB the keys to an S3 server; by default, to that of `s3_url`."""
    key, secret, endpoint = (
        variables[f"AWS_{name}"] for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "ENDPOINT_URL")
    )
    reader().execute(
        f"create or replace secret (type s3, key_id '{key}', secret '{secret}', region 'us-east-1', "
        f"endpoint '{endpoint.removeprefix('http://')}', use_ssl false, url_style 'path')"
    )


def in_lake(location: str, where: str = "true") -> Contents:
    """Returns a table of the lake. location: its directory, or a file of its metadata."""
    table = reader().execute(f"select * from iceberg_scan(?) where {where}", [location]).to_arrow_table()
    rows = zip(*(column.to_pylist() for column in table.columns), strict=True)
    return tuple(table.column_names), Counter(map(_comparable, rows))


def in_postgres(connection: Connection, *name: str) -> Contents:
    """Returns a table of PostgreSQL. Types that the lake has as text are read as text."""
    with connection.cursor() as cursor:
        for kind in ("jsonb", "uuid", "interval"):
            cursor.adapters.register_loader(kind, TextLoader)
        rows = cursor.execute(SQL("select * from {}").format(Identifier(*name))).fetchall()
        return tuple(column.name for column in cursor.description or ()), Counter(map(_comparable, rows))


def difference(lake: Contents, postgres: Contents) -> str:
    """Says in short how the two differ; empty if they do not."""
    if lake[0] != postgres[0]:
        return f"the lake has the columns {lake[0]}, and PostgreSQL {postgres[0]}"
    surplus, missing = lake[1] - postgres[1], postgres[1] - lake[1]
    examples = f"{str(list(surplus)[:2])[:300]} and {str(list(missing)[:2])[:300]}"
    return (
        f"{surplus.total()} rows too many and {missing.total()} missing, such as {examples}"
        if surplus or missing
        else ""
    )


def _comparable(row: tuple[object, ...] | list[object]) -> tuple[object, ...]:
    """Lists become tuples, and NaN something that equals itself."""
    plain = (_comparable(cast("list[object]", it)) if isinstance(it, list) else it for it in row)
    return tuple("not a number" if isinstance(it, float) and math.isnan(it) else it for it in plain)
