"""Which Databases a lakebase takes, when they are applied, and what they cannot hold up."""

from dataclasses import replace

import pytest

from control_plane.scenes import cluster, conditions, look, ready, with_status
from lakebase_operator.api.database import DATABASES_MAX
from lakebase_operator.api.manifest import ManifestError, read_databases
from lakebase_operator.api.roles import EntryRecord
from lakebase_operator.plan.branch.roles import RETRY_MS, pending_entries
from lakebase_operator.plan.branch.tenants import admit
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import Applied, Observed, Outcome, Result
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles, Entry, RolesReply, Tenant, TenantLogins, label

ONE, TWO = Tenant("a", "one", "one", "1"), Tenant("b", "two", "two", "1")
OBSERVED = replace(look(ready()), tenants=(ONE, TWO))


def entries(observed: Observed, **spec: object) -> list[Entry]:
    """The entries that are applied now."""
    return [
        it for step in plan(cluster(**spec), observed).steps if isinstance(step, DeclareRoles) for it in step.entries
    ]


def applied(problem_of_two: str = "") -> Observed:
    """An observation after both Databases were tried."""
    [step] = [it for it in plan(cluster(), OBSERVED).steps if isinstance(it, DeclareRoles)]
    outcome = Outcome(Result.DONE, answer=RolesReply({label(TWO): problem_of_two}))
    return with_status(
        OBSERVED, entries=plan(cluster(), replace(OBSERVED, outcomes=(Applied(step, outcome),))).status.entries
    )


def test_a_lakebase_without_databases_has_no_record_of_them() -> None:
    """A new operator must change no status, and wake no lakebase."""
    assert plan(cluster(), replace(OBSERVED, tenants=())) == plan(cluster(), replace(OBSERVED, tenants=None))
    assert entries(replace(OBSERVED, tenants=())) == []


@pytest.mark.parametrize("tenants", [(ONE, TWO), None, (replace(ONE, version=""), TWO)])
def test_databases_that_are_unchanged_or_unknown_keep_their_logins_and_records(
    tenants: tuple[Tenant, ...] | None,
) -> None:
    """A new operator knows them only after a while."""
    observed = replace(applied(), tenants=tenants)

    assert entries(observed) == []
    assert plan(cluster(), observed).status.entries == observed.status.entries


def test_changes_reach_only_their_database_and_the_last_deletion_ends_its_login() -> None:
    """The record of that stays, for a restore to a time when the login worked."""
    assert list(map(label, entries(replace(applied(), tenants=(ONE, replace(TWO, version="2")))))) == [label(TWO)]
    assert entries(replace(applied(), tenants=())) == [TenantLogins(())]


def test_the_manifest_sets_the_limits_and_keeps_its_own_names() -> None:
    """A role of `spec.roles` that has failed so far must not go to a tenant."""
    found = entries(OBSERVED, roles=[{"name": "two"}], tenants={"connectionLimit": 7, "databasesPerNamespace": 3})

    limits = [(it.is_declared_name, it.connection_limit, it.namespace_max) for it in found if isinstance(it, Tenant)]
    assert limits == [(False, 7, 3), (True, 7, 3)]


@pytest.mark.parametrize(("problem", "is_retried"), [("NameTaken: by another", False), ("lock timeout", True)])
def test_a_failed_database_is_not_the_lakebases_problem(problem: str, is_retried: bool) -> None:
    """A refusal is not tried again by the clock, which would write the status of an idle lakebase."""
    failed = applied(problem)

    assert "RolesApplied" not in conditions(plan(cluster(), failed))
    assert bool(entries(replace(failed, now_ms=failed.now_ms + RETRY_MS[-1]))) == is_retried


def test_a_pending_database_wakes_the_lakebase_and_holds_up_no_upgrade() -> None:
    """Upgrades and moves wait for `notInForce`."""
    assert label(ONE) in pending_entries(Draft(cluster(), OBSERVED))
    assert not plan(cluster(), OBSERVED).status.not_in_force


@pytest.mark.parametrize("changed", [(ONE, replace(TWO, version="2")), (ONE,)], ids=["password", "deletion"])
def test_a_restored_state_waits_for_one_attempt_at_its_databases(changed: tuple[Tenant, ...]) -> None:
    """Regression: it waited until none was pending, so a tenant whose Secret kept changing kept all clients out."""
    restored = with_status(OBSERVED, bootstrap=OBSERVED.status.bootstrap.but(is_from_backup=True, is_prepared=False))
    first = plan(cluster(), restored)
    [step] = [it for it in first.steps if isinstance(it, DeclareRoles)]

    def is_prepared_after(outcome: Outcome, **spec: object) -> bool:
        later = replace(restored, tenants=changed, outcomes=(Applied(step, outcome),))
        return plan(cluster(**spec), with_status(later, entries=first.status.entries)).status.bootstrap.is_prepared

    answered = Outcome(Result.DONE, answer=RolesReply({label(ONE): "lock timeout"}))
    assert not first.status.bootstrap.is_prepared
    assert not is_prepared_after(Outcome(Result.REFUSED))
    assert not is_prepared_after(answered, roles=[{"name": "new"}])
    assert is_prepared_after(answered)


def test_the_limits_keep_served_databases_and_then_the_oldest() -> None:
    """One namespace cannot take the places of the others."""
    many = [Tenant("a", f"n{number}", f"n{number}") for number in range(500)]
    served = {label(many[-1]): EntryRecord(entry=label(many[-1]))}

    admitted, refused = admit(cluster(tenants={"databasesPerNamespace": 2}).spec, [*many, TWO], served)

    assert (admitted, len(refused)) == ([many[-1], many[0], TWO], 498)
    spread = [replace(it, namespace=it.name) for it in many]
    assert admit(cluster().spec, spread, {})[0] == spread[:DATABASES_MAX]


@pytest.mark.parametrize(
    ("name", "more", "expected"),
    [
        ("postgres", "", "metadata.name is 'postgres'.* uses this name"),
        ("My-App", "", "metadata.name: 'My-App': write lower-case letters"),
        ("a", "name: lakebase_operator", "uses this name"),
        ("a", "name: 'host=x'", "spec.name"),
        ("a", "superuser: true", "no such field"),
        ("../a", "name: a", "metadata.name"),
    ],
)
def test_a_mistaken_database_is_refused(name: str, more: str, expected: str) -> None:
    """On one machine no API server has checked it."""
    text = f"{{apiVersion: lakebase.dev/v1alpha1, kind: Database, metadata: {{name: {name}}}, spec: {{cluster: demo, {more}}}}}"

    with pytest.raises(ManifestError, match=expected):
        read_databases(text)


@pytest.mark.parametrize(
    ("problem", "owns", "is_applied"),
    [
        ("", True, True),
        ("", False, True),
        ("NameTaken: by another", True, True),
        ("NameTaken: by another", False, False),
    ],
)
def test_a_database_that_was_made_again_is_applied_again(problem: str, owns: bool, is_applied: bool) -> None:
    """With another owner it is refused once, and applied when it gets the right one."""
    observed = replace(applied(problem), remade_databases={label(TWO): owns})

    assert list(map(label, entries(observed))) == [label(TWO)] * is_applied
