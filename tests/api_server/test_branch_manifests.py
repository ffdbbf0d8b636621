"""Manifests of branches on a real API server: which are refused, at their creation and as a change. No operator runs."""

import asyncio
import json

import pytest
import yaml

from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.kubeconfig import find_access
from lakebase_testing.examples import branch_examples, example_manifest
from lakebase_testing.kubernetes import CommandFailed, Namespace

AT = "2026-12-22T08:00:00Z"
ID = "44444444-4444-4444-4444-444444444444"


def manifest(name: str, **spec: object) -> str:
    """Returns a Branch of `demo` as YAML."""
    named = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": name}}
    return yaml.safe_dump({**named, "spec": {"cluster": "demo", **spec}})


def refusal(namespace: Namespace, text: str) -> str:
    """Returns why the API server would refuse a manifest; empty if it would accept it."""
    try:
        namespace.kubectl("apply", "--dry-run=server", "-f", "-", text=text)
    except CommandFailed as error:
        return str(error)
    return ""


@pytest.mark.parametrize("file", branch_examples())
def test_branch_example_is_accepted(namespace: Namespace, file: str) -> None:
    """Users copy these files."""
    assert refusal(namespace, yaml.safe_dump(example_manifest(file))) == ""


@pytest.mark.parametrize(
    ("name", "spec", "expected"),
    [
        ("pr-ps", {}, "ends like the names of members do"),
        ("demo", {}, "the lakebase's members have this name already"),
        ("pr", {"parent": "pr"}, "spec.parent: name another Branch"),
        ("pr", {"parent": "demo"}, "spec.parent: name another Branch"),
        ("pr", {"at": "2026-12-22 08:00"}, "spec.at in body should match"),
        ("pr", {"expiresAfter": "0s"}, "write 1s to 3650d"),
    ],
)
def test_invalid_branch_is_refused(namespace: Namespace, name: str, spec: dict[str, object], expected: str) -> None:
    """The error appears at `kubectl apply`."""
    assert expected in refusal(namespace, manifest(name, **spec))


def test_fields_that_choose_the_data_cannot_be_changed_added_or_removed(namespace: Namespace) -> None:
    """Otherwise the manifest would describe other data than the branch has."""
    namespace.kubectl("apply", "-f", "-", text=manifest("fixed", at=AT))
    changes: dict[str, dict[str, object]] = {
        "at": {},
        "cluster": {"at": AT, "cluster": "other"},
        "parent": {"at": AT, "parent": "other"},
        "id": {"at": AT, "id": ID},
    }

    for field, spec in changes.items():
        assert f"spec.{field}: it says which data" in refusal(namespace, manifest("fixed", **spec))
    assert refusal(namespace, manifest("fixed", at=AT, parent="", expiresAfter="3d")) == ""


def test_statements_can_be_corrected_until_they_have_run(namespace: Namespace) -> None:
    """A later change would suggest that the data has been made anonymous in another way."""
    namespace.kubectl("apply", "-f", "-", text=manifest("anonymous", onCreateSQL=["SELECT 1"]))
    corrected = manifest("anonymous", onCreateSQL=["SELECT 2"])
    assert refusal(namespace, corrected) == ""

    prepared = json.dumps({"status": {"bootstrap": {"isPrepared": True}}})
    namespace.kubectl("patch", "branch/anonymous", "--subresource=status", "--type=merge", "--patch", prepared)

    assert "spec.onCreateSQL: it was carried out" in refusal(namespace, corrected)


def test_a_branch_without_a_spec_is_invalid_only_while_its_namespace_is_not_being_deleted(namespace: Namespace) -> None:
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
