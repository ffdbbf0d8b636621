"""What the planner does for `spec.lakehouse`, and what it says of it."""

import tomllib
from dataclasses import replace
from unittest.mock import Mock

import pytest

from control_plane.acts import SLEEPY
from control_plane.clusters import demo
from control_plane.scenes import look, serving
from lakebase_operator.api.lakehouse import STARTING, MirrorReport
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.plan.certificate_model import Certificates, RenewAuthority
from lakebase_operator.plan.model import EnsureMember, Observed, ObservedMember
from lakebase_operator.plan.operations.sleep import phases
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.plan.roles_model import DeclareRoles, LeftOutNote
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import LAKE_ROLES

LAKE = {"to": {"url": "s3://lake/demo"}}
CLUSTER = demo(compute={"replicas": 1}, lakehouse=LAKE)


def started(observed: Observed) -> dict[str, Manifest]:
    """The members that a plan starts or changes."""
    return {it.manifest.name: it.manifest for it in plan(CLUSTER, observed).steps if isinstance(it, EnsureMember)}


@pytest.fixture(scope="module")
def running() -> Observed:
    """Both members run as declared, and no other was touched for them."""
    observed = look(serving())
    manifests = started(observed)
    assert list(manifests) == ["demo-lake", "demo-lakehouse"]
    members = {
        name: ObservedMember(
            name, it.role, True, instance="1", running_ms=60_000, revision=it.revision, digest=it.digest
        )
        for name, it in manifests.items()
    }
    return replace(observed, members={**observed.members, **members})


def test_only_the_replica_restarts_for_a_new_shard_map(running: Observed) -> None:
    """No step sends it one."""
    assert running.stored is not None
    status = running.status.but(shard_map_version=running.status.shard_map_version + 1)

    changed = started(replace(running, stored=replace(running.stored, status=status)))

    assert not started(running)
    assert changed["demo-lake"].revision != running.members["demo-lake"].revision
    assert "demo-lakehouse" not in changed


def test_replica_gets_another_pace_without_a_restart(running: Observed) -> None:
    """Regression: it restarted. Older agents refuse a file that has this setting among the reloadable ones."""
    slower = demo(compute={"replicas": 1}, lakehouse={**LAKE, "every": "5m"})

    changed = {it.manifest.name: it.manifest for it in plan(slower, running).steps if isinstance(it, EnsureMember)}

    assert changed["demo-lake"].revision == running.members["demo-lake"].revision
    postgres = tomllib.loads(changed["demo-lake"].files["compute.toml"])["postgres"]
    assert postgres["parameters"]["lakebase.wal_keep_ms"] == "600000"


@pytest.mark.parametrize(
    ("report", "reason"),
    [
        (None, "MirrorStarting"),
        (MirrorReport(problem=STARTING), "MirrorStarting"),
        (MirrorReport(problem="its replica: refused"), "MirrorFailing"),
        (MirrorReport(tables=2, stopped=1, copying=1, first_problem="public.t: it is unlogged"), "TableStopped"),
        (MirrorReport(tables=1, copying=1, lag_seconds=900), "TablesCopying"),
        (MirrorReport(tables=1, lag_seconds=141, position=7), "TablesBehind"),
        (MirrorReport(tables=1, lag_seconds=139, position=7), "TablesCurrent"),
    ],
)
def test_condition_names_the_worst(running: Observed, report: MirrorReport | None, reason: str) -> None:
    """The lakebase itself stays ready."""
    status = plan(CLUSTER, replace(running, reports={"demo-lakehouse": LastReport(report)})).status

    assert [it.reason for it in status.conditions if it.type == "Lakehouse"] == [reason]
    assert status.holds("Ready")


def test_missing_image_holds_up_nothing_else(running: Observed) -> None:
    """A pod that cannot start counts as running, and could never show the certificate of a new authority."""
    members = {
        name: replace(it, start_problem="no image") if it.role in LAKE_ROLES else it
        for name, it in running.members.items()
    }

    made = plan(CLUSTER, replace(running, members=members, certificates=Certificates(authority=0)))

    (renewal,) = (it for it in made.steps if isinstance(it, RenewAuthority))
    assert {role for _, role in renewal.members}.isdisjoint(LAKE_ROLES)
    assert (made.status.holds("Degraded"), made.status.holds("Lakehouse")) == (False, False)


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        ({"tables": ["orders"]}, "write SCHEMA.TABLE"),
        ({"tables": ['public."Orders"']}, "without double quotes"),
        ({"asText": ["orders.due"]}, "SCHEMA.TABLE.COLUMN"),
        ({"excludeColumns": ["users.email"]}, "SCHEMA.TABLE.COLUMN"),
        ({"onlyColumns": {"users": ["id"]}}, "write SCHEMA.TABLE"),
        ({"columnTypes": [{"column": "a.b.c", "type": "decimal(2,3)"}]}, "S up to P"),
        ({"columnTypes": [{"column": "a.b.c", "type": "decimal(39,0)"}]}, "P up to 38"),
        ({"every": "10ms"}, "write 1s to 1h"),
        ({"catalog": {"url": "https://me:secret@catalog"}}, "without a password"),
    ],
)
def test_mistake_in_the_manifest_says_what_to_write(fields: dict[str, object], advice: str) -> None:
    """Each of these would otherwise match no table, or put a password into a ConfigMap."""
    with pytest.raises(ManifestError, match=advice):
        demo(lakehouse=LAKE | fields)


def test_left_out_columns_that_the_mirror_reports_are_noted_in_postgres(running: Observed) -> None:
    """A backup then has them. The user has declared nothing new, so no condition names the entry."""
    report = MirrorReport(position=7, unsaved_left_out="names")

    made = plan(CLUSTER, replace(running, reports={"demo-lakehouse": LastReport(report)}))

    assert [LeftOutNote("names") in it.entries for it in made.steps if isinstance(it, DeclareRoles)] == [True]
    assert "left-out" not in str(made.status.conditions)


@pytest.mark.long
@pytest.mark.parametrize(("due_in_ms", "wakes"), [(1, False), (0, True)])
def test_sleeping_lakebase_wakes_to_erase_deleted_rows(
    due_in_ms: int, wakes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: they stayed in the lake for as long as it slept."""
    # The simulation has no mirror, so its role was never applied.
    monkeypatch.setattr(phases, "pending_entries", Mock(return_value=[]))
    world = serving(compute=SLEEPY)
    world.fall_asleep()
    seen = look(world)
    assert seen.stored is not None
    assert seen.status.sleep is not None
    status = seen.status.but(sleep=seen.status.sleep.but(erase_lake_ms=seen.now_ms + due_in_ms))

    made = plan(demo(compute=SLEEPY, lakehouse=LAKE), replace(seen, stored=replace(seen.stored, status=status)))

    assert made.status.is_waking == wakes
