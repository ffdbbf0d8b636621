"""The operator's metrics port, which is open to any client and also serves the kubelet's liveness probe."""

import socket
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from prometheus_client import CollectorRegistry, Gauge

from lakebase_operator.metrics import MetricsServer
from lakebase_testing.waiting import wait_for

PROBE = "/metrics?name[]=none"
"""The path of the chart's probe."""


@pytest.fixture
def server() -> Iterator[MetricsServer]:
    """A metrics server on a free port, with one gauge."""
    registry = CollectorRegistry()
    Gauge("lakebase_operator_members", "Of a test", registry=registry).set(3)
    with MetricsServer(0, registry) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def get(server: MetricsServer, path: str) -> str:
    """Returns the body of a GET request."""
    with urllib.request.urlopen(f"http://127.0.0.1:{server.port}{path}", timeout=10) as response:
        return response.read().decode()


def test_metrics_are_served(server: MetricsServer) -> None:
    """Returns all metrics, or only those that the query names."""
    assert "lakebase_operator_members 3.0" in get(server, "/metrics")
    assert get(server, PROBE) == ""


def test_silent_connections_do_not_keep_probes_out(server: MetricsServer) -> None:
    """Regression: idle connections failed the probe or used up file descriptors, and then no lakebase could fail over."""
    threads = threading.active_count()
    with ExitStack() as open_ones:
        silent = [socket.create_connection(("127.0.0.1", server.port), timeout=10) for _ in range(200)]
        for connection in silent:
            open_ones.enter_context(connection)
        began = time.monotonic()

        assert get(server, PROBE) == ""

        assert time.monotonic() - began < 5  # The probe's timeout. Idle connections are closed after 10 s.
        # A thread frees its slot before it ends.
        wait_for("at most 16 threads", lambda: threading.active_count() - threads <= 16, timeout_seconds=5)
        assert silent[0].recv(1) == b""
