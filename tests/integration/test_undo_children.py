"""`revert`, `recover` and `history` with tables that have children: by INHERITS, and as the chunks of a hypertable."""

import json
import re
import shutil
from collections.abc import Iterator
from itertools import islice
from random import Random

import pytest
from psycopg import Connection

from lakebase_operator.platform.local.added_extensions import VARIABLE
from lakebase_testing import drawn_children
from lakebase_testing.environment import IS_SOAK, TESTED_MAJOR, fetched_extensions, scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, value
from lakebase_testing.stock_twin import in_lakebase, stock_server
from lakebase_testing.undoing import commit, rows, stored, superuser

# `readings` has a chunk for each day and for each half of the meters. It refers to a table, and another refers to it.
TABLES = """
CREATE TABLE meters (id int PRIMARY KEY); INSERT INTO meters VALUES (1), (2), (3);
CREATE TABLE readings (
  id serial, at timestamptz, meter int REFERENCES meters, tenant_id int, note text, PRIMARY KEY (id, at, meter));
SELECT create_hypertable('readings', by_range('at', interval '1 day')); SELECT add_dimension('readings', by_hash('meter', 2));
INSERT INTO readings (at, meter, tenant_id, note)
  SELECT timestamptz '2020-01-01 Z' + n * interval '6 h', n % 2 + 1, n % 3 + 7, 'right' FROM generate_series(0, 7) n;
CREATE TABLE alarms (id int, at timestamptz, meter int, FOREIGN KEY (id, at, meter) REFERENCES readings);
INSERT INTO alarms SELECT id, at, meter FROM readings WHERE id <= 2;
CREATE TABLE events (id int PRIMARY KEY, tenant_id int, note text);
CREATE TABLE events_1 (PRIMARY KEY (id)) INHERITS (events);
INSERT INTO events_1 VALUES (1, 7, 'right'), (2, 8, 'right'), (3, 7, 'right')
"""
NEW_READING = "INSERT INTO readings (at, meter, tenant_id) VALUES ('2020-02-02 Z', 3, 7)"


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Has TimescaleDB in the application's database."""
    added = scratch("extensions")
    shutil.copytree(fetched_extensions() / f"{TESTED_MAJOR}/timescaledb", added / f"{TESTED_MAJOR}/timescaledb")
    with LocalLakebase(up=False, environment={VARIABLE: str(added)}) as lakebase:
        lakebase.change(databases=[{"name": "app", "owner": "app", "extensions": [{"name": "timescaledb"}]}])
        lakebase.up()
        yield lakebase


@pytest.fixture
def app(lakebase: LocalLakebase) -> Iterator[Connection]:
    """The application's session, with `TABLES`."""
    with lakebase.connect() as connection:
        for table in ("alarms", "readings", "meters", "events"):
            commit(connection, f"DROP TABLE IF EXISTS {table} CASCADE")
        commit(connection, TABLES)
        yield connection


def contents(connection: Connection) -> list[list[tuple[object, ...]]]:
    """Returns what the application sees in `TABLES`."""
    return [rows(connection, f"TABLE {it} ORDER BY id") for it in ("meters", "readings", "alarms", "events")]


def position(connection: Connection) -> str:
    """Returns the end of the last commit."""
    return str(value(connection, "SELECT pg_current_wal_flush_lsn()::text"))


def test_transaction_goes_back_in_a_hypertable(lakebase: LocalLakebase, app: Connection) -> None:
    """Its foreign keys are checked in both directions, and no output names a chunk.

    Regressions: an insert that had opened a chunk was refused, and `history --table` listed no rows of children.
    """
    since, earlier = position(app), contents(app)
    xid = commit(
        app,
        "UPDATE readings SET note = 'wrong'; DELETE FROM alarms WHERE id = 1; UPDATE events SET note = 'wrong'",
        NEW_READING,
        "INSERT INTO readings (id, at, meter) VALUES (99, '2020-03-03 Z', 1)",
        "INSERT INTO readings (at, meter) SELECT timestamptz '2020-01-02 Z' + n * interval '2 min', 1 "
        "FROM generate_series(1, 1000) n",
    )
    commit(app, "INSERT INTO alarms VALUES (99, '2020-03-03 Z', 1)")

    def history(*options: str) -> list[tuple[str, bool]]:
        listed = json.loads(stored(lakebase).command("history", "--json", "--since", since, *options).stdout)
        return [(it["what"], " revert " in it["undo"]) for it in listed["entries"]]

    counts = "app: 1,002 rows inserted in public.readings; 8 rows updated in public.readings"
    assert history("--table=readings", "--key=id=3") == [(counts, True)]
    assert history("--table=events", "--key=3") == [("app: 3 rows updated in public.events", True)]
    assert history()[0][0].startswith(counts)

    told = lakebase.command("revert", xid, "--apply", "--skip-conflicts").stdout

    assert "\n  public.readings: 1,009 rows went back; 1 cannot" in told
    assert not re.search("_hyper_|ran DDL", told), told
    conflicts = f"SELECT table_name, (after::readings).id, reason FROM recovered_{xid}.conflicts"
    assert rows(app, conflicts) == [("public.readings", 99, "other rows refer to it by alarms_id_at_meter_fkey")]
    commit(app, "DELETE FROM alarms WHERE id = 99; DELETE FROM readings WHERE note IS NULL AND id = 99")
    assert contents(app) == earlier


def test_customer_goes_back_in_old_and_new_children(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: children kept their wrong rows, and a row that had moved to a new child was doubled."""
    moment, earlier = position(app), contents(app)
    commit(
        app,
        "UPDATE readings SET note = 'wrong' WHERE tenant_id = 7; DELETE FROM alarms WHERE id = 1",
        NEW_READING,
        "CREATE TABLE events_2 () INHERITS (events); INSERT INTO events_2 VALUES (3, 7, 'moved'), (4, 7, 'new')",
        "DELETE FROM events_1 WHERE id = 3; UPDATE events SET note = 'wrong' WHERE id = 1",
    )
    conditions = ("--where=readings.tenant_id = 7", "--where=events.tenant_id = 7")

    told = stored(lakebase).command("revert", "--to", moment, *conditions, "--apply").stdout

    assert contents(app) == earlier
    assert "\n  public.readings: 4 rows went back\n" in told
    assert "_timescaledb_internal" not in told


# In `notes` the children share their numbers, and in `logs` each has its own. The key of `stock` has the customer.
FAMILIES = """
CREATE SCHEMA {0}; SET search_path = {0}, public;
CREATE TABLE keyed (id int PRIMARY KEY, tenant_id int);
CREATE TABLE keyed_1 (PRIMARY KEY (id)) INHERITS (keyed); CREATE TABLE keyed_2 () INHERITS (keyed);
CREATE TABLE notes (LIKE keyed); CREATE TABLE logs (LIKE keyed);
CREATE TABLE notes_1 (PRIMARY KEY (id)) INHERITS (notes); CREATE TABLE notes_2 (PRIMARY KEY (id)) INHERITS (notes);
CREATE TABLE logs_1 (PRIMARY KEY (id)) INHERITS (logs); CREATE TABLE logs_2 (extra int, PRIMARY KEY (id)) INHERITS (logs);
INSERT INTO keyed_1 VALUES (1, 7), (2, 7); INSERT INTO notes_1 TABLE keyed_1;
INSERT INTO logs_1 VALUES (1, 8), (2, 8); INSERT INTO logs_2 VALUES (1, 7), (2, 8);
CREATE TABLE stock (tenant_id int, id int, PRIMARY KEY (tenant_id, id));
CREATE TABLE stock_1 (PRIMARY KEY (tenant_id, id)) INHERITS (stock); CREATE TABLE stock_2 (extra int) INHERITS (stock);
INSERT INTO stock_1 VALUES (7, 1), (8, 2);
CREATE TABLE hyper (LIKE keyed); SELECT create_hypertable('hyper', by_range('id', 10)); INSERT INTO hyper VALUES (1, 7), (2, 8);
CREATE TABLE parted (LIKE keyed) PARTITION BY LIST ((tenant_id + 0));
CREATE TABLE parted_7 PARTITION OF parted (PRIMARY KEY (id)) FOR VALUES IN (7);
CREATE TABLE parted_8 PARTITION OF parted (PRIMARY KEY (id)) DEFAULT; INSERT INTO parted TABLE keyed_1;
CREATE TABLE packed (LIKE keyed INCLUDING ALL); INSERT INTO packed VALUES (1, 7), (2, 8)
"""


def pairs(connection: Connection, *tables: str) -> list[str]:
    """Returns the rows of tables of `FAMILIES`, as `id:customer`."""
    listed = "SELECT string_agg(id || ':' || tenant_id, ' ' ORDER BY id, tenant_id) FROM {}"
    return [str(value(connection, listed.format(table))) for table in tables]


def test_key_that_another_child_has_taken_is_a_conflict(lakebase: LocalLakebase, app: Connection) -> None:
    """No index spans the children, or the partitions. Only a key that two of them had before may be there twice again.

    Regression: the parent had two rows with the key.
    """
    commit(app, FAMILIES.format("reused"), "INSERT INTO logs_2 VALUES (3, 7)")
    xid = commit(app, "DELETE FROM keyed; DELETE FROM notes; DELETE FROM logs WHERE tenant_id = 7; DELETE FROM parted")
    commit(app, "INSERT INTO keyed_2 VALUES (1, 8); INSERT INTO notes_2 VALUES (1, 8)")
    commit(app, "INSERT INTO logs_1 VALUES (3, 8); INSERT INTO parted VALUES (1, 8)")
    commit(app, "INSERT INTO notes_1 VALUES (1, 9)")

    # The rows then come from the preview's branch, which has the present.
    stored(lakebase).command("revert", xid)
    lakebase.command("revert", xid, "--apply", "--skip-conflicts")

    assert pairs(app, "keyed", "notes", "parted", "logs") == [
        "1:8 2:7",
        "1:8 1:9 2:7",
        "1:8 2:7",
        "1:7 1:8 2:8 2:8 3:8",
    ]
    commit(app, "DROP TABLE hyper; DROP SCHEMA reused CASCADE")


def test_row_that_may_have_changed_its_customer_stays(lakebase: LocalLakebase, app: Connection) -> None:
    """Between children and chunks, a row moves by a DELETE and an INSERT. A rewrite hides a change of key and customer.

    Regressions: the row that had left was doubled, and the one that had come was lost. In a child with a column of its own,
    every deleted row had a conflict.
    """
    commit(app, FAMILIES.format("moved"))
    moment = position(app)
    moving = """
        WITH gone AS (DELETE FROM {} WHERE id = {} RETURNING *) INSERT INTO {} (id, tenant_id) SELECT {}, 15 - tenant_id FROM gone
    """
    for row in (1, 2):
        commit(app, moving.format("stock", row, "stock_2", "id"))
        commit(app, moving.format("hyper", row, "hyper", "id + 10"))
    commit(app, "DELETE FROM logs WHERE tenant_id = 7; DELETE FROM keyed")
    commit(app, "INSERT INTO keyed_2 VALUES (1, 8); UPDATE packed SET id = id + 10, tenant_id = 15 - tenant_id")
    commit(app, "DELETE FROM parted")
    commit(app, "INSERT INTO parted VALUES (1, 8)")
    app.execute("VACUUM FULL packed")
    left = {
        "keyed": "1:8 2:7",
        "parted": "1:8 2:7",
        "logs": "1:7 1:8 2:8 2:8",
        "stock": "1:8 2:7",
        "hyper": "11:8 12:7",
        "packed": "11:8 12:7",
    }
    conditions = (f"--where={it}.tenant_id = 7" for it in left)

    stored(lakebase).command("revert", "--to", moment, *conditions, "--apply", "--skip-conflicts")

    assert pairs(app, *left) == list(left.values())
    commit(app, "DROP TABLE hyper; DROP SCHEMA moved CASCADE")


def test_dropped_chunks_and_hypertables_come_back(lakebase: LocalLakebase, app: Connection) -> None:
    """Regressions: `recover` failed, for the table and for its database. It listed the records of `revert` as differences."""
    commit(
        app,
        "CREATE TRIGGER t BEFORE UPDATE ON readings FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    )
    shape = """
        SELECT d::text FROM timescaledb_information.dimensions d
        UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
        UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = 'readings'::regclass AND NOT tgisinternal
        UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint
          WHERE conrelid IN ('readings'::regclass, 'alarms'::regclass) AND conparentid = 0 ORDER BY 1
    """
    since, earlier, defined = position(app), contents(app), rows(app, shape)
    unlinking = "ALTER TABLE alarms DROP CONSTRAINT alarms_id_at_meter_fkey"
    xid = commit(app, unlinking, "SELECT drop_chunks('readings', newer_than => timestamptz '2020-01-02 Z')")
    commit(app, "DROP TABLE readings CASCADE")
    with superuser(lakebase) as connection:
        commit(connection, "CREATE SCHEMA recovered_1; CREATE MATERIALIZED VIEW recovered_1.reverts AS SELECT 1")

    listed = json.loads(stored(lakebase).command("history", "--json", "--since", since).stdout)["entries"]
    refusal = lakebase.command("revert", xid, check=False).stderr
    told = lakebase.command("recover", "--table=readings", "--before", xid).stdout
    in_lakebase(lakebase, "app").paste(told, "app")

    assert [it["what"] for it in listed] == ["app: dropped chunks of public.readings", "app: dropped public.readings"]
    assert all(" --table=public.readings " in it["undo"] for it in listed)
    assert "completely:\n  public.readings: the transaction dropped chunks of the table\nAdd" in refusal
    assert (contents(app), rows(app, shape)) == (earlier, defined)
    assert rows(app, "TABLE ONLY readings") == []
    assert "_hyper_" not in told

    moment = position(app)
    told = stored(lakebase).command("recover", "--database=app", "--at", moment, "--trust-owners").stdout

    assert "differences" not in told
    with in_lakebase(lakebase, told.split()[3]).connect() as copy:
        assert (contents(copy), rows(copy, shape)) == (earlier, defined)
        commit(copy, NEW_READING)
        assert rows(copy, "TABLE ONLY readings") == []


def test_temporary_branch_shows_the_jobs_as_they_were(lakebase: LocalLakebase, app: Connection) -> None:
    """Yet no scheduler runs there. Regression: each branch made the jobs inactive, which hid a transaction that did the same.

    Only `make soak` tries to revert that transaction: `test_undo.py` has the same refusal for the jobs of pg_cron.
    """
    with superuser(lakebase) as connection:
        jobs = value(connection, "SELECT oid::regclass::text FROM pg_class WHERE relname = 'bgw_job' AND relkind = 'r'")
        commit(connection, f"UPDATE {jobs} SET scheduled = true")
        xid = commit(connection, f"UPDATE {jobs} SET scheduled = false; UPDATE events SET note = 'wrong'")
    query = f"SELECT bool_and(scheduled), (SELECT count(*) FROM pg_stat_activity WHERE backend_type ~* 'timescale') FROM {jobs}"

    seen = stored(lakebase).command("psql", "--superuser", "--before", xid, "-At", f"--command={query}").stdout

    assert seen == "t|0\n"
    if IS_SOAK:
        refusal = lakebase.command("revert", xid, "--apply", check=False).stderr
        cause = "the transaction changed timescaledb jobs, which cannot be reverted"
        assert f"completely:\n  {jobs}: {cause}\nAdd" in refusal
    assert rows(app, "SELECT DISTINCT note FROM events") == [("wrong",)]


@pytest.fixture(scope="module")
def with_partman() -> Iterator[tuple[LocalLakebase, StockServer]]:
    """A lakebase with TimescaleDB and pg_partman, and its judge."""
    extensions = ("timescaledb", "pg_partman")
    with (
        LocalLakebase(up=False, environment={VARIABLE: str(scratch("extensions"))}) as lakebase,
        stock_server() as stock,
    ):
        lakebase.command("extension", "add", *extensions, f"--major={lakebase.major}", timeout_seconds=600)
        lakebase.change(databases=[{"name": "app", "owner": "app", "extensions": [{"name": it} for it in extensions]}])
        lakebase.up()
        yield lakebase, stock


@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.promise("One customer returns to a time, and all others keep their commits")
@pytest.mark.soak(tool="Debian's extensions")
@pytest.mark.parametrize("seed", range(8))
def test_undoing_in_drawn_children_leaves_what_plain_tables_have(
    with_partman: tuple[LocalLakebase, StockServer], seed: int
) -> None:
    """Even seeds revert a transaction, and odd ones a customer. The judge runs everything else, while children are added.

    Regression: a transaction's change of pg_partman's settings stayed, and the revert reported success.
    """
    (lakebase, stock), random, drawn = with_partman, Random(seed), drawn_children
    customer, *others = random.sample(drawn.CUSTOMERS, len(drawn.CUSTOMERS))

    def some(customers: list[int], days: int) -> list[str]:
        return [it for who in customers for it in islice(drawn.statements(random, who, days), 72)]

    def seen(connection: Connection) -> list[list[tuple[object, ...]]]:
        return [rows(connection, f"{query} ORDER BY 1") for query in drawn.SEEN]

    earlier = [drawn.children(random, range(drawn.EARLY_DAYS)), *some([customer, *others], drawn.EARLY_DAYS)]
    adding, wrong = drawn.children(random, range(drawn.EARLY_DAYS, drawn.LATE_DAYS)), some([customer], drawn.LATE_DAYS)
    later = some(others, drawn.LATE_DAYS)
    with lakebase.connect() as ours, stock.connect() as judge, judge.transaction(force_rollback=True):
        # With a generic plan, TimescaleDB 2.19 does not find the rows that a foreign key refers to.
        ours.execute("SET plan_cache_mode = force_custom_plan")
        for name in drawn.TABLES:
            commit(ours, f"DROP TABLE IF EXISTS {name}_notes", f"DROP TABLE IF EXISTS {name} CASCADE")
        commit(ours, "DELETE FROM part_config", drawn.OURS, *earlier)
        options = ["--to", position(ours), f"--where=tenant_id = {customer}"]
        commit(ours, adding)
        if seed % 2 == 0:
            options = [
                commit(ours, *wrong, drawn.WRONG_SETTINGS),
                "--keep-column=maintenance_last_run",
                "--trust-owners",
            ]
        for statement in (*wrong * (seed % 2), *later, drawn.MAINTENANCE):
            commit(ours, statement)
        commit(judge, drawn.JUDGES, *earlier, adding, *later)
        assert seen(ours) != seen(judge)

        stored(lakebase).command("revert", *options, "--apply")

        assert seen(ours) == seen(judge)
