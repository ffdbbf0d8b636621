"""What a pod's status proves about its process. The planner grants terms based on this evidence."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

import pytest

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.exits_of_deleted_pods import ProcessExits
from lakebase_operator.platform.kubernetes.pod_status import Process, is_over, is_stranded, made_for, process_of
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role

NOW = datetime(2026, 1, 1, 12, 0, 0, tzinfo=UTC)
RUNNING = {"running": {"startedAt": "2026-01-01T11:59:00Z"}}
ENDED = {
    "terminated": {
        "exitCode": 1,
        "startedAt": "2026-01-01T11:59:00Z",
        "finishedAt": "2026-01-01T11:59:58Z",
        "message": "starts\nsafekeeper.toml: unknown key\n",
    }
}


def seen(
    phase: str,
    state: Mapping[str, object] | None,
    *,
    gone_at: str = "",
    quick_ends: int = 0,
    beside: Mapping[str, object] | None = None,
    **container: object,
) -> Process:
    """Returns the operator's view of the process in a pod with this container state."""
    meta: Object = {"uid": "u", "creationTimestamp": "2026-01-01T11:58:00Z", "labels": {naming.LABEL_ROLE: "compute"}}
    meta["annotations"] = {naming.ANNOTATION_QUICK_ENDS: str(quick_ends)}
    if gone_at:
        meta["deletionTimestamp"] = gone_at
    containers = [] if state is None else [{"name": "compute", "state": state, "restartCount": 0, **container}]
    # The kubelet sorts container statuses by name.
    containers = [{"name": "audit", "state": beside, "restartCount": 9}, *containers] if beside else containers
    return process_of({"metadata": meta, "status": {"phase": phase, "containerStatuses": containers}}, NOW)


def test_exit_reported_by_the_kubelet_is_proof_and_has_a_reason() -> None:
    """The kubelet reports an exit only when all processes of the container are gone."""
    process = seen("Failed", ENDED)

    assert (process.running, process.abandoned, process.ended_ms) == (False, False, 2000)
    assert process.exit == "exit status 1: safekeeper.toml: unknown key"


def test_postgresqls_log_is_no_reason_for_an_exit() -> None:
    """The kubelet reports the end of the container's log, whose last line may be a user's statement."""
    message = 'the disk is full\n{"message":"syntax error","statement":"secret","logger":"postgres"}\n'

    assert (
        seen("Failed", {"terminated": ENDED["terminated"] | {"message": message}}).exit
        == "exit status 1: the disk is full"
    )


def test_sidecar_states_prove_nothing() -> None:
    """Mistaking a sidecar's exit for the primary's would start a failover that does not wait for the primary's read leases."""
    assert seen("Running", RUNNING, beside=ENDED).running
    assert seen("Running", None, beside=ENDED).running
    assert not seen("Running", ENDED, beside=RUNNING).running


@pytest.mark.parametrize(
    ("phase", "state"),
    [
        # The node is gone, and the control plane has given its pods up.
        ("Failed", RUNNING),
        ("Failed", {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown"}}),
    ],
)
def test_a_phase_alone_is_no_proof(phase: str, state: Mapping[str, object]) -> None:
    """Controllers set the phase too, without the kubelet, so the process may still be running and serving."""
    process = seen(phase, state)

    assert (process.running, process.abandoned) == (True, True)


def test_the_mirrors_replica_is_found_in_its_container() -> None:
    """Regression: its container is named `compute`, so its exit and a missing image went unnoticed."""
    meta = {"uid": "u", "labels": {naming.LABEL_ROLE: Role.LAKE_REPLICA.value}}
    status = {"phase": "Running", "containerStatuses": [{"name": "compute", "state": ENDED}]}

    assert process_of({"metadata": meta, "status": status}, NOW).exit == "exit status 1: safekeeper.toml: unknown key"


@pytest.mark.parametrize(
    ("gone_at", "abandoned"),
    [("2026-01-01T12:00:20Z", False), ("2026-01-01T11:59:55Z", False), ("2026-01-01T11:59:40Z", True)],
)
def test_pod_long_past_its_deletion_time_counts_as_abandoned(gone_at: str, abandoned: bool) -> None:
    """The node does not answer. The operator need not wait for its kubelet, because fencing the log stops the old writer."""
    process = seen("Running", RUNNING, gone_at=gone_at)

    assert (process.running, process.abandoned, process.leaving) == (True, abandoned, True)


def test_pending_pod_counts_as_running_and_reports_its_obstacle() -> None:
    """The process may start at any moment. Time spent pending does not count as silence of the member."""
    process = seen("Pending", {"waiting": {"reason": "ErrImagePull", "message": "no such image"}})

    assert (process.running, process.running_ms, process.trouble) == (True, 1, "ErrImagePull: no such image")


def test_quick_exits_are_counted_across_pods() -> None:
    """A compute gets a new pod for each start, and the count drives the back-off between starts."""
    quick = {"terminated": {**ENDED["terminated"], "startedAt": "2026-01-01T11:59:57Z"}}

    assert seen("Failed", quick, quick_ends=2).quick_ends == 3
    assert seen("Failed", ENDED, quick_ends=2).quick_ends == 0


def test_pod_rejected_by_its_node_counts_as_a_quick_exit() -> None:
    """Such a pod has no container status. Regression: several pods were created per second while the status showed no problem."""
    process = seen("Failed", None, quick_ends=2)

    assert (process.running, process.quick_ends, process.ended_ms) == (False, 3, 120_000)


def test_container_start_error_counts_as_a_quick_exit() -> None:
    """The kubelet reports a start time of 1970, which would look like a long run and reset the back-off."""
    end = {"exitCode": 128, "reason": "StartError", "startedAt": "1970-01-01T00:00:00Z"}

    process = seen("Failed", {"terminated": {**end, "finishedAt": "2026-01-01T11:59:58Z"}}, quick_ends=2)

    assert (process.quick_ends, process.ended_ms) == (3, 2000)


def test_back_off_keeps_running_after_the_pod_is_deleted() -> None:
    """If a user deletes the pod during the back-off, the time since the exit must keep growing."""
    ends, meta = ProcessExits(), {"name": "demo-0", "uid": "u", "labels": {naming.LABEL_ROLE: "compute"}}
    status = {"phase": "Failed", "containerStatuses": [{"name": "compute", "state": ENDED}]}
    ends.pod_gone({"metadata": meta, "status": status}, NOW)

    process = ends.get("demo-0", NOW + timedelta(seconds=30))

    assert process is not None
    assert process.ended_ms == 32_000


def test_container_in_crash_loop_back_off_is_not_running() -> None:
    """The kubelet is waiting before the next restart."""
    state = {"waiting": {"reason": "CrashLoopBackOff"}}

    process = seen("Running", state, restartCount=6, lastState=ENDED)

    assert (process.running, process.quick_ends, process.instance) == (False, 6, "u.6")
    assert process.exit.endswith("unknown key")


@pytest.mark.parametrize(
    ("phase", "created", "expected"),
    [
        ("Failed", "2026-01-01T11:00:00Z", True),
        # The node may reject the next pod too, so replacing at once would create a pod every 300 ms.
        ("Failed", "2026-01-01T11:59:58Z", False),
        ("Running", "2026-01-01T11:00:00Z", False),
    ],
)
def test_failed_pod_is_replaced_after_a_pause(phase: str, created: str, expected: bool) -> None:
    """After an eviction, a rejection or a node shutdown, the kubelet does not restart the pod."""
    assert is_over({"metadata": {"creationTimestamp": created}, "status": {"phase": phase}}, NOW) is expected


@pytest.mark.parametrize(
    ("status", "since", "node", "expected"),
    [
        ("False", "2026-01-01T11:59:50Z", "node-a", True),
        # The scheduler has only just tried.
        ("False", "2026-01-01T11:59:58Z", "node-a", False),
        ("True", "2026-01-01T11:59:50Z", "node-a", False),
        # The volume is not tied to a chosen node, so a new volume would not help.
        ("False", "2026-01-01T11:59:50Z", "", False),
    ],
)
def test_pod_whose_volume_is_on_an_unschedulable_node_is_stranded(
    status: str, since: str, node: str, expected: bool
) -> None:
    """The volume's node is drained or gone. The volume is only a cache, so the page server can start empty on another node."""
    condition = {"type": "PodScheduled", "status": status, "reason": "Unschedulable", "lastTransitionTime": since}
    meta = {"uid": "u", "creationTimestamp": "2026-01-01T11:59:40Z"}
    pod: Object = {"metadata": meta, "status": {"phase": "Pending", "conditions": [condition]}}
    claim: Object = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": node} if node else {}}}

    assert is_stranded(pod, claim, NOW) is expected


FULL = "0/3 nodes are available: 3 Insufficient memory."


@pytest.mark.parametrize(
    ("why", "seconds", "claim_seconds", "phase", "expected"),
    [
        (f"{FULL} 2 node(s) didn't match PersistentVolume's node affinity.", 10, 3600, "Bound", True),
        # An autoscaler is making a node, and no other node would take the pod with a new volume.
        (FULL, 60, 3600, "Bound", False),
        (FULL, 130, 3600, "Bound", True),
        # The node has come, and the volume is being made there, or has just been made.
        (FULL, 130, 3600, "Pending", False),
        (FULL, 130, 131, "Bound", False),
    ],
)
def test_pod_that_waits_for_a_new_node_keeps_its_volume(
    why: str, seconds: int, claim_seconds: int, phase: str, expected: bool
) -> None:
    """Regression: claim and pod were made once more, and a cache was dropped 5 s into the minute that a node takes."""
    since, made = ((NOW - timedelta(seconds=it)).isoformat() for it in (seconds, claim_seconds))
    condition = {"type": "PodScheduled", "status": "False", "message": why, "lastTransitionTime": since}
    pod: Object = {"metadata": {"creationTimestamp": since}, "status": {"conditions": [condition]}}
    meta = {"creationTimestamp": made, "annotations": {"volume.kubernetes.io/selected-node": "a"}}

    assert is_stranded(pod, {"metadata": meta, "status": {"phase": phase}}, NOW) is expected


@pytest.mark.parametrize(
    ("created", "containers", "expected"),
    [
        ("2026-01-01T11:54:00Z", [], True),
        ("2026-01-01T11:56:00Z", [], False),
        # The kubelet is pulling the image, which may be large.
        (
            "2026-01-01T11:54:00Z",
            [{"name": "pageserver", "state": {"waiting": {"reason": "ContainerCreating"}}}],
            False,
        ),
    ],
)
def test_pod_scheduled_to_a_dead_node_is_stranded(created: str, containers: list[Object], expected: bool) -> None:
    """A dead node stays Ready for most of a minute, so the scheduler may pick it, and the pod then never starts."""
    meta = {"uid": "u", "creationTimestamp": created, "labels": {naming.LABEL_ROLE: "pageserver"}}
    pod: Object = {"metadata": meta, "status": {"phase": "Pending", "containerStatuses": containers}}

    assert is_stranded(pod, {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "a"}}}, NOW) is expected


@pytest.mark.parametrize(("since", "expected"), [("2026-01-01T11:54:00Z", True), ("2026-01-01T11:56:00Z", False)])
def test_a_pod_that_does_not_get_its_volume_says_so_and_is_stranded(since: str, expected: bool) -> None:
    """Regression: the disk behind a volume was deleted, attaching it failed forever, and the status did not say why."""
    condition = {"type": "PodReadyToStartContainers", "status": "False", "lastTransitionTime": since}
    state = {"waiting": {"reason": "ContainerCreating"}}
    containers = [{"name": "pageserver", "state": state, "restartCount": 0}]
    status = {"phase": "Pending", "conditions": [condition], "containerStatuses": containers}
    meta = {"uid": "u", "creationTimestamp": since, "labels": {naming.LABEL_ROLE: "pageserver"}}
    meta |= {"name": "demo-ps-0", "namespace": "shop"}
    pod: Object = {"metadata": meta, "status": status}

    assert bool(process_of(pod, NOW).trouble) is expected
    assert is_stranded(pod, {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "a"}}}, NOW) is expected


def test_made_for_is_read_from_the_first_object_that_exists() -> None:
    """The ConfigMap is newer and takes precedence. The volume's annotation is used when the ConfigMap is gone."""

    def document(generation: str) -> Object:
        return {"metadata": {"annotations": {naming.ANNOTATION_MADE_FOR: f'{{"generation": "{generation}"}}'}}}

    assert made_for(document("2"), document("1")) == {"generation": "2"}
    assert made_for(None, document("1")) == {"generation": "1"}
    assert made_for(None, {"metadata": {}}) == {}
