"""One line in the manifest is enough for Debian's extensions that need more than CREATE EXTENSION (`api/extension_needs.py`)."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.debian_extensions import package_of, package_of_library
from lakebase_operator.api.extension_needs import NEEDS
from lakebase_operator.platform.local.added_extensions import VARIABLE
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.regions import streaming_to
from lakebase_testing.undoing import stored
from lakebase_testing.waiting import hold, wait_for

pytestmark = [pytest.mark.soak(tool="Debian's extensions"), pytest.mark.timeout(1200)]

_SCHEDULERS = ("timescaledb", "pg_partman", "pg_squeeze", "credcheck")
_OFTEN = {"pg_partman_bgw.interval": "1"}
_TABLES = """
create table readings (at timestamptz not null, i int);
select create_hypertable('readings', by_range('at', interval '1 day'));
insert into readings select '2026-01-01'::timestamptz + i * interval '10 min', i from generate_series(1, 1000) i;
create table events (id int not null) partition by range (id);
select create_parent('public.events', 'id', '10');
create table bloated (i int primary key);
insert into bloated select generate_series(1, 20000);
delete from bloated where i > 100;
"""
# Notes in which server pg_partman has run. Its worker ends each run with an update of this table.
_RUNS = """
create table runs (system bigint);
create function note_run() returns trigger security definer language plpgsql
  as 'begin insert into public.runs select system_identifier from pg_control_system(); return null; end';
create trigger note_run after update on part_config for each row execute function note_run();
"""


@pytest.fixture(scope="module")
def added() -> Iterator[dict[str, str]]:
    """The environment with which `extension add` keeps its packages for all tests of this file."""
    directory = scratch("extensions")
    yield {VARIABLE: str(directory)}
    shutil.rmtree(directory)


def app_with(*extensions: str) -> list[object]:
    """`spec.databases` with these extensions in the application's database."""
    return [{"name": "app", "owner": "app", "extensions": [{"name": name} for name in extensions]}]


def add(lakebase: LocalLakebase, *extensions: str, major: int | None = None) -> None:
    """Fetches packages, by default for the lakebase's major."""
    lakebase.command("extension", "add", *extensions, f"--major={major or lakebase.major}", timeout_seconds=600)


def as_superuser(database: LocalLakebase | LocalBranch) -> Connection:
    """Connects to the application's database on the primary."""
    return psycopg.connect(superuser_dsn(database.directory, database.status().primary), autocommit=True)


def job_table(connection: Connection) -> str:
    """TimescaleDB has moved it to another schema."""
    return str(
        value(connection, "select oid::regclass::text from pg_class where relname = 'bgw_job' and relkind = 'r'")
    )


def last_job(connection: Connection) -> object:
    """When TimescaleDB last started a job."""
    return value(connection, "select max(last_start) from _timescaledb_internal.bgw_job_stat")


def partitions(connection: Connection) -> int:
    """How many partitions pg_partman has made."""
    return number(connection, "select count(*) from pg_inherits where inhparent = 'events'::regclass")


def fill_last_partition(connection: Connection) -> int:
    """Makes pg_partman's next run add partitions; returns how many there are before it."""
    before = partitions(connection)
    connection.execute("insert into events values (%s)", [10 * (before - 2)])
    return before


def assert_workers_run(database: LocalLakebase | LocalBranch) -> None:
    """Waits for the work of TimescaleDB's and pg_partman's workers, and reads the hypertable."""
    with as_superuser(database) as connection:
        assert number(connection, "select sum(i) from readings") == 500_500
        before, started = fill_last_partition(connection), last_job(connection)
        wait_for("new partitions", lambda: partitions(connection) > before)
        wait_for("a job of TimescaleDB", lambda: last_job(connection) != started)


def assert_no_job_runs(copy: LocalLakebase | LocalBranch) -> None:
    """Checks that no job has started since the copy was made, although they are due, and then turns them on."""
    with as_superuser(copy) as connection:
        assert (
            number(connection, "select count(*) from runs where system = (pg_control_system()).system_identifier") == 0
        )
        before, started = fill_last_partition(connection), last_job(connection)
        hold(3)
        assert (partitions(connection), last_job(connection)) == (before, started)

        connection.execute("update part_config set automatic_maintenance = 'on'")
        connection.execute(f"update {job_table(connection)} set scheduled = true".encode())
        connection.execute("select _timescaledb_functions.restart_background_workers()")
    assert_workers_run(copy)


@pytest.mark.promise("Extensions' indexes and jobs survive failovers, and copies have the indexes but run no job")
@pytest.mark.parametrize("major", [17, 18])
def test_schedulers_work_everywhere_but_in_copies(added: dict[str, str], major: int, tmp_path: Path) -> None:
    """They are added to a running lakebase, which then fails over, sleeps, branches, and verifies and restores a backup."""
    store = f"file://{tmp_path}"
    with LocalLakebase(replicas=1, major=major, parameters=_OFTEN, environment=added) as first:
        term = first.settled().term
        first.change(databases=app_with("timescaledb"))
        said = first.up(check=False, timeout_seconds=60)
        assert 'extension "timescaledb" is not installed: run `lakebase' in said.stderr
        assert " extension add timescaledb --dir " in said.stderr
        assert first.settled().term == term, "nothing has restarted"

        add(first, *_SCHEDULERS)
        first.change(databases=app_with(*_SCHEDULERS), postgres={"parameters": _OFTEN, "superuserAccess": True})
        first.change(backup={"to": {"url": store}, "schedule": "0 0 29 2 *", "prove": "never"})
        first.up()
        with first.connect() as connection:
            connection.execute(_TABLES)
            with pytest.raises(psycopg.Error, match="not a plain text"):
                connection.execute(f"alter role app password 'md5{'0' * 32}'".encode())
        with as_superuser(first) as connection:
            size = number(connection, "select pg_relation_size('bloated')")
            connection.execute("select squeeze.squeeze_table('public', 'bloated')")
            assert number(connection, "select pg_relation_size('bloated')") < size / 10
            connection.execute(_RUNS)
            often = "schedule_interval = '1s', retry_period = '1s', fixed_schedule = false, scheduled = true"
            connection.execute(f"update {job_table(connection)} set {often}".encode())
            connection.execute("delete from _timescaledb_internal.bgw_job_stat")
            connection.execute("select _timescaledb_functions.restart_background_workers()")
        assert_workers_run(first)
        with first.connect(read_only=True) as connection:
            assert number(connection, "select count(*) from readings where at < '2026-01-02'") > 0

        term = first.settled().term
        first.command("kill", "primary")
        first.wait_failover(term)
        assert_workers_run(first)
        with as_superuser(first) as connection:
            assert (
                number(connection, "select count(*) from pg_stat_activity where backend_type = 'squeeze worker'") == 1
            )
            assert number(connection, "select count(*) from runs") > 0

        branch = first.branch("copy")
        assert_no_job_runs(branch)
        branch.delete()
        verify = {"sql": "select sum(i) = 500500, count(time_bucket('1 day', at)) > 0 from readings"}
        first.declare(backup={"to": {"url": store}, "schedule": "0 0 29 2 *", "prove": "never", "verify": verify})
        first.command("backup", "--prove", timeout_seconds=600)

        first.change(postgres={"parameters": {}})
        first.up()
        with as_superuser(first) as connection:
            connection.execute(f"update {job_table(connection)} set schedule_interval = '1h'".encode())
        first.change_compute(sleepAfter="5s")
        first.up()
        first.wait_asleep()
        with first.connect() as connection:
            assert number(connection, "select sum(i) from readings") == 500_500

    with LocalLakebase(up=False, major=major, parameters=_OFTEN, environment=added) as second:
        second.change(databases=app_with(*_SCHEDULERS), bootstrap={"restore": {"from": store}})
        second.up()
        assert_no_job_runs(second)


@pytest.mark.promise("Preparing a branch or a restore runs no function that a user put in its way")
def test_an_owners_own_pg_partman_is_stopped_with_the_owners_rights(added: dict[str, str]) -> None:
    """Any owner may create it, and put a trigger on the table that the operator updates."""
    with LocalLakebase(
        up=False, parameters={"shared_preload_libraries": "pg_partman_bgw"}, environment=added
    ) as lakebase:
        add(lakebase, "pg_partman")
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute("""
                create extension pg_partman;
                create table events (id int not null) partition by range (id);
                select create_parent('public.events', 'id', '10');
                create table calls (caller name);
                create function note() returns trigger language plpgsql
                  as 'begin insert into public.calls values (current_user); return new; end';
                create trigger note before update on part_config for each row execute function note();
                alter table part_config enable always trigger note
            """)

        with lakebase.branch("copy").connect() as connection:
            assert value(connection, "select automatic_maintenance from part_config") == "off"
            assert value(connection, "select array_agg(caller::text) from calls") == ["app"]

        # Regression: an owner's broken table kept every copy closed.
        with lakebase.connect() as connection:
            connection.execute("alter table part_config rename automatic_maintenance to other")
        lakebase.branch("second").connect().close()
        assert "the jobs of pg_partman stay active" in (lakebase.directory.logs / "operator.log").read_text()

        # Regression: with the worker running as postgres, the owner could write its jobs, and so become the superuser.
        lakebase.declare(databases=[{"name": "other", "owner": "app", "extensions": [{"name": "pg_partman"}]}])
        with psycopg.connect(make_conninfo(lakebase.dsn(), dbname="other")) as connection:
            assert value(connection, "select has_table_privilege('part_config', 'insert')") is False


@pytest.mark.promise("Extensions' indexes and jobs survive failovers, and copies have the indexes but run no job")
def test_a_branch_takes_nothing_from_the_provider_of_pglogical(added: dict[str, str]) -> None:
    """It would confirm changes that its parent then never gets, and dropping its subscription would drop the parent's slot."""
    with (
        LocalLakebase(up=False, environment=added) as provider,
        LocalLakebase(up=False, environment=added) as subscriber,
    ):
        add(provider, "pglogical")
        places: list[str] = []
        for lakebase in (provider, subscriber):
            lakebase.change(databases=app_with("pglogical"), postgres={"superuserAccess": True})
            lakebase.up()
            places.append(lakebase.command("dsn", "--user=postgres").stdout.strip())
            with as_superuser(lakebase) as connection:
                connection.execute("create table t (i int primary key)")
                connection.execute("select pglogical.create_node(%s, %s)", [f"n{len(places)}", places[-1]])
        with as_superuser(provider) as there, as_superuser(subscriber) as here:
            there.execute("select pglogical.replication_set_add_table('default', 't'); insert into t values (1)")
            here.execute("select pglogical.create_subscription('s', %s)", [places[0]])
            wait_for("the first row", lambda: number(here, "select count(*) from t") == 1)
            here.execute("select pglogical.wait_for_subscription_sync_complete('s')")
            # With the parent's subscription in use, the provider would refuse the branch anyway.
            at = str(value(here, "select pg_current_wal_lsn()::text"))
            here.execute("select pglogical.alter_subscription_disable('s', true)")
            there.execute("insert into t values (2)")

            disabling = str(value(here, "select xmin::text from pglogical.subscription"))
            refusal = stored(subscriber).command("revert", disabling, check=False).stderr
            assert "pglogical.subscription: the transaction changed pglogical jobs" in refusal
            slot = "--command=select sub_slot_name from pglogical.subscription"
            assert subscriber.command("psql", "--superuser", "--at", at, "-At", slot).stdout.startswith("detached_")

            with as_superuser(subscriber.branch("copy", "--at", at)) as copy:
                hold(3)
                assert value(copy, "select array[count(*)] from t") == [1]
                copy.execute("select pglogical.drop_subscription('s')")

            here.execute("select pglogical.alter_subscription_enable('s', true)")
            wait_for("the second row", lambda: number(here, "select count(*) from t") == 2)

        # The restored state would skip the second row, which the provider has been told is applied.
        subscriber.restore(at)
        with as_superuser(subscriber) as here:
            assert value(here, "select sub_enabled from pglogical.subscription") is False


def test_documentdb_connects_to_its_own_server(added: dict[str, str], tmp_path: Path) -> None:
    """Regression: its first insert failed with `fe_sendauth: no password supplied`."""

    def insert(database: LocalLakebase | LocalBranch, collection: str) -> None:
        with database.connect() as connection:
            connection.execute("select documentdb_api.insert_one('d', %s, '{\"a\": 1}')", [collection])
            assert number(connection, "select count(*) from documentdb_api.collection('d', 'first')") == 1

    with LocalLakebase(up=False, replicas=1, major=18, environment=added) as lakebase:
        add(lakebase, "documentdb")
        lakebase.change(databases=app_with("documentdb", "dblink"))
        lakebase.change(backup={"to": {"url": f"file://{tmp_path}"}, "schedule": "0 0 29 2 *", "prove": "never"})
        lakebase.up()
        with as_superuser(lakebase) as connection:
            connection.execute("grant documentdb_admin_role to app")
        insert(lakebase, "first")
        with lakebase.connect() as connection:
            # The index is built by a job, in a session of its own.
            index = '{"createIndexes": "first", "indexes": [{"key": {"a": 1}, "name": "by_a"}]}'
            connection.execute("select documentdb_api.create_indexes_background('d', %s)", [index])
        with as_superuser(lakebase) as connection:
            built = "select index_is_valid from documentdb_api_catalog.collection_indexes where (index_spec).index_name = 'by_a'"
            wait_for("the index", lambda: value(connection, built))

        with lakebase.connect() as connection:
            own = make_conninfo(
                dbname="app", port=str(value(connection, "show port")), password="any"
            )  # It is not asked for.
            with pytest.raises(psycopg.Error, match="password or GSSAPI delegated credentials required"):
                connection.execute("select dblink_connect(%s)", [make_conninfo(own, user="documentdb_bg_worker_role")])
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect(make_conninfo(lakebase.dsn(), user="documentdb_bg_worker_role", password=""))

        term = lakebase.settled().term
        lakebase.command("kill", "primary")
        lakebase.wait_failover(term)
        insert(lakebase, "after the failover")
        insert(lakebase.branch("copy"), "in the branch")
        lakebase.command("backup", "--prove", timeout_seconds=600)


def test_an_upgrade_names_what_the_next_major_lacks() -> None:
    """pg_upgrade restores hashed passwords, which credcheck refuses. TimescaleDB has another version for each major."""
    with LocalLakebase(up=False, major=17) as lakebase:
        lakebase.environment[VARIABLE] = str(lakebase.root / "extensions")
        add(lakebase, "credcheck", "timescaledb")
        lakebase.change(databases=app_with("credcheck", "timescaledb"))
        lakebase.up()

        def objection() -> str:
            return lakebase.command("upgrade", "--to=18", "--yes", check=False).stderr

        assert " extension add timescaledb --major 18 --dir " in objection()
        add(lakebase, "credcheck", "timescaledb", major=18)
        assert "both majors need the same version of TimescaleDB" in objection()
        assert lakebase.status().postgres_major == 17

        extensions = [{"name": "credcheck"}, {"name": "timescaledb", "ensure": "absent"}]
        lakebase.declare(databases=[{"name": "app", "owner": "app", "extensions": extensions}])
        lakebase.command("upgrade", "--to=18", "--yes")
        with as_superuser(lakebase) as connection:
            assert "credcheck" in str(value(connection, "show shared_preload_libraries"))


def test_a_standby_is_promoted_only_with_its_extensions(added: dict[str, str], tmp_path: Path) -> None:
    """After the seal the source has stopped, and the standby could not read its tables."""
    with LocalLakebase(up=False, environment=added) as east, LocalLakebase(up=False) as west:
        add(east, "timescaledb")
        east.change(databases=app_with("timescaledb"), backup=streaming_to(f"file://{tmp_path}"))
        east.up()
        east.wait_status("the stream", lambda status: status.holds("Streaming"))
        west.environment[VARIABLE] = str(west.root / "extensions")
        west.change(databases=app_with("timescaledb"), standby={"from": f"file://{tmp_path}", "prove": "never"})
        west.up()

        said = west.command("promote", "--dry-run", check=False)

        assert 'the standby lacks the extension "timescaledb": run `lakebase' in said.stderr
        assert " extension add timescaledb --dir " in said.stderr
        with east.connect() as connection:
            connection.execute(
                "create table t (at timestamptz not null); select create_hypertable('t', by_range('at'))"
            )
        add(west, "timescaledb")
        west.change(standby={"from": f"file://{tmp_path}", "prove": "daily"})
        west.up()
        verified = west.wait_status("a verification", lambda it: it.standby and it.standby.verification_ms, 600)
        assert verified.standby is not None
        assert not verified.standby.verification_problem
        east.command("handover", "--yes")
        west.command("promote", "--yes")
        with as_superuser(west) as connection:
            connection.execute("insert into t values (now())")
            assert number(connection, "select count(*) from show_chunks('t')") == 1


@pytest.mark.promise("A running lakebase gets declared extensions, and a wrong name stops no other")
@pytest.mark.parametrize("major", [17, 18])
def test_all_extensions_of_the_table_start_together(added: dict[str, str], major: int) -> None:
    """A wrong order or setting would stop PostgreSQL, or the creation of an extension. A refused one stops no other."""
    names = [name for name in NEEDS if package_of(name, major) or package_of_library(name, major)]
    usable = [name for name in names if not NEEDS[name].refused]
    with LocalLakebase(up=False, major=major, environment=added) as lakebase:
        add(lakebase, *usable)
        lakebase.change(databases=app_with("pgfincore", *reversed(usable)))
        lakebase.change(postgres={"parameters": {"session_preload_libraries": "isn"}})

        said = lakebase.up(check=False)

        assert said.stderr.strip().endswith(
            f'database app: extension "pgfincore" cannot be used in a lakebase: {NEEDS["pgfincore"].refused}'
        )
        assert not lakebase.settled().holds("Degraded")
        with lakebase.connect() as connection:
            created = {str(name) for (name,) in connection.execute("select extname from pg_extension")}
            assert created >= {name for name in usable if not NEEDS[name].is_module}
        with as_superuser(lakebase) as connection:
            assert value(connection, "show session_preload_libraries") == "isn, pgtt, pgextwlist, age"
            connection.execute("set search_path = ag_catalog; select create_graph('graph')")
            assert value(connection, "select n::text from cypher('graph', $$ return 7 $$) as (n agtype)") == "7"
            connection.execute("select drop_graph('graph', true)")

        gone = [{"name": name, "ensure": "absent"} for name in ("pgextwlist", "age")]
        lakebase.declare(
            databases=[
                {
                    "name": "app",
                    "owner": "app",
                    "extensions": [*gone, *({"name": it} for it in usable if it not in ("pgextwlist", "age"))],
                }
            ]
        )
        with as_superuser(lakebase) as connection:
            assert value(connection, "show session_preload_libraries") == "isn, pgtt"


@pytest.mark.promise("A running lakebase gets declared extensions, and a wrong name stops no other")
@pytest.mark.parametrize("replicas", [0, 1])
def test_one_up_brings_an_extension_that_was_added_elsewhere(replicas: int) -> None:
    """Its entry is first tried on the primary that is about to restart with the added extensions."""
    with LocalLakebase(up=False, replicas=replicas) as lakebase, LocalLakebase(up=False) as other:
        lakebase.environment[VARIABLE] = other.environment[VARIABLE] = str(lakebase.root / "extensions")
        lakebase.up()
        add(other, "rum")

        lakebase.declare(databases=app_with("rum"))

        with lakebase.connect() as connection:
            assert number(connection, "select count(*) from pg_am where amname = 'rum'") == 1


@pytest.mark.promise("A running lakebase gets declared extensions, and a wrong name stops no other")
def test_the_geocoder_is_created_without_rights_for_the_owners_functions_and_recovered(added: dict[str, str]) -> None:
    """Regression: its script takes `search_path` from the start of the session, where it lacked `public`.

    The script calls `soundex` for a varchar, so it prefers the owner's function to that of fuzzystrmatch.
    """
    with LocalLakebase(up=False, environment=added) as lakebase:
        add(lakebase, "postgis")
        lakebase.change(databases=app_with("postgis", "fuzzystrmatch"))
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute("""
                create function soundex(varchar) returns text immutable language plpgsql as $$
                    begin assert current_user = 'app'; return public.soundex($1::text); end$$
            """)

        lakebase.declare(databases=app_with("postgis", "fuzzystrmatch", "postgis_tiger_geocoder"))

        with lakebase.connect() as connection:
            connection.execute("drop extension postgis_tiger_geocoder; drop function soundex(varchar)")
        lakebase.declare(databases=app_with("postgis_tiger_geocoder"))
        with lakebase.connect() as connection:
            xid = str(value(connection, "select pg_current_xact_id()::text"))
        lakebase.command("recover", "--database=app", "--trust-owners", "--before", xid, timeout_seconds=300)
        with as_superuser(lakebase) as connection:
            copy = str(value(connection, "select datname from pg_database where datname like 'app_%'"))
        with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary, copy)) as connection:
            assert value(connection, "select name from tiger.state_lookup where abbrev = 'OH'") == "Ohio"


@pytest.mark.promise("A running lakebase gets declared extensions, and a wrong name stops no other")
def test_a_license_that_the_edition_of_timescaledb_lacks_is_named(added: dict[str, str]) -> None:
    """Regression: `up` named only a missing file."""
    with LocalLakebase(up=False, environment=added, parameters={"timescaledb.license": "timescale"}) as lakebase:
        add(lakebase, "timescaledb")
        lakebase.change(databases=app_with("timescaledb"))

        assert "Apache edition: leave timescaledb.license out" in lakebase.up(check=False).stderr
