"""`GET /v1/activity` of a compute: the facts from which the operator decides that a lakebase may sleep."""

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import environment
from lakebase_testing.waiting import hold, wait_for


@pytest.fixture(name="computes", scope="module")
def _computes() -> Iterator[tuple[Writer, Writer]]:
    with LocalCluster() as cluster:
        primary = cluster.start_writer(parameters={"autovacuum_freeze_max_age": "100000"})
        with primary.connect() as connection:
            connection.execute("""create role "shop's" login; create role own login; create role locked; checkpoint""")
        yield primary, cluster.start_replica()


def activity(compute: Writer) -> Any:
    """The agent's answer."""
    reply = compute.admin.call("GET", "/v1/activity")
    assert reply.status == 200, reply
    return reply.body


def of_role(compute: Writer, field: str, role: str) -> list[Any]:
    """The role's entries in one of the two lists."""
    return [entry for entry in activity(compute)[field] if entry["role"] == role]


@pytest.mark.promise("Even the shortest session counts as use of a lakebase")
def test_a_session_is_reported_while_it_is_open_and_after_its_end(computes: tuple[Writer, Writer]) -> None:
    """A script that connects for a moment every minute is between two polls every time, on a replica as well."""
    for compute in computes:
        assert not of_role(compute, "recent", "shop's")
        with psycopg.connect(compute.dsn(), user="shop's", application_name="till"):
            expected = {"role": "shop's", "kind": "client", "application": "till", "count": 1}
            assert of_role(compute, "sessions", "shop's") == [expected]
        wait_for("the end of the session", lambda compute=compute: not of_role(compute, "sessions", "shop's"))
        hold(0.3)
        [last] = of_role(compute, "recent", "shop's")
        assert 300 <= last["idle_ms"] <= activity(compute)["running_ms"]


def test_a_replication_client_is_reported_after_its_end(computes: tuple[Writer, Writer]) -> None:
    """Regression: the library took another number of `BackendType` (miscadmin.h) for that of a WAL sender."""
    primary, _ = computes
    with primary.connect() as connection:
        connection.execute("create role follower login replication")
    psycopg.connect(primary.dsn(), user="follower", replication="database").close()
    assert of_role(primary, "recent", "follower")


@pytest.mark.promise("The operator's sessions and failed logins do not keep a lakebase awake")
def test_the_operator_the_agent_and_failed_logins_are_no_use(computes: tuple[Writer, Writer]) -> None:
    """Otherwise asking whether a lakebase is idle, or guessing passwords, would keep it awake."""
    _, replica = computes
    before = {entry["role"]: entry["idle_ms"] for entry in activity(replica)["recent"]}
    hold(0.2)
    with pytest.raises(psycopg.OperationalError, match="not permitted to log in"):
        psycopg.connect(replica.dsn(), user="locked")
    with psycopg.connect(replica.dsn(), user="own", application_name="lakebase-operator") as connection:
        connection.execute("select 1")
        after = activity(replica)
    assert after["sessions"] == []
    assert {entry["role"] for entry in after["recent"]} == set(before)
    assert all(entry["idle_ms"] >= before[entry["role"]] + 200 for entry in after["recent"])


def test_a_slot_without_a_client_is_reported(computes: tuple[Writer, Writer]) -> None:
    """A sleep would lose the slot of a subscriber that is away."""
    primary, _ = computes
    assert activity(primary)["replication_slots"] == 0
    with primary.connect() as connection:
        connection.execute("select pg_create_physical_replication_slot('away')")
    assert activity(primary)["replication_slots"] == 1


def test_old_transaction_ids_and_subscriptions_are_reported(computes: tuple[Writer, Writer]) -> None:
    """Both are work that PostgreSQL does without a client."""
    primary, _ = computes
    assert (activity(primary)["needs_vacuum"], activity(primary)["subscriptions"]) == ([], 0)
    with primary.connect() as connection, primary.connect() as holder, holder.transaction():
        # The open transaction keeps autovacuum from making the database young again.
        holder.execute("select pg_current_xact_id()")
        connection.execute("do $$begin for i in 1..100000 loop perform pg_current_xact_id(); commit; end loop; end$$")
        connection.execute("create subscription s connection 'host=/nonexistent' publication p with (connect = false)")
        connection.execute("alter subscription s enable")
        found = activity(primary)
    assert "postgres" in found["needs_vacuum"]
    assert found["subscriptions"] == 1


def test_active_jobs_of_pg_cron_are_counted() -> None:
    """A sleeping lakebase would miss them."""
    if not (environment().postgres_bin.resolve().parent / "lib" / "pg_cron.so").exists():
        pytest.skip("this PostgreSQL has no pg_cron")
    with LocalCluster(members=1) as cluster:
        primary = cluster.start_writer(parameters={"shared_preload_libraries": "pg_cron"})
        assert activity(primary)["scheduled_jobs"] == 0
        with primary.connect() as connection:
            connection.execute("create extension pg_cron; select cron.schedule('0 0 29 2 *', 'select 1')")
            assert activity(primary)["scheduled_jobs"] == 1
            connection.execute("update cron.job set active = false")
        assert activity(primary)["scheduled_jobs"] == 0
        wait_for("no session, although pg_cron's launcher runs", lambda: activity(primary)["sessions"] == [])
