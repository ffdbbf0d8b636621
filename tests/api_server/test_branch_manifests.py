"""Manifests of branches on a real API server: which are refused, at their creation and as a change. No operator runs."""

import asyncio
import json

import pytest

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.kubeconfig import find_access
from lakebase_testing.examples import branch_examples, example_manifest
from lakebase_testing.kubernetes import CommandFailed, Document, Namespace
from simulated_nodes.direct_namespace import DirectNamespace

AT = "2026-12-22T08:00:00Z"
ID = "44444444-4444-4444-4444-444444444444"


def manifest(name: str, **spec: object) -> Document:
    """Returns a Branch of `demo`."""
    named = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": name}}
    return {**named, "spec": {"cluster": "demo", **spec}}


def refusal(namespace: DirectNamespace, document: Document) -> str:
    """Returns why the API server would refuse a manifest; empty if it would accept it."""
    try:
        namespace.dry_run(document)
    except CommandFailed as error:
        return str(error)
    return ""


@pytest.mark.promise("Kubernetes accepts every example")
@pytest.mark.parametrize("file", branch_examples())
def test_branch_example_is_accepted(namespace: DirectNamespace, file: str) -> None:
    """Users copy these files."""
    assert refusal(namespace, example_manifest(file)) == ""


@pytest.mark.promise("`kubectl apply` refuses a mistaken manifest, and says what to write")
@pytest.mark.parametrize(
    ("name", "spec", "expected"),
    [
        ("pr-ps", {}, "has a reserved ending"),
        ("demo", {}, "the lakebase's members have this name already"),
        ("pr", {"parent": "pr"}, "spec.parent: name another Branch"),
        ("pr", {"parent": "demo"}, "spec.parent: name another Branch"),
        ("pr", {"at": "2026-12-22 08:00"}, "spec.at in body should match"),
        ("pr", {"expiresAfter": "0s"}, "write 1s to 3650d"),
    ],
)
def test_invalid_branch_is_refused(
    namespace: DirectNamespace, name: str, spec: dict[str, object], expected: str
) -> None:
    """The error appears at `kubectl apply`."""
    assert expected in refusal(namespace, manifest(name, **spec))


@pytest.mark.promise("The fields that choose a branch's data cannot be changed")
def test_fields_that_choose_the_data_cannot_be_changed_added_or_removed(namespace: DirectNamespace) -> None:
    """Otherwise the manifest would describe other data than the branch has."""
    namespace.kubectl("apply", "-f", "-", text=json.dumps(manifest("fixed", at=AT)))
    changes: dict[str, dict[str, object]] = {
        "at": {},
        "cluster": {"at": AT, "cluster": "other"},
        "parent": {"at": AT, "parent": "other"},
        "id": {"at": AT, "id": ID},
    }

    for field, spec in changes.items():
        assert f"spec.{field}: it says which data" in refusal(namespace, manifest("fixed", **spec))
    assert refusal(namespace, manifest("fixed", at=AT, parent="", expiresAfter="3d")) == ""


def test_statements_can_be_corrected_until_they_have_run(namespace: DirectNamespace) -> None:
    """A later change would suggest that the data has been made anonymous in another way."""
    namespace.kubectl("apply", "-f", "-", text=json.dumps(manifest("anonymous", onCreateSQL=["SELECT 1"])))
    corrected = manifest("anonymous", onCreateSQL=["SELECT 2"])
    assert refusal(namespace, corrected) == ""

    namespace.patch_status("branch", "anonymous", {"bootstrap": {"isPrepared": True}})

    assert "spec.onCreateSQL: it was carried out" in refusal(namespace, corrected)


def test_a_branch_without_a_spec_is_invalid_only_while_its_namespace_is_not_being_deleted(
    namespace: DirectNamespace,
) -> None:
    """The operator relies on this order of checks before it removes a deleted branch's data (`deleted_branches.py`)."""
    going = Namespace("going", has_object_store=False)
    going.delete(wait=False)

    def status(where: Namespace) -> int:
        async def ask() -> None:
            api, meta = Api(find_access()), {"name": "pr", "namespace": where.name}
            try:
                await api.create(
                    {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": meta}, dry_run=True
                )
            finally:
                await api.close()

        with pytest.raises(ApiFailed) as refused:
            asyncio.run(ask())
        return refused.value.status

    assert status(namespace) == 422
    assert status(going) in (403, 404)


def test_an_autoscaler_can_read_the_scale_of_a_branch_without_replicas(namespace: DirectNamespace) -> None:
    """Regression: the API server answered 500, because the default of 0 was not stored."""
    namespace.kubectl("create", "-f", "-", text=json.dumps(manifest("scaled")))

    assert json.loads(namespace.kubectl("get", "branch/scaled", "--subresource=scale", "-o", "json"))["kind"] == "Scale"
    namespace.remove("branch", "scaled")
