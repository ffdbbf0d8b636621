"""The figures of `status`, which are read from the members' metrics."""

import threading

import pytest

from control_plane import observations
from lakebase_operator.api.client_status import SleepPhase, SleepState, StorageSleep
from lakebase_operator.platform import measurements
from lakebase_operator.platform.measurements import Measurements, measure
from lakebase_operator.summary.situation import Measured
from lakebase_operator.user_messages import CommandFailed

STATUS = observations.well().status.but(replicas=2)
ANSWERS = {
    "demo-0/metrics/postgres": """\
pg_static{version="PostgreSQL 18.6 on x86_64, \\"gcc\\"",short_version="18.6.0"} 1
pg_database_size_bytes{datname="a} b"} 4000
pg_database_size_bytes{datname="postgres"} 200
pg_database_size_bytes{datname="template1"} 70
pg_stat_activity_count{datname="app",state="idle"} 9
pg_stat_activity_count{datname="app",state="active"} 3
pg_exporter_query_failed{query="pg_locks"} 0
pg_exporter_query_failed{query="shop_orders"} 1
""",
    "demo-1/metrics": "lakebase_compute_replay_lag_seconds 1.5\n",
    "demo-sk-0/metrics": "lakebase_safekeeper_disk_free_bytes 5000\n",
}


def read(member: str, path: str) -> str:
    """Some members answer."""
    if member + path not in ANSWERS:
        raise CommandFailed("refused")
    return ANSWERS[member + path]


def test_members_that_answer_give_their_figures() -> None:
    """The others have none, and not zeros."""
    found = measure(STATUS, None, read, replicas=True)

    assert found == Measured("18.6", 4200, 12, ("shop_orders",), {"demo-1": 1500}, {"demo-sk-0": 5000})


def test_a_member_that_hangs_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """`status` is needed most when a member is frozen."""
    monkeypatch.setattr(measurements, "WAIT_SECONDS", 0.01)
    thawed = threading.Event()

    found = measure(STATUS, None, lambda member, path: read(member, path) if thawed.wait(60) else "")
    thawed.set()

    assert found == Measured()


def test_members_that_sleep_are_not_asked() -> None:
    """They would not answer."""
    storage = StorageSleep(since_ms=0, is_stopped=True, without_safekeepers=True)
    asleep = STATUS.but(sleep=SleepState(phase=SleepPhase.ASLEEP, since_ms=0, storage=storage))
    asked: list[str] = []

    measure(asleep, None, lambda member, _: asked.append(member) or "", replicas=True)

    assert asked == []


def test_figures_are_reused_but_not_for_another_primary() -> None:
    """`--watch` draws twice a second."""
    kept, first, second = Measurements(), Measured(connections=1), Measured(connections=2)

    assert kept.latest("demo", STATUS, lambda: first, wait=True) == first
    assert kept.latest("demo", STATUS, lambda: second, wait=True) == first
    assert kept.latest("demo", STATUS.but(primary="demo-1"), lambda: second, wait=True) == second
