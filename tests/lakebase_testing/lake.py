"""Reads a lakehouse with DuckDB, pyiceberg and ClickHouse, and the same tables in PostgreSQL, in a form that compares."""

import math
import os
from collections import Counter
from collections.abc import Mapping
from contextlib import chdir
from functools import cache
from importlib import resources
from pathlib import Path
from typing import Any, cast
from uuid import UUID

import duckdb
import pyarrow as pa
from psycopg.sql import SQL, Identifier
from psycopg.types.string import TextLoader
from pyiceberg.table import StaticTable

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
    # DuckDB does not sign the `If-Match` of its reads, and `amazon_rules.py` refuses every condition that is not signed.
    reader().execute("set unsafe_disable_etag_checks = true")
    # DuckDB would send `If-Match` without signing it, which the server's front refuses.
    reader().execute("set unsafe_disable_etag_checks = true")


def in_lake(location: str, where: str = "true") -> Contents:
    """Returns a table of the lake. location: its directory, or a file of its metadata."""
    return _contents(reader().sql(f"select * from iceberg_scan(?) where {where}", params=[location]).to_arrow_table())


def in_pyiceberg(metadata: str) -> Contents:
    """Returns a table of the lake. metadata: a file of it."""
    return _contents(StaticTable.from_metadata(metadata).scan().to_arrow())


def in_clickhouse(metadata: str, columns: str = "*", **settings: int) -> Contents:
    """Returns a table of a lake in a directory. metadata: a file of it."""
    directory, _, file = metadata.removeprefix("file://").rpartition("/metadata/")
    table = f"icebergLocal('{Path(directory).resolve()}', settings iceberg_metadata_file_path = 'metadata/{file}')"
    # The first is the rule of some earlier releases. With the second, a file that is gone would go unnoticed.
    settings = {"iceberg_tolerate_conflicting_manifest_schemas": 0, "use_iceberg_metadata_files_cache": 0} | settings
    listed = ", ".join(f"{name} = {value}" for name, value in settings.items())
    # As a library, ClickHouse reads only below the working directory.
    with chdir(Path(directory).parents[2]):
        answer = _clickhouse().query(f"select {columns} from {table} settings {listed}", "ArrowStream")
    return _contents(pa.ipc.open_stream(answer.bytes()).read_all())


@cache
def _clickhouse() -> Any:
    # The library takes more than a second to load, and few tests need it.
    import chdb

    return chdb.connect(":memory:")  # pyright: ignore[reportUnknownMemberType]  # It has no types.


def check_readers(metadata: str, wanted: Contents) -> None:
    """Asserts that all three readers find these rows in a lake in a directory. metadata: a file of the table."""
    for name, read in (("DuckDB", in_lake), ("pyiceberg", in_pyiceberg)):
        assert not (differs := difference(read(metadata), wanted)), f"{name}: {differs}"
    found, rows = in_clickhouse(metadata), Counter[tuple[object, ...]]()
    # ClickHouse has no NULL for a whole array, and reads an empty one.
    lists = {place for row in found[1] for place, it in enumerate(row) if isinstance(it, tuple)}
    for row, count in wanted[1].items():
        rows[tuple(() if it is None and place in lists else it for place, it in enumerate(row))] += count
    assert not (differs := difference(found, (wanted[0], rows))), f"ClickHouse: {differs}"
    assert in_clickhouse(metadata, "count()")[1] == {(rows.total(),): 1}, "ClickHouse counts by the metadata"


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


def _contents(table: pa.Table) -> Contents:
    rows = zip(*(column.to_pylist() for column in table.columns), strict=True)
    return tuple(table.column_names), Counter(map(_comparable, rows))


def _comparable(row: tuple[object, ...] | list[object]) -> tuple[object, ...]:
    """Lists become tuples, UUIDs text, and NaN something that equals itself."""
    row = [str(it) if isinstance(it, UUID) else it for it in row]
    plain = (_comparable(cast("list[object]", it)) if isinstance(it, list) else it for it in row)
    return tuple("not a number" if isinstance(it, float) and math.isnan(it) else it for it in plain)
