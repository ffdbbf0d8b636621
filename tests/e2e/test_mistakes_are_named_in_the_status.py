"""Mistakes that no schema can catch appear in the status with the original error text, so users need not search logs."""

import json

import pytest

from lakebase_testing.kubernetes import ENGINE_IMAGE, Document, Lakebase, Namespace, Writer, wait_for

NOTHING = "none-such"
OTHER_IMAGE = ENGINE_IMAGE.replace("/engine:", "/operator:")


def stored(credentials: str) -> Document:
    """Returns the example's `objectStorage` with credentials from another Secret."""
    where = {"url": "s3://lakebase/demo", "endpoint": "http://objectstore:9000"}
    return {**where, "credentials": {"secretName": credentials}}


def make_keys(namespace: Namespace, name: str, secret_key: str) -> None:
    """Creates a Secret in the format of `objectStorage.credentials`."""
    keys = {"AWS_ACCESS_KEY_ID": "lakebase", "AWS_SECRET_ACCESS_KEY": secret_key, "AWS_REGION": "us-east-1"}
    given = [f"--from-literal={key}={value}" for key, value in keys.items()]
    namespace.kubectl("create", "secret", "generic", name, *given)


def wait_told(lakebase: Lakebase, kind: str, word: str) -> None:
    """Waits until the condition of this kind contains the word."""
    wait_for(
        f"{kind} says {word}", lambda: word in lakebase.condition(kind), 180, lambda: json.dumps(lakebase.status())
    )


@pytest.mark.promise("A mistake that the API server does not see is named in the status")
@pytest.mark.parametrize(
    ("spec", "kind", "word"),
    [
        pytest.param({"objectStorage": stored("wrong")}, "ObjectStorage", "NoAccess", id="wrong keys"),
        pytest.param(
            {"safekeepers": {"storage": {"size": "1Gi", "storageClass": NOTHING}}}, "Degraded", NOTHING, id="no class"
        ),
        pytest.param({"postgres": {"image": f"lakebase/{NOTHING}:1"}}, "Degraded", NOTHING, id="no image"),
        # The operator's image is present on the nodes and contains no PostgreSQL.
        pytest.param({"postgres": {"image": OTHER_IMAGE}}, "Degraded", "initdb", id="no PostgreSQL in the image"),
        pytest.param(
            {"postgres": {"hba": ["host all all all scram"]}}, "Degraded", "'scram' is no method", id="no method"
        ),
        pytest.param(
            {"bootstrap": {"import": {"from": {"volumeClaim": {"claimName": NOTHING}}}}},
            "Degraded",
            NOTHING,
            id="no claim",
        ),
        pytest.param(
            {"overlay": {"safekeepers": {"spec": {"priorityClassName": NOTHING}}}},
            "Degraded",
            NOTHING,
            id="no priority",
        ),
    ],
)
def test_status_names_the_mistake(namespace: Namespace, spec: Document, kind: str, word: str) -> None:
    """The broken lakebase can be deleted afterwards, so that a corrected manifest can reuse the name."""
    if "objectStorage" in spec:
        make_keys(namespace, "wrong", "wrong")
    lakebase = Lakebase(namespace, deletionPolicy="Delete", **spec)

    wait_told(lakebase, kind, word)

    lakebase.delete()


@pytest.mark.promise("A pod that the API server would refuse stops no member, and the status says why")
def test_invalid_overlay_does_not_stop_the_only_primary(namespace: Namespace) -> None:
    """Regression: an unquoted `true` made the operator delete the primary, and the API server then refused the new pod."""
    lakebase = Lakebase(namespace, compute={"replicas": 0}, deletionPolicy="Delete")
    lakebase.wait_ready()
    writer, present = Writer(lakebase), lakebase.pods()

    lakebase.change(overlay={"compute": {"spec": {"nodeSelector": {"ssd": True}}}})

    wait_told(lakebase, "Degraded", "cannot unmarshal bool")
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present
    writer.stop_and_judge()
    lakebase.delete()


@pytest.mark.promise("A mistake that the API server does not see is named in the status")
def test_lakebase_starts_once_its_missing_secret_exists(namespace: Namespace) -> None:
    """The manifest need not be applied again."""
    lakebase = Lakebase(namespace, objectStorage=stored("late"))
    wait_told(lakebase, "Degraded", "late")

    make_keys(namespace, "late", "for-trying-only")

    lakebase.wait_ready()
