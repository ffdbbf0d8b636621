"""Fixtures: one operator on a real cluster for all tests, and one lakebase per module.

KUBECONFIG names the cluster. `scripts/e2e` starts the cluster, loads the images onto its nodes and installs the
operator.
"""

import os
import shutil
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Literal

import pytest
import yaml

from lakebase_testing.documents import furnish
from lakebase_testing.helm import USUAL, install
from lakebase_testing.kubernetes import READY_SECONDS, Document, Lakebase, Namespace, object_store, run
from lakebase_testing.kubernetes_findings import findings
from lakebase_testing.kubernetes_operator import wait_operator

_names: list[str] = []
"""The namespaces created so far. Tests use the last entry."""
_failed: set[str] = set()


def _scope(fixture_name: str, config: pytest.Config) -> Literal["session", "module"]:
    """With LAKEBASE_E2E_SHARED, all modules share one lakebase, which saves a minute per module."""
    del fixture_name, config
    return "session" if os.environ.get("LAKEBASE_E2E_SHARED") else "module"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attaches the namespace's state to the report of a failed test, before the next test can change that state."""
    report = yield
    if report.failed and _names and isinstance(item, pytest.Function) and "namespace" in item.fixturenames:
        name = _names[-1]
        # A lakebase that does not start fails the set-up of every test in its module: report the namespace only once.
        if report.when != "setup" or name not in _failed:
            report.sections.append((f"namespace {name}", findings(name, item.name)))
        _failed.add(name)
    return report


@pytest.fixture(scope="session", autouse=True)
def operator() -> None:
    """Waits until an operator runs and holds the leader lease."""
    assert os.environ.get("KUBECONFIG"), "KUBECONFIG names no cluster: run `make e2e`"
    wait_operator()


@pytest.fixture(scope="module")
def usual_release() -> Iterator[None]:
    """Reinstalls the default Helm release after a module that installs the operator with different values."""
    yield
    install(USUAL)


@pytest.fixture(scope=_scope)
def namespace(request: pytest.FixtureRequest) -> Iterator[Namespace]:
    """A namespace for the module. With LAKEBASE_E2E_KEEP, the namespace is kept for debugging."""
    name = "shared" if request.scope == "session" else request.path.stem.removeprefix("test_").replace("_", "-")
    _names.append(f"e2e-{name}")
    found = Namespace(_names[-1])
    yield found
    if not os.environ.get("LAKEBASE_E2E_KEEP"):
        # The next module need not wait for the deletion.
        found.delete(wait=False)


@pytest.fixture(scope=_scope)
def lakebase(namespace: Namespace) -> Lakebase:
    """The lakebase of examples/cluster.yaml, Ready."""
    found = Lakebase(namespace)
    found.wait_ready()
    return found


@pytest.fixture
def first_region(namespace: Namespace, request: pytest.FixtureRequest) -> Iterator[Namespace]:
    """The east. Its store has other keys than that of `namespace`, the west, whose keys are in the Secret `west`."""
    east, failures = Namespace(f"{namespace.name}-east", has_object_store=False), request.session.testsfailed
    east.kubectl("apply", "-f", "-", text=object_store().replace("for-trying-only", "of-the-east"))
    keys: Document = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "west"}}
    east.kubectl(
        "apply", "-f", "-", text=yaml.safe_dump(keys | {"data": namespace.get("secret", "objectstore")["data"]})
    )
    east.kubectl("rollout", "status", "deployment/objectstore", "--timeout=180s", seconds=200)
    yield east
    if request.session.testsfailed > failures:
        print(findings(east.name, f"{request.path.stem}-east"))
    if not os.environ.get("LAKEBASE_E2E_KEEP"):
        east.delete(wait=False)


@pytest.fixture
def typed(namespace: Namespace, tmp_path: Path) -> Callable[..., str]:
    """Runs blocks of commands in one shell at the top of a checkout and returns the output. kubectl uses the test's namespace."""
    kubeconfig = tmp_path / "kubeconfig"
    shutil.copy(os.environ["KUBECONFIG"], kubeconfig)
    run("kubectl", "--kubeconfig", str(kubeconfig), "config", "set-context", "--current", "--namespace", namespace.name)
    # `scripts/e2e` may have fetched helm.
    path = f"{os.environ['PATH']}:{Path(os.environ.get('LAKEBASE_HELM', '')).parent}"
    place = ["env", "-C", str(furnish(tmp_path)), f"KUBECONFIG={kubeconfig}", f"PATH={path}"]

    def type_(*shown: str) -> str:
        return run(*place, "bash", "-eo", "pipefail", "-c", "\n".join(shown), seconds=READY_SECONDS + 120)

    return type_
