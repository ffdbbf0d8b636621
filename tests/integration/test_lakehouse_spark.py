"""Spark reads from a lakehouse what PostgreSQL has: on an S3 server through Iceberg's own REST catalog, and from a directory.

Needs Java 25 and Maven 3.10. The two Java programs are in `tests/spark`.
"""

import os
import select
import subprocess
import uuid
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from pydantic import TypeAdapter

from lakebase_lakehouse.store import Store
from lakebase_operator.api.lakehouse import TableReport, TableState
from lakebase_testing.catalog_front import CREDENTIAL, MARK, TOKEN, catalog_front
from lakebase_testing.lake import allow_s3, difference, in_lake, in_postgres
from lakebase_testing.local import LocalLakebase
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, value
from lakebase_testing.process import Process
from lakebase_testing.s3 import s3_url
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.soak(tool="Spark")

Spark = Callable[[str], str]
"""Runs a statement, and returns the values of its first row with spaces between them, or `failed: ` and the reason."""

_SOURCE = Path(__file__).parents[1] / "spark"
_MIRROR = "demo-lakehouse"
_ANSWER_SECONDS = 120
_ROUNDS = 10
"""More than the 8 small files that a table may have before they are merged."""
_NO_METADATA_SERVICE = {"AWS_EC2_METADATA_DISABLED": "true"}
_REPORTS = TypeAdapter(list[TableReport])

_MICROSECONDS = "(extract(epoch from {0}) * 1000000)::int8::text", "string(unix_micros(timestamp({0})))"
_ELEMENTS = "'[' || array_to_string({0}, ',', 'null') || ']'", "'[' || array_join({0}, ',', 'null') || ']'"
_TEXTS = {
    "bytea": ("encode({0}, 'hex')", "lower(hex({0}))"),
    # The two write exponents differently, which the values here do not need.
    "float8": ("{0}::text", "regexp_replace(string({0}), '[.]0$', '')"),
    "timestamp": _MICROSECONDS,
    "timestamptz": _MICROSECONDS,
    "_int4": _ELEMENTS,
    "_text": _ELEMENTS,
    "_uuid": _ELEMENTS,
}
"""By type: the expressions with which PostgreSQL and Spark print a value alike, where a cast to text does not."""

_KINDS = """
    select n as id, n % 3 = 0 as flag, nullif(n % 100, 7) - 50 as small, n * 1000000007::int8 as big,
        case n % 50 when 0 then 'Infinity' when 1 then '-Infinity' when 2 then null else n / 7::float8 end as ratio,
        ((n - 900) / 7.0)::numeric(12, 3) as price, ((n - 900) * 1e22 + n / 7.0)::numeric(38, 10) as wide,
        case when n % 200 = 0 then (select string_agg(md5((n + part)::text), '') from generate_series(1, 500) part)
            when n % 11 > 0 then 'row ' || lpad(n::text, 6, '0') || ' with a long tail: é😀' end as note,
        decode(repeat(md5(n::text), n % 3), 'hex') as bytes, case when n % 13 > 0 then md5(n::text)::uuid end as token,
        date '1965-01-01' + n as day, timestamp '1969-12-01' + n * interval '1:00:00.000001' as moment,
        timestamptz '2024-01-01 00:00+02' + n * interval '1:00:00.000001' as instant,
        case n % 5 when 0 then null when 1 then '{}' else array[n, null, -n] end as numbers,
        array['a', n::text, null] as words, jsonb_build_object('n', n, 'list', array[1, 2]) as document
    from generate_series(FIRST, LAST) n
"""
_BOUNDED = (
    "id between 1500 and 3150",
    "big > 3000000000000",
    "price < -100.5",
    "wide < 0",
    "note >= 'row 003100 with a' and note < 's'",
    "day < date '1966-01-01'",
    "moment < '1970-01-01 00:00:00'",
    "instant > '2024-05-01 00:00:00+00:00'",
    "small is null",
    "flag",
    # Regression: Spark found no row, because it misreads Parquet's statistics of UUIDs.
    "token = 'c4ca4238-a0b9-2382-0dcc-509a6f75849b'",
)
"""Filters with which a reader skips files by their bounds and their counts of NULL."""


@dataclass(frozen=True)
class Scene:
    """A running lakebase with a lakehouse, and Spark, which knows the lake as the catalog `lake`."""

    lakebase: LocalLakebase
    postgres: Connection
    spark: Spark

    def run(self, statements: str) -> None:
        """Runs statements in PostgreSQL."""
        self.postgres.execute(statements.encode())

    def reports(self, *verb: str) -> dict[str, TableReport]:
        """Runs `lakebase lakehouse`, and returns the tables by their names without the schema."""
        reports = _REPORTS.validate_json(self.lakebase.command("lakehouse", *verb, "--json").stdout)
        return {it.table.removeprefix("public."): it for it in reports}

    def number(self, query: str) -> int:
        """Returns Spark's answer to a query for one number."""
        return int(self.spark(query))

    def assert_mirrored(self, *tables: str) -> None:
        """Waits for the mirror, and compares what Spark and DuckDB read with PostgreSQL."""
        reports = self.reports("sync")
        for table in tables:
            self.assert_same_checksum(table)
            assert not difference(in_lake(reports[table].metadata), in_postgres(self.postgres, table)), table

    def assert_same_checksum(self, table: str, where: str = "true") -> None:
        """Compares the count and the checksum of some rows, of which there must be at least one."""
        columns = "select attname, typname from pg_attribute join pg_type t on t.oid = atttypid"
        found = self.postgres.execute(f"{columns} where attrelid = '{table}'::regclass and attnum > 0".encode())
        texts = [
            [it.format(name) for it in _TEXTS.get(str(kind), ("{0}::text", "string({0})"))] for name, kind in found
        ]
        postgres_hash, spark_hash = (
            f"""substr(md5(concat_ws('|', {", ".join(f"coalesce({it}, 'null')" for it in side)})), 1, 10)"""
            for side in zip(*texts, strict=True)
        )
        sums = f"count(*) || ' ' || sum(('x' || {postgres_hash})::bit(40)::int8)"
        expected = value(self.postgres, f"select {sums} from {table} where {where}")
        assert expected is not None, f"no row of {table} has {where}"
        query = f"select count(*), sum(bigint(conv({spark_hash}, 16, 10))) from lake.public.{table} where {where}"
        assert self.spark(query) == expected, f"{table} where {where}"


@dataclass(frozen=True)
class Catalog:
    """A running REST catalog without authentication, whose tables are on the S3 server."""

    port: int
    to: Mapping[str, str]
    """The value of `spec.lakehouse.to`."""
    access: Mapping[str, str]
    """The properties with which Iceberg's Java library reaches that server."""


def test_spark_reads_what_postgres_has_through_changes_merges_and_expiry(scene: Scene) -> None:
    """The mirror writes manifests and position deletes itself, and Iceberg's Java library is the reference for both."""
    tables = "kinds", "keyless", "parted"
    scene.run(f"""
        create table kinds as {_kinds(1, 3000)};
        alter table kinds add primary key (id);
        create table keyless as select n % 10 as id, 'twin' as note from generate_series(1, 1000) n;
        create table parted (id int primary key, amount int8) partition by range (id);
        create table parted_low partition of parted for values from (minvalue) to (500);
        create table parted_high partition of parted default;
        insert into parted select n, n from generate_series(1, 1000) n""")
    assert value(scene.postgres, "select count(pg_column_toast_chunk_id(note)) from kinds")
    scene.assert_mirrored(*tables)
    first_list = scene.spark("select manifest_list from lake.public.kinds.snapshots order by committed_at")
    store = Store(scene.reports()["kinds"].location)
    assert store.new_input(first_list).exists()

    delete_files = 0
    for turn in range(1, _ROUNDS + 1):
        scene.run(f"""
            insert into kinds {_kinds(3001 + 20 * (turn - 1), 3000 + 20 * turn)};
            update kinds set big = big + 1, words = words || 'b'::text where id % 100 = {10 * (turn - 1)};
            delete from kinds where id % 500 = {turn + 1};
            delete from keyless where ctid in (select ctid from keyless where id = {turn % 10} limit 3);
            update parted set id = id + 1000 where id % 100 = {turn} and id < 500""")
        if turn == _ROUNDS // 2:
            scene.lakebase.kill(_MIRROR)
        scene.assert_mirrored("kinds")
        delete_files += scene.number("select count(*) from lake.public.kinds.delete_files")
    assert delete_files, "no position delete was read"
    assert scene.number("select count(*) from lake.public.kinds.data_files") < _ROUNDS, "no files were merged"
    for where in _BOUNDED:
        scene.assert_same_checksum("kinds", where)

    wait_for("the removal of the first snapshot", lambda: not store.new_input(first_list).exists(), 60)
    scene.assert_mirrored(*tables)
    scene.lakebase.command("lakehouse", "verify")


def test_spark_follows_changes_of_columns_and_truncate(scene: Scene) -> None:
    """The catalog assigns the IDs of schemas itself, and old files are read by the IDs of their fields."""
    scene.run("create table shaped as select n as id, array[n] as a, n::text as b from generate_series(1, 500) n")
    scene.assert_mirrored("shaped")
    for change in (
        "alter table shaped add c int; update shaped set c = id where id < 10",
        "alter table shaped rename b to d",
        "alter table shaped rename d to b",
        "alter table shaped drop a",
        "alter table shaped add a text default 'new'",
        "alter table shaped alter id type int8",
        "alter table shaped add e int[]",
        "alter table shaped drop e",
        "alter table shaped add e text[]; update shaped set e = array[b] where id < 10",
        "truncate shaped; insert into shaped (id) values (1)",
    ):
        scene.run(change)
        scene.assert_mirrored("shaped")
    scene.run("truncate shaped")
    scene.reports("sync")
    assert scene.spark("select count(*), max(b) from lake.public.shaped") == "0 null"


def test_spark_reads_lists_of_uuids(scene: Scene) -> None:
    """Spark has no type for UUIDs, and reads those in lists with other code than those in columns."""
    scene.run("create table tokens as select array[md5(n::text)::uuid, null] as list from generate_series(1, 9) n")
    scene.reports("sync")
    scene.assert_same_checksum("tokens")


def test_spark_reads_time_only_as_text(scene: Scene) -> None:
    """Iceberg's library for Spark refuses the whole table, so its users need `asText`."""
    scene.run(
        "create table clock as select 1 as id, time '12:34:56.789' as hour; create table clock_text as table clock"
    )
    scene.reports("sync")
    assert "does not support time" in scene.spark("select id from lake.public.clock")
    scene.assert_same_checksum("clock_text")


def test_table_that_spark_has_written_to_stops_and_is_copied_again_after_a_restart(scene: Scene) -> None:
    """The mirror must neither commit over another writer unnoticed, nor keep that writer's rows."""
    scene.run("create table shared as select n as id from generate_series(1, 100) n")
    scene.assert_mirrored("shared")

    assert scene.spark("insert into lake.public.shared values (-1)") == ""
    scene.run("insert into shared values (101)")

    # `sync` would have the table tried again at once.
    wait_for("the table to stop", lambda: scene.reports()["shared"].state is TableState.STOPPED)
    assert "another writer" in scene.reports()["shared"].problem
    assert scene.spark("select min(id), max(id) from lake.public.shared") == "-1 100"
    scene.lakebase.kill(_MIRROR)
    scene.assert_mirrored("shared")


def test_spark_reads_a_directory_without_a_catalog_server(tmp_path: Path) -> None:
    """Such a lake has the layout of Iceberg's Hadoop catalog."""
    url = f"file://{tmp_path}/lake"
    with _scene({"to": {"url": url}}, {"type": "hadoop", "warehouse": url}, tmp_path) as scene:
        scene.run(f"create table kinds as {_kinds(1, 1000)}")
        scene.assert_mirrored("kinds")
        scene.run("update kinds set big = 0 where id % 100 = 0; delete from kinds where id % 100 = 1")
        scene.assert_mirrored("kinds")
        assert scene.number("select count(*) from lake.public.kinds.delete_files")


def test_mirror_logs_in_at_the_catalog_and_shows_no_secret(catalog: Catalog) -> None:
    """A revoked token and a wrong credential stop the table, and the message's advice helps. OAuth2's tokens are renewed."""
    variables = {"LAKEHOUSE_CATALOG_TOKEN": TOKEN}
    with catalog_front(catalog.port) as front, LocalLakebase(shards=1, up=False, environment=variables) as lakebase:

        def problem_after_insert() -> str:
            with lakebase.connect() as connection:
                connection.execute("create table if not exists guarded (id serial); insert into guarded default values")
                result = lakebase.command("lakehouse", "sync", "--json", check=False)
                (report,) = _REPORTS.validate_json(result.stdout)
                assert report.problem or not difference(in_lake(report.metadata), in_postgres(connection, "guarded"))
            log = (lakebase.directory.members / _MIRROR / "log").read_text()
            assert MARK not in result.stdout + result.stderr + lakebase.report() + log
            return report.problem

        def restart_with(credential: str) -> None:
            lakebase.command("down")
            lakebase.environment = {"LAKEHOUSE_CATALOG_CREDENTIAL": credential}
            lakebase.up()

        lakebase.change(lakehouse={"to": catalog.to, "catalog": {"url": front.url}, "every": "1s"})
        lakebase.up()
        assert not problem_after_insert()
        front.tokens.clear()
        assert "refuses the token" in problem_after_insert()
        restart_with(f"{CREDENTIAL}x")
        lakebase.wait_status("the cause in the status", lambda status: "invalid_client" in str(status.conditions))
        assert "refuses the credential" in problem_after_insert()
        restart_with(CREDENTIAL)
        assert not problem_after_insert()
        front.tokens.clear()
        assert not problem_after_insert()


@pytest.fixture(scope="module")
def scene(catalog: Catalog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    """A lakehouse on the S3 server, with a REST catalog."""
    address = f"http://127.0.0.1:{catalog.port}"
    lakehouse = {"to": catalog.to, "catalog": {"url": address}}
    with _scene(
        lakehouse, {"type": "rest", "uri": address, **catalog.access}, tmp_path_factory.mktemp("spark")
    ) as made:
        yield made


@pytest.fixture(scope="module")
def catalog(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Catalog]:
    """Iceberg's own catalog, which all tests share."""
    directory, url, port = tmp_path_factory.mktemp("catalog"), f"{s3_url()}/lake-{uuid.uuid4().hex}", free_port()
    allow_s3()
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    access = {
        "io-impl": "org.apache.iceberg.aws.s3.S3FileIO",
        "s3.endpoint": endpoint,
        "s3.path-style-access": "true",
        "s3.access-key-id": os.environ["AWS_ACCESS_KEY_ID"],
        "s3.secret-access-key": os.environ["AWS_SECRET_ACCESS_KEY"],
        "client.region": os.environ["AWS_REGION"],
    }
    # With one connection, no request finds SQLite locked.
    backend = access | {"uri": f"jdbc:sqlite:{directory}/catalog.sqlite", "clients": "1", "warehouse": url}
    command = [*_java("Catalog", directory), str(port), *(f"{key}={text}" for key, text in backend.items())]
    catalog = Process("catalog", command, directory / "catalog.log", environment=_NO_METADATA_SERVICE)
    catalog.start()
    try:
        wait_for(
            "the catalog", lambda: "is ready" in catalog.log.read_text() or not catalog.is_running, _ANSWER_SECONDS
        )
        assert catalog.is_running, catalog.log.read_text()
        yield Catalog(port, {"url": url, "endpoint": endpoint}, access)
    finally:
        if catalog.is_running:
            catalog.kill()


@contextmanager
def _scene(lakehouse: Mapping[str, object], catalog: Mapping[str, str], directory: Path) -> Generator[Scene]:
    with _spark(catalog, directory) as spark, LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change(lakehouse={"every": "1s", "keepFor": "10s", "asText": ["*.clock_text.hour"], **lakehouse})
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute("set timezone = 'UTC'")
            yield Scene(lakebase, connection, spark)


@contextmanager
def _spark(catalog: Mapping[str, str], directory: Path) -> Generator[Spark]:
    settings = {
        "master": "local[1]",
        "driver.host": "127.0.0.1",
        "driver.bindAddress": "127.0.0.1",
        "ui.enabled": "false",
        "local.dir": str(directory),
        "sql.shuffle.partitions": "1",
        "sql.session.timeZone": "UTC",
        "sql.catalog.lake": "org.apache.iceberg.spark.SparkCatalog",
        # Spark would go on reading the snapshot that it has seen first.
        "sql.catalog.lake.cache-enabled": "false",
        **{f"sql.catalog.lake.{key}": text for key, text in catalog.items()},
    }
    # `spark-submit` opens these packages, too.
    options = [f"--add-opens=java.base/{it}=ALL-UNNAMED" for it in ("java.nio", "sun.nio.ch", "sun.util.calendar")]
    # On Java 25 Netty otherwise avoids `Unsafe`, without which Iceberg's Arrow reads no column.
    options.append("--sun-misc-unsafe-memory-access=allow")
    command = _java("Queries", directory, *options, *(f"-Dspark.{key}={text}" for key, text in settings.items()))
    environment, log = os.environ | _NO_METADATA_SERVICE | {"SPARK_LOCAL_IP": "127.0.0.1"}, directory / "spark.log"
    with (
        log.open("w") as errors,
        subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            env=environment,
            cwd=directory,
        ) as process,
    ):

        def ask(statement: str) -> str:
            assert process.stdout is not None
            print(statement, file=process.stdin, flush=True)
            is_ready = select.select([process.stdout], [], [], _ANSWER_SECONDS)[0]
            answer = process.stdout.readline() if is_ready else ""
            assert answer, f"Spark has not answered {statement}: see {log}"
            return answer.strip()

        try:
            yield ask
        finally:
            process.kill()


def _java(program: str, directory: Path, *options: str) -> list[str]:
    """Fetches the libraries of a program in `tests/spark`, and returns its command."""
    libraries = directory / f"{program}.classpath"
    fetch = ["mvn", "--quiet", "--batch-mode", f"-P{program}", "validate", "dependency:build-classpath"]
    subprocess.run([*fetch, f"-Dmdep.outputFile={libraries}"], cwd=_SOURCE, check=True, timeout=600)
    # The queries are small, so the optimising compiler would cost more than it saves.
    return ["java", "-XX:TieredStopAtLevel=1", *options, "-cp", libraries.read_text(), str(_SOURCE / f"{program}.java")]


def _kinds(first: int, last: int) -> str:
    """Returns a query for the rows with these IDs, both included, with a column of each common type."""
    return _KINDS.replace("FIRST", str(first)).replace("LAST", str(last))
