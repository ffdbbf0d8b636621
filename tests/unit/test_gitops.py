"""What Flux and Argo CD need: a status from the first moment, and a warning where a sync would undo a command."""

from pathlib import Path

import pytest
import yaml

from lakebase_operator.cli.kubernetes.gitops import warn_if_managed
from lakebase_operator.platform.kubernetes.custom_resources import read_status
from lakebase_operator.resources.kubernetes.meta import Object


@pytest.mark.parametrize("plural", ["lakebaseclusters", "branches", "databases"])
def test_a_new_resource_is_behind_its_generation_and_has_no_stored_status(plural: str) -> None:
    """Regression: Flux took a resource without a status for ready, and started its dependants."""
    definition = yaml.load((Path(__file__).parents[2] / "crds" / f"{plural}.yaml").read_text(), yaml.CSafeLoader)
    default = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]["default"]

    assert default == {"observedGeneration": -1}
    assert read_status({"status": default}) is None


@pytest.mark.parametrize(
    ("manager", "field", "warning"),
    [
        ("kustomize-controller", "spec.pageServers.shards", "warning: Flux manages spec.pageServers.shards"),
        ("argocd-controller", "spec.pageServers.shards", "warning: Argo CD manages spec.pageServers.shards"),
        ("kustomize-controller", "spec.fenced", ""),
        ("kubectl-client-side-apply", "spec.pageServers.shards", ""),
    ],
)
def test_only_a_field_in_git_gets_a_warning(
    manager: str, field: str, warning: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """A sync leaves the other fields alone."""
    entry: Object = {"manager": manager, "fieldsV1": {"f:spec": {"f:pageServers": {"f:shards": {}}}}}

    warn_if_managed({"metadata": {"managedFields": [entry]}}, field)

    assert capsys.readouterr().err.partition(",")[0] == warning
