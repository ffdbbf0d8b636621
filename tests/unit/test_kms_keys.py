"""`kmsKey`: which manifests are refused, and which pod or job gets which key."""

import os
from typing import Any, cast

import pytest

from lakebase_operator.api.manifest import ManifestError, parse_cluster
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.naming import ANNOTATION_REVISION, ANNOTATION_TEMPLATE
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels
from lakebase_operator.platform.local.backup_store import job_environment
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.examples import example_manifest

KEY, BACKUP_KEY = "AWS_SSE_KMS_KEY_ID", "BACKUP_AWS_SSE_KMS_KEY_ID"


def demo(**spec: object) -> Object:
    """Returns the first example, with these parts of its spec replaced."""
    found = example_manifest("cluster.yaml")
    return {**found, "spec": {**cast("Object", found["spec"]), **spec}}


def pods(**spec: object) -> dict[str, Any]:
    """Returns a pod of each role."""
    made = objects_of(parse_cluster(demo(**spec)), "shop", Defaults("engine"))
    return {labels(each)["app.kubernetes.io/component"]: each for each in made if each["kind"] == "Pod"}


def keys_of(pod: Any) -> dict[str, str]:
    """Returns the variables that name a key, each of which must come with the kind of encryption."""
    given = {each["name"]: each.get("value") for each in pod["spec"]["containers"][0].get("env", [])}
    found = {name: given[name] for name in (KEY, BACKUP_KEY) if name in given}
    assert all(given[name.replace("SSE_KMS_KEY_ID", "SERVER_SIDE_ENCRYPTION")] == "aws:kms" for name in found)
    return found


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"objectStorage": {"url": "gs://b", "kmsKey": "k"}}, "spec.objectStorage: kmsKey is for s3:// only"),
        ({"backup": {"to": {"url": "az://b", "kmsKey": "k"}}}, "spec.backup.to: kmsKey is for s3:// only"),
        ({"bootstrap": {"restore": {"from": "file:///b", "kmsKey": "k"}}}, "restore: kmsKey is for s3:// only"),
        ({"objectStorage": {"url": "s3://b", "kmsKey": ""}}, "write the key's ARN"),
        ({"objectStorage": {"url": "s3://b", "kmsKey": "$(AWS_SECRET_ACCESS_KEY)"}}, "write the key's ARN"),
        ({"objectStorage": {"url": "s3://b", "kmsKey": "alias/a\n"}}, "write the key's ARN"),
    ],
)
def test_key_that_could_not_take_effect_is_refused(spec: Object, words: str) -> None:
    """A user would believe that the key protects the data."""
    with pytest.raises(ManifestError, match=words):
        parse_cluster(demo(**spec))


def test_each_pod_gets_the_keys_of_the_stores_that_it_uses() -> None:
    """A key is of no use in the other store, which may belong to another account."""
    made = pods(
        objectStorage={"url": "s3://own", "kmsKey": "alias/own"},
        backup={"to": {"url": "s3://far", "kmsKey": "alias/far"}},
        bootstrap={"restore": {"from": "s3://old", "kmsKey": "alias/old"}},
    )

    assert {role: keys_of(pod) for role, pod in made.items()} == {
        "safekeeper": {KEY: "alias/own"},
        "pageserver": {KEY: "alias/own", BACKUP_KEY: "alias/old"},
        "compute": {},
        "import": {KEY: "alias/own", BACKUP_KEY: "alias/old"},
        "backup": {KEY: "alias/own", BACKUP_KEY: "alias/far"},
        "proof": {BACKUP_KEY: "alias/far"},
    }


def test_new_key_restarts_only_the_members_that_write_objects() -> None:
    """They read it only when they start. The primary serves on."""

    def started_with(key: str | None) -> set[tuple[str, str, str | None]]:
        made = pods(objectStorage={"url": "s3://own", "kmsKey": key}).items()
        return {
            (role, annotations(pod)[ANNOTATION_REVISION], annotations(pod).get(ANNOTATION_TEMPLATE))
            for role, pod in made
        }

    for before in (None, "alias/old"):
        assert {role for role, *_ in started_with("alias/new") - started_with(before)} == {"safekeeper", "pageserver"}


def test_store_without_a_key_is_written_as_earlier_releases_wrote_it() -> None:
    """This text is in the revision of a restored lakebase's page servers, and an earlier release refuses unknown fields."""
    assert "kms" not in ObjectStorage(url="s3://b").model_dump_json()


@pytest.mark.parametrize("usual", [{}, {"AWS_ACCESS_KEY_ID": "shared"}])
def test_local_backups_never_get_the_key_of_the_lakebase(
    monkeypatch: pytest.MonkeyPatch, usual: dict[str, str]
) -> None:
    """Without any variable of the prefix, the engine would use the usual ones for both stores."""
    monkeypatch.setattr(os, "environ", usual)

    found = job_environment(ObjectStorage(url="s3://far"), "alias/own")

    assert (found[KEY], found.get(BACKUP_KEY)) == ("alias/own", None)
    assert any(name.startswith("BACKUP_AWS_") for name in found)
    assert found.get("BACKUP_AWS_ACCESS_KEY_ID") == usual.get("AWS_ACCESS_KEY_ID")


def test_local_backups_with_their_own_variables_get_no_usual_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """No credential of one store may be sent to the other."""
    monkeypatch.setattr(os, "environ", {"AWS_SESSION_TOKEN": "of the lakebase", "BACKUP_AWS_ACCESS_KEY_ID": "far"})

    found = job_environment(ObjectStorage(url="s3://far", kms_key="alias/far"))

    assert (found[BACKUP_KEY], found.get("BACKUP_AWS_SESSION_TOKEN")) == ("alias/far", None)
