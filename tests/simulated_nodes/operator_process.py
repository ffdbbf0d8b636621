"""Runs `lakebase-operator run` as a separate process in the network namespace of the simulated pods."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Self

from lakebase_operator.addresses import join_address
from lakebase_testing.environment import environment
from lakebase_testing.kubernetes import wait_for
from lakebase_testing.kubernetes_operator import NAMESPACE
from lakebase_testing.metrics import total
from lakebase_testing.process import Process
from simulated_nodes.kubeconfig import write_kubeconfig

_LOG_LINES = 60
_SCRAPE_SECONDS = 60
_ROUNDS = 4
# The line that `platform/kubernetes/fleet.py` logs when a bug in the operator crashed a lakebase's reconciler.
_MISTAKE = re.compile(r"^.*the reconciler crashed, .*$", re.MULTILINE)


# A user ID without a passwd entry, like those that OpenShift assigns.
_USER = 1_000_700_000
# The real engine, except for `inspect shards --object-storage URL --cluster UUID --branch UUID`: simulated shards have no
# manifests. A simulated page server leaves the file `owned` instead of a claim.
_ENGINE = """#!/bin/sh
[ "$1 $2" = "inspect shards" ] || exec ENGINE "$@"
if [ -e "${4#file://}/$6/$8/owned" ]; then echo '[{"generation": 1}]'; else echo '[{"generation": 0}]'; fi
"""


class OperatorProcess:
    """One replica of the operator, running as a user without a passwd entry."""

    def __init__(
        self, name: str, directory: Path, api: str, wrapper: list[str], port: int, pod_ip: str = "127.0.0.1"
    ) -> None:
        """name: identity in the lease; api: URL of the API server; port: the metrics port, in the network of `wrapper`."""
        self.name = name
        self._wrapper = wrapper
        self._address = join_address(pod_ip, port)
        own = directory / name
        own.mkdir()
        (own / "lakebase").write_text(_ENGINE.replace("ENGINE", shlex.quote(str(environment().lakebase))))
        (own / "lakebase").chmod(0o755)
        self.process = Process(
            name=name,
            command=[
                *("unshare", "--user", f"--map-user={_USER}"),
                *(sys.executable, "-m", "lakebase_operator", "run"),
            ],
            log=own / "log",
            environment={
                # No token is needed, because the proxy authenticates as the operator.
                "KUBECONFIG": str(write_kubeconfig(own / "kubeconfig", api, "none")),
                "LAKEBASE_ENGINE_IMAGE": "lakebase/engine:simulated",
                "LAKEBASE_NETWORK_POLICIES": "true",
                "LAKEBASE_OPERATOR_DIR": str(own / "run"),
                "LAKEBASE_METRICS_PORT": str(port),
                "POD_IP": pod_ip,
                "POD_NAME": name,
                "POD_NAMESPACE": NAMESPACE,
                "PATH": f"{own}:/usr/sbin:/usr/bin:/sbin:/bin",
                # Python would take the user name from these variables.
                **dict.fromkeys(("LOGNAME", "USER", "LNAME", "USERNAME"), ""),
            },
            wrapper=wrapper,
        )

    def restrict_to(self, namespace: str) -> Self:
        """From its next start on, the operator looks after this namespace only."""
        self.process.environment = {**self.process.environment, "LAKEBASE_NAMESPACES": namespace}
        return self

    def __enter__(self) -> Self:
        self.process.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.process.is_running:
            self.process.stop()
        mistake = _MISTAKE.search(self.process.log_text())
        assert kind is not None or mistake is None, f"{mistake and mistake[0]}:\n{self.last_lines()}"

    def check(self) -> None:
        """Raises AssertionError if the operator has exited. No kubelet restarts it here, so further waiting would be in vain."""
        assert self.process.is_running, f"{self.name} has ended:\n{self.last_lines()}"

    def last_lines(self) -> str:
        """Returns the last lines of the operator's log."""
        return "\n".join(self.process.log_text().splitlines()[-_LOG_LINES:])

    def wait_rounds(self) -> None:
        """Waits until the operator has made several more rounds, in which it could do harm. Raises: AssertionError."""

        def rounds() -> float:
            return total(self.metrics(), "lakebase_operator_round_seconds_count")

        wanted = rounds() + _ROUNDS
        wait_for(f"{_ROUNDS} rounds of {self.name}", lambda: rounds() >= wanted, _SCRAPE_SECONDS)

    def metrics(self) -> str:
        """Returns the operator's metrics in Prometheus's text format."""
        command = ["curl", "--silent", "--fail", f"http://{self._address}/metrics"]
        result = subprocess.run(
            [*self._wrapper, *command], capture_output=True, text=True, check=True, timeout=_SCRAPE_SECONDS
        )
        return result.stdout
