"""Runs the health checks that the manual gives for Flux and Argo CD."""

import re
from importlib import import_module
from pathlib import Path

import pytest
import yaml

from lakebase_operator.platform.kubernetes.database_objects import Verdict, with_verdict

# Neither has complete type annotations.
celpy, lua51 = import_module("celpy"), import_module("lupa.lua51")
_PAGE = (Path(__file__).parents[2] / "docs/guides/gitops.md").read_text()
_SETTINGS = yaml.safe_load("".join(re.findall(r"```yaml\n(.*?)```", _PAGE, re.DOTALL)))


def status(phase: str, generation: int = 2) -> dict[str, object]:
    """The status of a branch, of which only the phase `Ready` has the condition."""
    ready = {"type": "Ready", "status": str(phase == "Ready")}
    return {"observedGeneration": generation, "phase": phase, "conditions": [ready]}


def by_flux(resource: dict[str, object]) -> str:
    """The first of the expressions that holds, in the order that Flux tries them."""
    (check,), cel = (it for it in _SETTINGS["healthCheckExprs"] if it["kind"] == resource["kind"]), celpy.Environment()
    fields = {name: celpy.json_to_cel(value) for name, value in resource.items()}
    order = ("inProgress", "failed", "current")
    return next((name for name in order if cel.program(cel.compile(check[name])).evaluate(fields)), "inProgress")


def by_argo(resource: dict[str, object]) -> str:
    """The script's result. Argo CD has Lua 5.1."""
    lua = lua51.LuaRuntime()
    lua.globals().obj = lua.table_from(resource, recursive=True)
    return lua.execute(_SETTINGS[f"resource.customizations.health.lakebase.dev_{resource['kind']}"]).status


@pytest.mark.parametrize(
    ("found", "flux", "argo"),
    [
        ({"observedGeneration": -1}, "inProgress", "Progressing"),
        (status("Ready", generation=1), "inProgress", "Progressing"),
        (status("Degraded"), "inProgress", "Progressing"),
        (status("Ready"), "current", "Healthy"),
        (status("Expired"), "current", "Healthy"),
        (status("Refused"), "failed", "Degraded"),
    ],
)
def test_a_sync_waits_for_a_new_branch_and_not_for_an_expired_one(found: object, flux: str, argo: str) -> None:
    """Regression: an expired branch blocked its Kustomization for ever."""
    resource = {"kind": "Branch", "metadata": {"generation": 2}, "status": found}

    assert (by_flux(resource), by_argo(resource)) == (flux, argo)


@pytest.mark.parametrize(
    ("reason", "flux", "argo"),
    [
        ("Pending", "inProgress", "Progressing"),
        ("NoLakebase", "inProgress", "Progressing"),
        ("SecretUnusable", "inProgress", "Progressing"),
        ("Applied", "current", "Healthy"),
        ("Standby", "current", "Healthy"),
        ("NameTaken", "failed", "Degraded"),
    ],
)
def test_a_sync_fails_for_a_refused_database(reason: str, flux: str, argo: str) -> None:
    """Regression: it was in progress for ever. Its lakebase and its Secret may come with the same sync."""
    resource = with_verdict({"kind": "Database", "metadata": {"generation": 2}}, Verdict(reason, "why"))

    assert resource is not None
    assert (by_flux(resource), by_argo(resource)) == (flux, argo)
