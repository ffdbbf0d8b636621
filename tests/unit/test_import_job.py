"""The import pod: how the operator reads its result, and which user it must run as to read an existing database."""

import asyncio
import os
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

import pytest
import yaml

from control_plane.clusters import demo
from lakebase_operator import naming
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import Identity
from lakebase_operator.cli.local.up import bring_up
from lakebase_operator.plan.model import ImportJob, JobState, ObservedJob
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.jobs import Jobs, job_of, reader_of
from lakebase_operator.platform.kubernetes.watch_cache import Objects
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.resources.kubernetes.import_pod import import_pod, reader
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.api_in_memory import ApiInMemory, served

NOW = datetime(2026, 1, 1, 12, 0, 0, tzinfo=UTC)
CLAIM = {"claimName": "old", "path": "pgdata"}
OWNER = Owner("demo", "shop", "u")
IDENTITY = Identity(cluster="c", branch="b")
OTHERS = "/source/pgdata belongs to user 999, and nobody else may read it\n"
NOBODY = 65534


def import_of(phase: str, *, message: str = "", code: int = 1, gone_at: str = "", **status: object) -> Object:
    """Returns the import pod of the run `key`, with the status that a kubelet would report."""
    cluster = demo(bootstrap={"import": {"from": {"volumeClaim": CLAIM}}})
    found = import_pod(cluster, OWNER, IDENTITY, 1, "key", Defaults("image"))
    meta = cast("Object", found["metadata"])
    meta["uid"] = "v"
    if gone_at:
        meta["deletionTimestamp"] = gone_at
    end = {
        "exitCode": code,
        "message": message,
        "startedAt": "2026-01-01T11:00:00Z",
        "finishedAt": "2026-01-01T11:30:00Z",
    }
    state = {"running": {"startedAt": "2026-01-01T11:00:00Z"}} if phase == "Running" else {"terminated": end}
    containers = [] if phase == "Pending" else [{"name": "import", "state": state, "restartCount": 0}]
    return {**found, "status": {"phase": phase, "containerStatuses": containers, **status}}


def ended_in_running_pod(*, code: int, message: str = "") -> Object:
    """Returns a pod whose import container has exited while the phase is still Running, for example because of a sidecar."""
    found = import_of("Succeeded", code=code, message=message)
    cast("Object", found["status"])["phase"] = "Running"
    return found


@pytest.mark.parametrize(
    ("pod", "state", "message"),
    [
        (import_of("Running"), JobState.RUNNING, ""),
        (import_of("Succeeded", message="left out: slots\n", code=0), JobState.SUCCEEDED, "left out: slots"),
        # A sidecar keeps the pod running.
        (ended_in_running_pod(code=0), JobState.SUCCEEDED, ""),
        (ended_in_running_pod(code=1), JobState.FAILED, "exit status 1"),
        (import_of("Failed", message="stop it with `pg_ctl stop`\n"), JobState.FAILED, "stop it with `pg_ctl stop`"),
        (import_of("Failed", code=137), JobState.FAILED, "exit status 137"),
        # The node is unreachable. The pod may still run, but its output will never be used.
        (import_of("Running", gone_at="2026-01-01T11:59:00Z"), JobState.FAILED, "its node does not answer"),
        (
            import_of(
                "Pending",
                conditions=[
                    {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no claim old"}
                ],
            ),
            JobState.RUNNING,
            "Unschedulable: no claim old",
        ),
    ],
)
def test_import_state_is_read_from_the_pod(pod: Object, state: JobState, message: str) -> None:
    """The pod is deleted afterwards, so its result has to be captured from its status."""
    job = job_of(pod, NOW)

    assert job is not None
    assert (job.key, job.state, job.message) == ("key", state, message)


def test_how_long_ago_an_import_has_failed_is_known() -> None:
    """The planner needs the age to back off after an import was denied access."""
    assert job_of(import_of("Failed", message="403", code=77), NOW) == ObservedJob(
        "import", "key", JobState.FAILED, "403", ended_ms=30 * 60_000, is_denied=True
    )


def test_import_without_read_permission_is_retried_as_the_files_owner() -> None:
    """PostgreSQL's user ID differs between images and operators, and users should not have to look it up."""
    pod = import_of("Failed", message=OTHERS)

    assert reader_of(pod) == 999
    assert job_of(pod, NOW) is None


def test_retry_does_not_wait_for_the_first_pod_to_terminate() -> None:
    """Regression: the first pod lingered and blocked the retry, the owner's ID was forgotten, and the first attempt
    repeated forever.
    """
    cluster = demo(bootstrap={"import": {"from": {"volumeClaim": CLAIM}}})
    store = ApiInMemory()
    path = f"/api/v1/namespaces/shop/pods/{naming.import_job('demo')}"
    before = store.write(path, ended_in_running_pod(code=1, message=OTHERS))

    async def whole() -> None:
        async with served(store.answer) as access:
            api = Api(access)
            objects = Objects(api, (), lambda found, is_gone: None)
            objects.put(before)
            await Jobs(ObjectWriter(api, objects, OWNER), Defaults("image")).start(
                cluster, ImportJob(IDENTITY, 1, "key")
            )
            await api.close()

    asyncio.run(whole())
    assert reader_of(before) == 999
    assert cast("dict[str, Object]", store.objects[path]["spec"])["securityContext"]["runAsUser"] == 999


@pytest.mark.parametrize(("image", "is_same"), [("none-such", True), ("engine", False)])
def test_an_import_that_waits_for_an_image_gets_the_corrected_one(image: str, is_same: bool) -> None:
    """Regression: after the chart's image name was corrected, the import pod kept waiting for the wrong image."""
    store, step = ApiInMemory(), ImportJob(IDENTITY, 1, "key")
    path = f"/api/v1/namespaces/shop/pods/{naming.import_job('demo')}"
    waiting = {"waiting": {"reason": "ErrImagePull", "message": "no such image"}}
    status = {"phase": "Pending", "containerStatuses": [{"name": "import", "state": waiting, "restartCount": 0}]}

    async def whole() -> Object:
        async with served(store.answer) as access:
            api = Api(access)
            objects = Objects(api, (), lambda found, is_gone: None)
            await Jobs(ObjectWriter(api, objects, OWNER), Defaults("none-such")).start(demo(), step)
            before = store.write(path, {"metadata": {}, "status": status})
            objects.put(before)
            await Jobs(ObjectWriter(api, objects, OWNER), Defaults(image)).start(demo(), step)
            await api.close()
            return before

    before = asyncio.run(whole())
    assert (store.objects[path] == before) is is_same
    assert f"'image': '{image}'" in str(store.objects[path])


def test_an_import_that_may_not_read_its_own_files_has_failed() -> None:
    """The pod already runs as the files' owner, so another retry would not help."""
    pod = import_of("Failed", message=OTHERS)
    cast("dict[str, dict[str, int]]", pod["spec"])["securityContext"]["runAsUser"] = 999

    job = job_of(pod, NOW)

    assert job is not None
    assert (job.state, job.message) == (JobState.FAILED, OTHERS.strip())


def test_import_is_never_retried_as_root() -> None:
    """Namespaces that enforce the `restricted` policy refuse pods that run as root."""
    assert reader(OTHERS.replace("999", "0")) is None


def test_import_script_reports_the_owner_of_unreadable_files() -> None:
    """Runs the pod's real script on a directory that the running user cannot read."""
    who = os.getuid() or NOBODY
    with tempfile.TemporaryDirectory() as volume:
        Path(volume).chmod(0o755)
        pgdata = Path(volume) / "pgdata"
        pgdata.mkdir()
        os.chown(pgdata, who, -1)
        pgdata.chmod(0)
        container = cast("dict[str, list[dict[str, list[str]]]]", import_of("Pending")["spec"])["containers"][0]
        arguments = [argument.replace("/source", volume) for argument in container["args"]]

        result = subprocess.run(
            [*container["command"], *arguments],
            user=who if os.getuid() == 0 else None,
            capture_output=True,
            text=True,
            check=False,
        )

        pgdata.chmod(0o700)
    assert (result.returncode, reader(result.stderr)) == (1, who), result.stderr


def test_each_platform_refuses_the_source_of_the_other(tmp_path: Path) -> None:
    """Otherwise a lakebase would start empty and appear to have been imported."""
    claim = demo(bootstrap={"import": {"from": {"volumeClaim": CLAIM}}}).model_dump(
        mode="json", by_alias=True, exclude_none=True
    )
    path = demo(bootstrap={"import": {"from": {"path": "/srv"}}}).model_dump(
        mode="json", by_alias=True, exclude_none=True
    )
    file = tmp_path / "cluster.yaml"
    file.write_text(yaml.safe_dump(claim))

    with pytest.raises(NotReady, match="no volume claims on this machine: write path"):
        bring_up(
            Directory(tmp_path), file, object_storage=None, port=None, timeout_seconds=1, ui=None, foreground=False
        )
    with pytest.raises(ManifestError, match="write volumeClaim"):
        read_manifest(path)


def test_messages_reach_the_pods_log_at_once_and_the_termination_log_in_the_end(tmp_path: Path) -> None:
    """Regression: `kubectl logs` did not say what a restore was waiting for. The engine must still get the signal to stop."""
    cluster = demo(bootstrap={"restore": {"from": "s3://origin/demo"}})
    spec = import_pod(cluster, OWNER, IDENTITY, 1, "key", Defaults("image"))["spec"]
    command = cast("dict[str, list[dict[str, list[str]]]]", spec)["containers"][0]["command"]
    line = [word.replace("/tmp/", "./").replace("/dev/termination-log", "end") for word in command]
    engine = tmp_path / "lakebase"
    engine.touch(0o755)
    variables = {"PATH": f"{tmp_path}:{os.defpath}"}
    for status, last_words in ((77, "denied"), (143, "interrupted")):
        work = "echo denied >&2; exit 77" if status == 77 else "for _ in $(seq 600); do sleep 0.1; done"
        engine.write_text(f"#!/bin/sh\ntrap 'echo interrupted >&2; exit 1' TERM\necho waiting >&2\n{work}\n")
        (tmp_path / "messages").unlink(missing_ok=True)
        with subprocess.Popen(line, cwd=tmp_path, env=variables, stderr=subprocess.PIPE, text=True) as shell:
            assert shell.stderr is not None
            assert shell.stderr.readline() == "waiting\n"
            if status != 77:
                shell.terminate()
            assert shell.wait() == status
        assert (tmp_path / "end").read_text() == f"waiting\n{last_words}\n"
