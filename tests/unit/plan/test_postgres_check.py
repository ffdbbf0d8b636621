"""While another PostgreSQL has not passed its check, the computes that serve keep running."""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, conditions, ended, look, ready, silent, with_compute, with_status
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.model import EnsureMember, Observed, Plan
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole, PostgresCheck

WHY = "PostgreSQL 17.99 has failed the check: it wrote a record of an unknown kind"
SPARES = {"replicas": 0, "spares": 2}
ALONE = {"replicas": 0}
LONG_MS = 120_000


def started(decided: Plan) -> list[str]:
    """The members that the plan starts or restarts."""
    return [step.manifest.name for step in acts(decided) if isinstance(step, EnsureMember)]


def with_other_image(observed: Observed, *names: str) -> Observed:
    """The same observation, but these computes do not have the declared image."""
    changed = {name: replace(observed.members[name], revision="old", has_other_image=True) for name in names}
    return replace(observed, members={**observed.members, **changed})


def checked(observed: Observed, name: str, check: PostgresCheck) -> Observed:
    """The same observation, but this agent reports a check."""
    return with_compute(observed, name, postgres_check=check, postgres_check_message=WHY)


@pytest.mark.parametrize(
    ("check", "restarts", "reason", "degraded"),
    [
        (PostgresCheck.RUNNING, [], "CheckRunning", "Well"),
        (PostgresCheck.FAILED, [], "CheckFailed", "PostgresCheckFailed"),
        (PostgresCheck.PASSED, ["demo-2"], "CheckPassed", "Well"),
    ],
)
def test_next_compute_restarts_only_after_a_pass(
    check: PostgresCheck, restarts: list[str], reason: str, degraded: str
) -> None:
    """A spare runs no PostgreSQL, so nothing else shows that it could not start one."""
    observed = checked(with_other_image(look(ready(compute=SPARES)), "demo-0", "demo-2"), "demo-1", check)

    decided = plan(cluster(compute=SPARES), observed)

    assert (started(decided), decided.status.failover) == (restarts, None)
    assert (conditions(decided)["PostgresChecked"].reason, conditions(decided)["Degraded"].reason) == (reason, degraded)


def test_return_to_the_old_image_replaces_the_compute_that_failed() -> None:
    """Its verdict is about an image that is no longer declared."""
    observed = checked(with_other_image(look(ready()), "demo-1"), "demo-1", PostgresCheck.FAILED)

    decided = plan(cluster(), with_compute(observed, "demo-1", state="recovering", failed_starts=3))

    assert started(decided) == ["demo-1"]
    assert "PostgresChecked" not in conditions(decided)


def test_failover_prefers_the_spare_that_can_start() -> None:
    """Both wait for a term, and look alike otherwise."""
    observed = checked(look(ready(compute=SPARES)), "demo-1", PostgresCheck.FAILED)

    decided = plan(cluster(compute=SPARES), silent(ended(observed, "demo-0"), "demo-0", 100))

    assert decided.status.failover is not None
    assert decided.status.failover.target == "demo-2"


def test_only_compute_gets_a_replica_that_tries_the_image() -> None:
    """A restart of the primary would stop the lakebase if the check then failed."""
    observed = with_other_image(look(ready(compute=ALONE)), "demo-0")

    decided = plan(cluster(compute=ALONE), observed)
    unchecked = plan(cluster(compute=ALONE, postgres={"allowUntestedMinor": True}), observed)

    assert ([it.name for it in decided.status.computes], started(decided)) == (["demo-0", "demo-1"], [])
    assert started(unchecked) == ["demo-0"]


def test_trial_ends_with_a_switchover_and_one_compute() -> None:
    """The primary moves only to a replica that runs, and the extra compute goes afterwards."""
    tried = look(ready(compute={"replicas": 1}))
    old = with_other_image(tried, "demo-0")
    failed = with_compute(checked(old, "demo-1", PostgresCheck.FAILED), "demo-1", state="recovering")

    stopped, passed, after = (plan(cluster(compute=ALONE), observed) for observed in (failed, old, tried))

    assert ("demo-0" in started(stopped), stopped.status.failover, len(stopped.status.computes)) == (False, None, 2)
    assert passed.status.failover is not None
    assert passed.status.failover.target == "demo-1"
    assert after.status.draining == ("demo-1",)


def with_silent_trial(machine: str, problem: str, silent_ms: int) -> Observed:
    """The only declared compute has the old image, and the replica that is to try the new one has never answered."""
    observed = with_other_image(look(ready(compute={"replicas": 1})), "demo-0")
    observed = silent(with_compute(observed, "demo-1", role=ComputeRole.NONE), "demo-1", silent_ms)
    pending = replace(observed.members["demo-1"], machine=machine, running_ms=1, start_problem=problem)
    return replace(observed, members={**observed.members, "demo-1": pending})


@pytest.mark.parametrize(("machine", "problem"), [("", "Unschedulable"), ("node-1", "ErrImagePull"), ("", "")])
def test_primary_never_restarts_with_an_image_that_nothing_has_tried(machine: str, problem: str) -> None:
    """Regression: it did so when the replica had found no node for two minutes."""
    decided = plan(cluster(compute=ALONE), with_silent_trial(machine, problem, LONG_MS))

    assert "demo-0" not in started(decided)
    assert ("delete the pod demo-0" in str(decided)) == (not machine)


def test_failed_trial_counts_after_its_compute_is_lost() -> None:
    """The next trial may find no node, and the status would then no longer say that the image has failed."""
    observed = with_silent_trial("", "Unschedulable", LONG_MS)
    failed = Condition.of("PostgresChecked", False, "CheckFailed", WHY)

    decided = plan(cluster(compute=ALONE), with_status(observed, conditions=(failed,)))

    assert ("demo-0" in started(decided), conditions(decided)["PostgresChecked"].reason) == (False, "CheckFailed")


def test_lost_call_does_not_restart_the_primary_after_a_failed_check() -> None:
    """The failed spare is no target of a switchover, so the primary would restart in place, and start no PostgreSQL."""
    compute = {"replicas": 0, "spares": 1}
    observed = checked(with_other_image(look(ready(compute=compute)), "demo-0"), "demo-1", PostgresCheck.FAILED)

    assert started(plan(cluster(compute=compute), silent(observed, "demo-0", 100))) == []


def test_lakebase_stays_awake_if_it_could_not_wake() -> None:
    """The running primary is the last compute with the old PostgreSQL."""
    compute = {**ALONE, "sleepAfter": "1h"}
    observed = checked(look(ready(compute=compute)), "demo-0", PostgresCheck.FAILED)

    asleep = conditions(plan(cluster(compute=compute), observed))["Asleep"]

    assert (asleep.status, asleep.message) == ("False", "another PostgreSQL has not passed its check")
