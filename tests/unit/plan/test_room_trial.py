"""A running primary is not given up for a pod that no node takes."""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, conditions, look, ready, silent, with_compute, with_status
from lakebase_operator.plan.model import EnsureMember, Observed, ObservedResize, Plan, ResizeMember, ResizeState, Stored
from lakebase_operator.plan.planner import plan

ALONE = {"replicas": 0}
NO_DISK = "Unschedulable: 0/3 nodes are available: 3 Insufficient ephemeral-storage."
OUTDATED = ("demo-0 needs a restart for the changed manifest",)


def changed(observed: Observed, name: str, **changes: object) -> Observed:
    """The same observation, but with changes to the platform's view of one member."""
    member = replace(observed.members[name], **changes)  # pyright: ignore[reportArgumentType]  # Passed by name.
    return replace(observed, members={**observed.members, name: member})


def too_small(observed: Observed, **more: object) -> Observed:
    """The same observation, but the primary's next pod needs more than it has."""
    return changed(observed, "demo-0", **{"revision": "old", "needs_other_room": True, **more})


def on_trial() -> Observed:
    """The primary awaits its restart, and a replica runs with the changed pod."""
    return with_status(too_small(look(ready(compute={"replicas": 1}))), not_in_force=OUTDATED)


def without_node(observed: Observed) -> Observed:
    """The same observation, but the replica has never had a node."""
    pending = silent(observed, "demo-1", 120_000)
    return changed(pending, "demo-1", machine="", running_ms=1, start_problem=NO_DISK)


def restarted(decided: Plan) -> list[str]:
    """The members that the plan stops."""
    return [step.manifest.name for step in acts(decided) if isinstance(step, EnsureMember) and step.restarts]


def test_only_compute_gets_a_replica_that_tries_the_pod() -> None:
    """Regression: `cache.size: 900Gi` stopped the database until the change was taken back."""
    observed = too_small(look(ready(compute=ALONE)))

    first = plan(cluster(compute=ALONE), observed)
    second = plan(cluster(compute=ALONE), replace(observed, stored=Stored(first.status, "next")))

    assert (restarted(first), restarted(second)) == ([], [])
    assert [it.name for it in second.status.computes] == ["demo-0", "demo-1"]
    assert [step.manifest.name for step in acts(second) if isinstance(step, EnsureMember)] == ["demo-1"]


@pytest.mark.parametrize("has_other_image", [False, True])
def test_primary_serves_for_as_long_as_no_node_takes_the_pod(has_other_image: bool) -> None:
    """The trial of an image alone is given up after two minutes."""
    observed = without_node(changed(on_trial(), "demo-0", has_other_image=has_other_image))

    decided = plan(cluster(compute=ALONE), observed)

    assert (restarted(decided), decided.status.failover, len(decided.status.computes)) == ([], None, 2)
    assert conditions(decided)["Ready"].status == "True"
    assert conditions(decided)["Degraded"].message == f"demo-1: {NO_DISK}"
    assert any("demo-0 serves meanwhile: make room, take the change back" in line for line in decided.waiting)


@pytest.mark.parametrize(
    ("primary", "falls_back"),
    [({}, False), ({"leaving": True}, False), ({"running": False}, True), ({"lost": True}, True)],
)
def test_replica_gets_the_former_pod_only_if_the_primary_failed(primary: dict[str, object], falls_back: bool) -> None:
    """A refused change must not keep the lakebase without a compute."""
    observed = changed(changed(without_node(on_trial()), "demo-1", instance="", running=False), "demo-0", **primary)

    steps = [it for it in acts(plan(cluster(compute=ALONE), observed)) if isinstance(it, EnsureMember)]

    assert any(it.manifest.name == "demo-1" and not it.is_trial for it in steps) is falls_back


def test_trial_ends_with_a_switchover_or_with_the_change() -> None:
    """No replica stays behind when the change is taken back."""
    taken_back = with_status(without_node(look(ready(compute={"replicas": 1}))), not_in_force=OUTDATED)

    failover = plan(cluster(compute=ALONE), on_trial()).status.failover

    assert failover is not None
    assert failover.target == "demo-1"
    assert [it.name for it in plan(cluster(compute=ALONE), taken_back).status.computes] == ["demo-0"]


def test_no_trial_for_a_pod_that_fits_or_is_resized_or_serves_nobody() -> None:
    """A full cluster must not hold these up."""
    well = look(ready(compute=ALONE))
    in_place = ObservedResize(ResizeState.NOT_ASKED, well.members["demo-0"].revision)
    broken = with_compute(too_small(well), "demo-0", state="recovering", failed_starts=1)

    fits, cured, resized = (
        plan(cluster(compute=ALONE), it)
        for it in (too_small(well, needs_other_room=False), broken, too_small(well, resize=in_place))
    )

    assert (restarted(fits), restarted(cured)) == (["demo-0"], ["demo-0"])
    assert [type(step) for step in acts(resized)] == [ResizeMember]


@pytest.mark.parametrize("replicas", [0, 1])
def test_lakebase_stays_awake_while_no_node_takes_the_pod(replicas: int) -> None:
    """The next wake would get that pod."""
    declared = cluster(compute={"replicas": replicas, "sleepAfter": "1h"})

    asleep = conditions(plan(declared, without_node(on_trial())))["Asleep"]

    assert (asleep.status, asleep.message) == ("False", "the changed pod of the computes is yet to start")


def test_lakebase_stays_awake_between_two_replicas_that_try_the_pod() -> None:
    """A replica that has been silent for two minutes is dropped, and the sleep is decided before the next one is added."""
    observed = with_status(too_small(look(ready(compute=ALONE))), not_in_force=OUTDATED)

    asleep = conditions(plan(cluster(compute={**ALONE, "sleepAfter": "1h"}), observed))["Asleep"]

    assert (asleep.status, asleep.message) == ("False", "the changed pod of the computes is yet to start")


def test_pod_without_room_for_its_budgets_is_made_again_with_its_cache_alone() -> None:
    """With `wal_level: logical` a compute requests 19Gi, and the usual nodes of EKS have 17Gi."""
    observed = changed(without_node(look(ready())), "demo-1", lacks_node_disk=True)

    [step] = [it for it in acts(plan(cluster(), observed)) if isinstance(it, EnsureMember)]

    assert (step.manifest.name, step.manifest.more_disk_bytes, step.replaces_waiting_pod) == ("demo-1", 0, True)


@pytest.mark.parametrize("name", ["demo-ps-0", "demo-sk-0"])
def test_storage_pod_that_has_waited_in_vain_is_replaced(name: str) -> None:
    """Regression: the database waited for its page server until the change was taken back."""
    observed = changed(look(ready()), name, machine="", start_problem=NO_DISK, gives_way=True)

    [step] = [it for it in acts(plan(cluster(), observed)) if isinstance(it, EnsureMember)]

    assert (step.manifest.name, step.replaces_waiting_pod) == (name, True)


@pytest.mark.parametrize("state", [{}, {"start_problem": NO_DISK}, {"running": False, "quick_ends": 1}])
def test_former_pod_stays_until_there_is_another_reason_to_restart(state: dict[str, object]) -> None:
    """Each further attempt would stop a page server for two minutes."""
    well = replace(look(ready()), store_answered_for="demo-ps-0")
    revision = well.members["demo-ps-0"].revision
    former = changed(well, "demo-ps-0", revision=f"{revision} (other pod)", former_pod=NO_DISK, **state)

    kept, asked = (plan(cluster(), it) for it in (former, changed(former, "demo-ps-0", revision="old (other pod)")))

    assert (restarted(kept), restarted(asked)) == ([], ["demo-ps-0"])
    if not state:
        assert conditions(kept)["Degraded"].message.startswith("demo-ps-0 has its former pod, since no node took")
        assert any("make room and run `lakebase restart`" in line for line in kept.waiting)


def test_former_pods_get_their_certificates_and_hold_up_no_other_restart() -> None:
    """Nobody may look at the lakebase for months."""
    observed, names = changed(look(ready()), "demo-1", revision="old"), ["demo-sk-0", "demo-sk-1", "demo-sk-2"]
    for name in names:
        revision = f"{observed.members[name].revision} (other pod)"
        observed = changed(observed, name, revision=revision, former_pod=NO_DISK, digest="")

    decided = plan(cluster(), observed)

    assert restarted(decided) == ["demo-1"]
    assert [it.manifest.name for it in acts(decided) if isinstance(it, EnsureMember) and it.keeps_pod] == names
