"""What the status says of logical slots, and the settings and access rules around them."""

import pytest

from control_plane.scenes import cluster, conditions, look, ready, with_compute, with_status
from control_plane.site import SimulatedSite
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.slot_status import SlotStatus
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import SlotReport
from lakebase_operator.resources.compute import reloadable_settings
from lakebase_operator.resources.pg_hba import hba

MIB = 1 << 20
END = Lsn(1000 * MIB)


def test_invalid_slots_come_first_and_small_moves_change_nothing() -> None:
    """A slot moves all the time, and each change would be a write of the status."""
    reported = (SlotReport("a", Lsn(END - 320 * MIB), Lsn(END - 170 * MIB)), SlotReport("b", None, Lsn(0)))
    observed = with_compute(look(ready()), "demo-0", slots=reported, commit_lsn=END)
    expected = (SlotStatus(name="b", is_valid=False), SlotStatus(name="a", lag_bytes=160 * MIB, held_bytes=320 * MIB))

    decided = plan(cluster(), observed)

    assert (decided.status.slots, conditions(decided)["SlotsValid"].reason) == (expected, "SlotInvalid")
    later = with_compute(with_status(observed, slots=expected), "demo-0", commit_lsn=END + 30 * MIB)
    assert plan(cluster(), later).status.slots == expected


@pytest.mark.parametrize(
    ("reported", "cause"),
    [
        (SlotReport("a", None, END, "idle_timeout"), "had no consumer for longer than idle_replication_slot_timeout"),
        (SlotReport("a", None, END, "wal_removed"), "has lost its WAL"),
        (SlotReport("a", None, END), "cannot be read any more"),
        (SlotReport("a", END, Lsn(END + 1)), "skips changes"),
    ],
)
def test_the_condition_names_why_a_slot_is_invalid(reported: SlotReport, cause: str) -> None:
    """Regression: an idle slot had "lost its WAL", and one whose consumer was ahead of the WAL was "under 16Mi behind"."""
    observed = with_compute(look(ready()), "demo-0", slots=(reported,), commit_lsn=END)

    condition = conditions(plan(cluster(), observed))["SlotsValid"]

    assert (condition.reason, condition.message.startswith(f"slot a {cause}")) == ("SlotInvalid", True)


@pytest.mark.parametrize(("reported", "is_listed"), [(None, True), ((), False)])
def test_slots_stay_listed_until_a_primary_reports_none(reported: tuple[()] | None, is_listed: bool) -> None:
    """A primary that is starting reports nothing."""
    observed = with_status(look(ready()), slots=(SlotStatus(name="a"),))

    decided = plan(cluster(), with_compute(observed, "demo-0", slots=reported))

    assert ("SlotsValid" in conditions(decided)) == is_listed


@pytest.mark.parametrize(
    ("lines", "is_admitted"),
    [([], True), (["host shop all all reject"], True), (["hostnossl all all all reject"], False)],
)
def test_physical_replication_does_not_undercut_a_rule_for_all_databases(lines: list[str], is_admitted: bool) -> None:
    """`all` does not match such a connection."""
    roles = [{"name": 'a "b', "replication": True}, {"name": "other"}]

    rules = hba(cluster(roles=roles, postgres={"hba": lines}), SimulatedSite()).splitlines()

    expected = ['host replication "a ""b" all scram-sha-256'] if is_admitted else []
    assert [rule for rule in rules if rule.startswith("host replication")] == expected


@pytest.mark.parametrize(
    ("sleep_after", "parameters", "expected"),
    [
        ("5s", {}, {"autovacuum_naptime": "1s"}),
        ("1min", {}, {"autovacuum_naptime": "20s"}),
        ("3min", {}, {}),
        (None, {}, {}),
        ("5s", {"Autovacuum_Naptime": "9s"}, {"Autovacuum_Naptime": "9s"}),
    ],
)
def test_autovacuum_looks_at_each_wake(
    sleep_after: str | None, parameters: dict[str, str], expected: dict[str, str]
) -> None:
    """Regression: with short wakes, no table was ever vacuumed."""
    spec = cluster(compute={"sleepAfter": sleep_after}, postgres={"parameters": parameters}).spec

    assert reloadable_settings(spec, SimulatedSite()) == expected
