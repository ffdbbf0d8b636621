"""The operator's Helm chart, installed by `helm` as users do: the program in LAKEBASE_HELM, or the one on PATH."""

import os
import shutil
from pathlib import Path

from lakebase_testing.kubernetes import TOP, kubectl, run

CHART = TOP / "charts" / "lakebase-operator"
RELEASE = "lakebase-operator"
NAMESPACE = "lakebase-system"
USUAL = "crds.enabled=false"
"""The settings with which `scripts/e2e` installs the chart."""
# Without a cluster, helm assumes the Kubernetes version of its build, which a helm from `go install` does not know.
_KUBERNETES = "1.30.0"
_INSTALL_SECONDS = 300


def helm(*arguments: str, seconds: float = 60) -> str:
    """Runs helm; returns its output. Raises: CommandFailed."""
    program = os.environ.get("LAKEBASE_HELM") or shutil.which("helm")
    assert program is not None, "helm is not on PATH: name it in LAKEBASE_HELM"
    return run(program, *arguments, seconds=seconds)


def template(*settings: str, chart: Path = CHART) -> str:
    """Returns the objects that a release with these settings (`name=value`) would install."""
    where = [RELEASE, str(chart), "--namespace", NAMESPACE, "--kube-version", _KUBERNETES]
    return helm("template", *where, *_given(settings))


def install(*settings: str, namespace: str = NAMESPACE, chart: Path = CHART) -> str:
    """Installs the release, or changes it to exactly these settings; returns what helm says when the operator runs.

    Raises: CommandFailed.
    """
    where = [RELEASE, str(chart), "--namespace", namespace, "--create-namespace"]
    how = ["--reset-values", "--wait", f"--timeout={_INSTALL_SECONDS}s"]
    said = helm("upgrade", "--install", *where, *how, *_given(settings), seconds=_INSTALL_SECONDS + 20)
    rollout = ["rollout", "status", f"deployment/{RELEASE}", "--timeout=180s"]
    kubectl("--namespace", namespace, *rollout, seconds=200)
    return said


def uninstall(namespace: str = NAMESPACE) -> None:
    """Removes the release. Raises: CommandFailed."""
    helm("uninstall", RELEASE, "--namespace", namespace, "--wait", seconds=120)


def _given(settings: tuple[str, ...]) -> list[str]:
    return [argument for setting in settings for argument in ("--set", setting)]
