"""Fixtures: a real API server, simulated nodes, an operator and a lakebase. Each module takes them over from the one before.

The servers run until the process ends, and KUBECONFIG names them meanwhile: run this directory in a pytest process of its own.
"""

from collections.abc import Generator, Iterator

import pytest

from lakebase_operator.addresses import IpFamily
from lakebase_testing.kubernetes import Lakebase
from lakebase_testing.postgres import remove_templates
from simulated_nodes.api_server import ApiServer
from simulated_nodes.direct_namespace import DirectNamespace
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

_ORDER = (
    # No operator may run yet: it would start the lakebases of these manifests.
    *("test_branch_manifests", "test_manifests", "test_role_secrets"),
    "test_standby",
    # The lakebase `demo` may not exist yet.
    *("test_many", "test_small", "test_names"),
    # These share one lakebase. The first expects that it has had no failover, and the last deletes its namespace.
    *("test_branches", "test_databases", "test_networks", "test_faults", "test_deletion"),
    # These share the next one. The first changes its members for good, and the last deletes it.
    *("test_care", "test_restored"),
)
"""The order of the modules. A new one needs its place here."""


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sorts the tests by `_ORDER`. Those that need an API server with other families come last."""

    def place(item: pytest.Item) -> tuple[str, int]:
        parameters: dict[str, str | None] = getattr(getattr(item, "callspec", None), "params", {})
        return parameters.get("families") or "", _ORDER.index(item.path.stem)

    items.sort(key=lambda item: place(item) if item.path.parent.name == "api_server" else ("", -1))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attaches the operators' logs to the report of a failed test."""
    report = yield
    simulation = getattr(item, "funcargs", {}).get("simulation")
    if report.failed and isinstance(simulation, Simulation):
        report.sections.append(("operators", simulation.report()))
    return report


def pytest_sessionfinish() -> None:
    """Removes the base backup of the simulations' PostgreSQL."""
    remove_templates()


@pytest.fixture(scope="session")
def families(request: pytest.FixtureRequest) -> list[IpFamily]:
    """The families of pods and Services, the default first. A test that names others gets a new API server, and all else."""
    return [IpFamily(each) for each in (getattr(request, "param", None) or "IPv4,IPv6").split(",")]


@pytest.fixture(scope="session")
def api_server(families: list[IpFamily]) -> Iterator[ApiServer]:
    """If no API server can be started, every test fails. A skip could be mistaken for a pass."""
    with ApiServer(families) as found:
        yield found


@pytest.fixture(scope="session")
def simulation(api_server: ApiServer) -> Iterator[Simulation]:
    with Simulation(api_server.families) as found:
        yield found


@pytest.fixture(scope="session")
def first_operator(simulation: Simulation) -> Iterator[OperatorProcess]:
    with simulation.operator("first") as found:
        yield found


@pytest.fixture(scope="module")
def operator(first_operator: OperatorProcess) -> OperatorProcess:
    """The operator. It starts again if an earlier module has ended it."""
    if not first_operator.process.is_running:
        first_operator.process.start()
    return first_operator


@pytest.fixture(scope="module")
def namespace(api_server: ApiServer, request: pytest.FixtureRequest) -> Iterator[DirectNamespace]:
    """A namespace for this module alone."""
    found = DirectNamespace(api_server, request.path.stem.replace("_", "-"))
    yield found
    found.empty()


@pytest.fixture(scope="module")
def shared(api_server: ApiServer) -> DirectNamespace:
    """The namespace of `lakebase`, with all that earlier modules have left in it."""
    return DirectNamespace(api_server, "shared")


@pytest.fixture(scope="module")
def lakebase(simulation: Simulation, operator: OperatorProcess, shared: DirectNamespace) -> Lakebase:
    """A Ready lakebase with one replica and one shard. It is new only if `shared` has none."""
    del operator  # Requested only so that the operator runs.
    found = Lakebase(
        shared,
        objectStorage={"url": simulation.object_storage},
        compute={"replicas": 1},
        pageServers={"shards": 1},
    )
    found.wait_ready()
    return found
