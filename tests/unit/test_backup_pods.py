"""The pods of backups, verifications and restores: which keys each gets, and how the operator reads their results."""

import asyncio
import json
import os
import re
import subprocess
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import Identity, ShardGrant
from lakebase_operator.cli.kubernetes.redaction import Redaction
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.cli.kubernetes.report import named_secrets
from lakebase_operator.plan.model import JobState
from lakebase_operator.plan.operations.backup.step_types import BackupJob, ProofJob
from lakebase_operator.plan.operations.standby.step_types import StandbyVerificationJob
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.jobs import Jobs, job_of
from lakebase_operator.platform.kubernetes.watch_cache import Objects, annotations, metadata
from lakebase_operator.resources.kubernetes.job_pod import ANNOTATION_SQL, job_pod
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.pod import pod, template
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.pageserver import page_server
from lakebase_operator.resources.site import Role
from lakebase_testing.api_in_memory import ApiInMemory, served

OWNER = Owner("demo", "shop", "u")
DEFAULTS = Defaults("engine")
SQL = "SELECT $$it's $(HOME)$$ <> 'hunter2'"


def store(name: str) -> Object:
    """The settings of a store, each of which contains its name."""
    secrets = {"credentials": {"secretName": f"{name}-keys"}, "certificateAuthority": {"secretName": f"{name}-ca"}}
    return {"endpoint": f"https://{name}", **secrets}


FIRST: Object = {"url": "s3://near/demo", "serviceAccountName": "near-role", **store("near")}
BACKUP: Object = {"to": {"url": "s3://remote/demo", **store("remote")}, "verify": {"sql": SQL}}
RESTORE: Object = {"restore": {"from": "s3://origin/demo", **store("origin")}}
CLUSTER = demo(objectStorage=FIRST, backup=BACKUP, bootstrap=RESTORE)


def pods(cluster: LakebaseCluster = CLUSTER) -> dict[str, Object]:
    """The pods of a new lakebase, by name."""
    made = objects_of(cluster, "shop", DEFAULTS)
    return {str(metadata(found)["name"]): found for found in made if found["kind"] == "Pod"}


def container(document: Object) -> dict[str, list[object]]:
    """A pod's own container."""
    return cast("dict[str, list[dict[str, list[object]]]]", document["spec"])["containers"][0]


def variables(document: Object) -> dict[str, str]:
    """The variables that a pod's manifest sets."""
    return {each["name"]: each["value"] for each in cast("list[dict[str, str]]", container(document)["env"])}


def as_stored(cluster: LakebaseCluster) -> Object:
    """The manifest as the API server returns it."""
    return cluster.model_dump(mode="json", by_alias=True, exclude_none=True)


@pytest.mark.parametrize(
    ("name", "stores"),
    [
        ("demo-backup", ["near", "remote"]),
        ("demo-proof", ["remote"]),
        ("demo-import", ["near", "origin"]),
        ("demo-ps-0", ["near", "origin"]),
        ("demo-sk-0", ["near"]),
        ("demo-0", []),
    ],
)
def test_each_pod_knows_only_the_stores_that_it_needs(name: str, stores: list[str]) -> None:
    """A member that was broken into must not be able to destroy the backups."""
    text = json.dumps(pods()[name])

    assert [each for each in ("near", "remote", "origin") if each in text] == stores


def test_backup_pod_keeps_the_settings_of_the_two_stores_apart() -> None:
    """Both Secrets have the same key names."""
    found = pods()["demo-backup"]

    assert container(found)["envFrom"] == [
        {"secretRef": {"name": "near-keys"}},
        {"prefix": "BACKUP_", "secretRef": {"name": "remote-keys"}},
    ]
    assert variables(found) == {
        "AWS_ENDPOINT_URL": "https://near",
        "BACKUP_AWS_ENDPOINT_URL": "https://remote",
        "BACKUP_AWS_PROFILE": "",
        "SSL_CERT_FILE": "/etc/lakebase-object-storage/ca.crt",
        "SSL_CERT_DIR": "/etc/ssl/certs:/etc/lakebase-backup-storage",
    }
    assert cast("Object", found["spec"])["serviceAccountName"] == "near-role"


def test_backup_with_only_a_role_does_not_go_to_the_first_stores_endpoint() -> None:
    """The engine falls back to the first store's settings if no variable has the prefix."""
    backup = {"to": {"url": "s3://remote/demo", "serviceAccountName": "remote-role"}}

    found = pods(demo(objectStorage=FIRST, backup=backup))["demo-backup"]

    assert any(name.startswith("BACKUP_AWS_") for name in variables(found))
    assert cast("Object", found["spec"])["serviceAccountName"] == "remote-role"


def test_one_role_for_both_stores_serves_the_verification_too() -> None:
    """Otherwise backups would succeed, and every verification would be denied."""
    found = pods(demo(objectStorage=FIRST, backup={"to": {"url": "s3://remote/demo"}}))["demo-proof"]

    assert cast("Object", found["spec"])["serviceAccountName"] == "near-role"


def test_declaring_backups_changes_no_other_pod() -> None:
    """A changed pod would restart."""
    without, found = pods(demo(objectStorage=FIRST)), pods(demo(objectStorage=FIRST, backup=BACKUP))

    assert {name: found[name] for name in without} == without


def test_page_server_has_the_backups_keys_only_while_it_reads_the_backup() -> None:
    """And it starts without them, because they may be gone when a lost status asks for them again."""
    shard, of = (
        ShardGrant(shard=0, begin=0, end=1 << 32, generation=1),
        template(CLUSTER.spec, Role.PAGE_SERVER, DEFAULTS),
    )
    manifest = page_server(CLUSTER, Identity(cluster="c", branch="b"), shard, (), PodSite("s3://near/demo"))

    reading = pod(replace(manifest, reads_backup=True), OWNER, of)

    assert "origin" not in json.dumps(pod(manifest, OWNER, of))
    assert json.dumps(reading).count('"optional": true') == 2


def test_users_text_reaches_the_engine_unchanged() -> None:
    """The kubelet expands `$(NAME)` and `$$` in arguments."""
    found = pods(demo(backup={**BACKUP, "to": {"url": "s3://remote/$(HOME)"}}))["demo-proof"]

    assert annotations(found)[ANNOTATION_SQL] == SQL
    assert "--from=s3://remote/$$(HOME)" in container(found)["args"]


def test_verification_has_the_image_and_nodes_of_computes_but_may_run_beside_one() -> None:
    """With a compute on each node, their required anti-affinity would keep every backup and verification pending."""
    overlay = {"compute": {"spec": {"affinity": {"nodeAffinity": {"a": 1}, "podAntiAffinity": {"b": 2}}}}}

    found = pods(demo(backup=BACKUP, overlay=overlay, postgres={"image": "with-extensions"}))["demo-proof"]

    assert cast("Object", found["spec"])["affinity"] == {"nodeAffinity": {"a": 1}}
    assert str(container(found)["image"]) == "with-extensions"


@pytest.mark.parametrize(
    ("end", "of_pod", "state", "message"),
    [
        ({"exitCode": 0, "message": "r" * 900 + "\n"}, "", JobState.SUCCEEDED, "r" * 900),
        ({"exitCode": 1, "message": "10 %\nlakebase: damaged\n20 %\n"}, "", JobState.FAILED, "lakebase: damaged"),
        ({"exitCode": 1, "message": "lakebase: belongs to user 7, "}, "", JobState.FAILED, "lakebase: belongs to"),
        ({"exitCode": 137, "message": "10 %\n"}, "", JobState.FAILED, "exit status 137"),
        ({"exitCode": 137, "reason": "OOMKilled"}, "", JobState.FAILED, "its pod ran out of memory"),
        ({"exitCode": 137, "message": "10 %\n"}, "The node was low on disk", JobState.FAILED, "The node was low"),
    ],
    ids=["report", "error", "like an import's error", "killed", "memory", "evicted"],
)
def test_result_is_read_from_the_pod(end: Object, of_pod: str, state: JobState, message: str) -> None:
    """A report stays whole, and a failure is told without the progress lines around it."""
    found = pods()["demo-proof"]
    metadata(found)["uid"] = "v"
    found["status"] = {"message": of_pod, "containerStatuses": [{"name": "proof", "state": {"terminated": end}}]}

    job = job_of(found, datetime.now(UTC))

    assert job is not None
    assert (job.name, job.state) == ("proof", state)
    assert job.message.startswith(message)


@pytest.mark.parametrize(
    ("meta", "conditions", "why"),
    [
        ({}, [{"type": "DisruptionTarget", "status": "True", "message": "preempted"}], "preempted"),
        ({"deletionTimestamp": "2026-01-01T00:00:00Z"}, [], "it was deleted"),
    ],
)
def test_eviction_is_told_from_a_failure(meta: Object, conditions: list[Object], why: str) -> None:
    """Regression: a drain made the verification fail, and its alert fire."""
    found, state = pods()["demo-proof"], {"terminated": {"exitCode": 143}}
    metadata(found).update(meta, uid="v")
    found["status"] = {"conditions": conditions, "containerStatuses": [{"name": "proof", "state": state}]}

    job = job_of(found, datetime.now(UTC))

    assert job is not None
    assert (job.is_evicted, job.message) == (True, f"its pod was evicted: {why}")


def test_verification_requests_its_scratch_space_beside_the_declared_resources() -> None:
    """Otherwise it may get a node without room, and is the first to be evicted."""
    found = pods(demo(backup=BACKUP, pageServers={"resources": {"requests": {"cpu": "1"}}}))["demo-proof"]

    assert cast("Object", container(found)["resources"])["requests"] == {"cpu": "1", "ephemeral-storage": "4Gi"}


def test_backup_and_verification_start_once_and_are_removed_separately() -> None:
    """Steps may be repeated or late, and a verification may run through many backups."""
    server, backup = ApiInMemory(), CLUSTER.spec.backup
    assert backup is not None

    async def whole() -> dict[str, str]:
        async with served(server.answer) as access:
            api = Api(access)
            jobs = Jobs(ObjectWriter(api, Objects(api, (), lambda found, is_gone: None), OWNER), DEFAULTS)
            for key in ("first", "late"):
                await jobs.run(CLUSTER, BackupJob(backup, "c", key))
                await jobs.run(CLUSTER, ProofJob(backup, "c", key))
            seen = {name: job.key for name, job in jobs.seen().items()}
            await jobs.remove("backup")
            await api.close()
            return seen

    assert asyncio.run(whole()) == {"backup": "first", "proof": "first"}
    left = [metadata(found) for found in server.objects.values()]
    assert [meta["name"] for meta in left if "deletionTimestamp" not in meta] == ["demo-proof"]


@pytest.mark.parametrize(
    "spec", [{"backup": {"to": {"url": "file:///scratch/b"}}}, {"bootstrap": {"restore": {"from": "file:///b"}}}]
)
def test_directory_is_refused_as_a_backup(spec: Object) -> None:
    """A backup into the pod's own file system would succeed, and vanish with the pod."""
    with pytest.raises(ManifestError, match="write a bucket's URL"):
        read_manifest(as_stored(demo(**spec)))


def test_report_for_support_hides_the_backups_keys_and_the_users_sql() -> None:
    """The report removes the contents of the Secrets that it knows."""
    cleaned = [Redaction([]).document(found) for found in (as_stored(CLUSTER), pods()["demo-proof"])]

    assert named_secrets(as_stored(CLUSTER)) == ["near-keys", "origin-keys", "remote-keys"]
    assert "hunter2" not in json.dumps(cleaned)


def test_only_the_pod_of_a_kept_backup_is_told_to_keep_it() -> None:
    """Scheduled backups follow the policy alone."""
    assert CLUSTER.spec.backup is not None
    kept = job_pod(CLUSTER, OWNER, BackupJob(CLUSTER.spec.backup, "c", "key", 720, ("0/8", 5)).describe, DEFAULTS)

    for name, value in {"KEEP_FOR_HOURS": "720", "COMMITTED_LSN": "0/8", "COMMITTED_AT_MS": "5"}.items():
        assert {"name": f"LAKEBASE_{name}", "value": value} in container(kept)["env"]
    assert "--keep-for" not in str(pods()["demo-backup"])


def test_restore_has_the_operators_engine() -> None:
    """Regression: the older engine in `postgres.image` could not read a new backup."""
    overlay = {"pageServers": {"spec": {"imagePullSecrets": [{"name": "of-engine"}]}}}
    found = pods(demo(bootstrap=RESTORE, overlay=overlay, postgres={"image": "older"}))["demo-import"]

    assert str(container(found)["image"]) == "engine"
    assert cast("Object", found["spec"])["imagePullSecrets"] == [{"name": "of-engine"}]


def test_verification_in_another_image_runs_the_operators_engine_and_library(tmp_path: Path) -> None:
    """Regression: the older engine in `postgres.image` could not read a new backup."""
    found = pods(demo(backup=BACKUP, postgres={"image": "older"}))["demo-proof"]
    [copier] = cast("dict[str, list[dict[str, list[object]]]]", found["spec"])["initContainers"]
    for name, text in {"engine/lakebase": 'echo new "$@"', "older/lakebase": "echo old", "library": ""}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch(0o755)
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
    (tmp_path / "volume").mkdir()

    def run(of: dict[str, list[object]]) -> str:
        words = [str(word).replace("/lakebase-engine", "volume") for word in (*of["command"], *of.get("args", ()))]
        line = [word.replace(PodSite.vfs_library, "library") for word in words]
        path = {"PATH": f"{of['image']}:{os.defpath}"}
        ended = subprocess.run(line, cwd=tmp_path, env=path, capture_output=True, text=True, check=False)
        return ended.stdout + ended.stderr

    assert run(copier) == ""
    said = run(container(found))
    assert said.startswith("new backup prove")
    assert "--vfs-library=volume/liblakebase_vfs.so" in said
    assert (tmp_path / "volume/liblakebase_vfs.so").exists()
    assert all(copier[key] == container(found)[key] for key in ("resources", "securityContext"))
    assert "remote" not in json.dumps(copier)
    assert "initContainers" not in json.dumps(pods()["demo-proof"])

    (tmp_path / "volume/lakebase").write_text("#!/bin/sh\nexit 127\n")
    assert "build that image again" in run(container(found))


def test_standbys_verification_gets_the_majors_that_its_image_has(tmp_path: Path) -> None:
    """Regression: it got those of all majors, and the engine refuses a directory that is missing."""
    cluster = demo(standby={"from": "s3://west/demo"})
    assert cluster.spec.standby is not None
    found = container(job_pod(cluster, OWNER, StandbyVerificationJob(cluster.spec.standby, "key").describe, DEFAULTS))
    for program in (tmp_path / "lakebase", tmp_path / "17/bin/postgres"):
        program.parent.mkdir(parents=True, exist_ok=True)
        program.touch(0o755)
        program.write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "sql-report").write_text("logins")
    (tmp_path / "report").write_text('{"layers":3,"resume":"7-a-0-c","scope":""}')
    line = [
        re.sub("/usr/lib/postgresql|/tmp|/dev(?=/termination)", ".", str(it))
        for it in (*found["command"], *found["args"])
    ]

    said = subprocess.check_output(line, cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.defpath}"}, text=True)

    assert [word for word in said.split() if word.startswith("--postgres-bin")] == ["--postgres-bin=./17/bin"]
    assert (tmp_path / "termination-log").read_text() == '"resume":"7-a-0-c"\nlogins'


def test_failed_init_container_is_not_taken_for_a_lost_node() -> None:
    """The job's own container then waits for ever in a failed pod."""
    found, end = pods()["demo-proof"], {"exitCode": 1, "message": "cp: no space left\n"}
    metadata(found)["uid"] = "v"
    found["status"] = {
        "phase": "Failed",
        "initContainerStatuses": [{"name": "copy-engine", "state": {"terminated": end}}],
        "containerStatuses": [{"name": "proof", "state": {"waiting": {"reason": "PodInitializing"}}}],
    }

    job = job_of(found, datetime.now(UTC))

    assert job is not None
    assert (job.state, job.message) == (JobState.FAILED, "its container copy-engine failed: cp: no space left")
