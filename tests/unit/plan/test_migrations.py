"""What the operator reports of `migrate`, and what it refuses meanwhile."""

from dataclasses import replace

import pytest
from prometheus_client import CollectorRegistry

from control_plane.acts import SLEEPY
from control_plane.scenes import look, serving
from control_plane.world import World
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import RestorePhase
from lakebase_operator.cli.verbs.migrate.record import Step
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan.branch.migrations import KNOWN_ANSWER_MS_MAX, STALLED_MS_MAX
from lakebase_operator.plan.model import RequestKind
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ObservedMigrations
from lakebase_operator.plan.roles_model import DeclareRoles


def restore(world: World) -> str:
    """Asks for a restore to the present, and returns why it was refused; empty if it has begun."""
    return answer(world, RequestKind.RESTORE, format_time(world.now))


def answer(world: World, kind: RequestKind, to: str) -> str:
    """The same for any request."""
    request = world.ask(kind, to)
    world.until("the answer", lambda: world.status.last_request == request.id)
    refusal = world.status.refusal
    return refusal.problem if refusal is not None and refusal.request == request.id else ""


def metric(world: World, name: str) -> float | None:
    """A gauge, as an operator exports it that has just started."""
    registry, observed = CollectorRegistry(), look(world)
    Metrics(registry).planned(observed, plan(world.cluster, observed))
    return registry.get_sample_value(f"lakebase_operator_migration_{name}_seconds")


@pytest.mark.parametrize("step", ["preparing", "following", "keeping the source current"])
@pytest.mark.parametrize("kind", [RequestKind.RESTORE, RequestKind.UNDO, RequestKind.UPGRADE])
def test_a_new_operator_refuses_what_would_break_a_migration(step: str, kind: RequestKind) -> None:
    """The request comes before any status has the migration, and before the primary has answered this operator."""
    world = serving()
    world.migrate(step)
    world.operators[0].crash()

    problem = answer(world, kind, {RequestKind.UPGRADE: "18", RequestKind.UNDO: ""}.get(kind, format_time(world.now)))

    assert "`lakebase migrate finish` or `lakebase migrate abort`" in problem
    assert world.status.restore is None


def test_a_restore_begins_right_after_the_migration_has_ended() -> None:
    """The status still lists it."""
    world = serving()
    world.migrate()
    world.rounds(2)
    world.migrate("")

    assert world.status.migrations
    assert restore(world) == ""


def test_a_restore_is_given_up_for_a_migration_that_begins_meanwhile() -> None:
    """Clients use the old state until the end, and so does `migrate start`."""
    world = serving()
    assert restore(world) == ""
    world.until("the successor", lambda: (it := world.status.restore) and it.phase is RestorePhase.START)

    world.migrate()
    world.converge()

    assert "a migration has begun meanwhile" in world.status.restores[0].problem


@pytest.mark.parametrize(("waited_ms", "waits"), [(KNOWN_ANSWER_MS_MAX - 1, True), (KNOWN_ANSWER_MS_MAX, False)])
def test_a_postgresql_that_cannot_be_asked_is_restored_in_the_end(waited_ms: int, waits: bool) -> None:
    """`migrate abort` cannot run there either, so a refusal would leave no way out."""
    world = serving()
    world.migrate()
    world.rounds(2)
    world.ask(RequestKind.RESTORE, format_time(world.now))

    decided = plan(world.cluster, replace(look(world), migrations=ObservedMigrations(None, waited_ms)))

    assert any("whether a migration is under way" in line for line in decided.waiting) is waits
    assert decided.status.refusal is None


@pytest.mark.parametrize(("copied", "reasons"), [("branch", ["MigrationInterrupted"]), ("cluster", [])])
def test_the_record_of_another_state_holds_nothing_up(copied: str, reasons: list[str]) -> None:
    """A restore brings back a migration whose slot may still hold WAL; a backup's copy has no part in the original's."""
    world = serving()
    world.migrate()
    data = world.storage.data[world.storage.list.main]
    data.migrations = tuple(replace(it, began_in=it.began_in.but(**{copied: "other"})) for it in data.migrations)

    assert restore(world) == ""
    assert [it.reason for it in world.status.conditions if it.type == "MigrationStreams"] == reasons


def test_a_branch_has_no_migration_of_its_own() -> None:
    """It copies the record, and `migrate finish --branch` rehearses there."""
    world = serving()
    world.migrate()
    branch = world.declare_branch("trial")

    world.converge()

    assert (branch.status.phase, branch.status.migrations) == ("Ready", None)
    assert world.status.holds("MigrationStreams")


def test_a_stalled_stream_is_reported_through_a_sleep_and_ends_with_the_migration() -> None:
    """A disabled subscription does not keep the lakebase awake, and the source's disk fills all the same."""
    world = serving(compute=SLEEPY)
    world.migrate(is_streaming=False)
    world.fall_asleep()
    assert world.status.holds("MigrationStreams")

    world.now += 15 * STALLED_MS_MAX
    world.operators[0].crash()
    world.rounds(2)

    assert (world.status.phase, bool(world.status.reason("MigrationStalled"))) == ("Asleep", True)
    assert 900 < (metric(world, "stalled") or 0) <= (metric(world, "age") or 0) < 960
    world.connect()
    world.migrate()
    world.rounds(2)
    assert (metric(world, "stalled"), world.status.holds("MigrationStreams")) == (0, True)
    world.migrate("")
    world.rounds(2)
    assert (metric(world, "age"), world.status.migrations) == (0, None)


@pytest.mark.parametrize("step", [Step.KEEPING, Step.COMPARED_BACK, Step.MOVED_BACK, Step.OPEN_BACK])
def test_the_way_back_holds_no_wal_at_the_source(step: Step) -> None:
    """The lakebase has no subscription then."""
    world = serving()
    world.migrate(step, is_streaming=False)
    world.rounds(2)
    world.now += 15 * STALLED_MS_MAX

    assert metric(world, "stalled") == 0


def test_a_refused_entry_rests_during_the_migration_and_is_applied_after_it() -> None:
    """Attempts would cost writes of the status for days, and make the last pause five minutes long."""
    world = serving()
    world.migrate()
    world.declare(databases=[{"name": "shop", "owner": "app"}])
    world.until("the refusal", lambda: world.status.reason("EntryFailed"))

    assert not any(isinstance(step, DeclareRoles) for step in world.rounds(10, ticks=100))
    world.migrate("")
    world.rounds(4)
    assert world.status.holds("RolesApplied")
