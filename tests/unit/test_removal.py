"""A deleted lakebase's stored objects are removed only when nothing is left that could write or adopt them."""

import asyncio
import base64
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from lakebase_operator import naming
from lakebase_operator.api.object_storage import ObjectStorage, SecretReference
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.fleet import Fleet
from lakebase_operator.platform.kubernetes.settings import read_settings
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.removal import Remains, removal_note
from lakebase_testing.api_in_memory import ApiInMemory, served

SHOP = "/api/v1/namespaces/shop"
JOBS = "/apis/batch/v1/namespaces/shop/jobs"
LAKEBASES = "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters"
IDENTITY = "11111111-1111-1111-1111-111111111111"
NAME = "demo-remove-11111111"
NOTE = f"{SHOP}/secrets/{NAME}"
OWNER, ANOTHER = Owner("demo", "shop", "u"), Owner("demo", "shop", "v")


@pytest.fixture(autouse=True)
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provides the environment variables and the `lakebase` program that an operator needs."""
    (tmp_path / "lakebase").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("LAKEBASE_ENGINE_IMAGE", "image")
    monkeypatch.setenv("LAKEBASE_NAMESPACES", "shop")


def lakebase(owner: Owner, *, identity: str = "", policy: str = "Delete") -> Object:
    """Returns a LakebaseCluster with only the fields that the removal reads."""
    found: Object = {
        "kind": "LakebaseCluster",
        "metadata": {"name": owner.name, "namespace": owner.namespace, "uid": owner.uid},
        "spec": {"deletionPolicy": policy},
    }
    return {**found, "status": {"identity": {"cluster": identity, "branch": "b"}}} if identity else found


def authority(identity: str) -> Object:
    """Returns the authority's Secret, which records the lakebase's identity."""
    data = {"cluster": base64.b64encode(identity.encode()).decode()}
    return {"kind": "Secret", "metadata": metadata(OWNER, "demo-ca", owned=False), "data": data}


def pod(owner: Owner, *, role: str = "pageserver", owned: bool = True, overdue_seconds: int = 0) -> Object:
    """Returns a running pod. overdue_seconds: how long ago its deletion should have finished."""
    meta = metadata(owner, "demo-ps-0", role=role, member="demo-ps-0", owned=owned)
    if overdue_seconds:
        meta["deletionTimestamp"] = (datetime.now(UTC) - timedelta(seconds=overdue_seconds)).isoformat()
    return {"kind": "Pod", "metadata": meta, "status": {"phase": "Running"}}


def pod_of_branch(identity: str) -> Object:
    """Returns the pod of a Branch of `demo`. identity: the UUID of the lakebase that it was started for."""
    branch, notes = Owner("pr-1", "shop", "b", "demo"), {naming.ANNOTATION_LAKEBASE: identity}
    return {"kind": "Pod", "metadata": metadata(branch, "pr-1-ps-0", role="pageserver", annotations=notes)}


def note(uid: str = "note", text: str | None = None) -> Object:
    """Returns the removal Secret of a deleted lakebase. uid: the Secret's own UID."""
    found = removal_note(OWNER, IDENTITY)
    storage = ObjectStorage(url="s3://bucket", credentials=SecretReference(secret_name="keys"))
    said = Remains("note", OWNER.uid, IDENTITY, storage).text() if text is None else text
    notes = {naming.ANNOTATION_MADE_FOR: said}
    return {**found, "metadata": {**cast("Object", found["metadata"]), "uid": uid, "annotations": notes}}


def look(there: dict[str, Object], *deleted: Object) -> dict[str, Object]:
    """Runs one removal pass and returns all objects by path. deleted: lakebases whose deletion the operator saw."""
    store = ApiInMemory()
    for path, found in there.items():
        store.write(path, found)

    async def remove() -> None:
        async with served(store.answer) as access:
            api = Api(access)
            fleet = Fleet(api, read_settings("system"))
            watching = asyncio.create_task(fleet.objects.run())
            try:
                for found in deleted:
                    await fleet.seen(found, True)
                await asyncio.wait_for(fleet.remove_objects(), 10)
            finally:
                watching.cancel()
                await asyncio.wait({watching})
                await api.close()

    asyncio.run(remove())
    return store.objects


def begun(there: dict[str, Object]) -> list[str]:
    """Returns the names of the removal Jobs."""
    return [path.removeprefix(f"{JOBS}/") for path in there if path.startswith(JOBS)]


@pytest.mark.parametrize(
    ("there", "is_due"),
    [
        pytest.param({}, True, id="nothing is left"),
        pytest.param({f"{LAKEBASES}/demo": lakebase(OWNER)}, False, id="it is there"),
        pytest.param({f"{LAKEBASES}/demo": lakebase(ANOTHER, identity="22")}, True, id="another took its name"),
        pytest.param({f"{LAKEBASES}/copy": lakebase(ANOTHER, identity=IDENTITY)}, False, id="a copy has its objects"),
        pytest.param({f"{SHOP}/secrets/demo-ca": authority(IDENTITY)}, False, id="it would be found again"),
        pytest.param({f"{SHOP}/secrets/demo-ca": authority("22")}, True, id="the authority is another's"),
        pytest.param({f"{SHOP}/pods/demo-ps-0": pod(OWNER)}, False, id="a page server may write"),
        pytest.param({f"{SHOP}/pods/demo-ps-0": pod(OWNER, owned=False)}, False, id="it was orphaned"),
        pytest.param({f"{SHOP}/pods/demo-ps-0": pod(OWNER, overdue_seconds=3600)}, False, id="its node is silent"),
        pytest.param({f"{SHOP}/pods/demo-ps-0": pod(ANOTHER)}, True, id="the page server is another's"),
        pytest.param({f"{SHOP}/pods/pr-1-ps-0": pod_of_branch(IDENTITY)}, False, id="a branch's page server may write"),
        pytest.param({f"{SHOP}/pods/pr-1-ps-0": pod_of_branch("22")}, True, id="the branch is another's"),
        pytest.param(
            {f"{SHOP}/pods/x": pod(ANOTHER, role="removal", owned=False)}, True, id="another one's objects go"
        ),
    ],
)
def test_objects_go_when_nothing_is_left_of_their_lakebase(there: dict[str, Object], is_due: bool) -> None:
    """An early removal could race with a member that still writes, or destroy a lakebase that a user is about to recover."""
    after = look({NOTE: note(), **there})

    assert begun(after) == ([NAME] if is_due else [])
    assert (NOTE in after) != is_due


def test_removal_job_gets_only_the_lakebases_credentials_and_identity() -> None:
    """The Job's arguments and credentials define everything that it can delete."""
    job = cast("dict[str, dict[str, dict[str, dict[str, list[Object]]]]]", look({NOTE: note()})[f"{JOBS}/{NAME}"])
    [container] = job["spec"]["template"]["spec"]["containers"]

    assert container["args"] == ["--object-storage", "s3://bucket", "--cluster", IDENTITY]
    assert container["envFrom"] == [{"secretRef": {"name": "keys"}}]


def test_removal_is_repeated_until_it_is_done() -> None:
    """Regression: the Job gave up after an hour without the bucket, and the objects stayed.

    Kubernetes fails a Job only at its `backoffLimit` or its deadline, and restarts a container in its pod with `OnFailure`.
    """
    spec: Any = look({NOTE: note()})[f"{JOBS}/{NAME}"]["spec"]

    assert (spec["backoffLimit"], spec.get("activeDeadlineSeconds")) == (2**31 - 1, None)
    assert spec["template"]["spec"]["restartPolicy"] == "OnFailure"


def test_objects_are_kept_when_retain_was_set_just_before_the_deletion() -> None:
    """Regression: after a last-moment or paused change to `Retain`, the removal Secret still existed and the data was deleted."""
    assert begun(look({NOTE: note()}, lakebase(OWNER, policy="Delete"))) == [NAME]

    after = look({NOTE: note()}, lakebase(OWNER, policy="Retain"))

    assert (begun(after), NOTE in after) == ([], False)


def test_restored_copy_of_a_removal_secret_removes_nothing() -> None:
    """A test restore of a backup may create the Secret before the lakebase, while the original runs elsewhere."""
    assert begun(look({NOTE: note(uid="copy")})) == []


def test_removal_secret_is_deleted_when_its_job_already_exists() -> None:
    """The operator was interrupted after creating the Job. A leftover Secret would start a second Job once the first expired."""
    assert NOTE not in look({NOTE: note(), f"{JOBS}/{NAME}": {"kind": "Job", "metadata": {"name": NAME}}})


def test_malformed_removal_secret_does_not_block_other_removals() -> None:
    """One operator serves users who need not trust each other."""
    spoilt = {f"{SHOP}/secrets/a{n}": note(text=text) for n, text in enumerate(("", "[]", '{"lakebase": "gone"}'))}
    unlabelled = note()
    cast("dict[str, dict[str, str]]", unlabelled["metadata"])["labels"].pop(naming.LABEL_CLUSTER)
    for path, found in (spoilt | {f"{SHOP}/secrets/unlabelled": unlabelled}).items():
        cast("Object", found["metadata"])["name"] = path.rpartition("/")[2]
        spoilt[path] = found

    assert begun(look({**spoilt, NOTE: note()})) == [NAME]
