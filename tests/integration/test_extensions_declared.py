"""Extensions as users get them, in whole lakebases: `docs/guides/extensions.md`."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
import yaml

from lakebase_operator.platform.migration_poll import give_password
from lakebase_testing.documents import TOP, blocks, commands
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.local import LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.waiting import wait_for

_ROWS = "insert into places select i, {place} from generate_series({first}, {first} + 1499) i"


@dataclass(frozen=True)
class Indexed:
    """An extension with its type, and for each of its access methods an index and the query for the nearest rows."""

    extension: str
    column: str
    place: str
    indexes: dict[str, tuple[str, str]]


VECTOR = Indexed(
    "vector",
    "vector(3)",
    "array[sin(i), cos(i * 7), sin(i * 13)]",
    {
        "hnsw": ("(place vector_l2_ops)", "place <-> '[0.3,0.2,0.1]'"),
        "ivfflat": ("(place vector_cosine_ops) with (lists = 10)", "place <=> '[0.3,0.2,0.1]'"),
    },
)
POSTGIS = Indexed(
    "postgis",
    "geometry(point)",
    "st_point(sin(i), cos(i * 7))",
    {"gist": ("(place)", "place <-> st_point(0.3, 0.2)")},
)


def require(*extensions: str) -> None:
    """Skips the test on a PostgreSQL of the system that lacks one of them. Set-up adds them only to the one that it unpacks."""
    libraries = environment().postgres_bin.resolve().parent / "lib"
    if missing := [name for name in extensions if not any(libraries.glob(f"{name}*.so"))]:
        pytest.skip(f"this PostgreSQL has no {', '.join(missing)}")


def app_with(*extensions: str) -> list[object]:
    """`spec.databases` with these extensions in the application's database."""
    return [{"name": "app", "owner": "app", "extensions": [{"name": name} for name in extensions]}]


def as_superuser(lakebase: LocalLakebase) -> Connection:
    """Connects to the application's database on the primary."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True)


def nearest(database: LocalLakebase | LocalBranch, indexed: Indexed) -> dict[str, object]:
    """The ids of the 20 nearest rows, as each index finds them."""
    found: dict[str, object] = {}
    with database.connect() as connection:
        connection.execute("set enable_seqscan = off")
        for method, (_, distance) in indexed.indexes.items():
            query = f"select array(select i from places order by {distance} limit 20)"
            assert f"by_{method}" in str(value(connection, f"explain (format json) {query}"))
            assert value(connection, f"select cardinality(({query}))") == 20
            found[method] = value(connection, query)
    return found


def wait_for_a_job(lakebase: LocalLakebase) -> None:
    """Waits until the job has run on the present primary."""
    with lakebase.connect() as connection:
        query = "select count(*) from runs where started = pg_postmaster_start_time()"
        wait_for("a run of the job", lambda: number(connection, query))


def assert_no_job_ran(copy: LocalLakebase | LocalBranch) -> None:
    """Checks that the job of a copy is inactive, and that all its runs are the original's."""
    with copy.connect() as connection:
        assert value(connection, "select array_agg(active) from cron.job") == [False]
        assert value(connection, "select bool_and(system <> system_identifier) from runs, pg_control_system()")


@pytest.mark.promise("Extensions' indexes and jobs survive failovers, and copies have the indexes but run no job")
@pytest.mark.parametrize(
    "indexed", [VECTOR, pytest.param(POSTGIS, marks=pytest.mark.soak(tool="PostGIS"))], ids=["vector", "postgis"]
)
def test_indexes_and_jobs_survive_a_failover_a_cold_start_a_branch_and_a_backup(
    indexed: Indexed, tmp_path: Path
) -> None:
    """Copies give the same answers, but must not run the original's jobs. A soak run also verifies the backup."""
    require(indexed.extension, "pg_cron", "pgaudit")
    databases = app_with(indexed.extension, "pg_cron", "pgaudit")
    with LocalLakebase(up=False, replicas=1) as first:
        backup = {"to": {"url": f"file://{tmp_path}"}, "schedule": "0 0 29 2 *", "prove": "never"}
        first.change(databases=databases, backup=backup)
        first.up()
        with as_superuser(first) as connection:
            connection.execute("grant usage on schema cron to app")
        with first.connect() as connection:
            connection.execute(f"create table places (i int, place {indexed.column})".encode())
            connection.execute(_ROWS.format(place=indexed.place, first=1).encode())
            for method, (definition, _) in indexed.indexes.items():
                connection.execute(f"create index by_{method} on places using {method} {definition}".encode())
            # Builds, inserts and vacuums each write WAL of their own kind.
            connection.execute(_ROWS.format(place=indexed.place, first=2001).encode())
            connection.execute("delete from places where i % 11 = 3")
            connection.execute("vacuum analyze places")
            connection.execute("create table runs (started timestamptz, system bigint)")
            job = "insert into runs select pg_postmaster_start_time(), system_identifier from pg_control_system()"
            connection.execute("select cron.schedule('1 second', %s)", [job])
        expected = nearest(first, indexed)
        wait_for_a_job(first)

        before = first.settled()
        assert [it.cause for it in before.failovers] == ["Bootstrap"], "the first start has the libraries"
        first.command("kill", "primary")
        assert first.wait_failover(before.term).to.primary != before.primary
        assert nearest(first, indexed) == expected
        wait_for_a_job(first)

        # The branch and the restored backup begin with cold starts, too.
        if IS_SOAK:
            first.command("down")
            first.up()
            assert nearest(first, indexed) == expected
            wait_for_a_job(first)

        branch = first.branch("copy")
        assert nearest(branch, indexed) == expected
        assert_no_job_ran(branch)
        branch.delete()
        first.command("backup", *(["--prove"] if IS_SOAK else []), timeout_seconds=600)

    with LocalLakebase(up=False) as second:
        # A manifest that forgets pg_cron must not keep the jobs for the day when it is added.
        second.change(databases=databases if IS_SOAK else app_with(indexed.extension, "pgaudit"))
        second.change(bootstrap={"restore": {"from": f"file://{tmp_path}"}})
        second.up()
        assert nearest(second, indexed) == expected
        assert_no_job_ran(second)


@pytest.mark.promise("A running lakebase gets declared extensions, and a wrong name stops no other")
def test_a_running_lakebase_gets_extensions_as_documented() -> None:
    """Neither a wrong name nor a missing library may stop the other extensions, or PostgreSQL."""
    require("vector", "pg_cron", "pgaudit")
    (command,) = commands("docs/guides/extensions.md", "Enable an extension: pgvector")
    (declared,) = blocks(TOP / "docs/guides/extensions.md", "yaml", below="Declare extensions")
    spec = yaml.safe_load(declared)["spec"]
    spec["databases"][0]["extensions"].insert(0, {"name": "pgvector"})
    # The agent looks for libraries beside `bin`, which set-up has made a link.
    with LocalLakebase(environment={"LAKEBASE_TEST_PG": str(environment().postgres_bin.resolve())}) as lakebase:
        (lakebase.root / ".lakebase").symlink_to(lakebase.directory.root)
        subprocess.run(["bash", "-ec", command], cwd=lakebase.root, check=True)
        with lakebase.connect() as connection:
            assert value(connection, "select '[0,3]'::vector <-> '[4,0]'") == 5

        lakebase.change(**spec)
        said = lakebase.up(check=False)

        assert said.returncode == 1
        assert 'database app: extension "pgvector" is not available (did you mean "vector"?); this' in said.stderr
        assert ", xml2" in said.stderr, "the list is cut off"
        with as_superuser(lakebase) as connection:
            # Regression: pgaudit logged the statement that has the password of a migration's source.
            connection.execute("alter database postgres set pgaudit.log = 'all'")
            give_password(superuser_dsn(lakebase.directory, lakebase.status().primary), "moved", "s3cret")
            connection.execute("alter database postgres reset pgaudit.log")
            connection.execute("create table audited (i int)")
            assert number(connection, "select count(*) from pg_stat_statements") > 0
            assert number(connection, "select count(*) from cron.job") == 0
        log = lakebase.directory.volume(lakebase.status().primary) / "data" / "postgres.log"
        wait_for("the audit record", lambda: "DDL,CREATE TABLE,TABLE,public.audited" in log.read_text())
        assert "TO PROGRAM" not in log.read_text()

        # A module has no CREATE EXTENSION, and earthdistance requires cube.
        lakebase.change(databases=app_with("repmgr", "auto_explain", "earthdistance"))
        said = lakebase.up(check=False)

        assert 'extension "repmgr" cannot be used in a lakebase: it manages replicas' in said.stderr
        with as_superuser(lakebase) as connection:
            assert value(connection, "show auto_explain.log_format") == "text"
            assert (
                number(connection, "select count(*) from pg_extension where extname in ('cube', 'earthdistance')") == 2
            )

        databases = app_with("pg_stat_statements")
        lakebase.change(databases=databases, postgres={"parameters": {"shared_preload_libraries": "no_such_library"}})
        lakebase.up()

        refused = lakebase.wait_status("the reason", lambda it: it.reason("SettingsRefused")).reason("SettingsRefused")
        assert "no_such_library" in str(refused)
        with as_superuser(lakebase) as connection:
            assert value(connection, "show shared_preload_libraries") == "pg_stat_statements,pgaudit"
