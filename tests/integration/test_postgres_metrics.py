"""PostgreSQL's own metrics, the user's queries, the top statements and the log as JSON, on a local lakebase.

`test_monitoring.py` has the alerts and the dashboard, with a real Prometheus.
"""

import json
import urllib.request
from collections.abc import Container, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import cast

import psycopg
import pytest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from lakebase_operator.resources.postgres_metrics import JSON_LOG, without_postgres_log
from lakebase_testing.documented_metrics import of_postgresql
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.metrics import total
from lakebase_testing.postgres import Connection, number
from lakebase_testing.waiting import hold, wait_for

Json = dict[str, object]
TABLE_BLOCKS = 5000
# Escapes its timeout, so only the end of its session or of PostgreSQL stops it.
ENDLESS = "set statement_timeout = 0; select pg_sleep(600) is null as endless"


def query(name: str, sql: str, **more: object) -> Json:
    """An entry of `spec.postgres.metrics.queries`."""
    return {"name": name, "database": "app", "role": "reporter", "sql": sql, **more}


def declare(lakebase: LocalLakebase, *queries: Json, enabled: bool = True) -> None:
    """Replaces the queries, and waits until the primary serves them."""
    lakebase.change(postgres={"metrics": {"queries": queries, "enabled": enabled}})
    lakebase.up()


def get(port: int, path: str) -> str:
    """The body of an answer on loopback."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as answer:
        return answer.read().decode()


def scrape(lakebase: LocalLakebase, compute: str = "") -> list[Sample]:
    """The samples of a compute, by default of the primary."""
    text = get(lakebase.metrics_port(compute or lakebase.status().primary), "/metrics/postgres")
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


def scrape_with(lakebase: LocalLakebase, name: str, compute: str = "") -> list[Sample]:
    """The first scrape that has run this query: the agent gives an answer again for a second."""

    def look() -> list[Sample] | None:
        found = scrape(lakebase, compute)
        return found if name in by_label(found, "pg_exporter_query_failed", "query") else None

    return wait_for(f"the query {name}", look)


def scrape_in_time(lakebase: LocalLakebase, name: str, compute: str = "", failing: Container[str] = ()) -> list[Sample]:
    """Like `scrape_with`, but only the queries of `failing` may have failed: on busy cores, any query may run out of time."""

    def look() -> list[Sample] | None:
        found = scrape_with(lakebase, name, compute)
        failed = [it for it, value in by_label(found, "pg_exporter_query_failed", "query").items() if value]
        return found if all(it in failing for it in failed) else None

    return wait_for("a scrape without further failures", look)


def by_label(samples: list[Sample], name: str, label: str = "") -> dict[str, float]:
    """The values of a metric, by one of its labels."""
    return {sample.labels.get(label, ""): sample.value for sample in samples if sample.name == name}


def superuser(lakebase: LocalLakebase) -> Connection:
    """A session of the superuser on the primary."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True)


def wait_well(lakebase: LocalLakebase) -> str:
    """Waits until the replica serves, and returns its name."""
    status = lakebase.settled()
    return next(grant.name for grant in status.computes if grant.name != status.primary)


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase with a replica, whose agents copy the log as they do in a pod."""
    with LocalLakebase(replicas=1, environment={JSON_LOG["name"]: JSON_LOG["value"]}, up=False) as made:
        made.change(
            roles=[{"name": "reporter", "login": True}, {"name": "boss", "login": True, "superuser": True}],
            databases=[{"name": "app", "owner": "app", "extensions": [{"name": "pg_stat_statements"}]}],
        )
        made.up("--ui")
        with made.connect() as connection:
            connection.execute("create table orders as select unnest(array['north', 'north', e'a\"\\\\\\n']) as region")
            connection.execute("grant select, insert on orders to reporter; create table secrets (number int)")
            connection.execute("create table large (filler text) with (fillfactor = 10, autovacuum_enabled = off)")
            connection.execute("insert into large select repeat('x', 900) from generate_series(1, %s)", [TABLE_BLOCKS])
        wait_well(made)
        yield made


@pytest.mark.promise("PostgreSQL's documented metrics are served, also while a table is locked")
def test_the_documented_metrics_are_served_also_while_a_table_is_locked(lakebase: LocalLakebase) -> None:
    """A size needs a lock, and metrics matter most while a migration holds one. The owner's settings fail no query."""
    with superuser(lakebase) as connection:
        connection.execute("select pg_create_physical_replication_slot('reader', true, true)")
        connection.execute("alter database app set transaction_timeout = 1")
        connection.execute("begin; lock orders")
        found = scrape(lakebase)
        connection.execute("alter database app reset transaction_timeout; commit")

    # The parser appends `_total` to the names of counters.
    served = {(sample.name.removesuffix("_total"), frozenset(sample.labels)) for sample in found}
    assert served == {(name.removesuffix("_total"), labels) for name, labels in of_postgresql().items()}
    assert by_label(found, "pg_exporter_last_scrape_error") == {"": 0}
    assert by_label(found, "pg_replication_slots_active", "slot_name") == {"reader": 1}
    assert by_label(found, "pg_replication_slots_safe_wal_size_bytes", "slot_type").keys() == {"physical"}
    assert by_label(found, "pg_stat_user_tables_table_size_bytes", "relname").keys() == {"large", "secrets"}
    sessions = [sample for sample in found if sample.name == "pg_stat_activity_count" and sample.value]
    assert {"datname": "app", "state": "idle in transaction"} in [sample.labels for sample in sessions]


@pytest.mark.promise("A query for metrics has only the rights of its role, and fails alone")
def test_a_query_has_its_roles_rights_and_fails_alone(lakebase: LocalLakebase) -> None:
    """The log names each cause, and no compute restarts for a query."""
    failing = {
        "permission denied for table secrets": query("denied", "select count(*) from secrets"),
        "read-only transaction": query("writes", "insert into orders values ('x') returning 1 as one"),
        "permission denied to set role": query("climbs", "reset role; set role postgres; select 1 as one"),
        "is a superuser": query("mighty", "select 1 as one", role="boss"),
        "does not exist": query("nobody", "select 1 as one", role="missing"),
        "SQLSTATE 22P02": query("quotes", "select region::int as one from orders"),
        "is no number": query("text", "select 'x' as word"),
        "cannot name a metric": query("unnamed", "select 1"),
        "there is no column": query("unlabelled", "select 1 as one", labels=["other"]),
        "two values for the same labels": query("twice", "select 1 as one from orders"),
        "more than 2000 series": query("many", "select n, 1 as one from generate_series(0, 2000) as n", labels=["n"]),
        "more than 256 bytes": query("long", "select repeat('x', 257) as word, 1 as one", labels=["word"]),
        "returns pg_lock_waits_sessions already": query("pg_lock_waits", "select 7 as sessions"),
    }
    orders = query("orders", "select region, count(*), null as absent from orders group by 1", labels=["region"])
    everywhere = query("recovery", "select pg_is_in_recovery() as active", onReplicas=True)
    primary, replica = lakebase.status().primary, wait_well(lakebase)
    before = lakebase.postmaster(primary).pid

    declare(lakebase, *failing.values(), orders, everywhere)
    found = scrape_in_time(lakebase, "orders", failing=[entry["name"] for entry in failing.values()])
    of_replica = scrape_in_time(lakebase, "recovery", replica)

    assert by_label(found, "orders_count", "region") == {"north": 2, 'a"\\\n': 1}
    assert not by_label(found, "orders_absent")
    failed = {name for name, value in by_label(found, "pg_exporter_query_failed", "query").items() if value}
    assert failed == {entry["name"] for entry in failing.values()}
    lines = lakebase.directory.log(primary).read_text().splitlines()
    warnings = "\n".join(line for line in lines if "a query for PostgreSQL's metrics fails" in line)
    assert [cause for cause in failing if cause not in warnings] == []
    assert without_postgres_log(warnings) == "", "an error may quote a row, so reports leave it out"
    assert by_label(of_replica, "recovery_active") == {"": 1}
    assert by_label(of_replica, "pg_exporter_last_scrape_error") == {"": 0}
    assert lakebase.postmaster(primary).pid == before
    # The rule that admits the agent is not for clients, whose connections the local proxy hands over on a Unix socket.
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(lakebase.dsn(), user="reporter", password="wrong")


def test_metrics_can_be_turned_off_and_on(lakebase: LocalLakebase) -> None:
    """The default has no file, so the last one has to go."""
    declare(lakebase, enabled=False)
    wait_for("no metrics", lambda: not scrape(lakebase))
    declare(lakebase)
    wait_for("metrics", lambda: by_label(scrape(lakebase), "pg_up") == {"": 1})


@pytest.mark.promise("The top statements show no password")
def test_top_statements_have_no_password(lakebase: LocalLakebase) -> None:
    """PostgreSQL keeps the constants of utility statements."""
    with superuser(lakebase) as connection:
        connection.execute("select pg_stat_statements_reset()")
        connection.execute("alter role boss password 'top secret'")
        connection.execute("do $x$ begin perform pg_sleep(0.5), 'top secret'; end $x$")

    with urllib.request.urlopen(
        lakebase.command("ui").stdout.strip().replace("?", "/statements?"), timeout=30
    ) as answer:
        found = cast("dict[str, list[Json]]", json.load(answer))["statements"]

    assert {"do …", "alter role boss password …"} <= {statement["text"] for statement in found}
    assert not any("pg_namespace" in str(statement["text"]) for statement in found), "the operator's own are listed"
    # On a busy machine, another statement may take longer than the sleep.
    times = [float(str(statement["total_ms"])) for statement in found]
    assert times == sorted(times, reverse=True)
    (slept,) = (statement for statement in found if statement["text"] == "do …")
    assert float(str(slept["total_ms"])) >= 500
    assert slept | {"total_ms": 0} == {
        "database": "app", "role": "postgres", "calls": 1, "total_ms": 0, "rows": 0, "text": "do …"
    }  # fmt: skip


def test_top_statements_are_not_read_from_a_view_of_a_user(lakebase: LocalLakebase) -> None:
    """The superuser would run the functions that its owner has put into it."""
    with superuser(lakebase) as connection:
        connection.execute("create role mallory; alter view pg_stat_statements owner to mallory")
        try:
            url = lakebase.command("ui").stdout.strip().replace("?", "/statements?")
            with urllib.request.urlopen(url, timeout=30) as answer:
                found = json.load(answer)
        finally:
            connection.execute("alter view pg_stat_statements owner to postgres; drop role mallory")

    assert (found["statements"], "does not belong to a superuser" in found["remark"]) == ([], True)


@pytest.mark.promise("PostgreSQL's log is copied as one line of JSON for each entry")
def test_the_log_is_copied_as_json_and_stays_in_its_file(lakebase: LocalLakebase) -> None:
    """A statement with line breaks stays within one line of JSON."""
    statement = "select true::int / false::int /*\nFATAL:  forged */"
    primary = lakebase.status().primary
    with lakebase.connect() as connection:
        pid = connection.info.backend_pid
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.execute(statement)

    def lines() -> list[str]:
        return [line for line in lakebase.directory.log(primary).read_text().splitlines() if "forged" in line]

    (line,) = wait_for("the line", lambda: lines() or None)
    entry = json.loads(line)
    assert entry.pop("timestamp")
    assert entry == {
        "pid": pid, "error_severity": "ERROR", "message": "division by zero", "statement": statement, "logger": "postgres"
    }  # fmt: skip
    assert without_postgres_log(line) == ""
    # The agent writes the file after it has handed the copy to another thread.
    file = lakebase.directory.volume(primary) / "data" / "postgres.log"
    wait_for("the line in the file", lambda: "ERROR:  division by zero" in file.read_text())


@pytest.mark.promise("PostgreSQL's log has no values, unless you ask for them")
def test_errors_are_logged_without_their_values(lakebase: LocalLakebase) -> None:
    """Regression: rows and passwords of failed statements reached the cluster's log. The client's error keeps them."""
    failing = {
        "insert into pins values ('hush')": 'violates unique constraint "pins_pkey"',
        "select pin::int from pins": 'invalid input syntax for type integer: "..."',
        "select '[hush]'::json": "invalid input syntax for type json",
        "alter role pg_monitor password hush": 'syntax error at or near "..."',
        "alter role nobody password 'hush'": "STATEMENT:  alter role nobody password ...",
        "do $$ begin raise 'is %', (table pins) using errcode = '42501'; end $$": "inline_code_block line 1 at RAISE",
        "do $$ begin execute $a$select missing, 'hush'$a$; end $$": "QUERY:  select missing, ...",
        "copy pins (pin) from program 'echo hush'": "CONTEXT:  COPY pins, line 1",
    }
    primary = lakebase.status().primary
    with psycopg.connect(superuser_dsn(lakebase.directory, primary), autocommit=True) as connection:
        connection.execute("create temp table pins (pin text primary key); insert into pins values ('hush')")
        for statement in failing:
            with pytest.raises(psycopg.Error):
                connection.execute(statement.encode())
        with pytest.raises(psycopg.Error, match="hush"):
            connection.execute("select %s::int", ["hush"])
        connection.execute("do $$ begin raise warning 'hush'; end $$; set log_statement = 'all'")
        connection.execute("select 'asked for'; set log_statement = none; set log_error_verbosity = verbose")
        with pytest.raises(psycopg.Error):
            connection.execute("select ('in' || ' full')::int")

    file, copy = (lakebase.directory.volume(primary) / "data" / "postgres.log", lakebase.directory.log(primary))
    wait_for("the last error", lambda: all("in full" in it.read_text() for it in (file, copy)))
    assert [line for it in (file, copy) for line in it.read_text().splitlines() if "hush" in line] == []
    assert [
        it for it in (*failing.values(), "select 'asked for'", "SQLSTATE 23505") if it not in file.read_text()
    ] == []


@pytest.mark.promise("No switchover, failover or stop waits for a query for metrics")
def test_nothing_waits_for_an_endless_query(lakebase: LocalLakebase) -> None:
    """Neither a probe, nor a switchover, a failover or a stop. A scrape gives the query up after 8 s."""
    declare(lakebase, query("endless", ENDLESS, onReplicas=True))

    def is_running(compute: str) -> bool:
        with psycopg.connect(superuser_dsn(lakebase.directory, compute)) as connection:
            return number(connection, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'") > 0

    def seconds_of_scrape(compute: str) -> float:
        found = scrape_with(lakebase, "endless", compute)
        assert by_label(found, "pg_exporter_query_failed", "query")["endless"] == 1
        return by_label(found, "pg_exporter_last_scrape_duration_seconds")[""]

    with ThreadPoolExecutor() as threads:

        def begin(compute: str) -> Future[float]:
            scraped = threads.submit(seconds_of_scrape, compute)
            wait_for("the query", lambda: is_running(compute))
            return scraped

        # The new primary's query outlives the switchover, and the old one's ends with it.
        replica, before = wait_well(lakebase), lakebase.status()
        of_new = begin(replica)
        assert get(lakebase.metrics_port(replica), "/healthz") == "ok\n"
        # This query begins last, so that the switchover has all of its 8 s.
        of_old = begin(before.primary)
        lakebase.command("switchover")
        assert lakebase.status().primary == replica
        assert of_old.result() < 8 <= of_new.result()
        wait_for("the end of the abandoned query", lambda: not is_running(replica))

        # This one also outlives its session, so whatever waited for it would run into the test's time limit.
        declare(lakebase, query("endless", f"set client_connection_check_interval = 0; {ENDLESS}", onReplicas=True))
        replica, before = wait_well(lakebase), lakebase.status()
        begin(replica)
        lakebase.command("kill", "primary")
        assert lakebase.wait_failover(before.term).to.primary == replica
        assert is_running(replica)
        lakebase.command("down")


@pytest.mark.promise("Scrapes of metrics fetch no table, and let a lakebase sleep")
def test_scrapes_fetch_no_table_and_let_the_lakebase_sleep(lakebase: LocalLakebase) -> None:
    """The primary starts on an empty disk, and a query runs nearly all the time until it sleeps."""
    lakebase.command("down")
    lakebase.change_compute(replicas=0)
    declare(lakebase, query("busy", "select count(*), pg_sleep(1.5) is null as slept from orders"))
    with lakebase.connect():
        port = lakebase.metrics_port(lakebase.status().primary)
        before = total(get(port, "/metrics"), "lakebase_compute_block_hits_total")
        found = scrape_in_time(lakebase, "busy")
        after = total(get(port, "/metrics"), "lakebase_compute_block_hits_total")
        assert by_label(found, "pg_stat_user_tables_table_size_bytes", "relname")["large"] >= TABLE_BLOCKS * 8192
        assert by_label(found, "pg_database_size_bytes", "datname")["app"] > TABLE_BLOCKS * 8192
        # Counts PostgreSQL's reads of files, fetched or not. The fills would also count the last primary's hot blocks.
        assert 0 < after - before < TABLE_BLOCKS / 2
        # Long enough for two scrapes, each of which takes up to 5 s on busy cores.
        lakebase.change_compute(sleepAfter="15s")
        lakebase.up()
    answers: list[str] = []

    def sleeps_after_a_scrape() -> bool:
        # The port closes with the compute.
        with suppress(OSError):
            answers.append(get(port, "/metrics/postgres"))
        return lakebase.status().is_asleep

    wait_for("sleep", sleeps_after_a_scrape)
    term = lakebase.wait_asleep().term
    with urllib.request.urlopen(
        lakebase.command("ui").stdout.strip().replace("?", "/statements?"), timeout=30
    ) as answer:
        assert json.load(answer) == {"statements": [], "remark": "The lakebase sleeps."}
    hold(1)

    assert sum("busy_count 3" in answer for answer in answers) > 1
    assert sleeps_after_a_scrape()
    assert lakebase.status().term == term
