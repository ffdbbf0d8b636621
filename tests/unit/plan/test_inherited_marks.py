"""Which entries count as older than their state. `integration/test_inherited_entries.py` has what follows from that."""

from dataclasses import replace
from pathlib import Path

import pytest

from control_plane.clusters import demo
from control_plane.scenes import cluster, look, ready, with_status
from control_plane.world import World
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Inheritance
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch.roles import RETRY_MS
from lakebase_operator.plan.model import Applied, Outcome, RequestKind, Result, Step
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles, RolesReply
from lakebase_operator.postgres.declare.ledger import Ledger, Treatment

CLERK = {"name": "clerk", "passwordSecret": {"name": "clerk"}}


def marks(steps: list[Step]) -> set[Inheritance | None]:
    """The marks with which the role `clerk` was applied."""
    declared = (it for it in steps if isinstance(it, DeclareRoles) and "role clerk" in it.password_versions)
    return {it.inherited.get("role clerk") for it in declared}


@pytest.mark.long
def test_a_promoted_entry_stays_inherited_through_retries_until_it_is_changed() -> None:
    """Regression: an entry with an outdated Secret was applied again at each retry, with all its attributes."""
    world = World(demo(standby={"from": "s3://west/demo"}, roles=[CLERK]))
    stream = world.members.stream
    stream.complete_ms, stream.logins = world.now, replace(stream.logins, differing=("clerk",))
    world.rounds(10)
    world.ask(RequestKind.PROMOTE)
    assert marks(world.rounds(150)) == {Inheritance.KEPT}
    world.operators[0].crash()
    world.now += RETRY_MS[-1]
    assert marks(world.rounds(20)) == {Inheritance.KEPT}

    world.declare(roles=[{**CLERK, "login": True}])

    assert marks(world.rounds(20)) == {None}


@pytest.mark.long
def test_entries_are_new_to_a_new_lakebase_and_inherited_after_the_loss_of_its_status() -> None:
    """Regression: without its records, the operator carried out all entries again."""
    world = World(demo(roles=[CLERK]))
    assert marks(world.rounds(150)) == {None}

    world.reset_status(world.loops[0], ClusterStatus())

    assert marks(world.rounds(150)) == {Inheritance.FOUND}


@pytest.mark.parametrize("was_absent", [True, False])
def test_a_drop_is_not_repeated_because_its_entry_is_tidied(was_absent: bool) -> None:
    """A database of that name may have been created since."""
    first = cluster(databases=[{"name": "shop", "owner": "app", "ensure": "absent" if was_absent else "present"}])
    observed = look(ready())
    [step] = [it for it in plan(first, observed).steps if isinstance(it, DeclareRoles)]
    done = plan(first, replace(observed, outcomes=(Applied(step, Outcome(Result.DONE, answer=RolesReply({}, 7))),)))

    tidied = cluster(databases=[{"name": "shop", "ensure": "absent"}])
    steps = plan(
        tidied, with_status(observed, entries=done.status.entries, ledger_serial=done.status.ledger_serial)
    ).steps

    [again] = [it for it in steps if isinstance(it, DeclareRoles)]
    assert again.ledger_serial == 7
    assert again.inherited == ({"database shop": Inheritance.DONE} if was_absent else {})


@pytest.mark.long
def test_entries_of_an_earlier_release_are_noted_in_the_database_once_and_not_applied() -> None:
    """Without that note, a promoted standby would drop a live database when its manifest catches up with an old entry."""
    world = World(demo(databases=[{"name": "reports", "ensure": "absent"}]))
    world.rounds(150)

    world.reset_status(world.host, world.status.but(ledger_serial=0))

    [step] = [it for it in world.rounds(20) if isinstance(it, DeclareRoles)]
    assert (step.entries, [it.name for it in step.in_force]) == ((), ["reports"])


def test_a_stored_ledger_still_knows_its_entries() -> None:
    """If a release changed their digests, each restore would carry out old entries again."""
    ledger = Ledger.model_validate_json((Path(__file__).parents[2] / "compat" / "ledger" / "v1.json").read_text())
    extensions = [{"name": "citext", "ensure": "absent"}]
    shop = DeclaredDatabase.model_validate({"name": "shop", "owner": "app", "extensions": extensions})

    for entry in (DeclaredRole(name="intern", login=True), shop):
        assert ledger.treatment(entry, Inheritance.RECENT, "a state") is Treatment.NOTHING
    assert ledger.without_old_drops(shop).extensions == ()


def test_a_changed_entry_counts_as_failed_until_its_next_outcome_unless_it_was_removed_between() -> None:
    """The ledger ends a report only for the correction of a failed entry."""
    first, changed, observed = (
        cluster(roles=[{"name": "bob"}]),
        cluster(roles=[{"name": "bob", "login": True}]),
        look(ready()),
    )
    [step] = [it for it in plan(first, observed).steps if isinstance(it, DeclareRoles)]
    reply = Outcome(Result.DONE, answer=RolesReply({"role bob": "it differs"}, 7))
    entries = plan(first, replace(observed, outcomes=(Applied(step, reply),))).status.entries

    for manifest, failed in (
        (changed, [{"role bob"}]),
        (changed, [{"role bob"}]),
        (cluster(), None),
        (changed, [set[str]()]),
    ):
        decided = plan(manifest, with_status(observed, entries=entries))
        assert failed in (None, [it.failed for it in decided.steps if isinstance(it, DeclareRoles)])
        entries = decided.status.entries


def test_a_difference_that_a_change_has_not_touched_is_forgiven_only_for_the_entry_that_the_data_has_seen() -> None:
    """A retry of the same entry is no change."""
    source, stale, ledger = DeclaredRole(name="bob", login=True), DeclaredRole(name="bob", createdb=True), Ledger()
    ledger.note_done(source)
    ledger.note_compared(stale, is_same=False, differences=("old", "mended"))

    assert [ledger.only_catches_up(source, it) for it in (("old",), ("old", "new"), ())] == [True, False, False]
    assert not ledger.only_catches_up(DeclaredRole(name="bob"), ("old",))
    ledger.note_compared(source, is_same=False, differences=("new",))
    assert not ledger.only_catches_up(source, ("new",))
