"""The chart's dashboard and alerts, with a real Prometheus that watches a lakebase.

`tests/unit/chart/test_monitoring.py` checks that names and labels exist; these tests check that the queries return something.
"""

import math
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import promql_parser
import psycopg
import pytest

from lakebase_operator.api.stream import LOGINS_MATCH, STREAMING
from lakebase_operator.naming import page_server, safekeeper
from lakebase_operator.plan.operations.reshard.status import SHARDS_FIT
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.local import NAME, LocalLakebase, load, superuser_dsn
from lakebase_testing.monitoring import Expression, filled_in, of_alerts, of_dashboard, selectors
from lakebase_testing.postgres import number, value
from lakebase_testing.prometheus import NAMESPACE, Alert, Prometheus, watching
from lakebase_testing.waiting import wait_for

PARAMETERS = {"max_connections": "60", "autovacuum_freeze_max_age": "100000"}


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase with a replica, a pooler, a lakehouse and a stream of WAL for all tests."""
    with LocalLakebase(replicas=1, up=False) as lakebase:
        lakebase.change(lakehouse={"to": {"url": (lakebase.root / "lake").as_uri()}})
        lakebase.change(backup={"to": {"url": (lakebase.root / "backups").as_uri()}, "prove": "never", "stream": True})
        # Low limits, which the tests of alerts can reach quickly.
        lakebase.change(pooler={}, postgres={"parameters": PARAMETERS})
        lakebase.up()
        with lakebase.connect() as connection:
            create_table(connection)
        lakebase.settled()
        yield lakebase


@pytest.fixture(scope="module")
def prometheus(lakebase: LocalLakebase, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """A Prometheus that has seen everything that the dashboard shows: writes, uploads of layers, a lost primary, reads."""
    with watching(lakebase, tmp_path_factory.mktemp("prometheus")) as prometheus:
        before = lakebase.status()
        with load(lakebase):
            for grant in before.shards:
                reply = lakebase.admin(page_server(NAME, grant.shard)).call("POST", "/v1/freeze")
                assert reply.status == 200, reply.text
            lakebase.command("kill", "primary")
            lakebase.wait_failover(before.term)
            lakebase.settled()
        with lakebase.connect() as connection:
            end = value(connection, "select pg_current_wal_flush_lsn()::text")
        # The replica has just started with an empty cache, so these reads go to page servers.
        with lakebase.connect(read_only=True) as connection:
            # It serves from the last checkpoint on, which may be older than the table.
            has_rows = f"select not pg_is_in_recovery() or pg_last_wal_replay_lsn() >= '{end}'"
            wait_for("the replay of the rows", lambda: value(connection, has_rows))
            assert stored_ids(connection)
        # Only a slot has series for slots. A temporary one counts as active while its session lasts.
        with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True) as reader:
            reader.execute("select pg_create_physical_replication_slot('reader', true, true)")
            yield prometheus


@pytest.mark.promise("Each query of the dashboard returns a value")
@pytest.mark.parametrize("expression", list(of_dashboard()), ids=lambda expression: expression.name)
def test_each_query_of_the_dashboard_returns_a_value(prometheus: Prometheus, expression: Expression) -> None:
    """The results also have the labels that the legend uses."""
    text = filled_in(expression.text, namespace=NAMESPACE, cluster=NAME)

    def shown() -> list[dict[str, str]]:
        return [dict(series.labels) for series in prometheus.ask(text) if not math.isnan(series.value)]

    lines = wait_for(f"a figure of {text}", lambda: shown() or None)

    assert all(expression.labels_beside() <= labels.keys() for labels in lines)


@pytest.mark.promise("Each alert finds its metrics, and is silent in a healthy lakebase")
@pytest.mark.parametrize("expression", list(of_alerts()), ids=lambda expression: expression.name)
def test_an_alert_uses_existing_metrics_and_is_silent_in_a_healthy_lakebase(
    prometheus: Prometheus, expression: Expression
) -> None:
    """An alert on a metric that does not exist never fires. An alert that stays active after a change of the primary is a false
    alarm.
    """
    for selector in selectors(promql_parser.parse(expression.text)):
        # A series is missing for a moment when its member answers a second late.
        # Only a standby has the condition about logins, and only a large shard that about its size. All are exported alike.
        text = selector.prettify().replace(LOGINS_MATCH, STREAMING).replace(SHARDS_FIT, STREAMING)
        wait_for(text, lambda text=text: bool(prometheus.ask(text)))

    wait_for(f"the end of {expression.name}", lambda: not prometheus.ask(expression.text))


@pytest.mark.promise("A dead safekeeper raises an alert until it is back")
def test_a_safekeeper_that_stays_dead_is_an_alarm_until_it_is_back(
    lakebase: LocalLakebase, prometheus: Prometheus
) -> None:
    """The alert names the lakebase, and links to the instructions."""
    victim = safekeeper(NAME, 1)
    lakebase.directory.supervisor.hold(victim)
    try:
        lakebase.kill(victim)
        alert: Alert = wait_for("the alarm", lambda: prometheus.firing().get("LakebaseDegraded"))
    finally:
        lakebase.directory.supervisor.release(victim)
    wait_for("its end", lambda: "LakebaseDegraded" not in prometheus.firing())

    assert alert.annotations["summary"].startswith(f"{NAMESPACE}/{NAME} works, and something needs a person")
    assert alert.annotations["runbook_url"].endswith("#lakebasedegraded")


@pytest.mark.promise("A lakebase that would not survive what it must raises an alert")
def test_a_demand_that_one_machine_cannot_meet_is_an_alarm(lakebase: LocalLakebase, prometheus: Prometheus) -> None:
    """The lakebase works all the same, and `status` says what it survives."""
    lakebase.change(mustSurvive="Zone")
    lakebase.up()
    try:
        alert: Alert = wait_for("the alarm", lambda: prometheus.firing().get("LakebaseNotFaultTolerant"))
        lakebase.wait_ready()
    finally:
        lakebase.change(mustSurvive="Nothing")
        lakebase.up()
    wait_for("its end", lambda: "LakebaseNotFaultTolerant" not in prometheus.firing())

    assert alert.annotations["summary"] == f"{NAMESPACE}/{NAME} would not survive the loss of one node or zone"
    assert "but not the loss of this machine" in lakebase.command("status").stdout


@pytest.mark.promise("A replication slot raises an alert before it reaches its limit")
def test_a_slot_raises_an_alert_before_its_limit_and_another_behind_it(
    lakebase: LocalLakebase, prometheus: Prometheus
) -> None:
    """The limit is three segments, and each switch of the segment counts as one. The fixture's slot passes it, too."""
    with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True) as superuser:
        limit = 3 * number(superuser, "select setting::int >> 20 from pg_settings where name = 'wal_segment_size'")
        superuser.execute("checkpoint")
        superuser.execute(f"alter system set max_slot_wal_keep_size = {limit}".encode())
        superuser.execute("select pg_reload_conf(), pg_create_physical_replication_slot('behind', true)")
        for name in ("LakebaseSlotNearLimit", "LakebaseSlotInvalid"):
            assert name not in prometheus.firing(slot_name="behind")
            for _ in range(3):
                superuser.execute("select pg_current_xact_id(), pg_switch_wal()")
            superuser.execute("checkpoint")
            alert: Alert = wait_for(name, lambda name=name: prometheus.firing(slot_name="behind").get(name))
            assert "the replication slot behind" in alert.annotations["summary"]
        superuser.execute("alter system reset max_slot_wal_keep_size")
        superuser.execute("select pg_reload_conf(), pg_drop_replication_slot('behind')")
    wait_for("the end of its alerts", lambda: not any("Slot" in name for name in prometheus.firing()))


@pytest.mark.promise("Trouble in PostgreSQL raises its alerts until it is repaired")
def test_trouble_in_postgresql_raises_its_alerts_until_it_is_repaired(
    lakebase: LocalLakebase, prometheus: Prometheus
) -> None:
    """A forgotten transaction causes most of them: it blocks a session, and keeps vacuum from removing and freezing rows."""
    expected = {
        "LakebaseConnectionsNearLimit": "uses more than 80% of max_connections",
        "LakebaseLockWaits": "has waited minutes for a lock",
        "LakebaseTransactionOld": "has been open for an hour",
        "LakebaseTransactionIdsOld": "vacuum does not freeze",
        "LakebaseDeadRows": "churned in app has more dead rows",
        "LakebaseSlotInactive": "the replication slot forgotten",
        "LakebaseMetricsQueryFails": "the query broken",
    }
    primary = lakebase.status().primary
    broken = {"name": "broken", "database": "app", "role": "app", "sql": "select 1 / 0 as never"}
    assert not expected.keys() & prometheus.firing().keys()

    with psycopg.connect(superuser_dsn(lakebase.directory, primary), autocommit=True) as superuser:
        with ThreadPoolExecutor() as threads, ExitStack() as sessions:
            blocked, forgotten = (sessions.enter_context(lakebase.connect()) for _ in range(2))
            forgotten.execute("begin; select pg_current_xact_id(), pg_advisory_xact_lock(1)")
            waiting = threads.submit(blocked.execute, "select pg_advisory_xact_lock(1)")
            lakebase.change(postgres={"parameters": PARAMETERS, "metrics": {"queries": [broken]}})
            lakebase.up()
            superuser.execute("select pg_create_physical_replication_slot('forgotten')")
            superuser.execute(
                "create unlogged table churned as select from generate_series(1, 100001); delete from churned"
            )
            # Each subtransaction that writes takes a transaction id, and needs no commit.
            superuser.execute(
                "create temporary table burnt (); do $$ begin for i in 1..200001 loop "
                "begin insert into burnt default values; raise division_by_zero; exception when others then end; "
                "end loop; end $$; drop table burnt"
            )
            superuser.execute("select pg_stat_force_next_flush()")
            for _ in range(46):
                sessions.enter_context(lakebase.connect())
            for name, summary in expected.items():
                alert: Alert = wait_for(name, lambda name=name: prometheus.firing().get(name))
                assert summary in alert.annotations["summary"]
                assert (alert.labels["cluster"], alert.labels["pod"]) == (NAME, primary)
            forgotten.execute("rollback")
            waiting.result()
        superuser.execute("select pg_drop_replication_slot('forgotten'); drop table churned")
    lakebase.change(postgres={"parameters": PARAMETERS})
    lakebase.up()

    # Freezing all databases takes autovacuum longer than this test may.
    ended = expected.keys() - {"LakebaseTransactionIdsOld"}
    wait_for("their end", lambda: not ended & prometheus.firing().keys())
