"""Fixtures: a real API server for the session, and for each module simulated nodes, an operator and a lakebase.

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


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attaches the operators' logs to the report of a failed test."""
    report = yield
    simulation = getattr(item, "funcargs", {}).get("simulation")
    if report.failed and isinstance(simulation, Simulation):
        report.sections.append(("operators", simulation.report()))
    return report


@pytest.fixture(scope="session")
def api_server() -> Iterator[ApiServer]:
    """If no API server can be started, every test fails. A skip could be mistaken for a pass.

    It has both families, which saves `test_networks.py` the start of another one. Services get IPv4 unless they ask for more.
    """
    with ApiServer([IpFamily.IPV4, IpFamily.IPV6]) as found:
        yield found
    remove_templates()


@pytest.fixture(scope="module")
def simulation(api_server: ApiServer) -> Iterator[Simulation]:
    with Simulation(api_server.families) as found:
        yield found


@pytest.fixture(scope="module")
def operator(simulation: Simulation, request: pytest.FixtureRequest) -> Iterator[OperatorProcess]:
    with simulation.operator(request.path.stem) as found:
        yield found


@pytest.fixture(scope="module")
def namespace(api_server: ApiServer, request: pytest.FixtureRequest) -> Iterator[DirectNamespace]:
    found = DirectNamespace(api_server, request.path.stem.replace("_", "-"))
    yield found
    found.empty()


@pytest.fixture(scope="module")
def lakebase(simulation: Simulation, operator: OperatorProcess, namespace: DirectNamespace) -> Lakebase:
    """A Ready lakebase with one replica and one shard."""
    del operator  # Requested only so that the operator runs.
    found = Lakebase(
        namespace,
        objectStorage={"url": simulation.object_storage},
        compute={"replicas": 1},
        pageServers={"shards": 1},
    )
    found.wait_ready()
    return found
