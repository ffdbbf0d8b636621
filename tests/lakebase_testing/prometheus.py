"""A real Prometheus beside a local lakebase; `scripts/prometheus` finds or downloads the program.

    with watching(lakebase, directory) as prometheus:
        prometheus.ask("lakebase_operator_term")

It collects metrics from members and operator as the chart's PodMonitors describe, and has the chart's alerts. The targets have
the labels that Kubernetes would add for their pods.
"""

import http.client
import json
import re
import subprocess
from collections.abc import Container, Generator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import cast
from urllib.parse import urlencode

import yaml

from lakebase_operator.naming import LABEL_CLUSTER, LABEL_ROLE
from lakebase_operator.platform.local.directory import METRICS as OPERATOR
from lakebase_operator.resources.site import Port
from lakebase_testing.local import NAME, LocalLakebase
from lakebase_testing.monitoring import ALERTS
from lakebase_testing.ports import free_port
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

NAMESPACE = "shop"
"""The namespace in the labels of the lakebase."""

_TOP = Path(__file__).parents[2]
# The output of helm for the chart; `tests/e2e/test_chart.py` keeps it up to date.
_RENDERED = _TOP / "tests" / "e2e" / "golden" / "chart-everything.yaml"
# Prometheus' operator adds these rules to each PodMonitor, before the monitor's own.
_OF_EVERY_POD = (
    {"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"},
    {"source_labels": ["__meta_kubernetes_pod_name"], "target_label": "pod"},
)
_OPERATOR = OPERATOR.removesuffix(f" {Port.METRICS}")
# On Kubernetes, the operator's metrics cover many lakebases, and so have a label with the name.
_NAMED_BY_OPERATOR = {"cluster": NAME}
_LOG_CHARACTERS = 4000

Json = dict[str, object]


@dataclass(frozen=True)
class Series:
    """One series at the current time."""

    labels: Mapping[str, str]
    value: float
    """NaN after a division by zero, where nothing has happened yet."""


@dataclass(frozen=True)
class Alert:
    """A firing alert."""

    labels: Mapping[str, str]
    annotations: Mapping[str, str]


class Prometheus:
    """A client of the running Prometheus."""

    def __init__(self, port: int) -> None:
        self._port = port

    def ask(self, expression: str) -> list[Series]:
        """Evaluates an expression at the current time. Raises: AssertionError with Prometheus' message where it fails."""
        found = cast("list[Json]", self._said("query", query=expression)["result"])
        # Prometheus returns a value as a pair of time and text.
        pairs = [(cast("dict[str, str]", one["metric"]), cast("list[str]", one["value"])) for one in found]
        return [Series(labels, float(value[1])) for labels, value in pairs]

    def firing(self, **labels: str) -> dict[str, Alert]:
        """Returns the firing alerts that have these labels, by name. Of several with one name, it returns any."""
        alerts = cast("list[dict[str, str | dict[str, str]]]", self._said("alerts")["alerts"])
        found = [
            Alert(cast("dict[str, str]", alert["labels"]), cast("dict[str, str]", alert["annotations"]))
            for alert in alerts
            if alert["state"] == "firing"
        ]
        return {alert.labels["alertname"]: alert for alert in found if labels.items() <= alert.labels.items()}

    def answers(self) -> bool:
        """Whether Prometheus is ready."""
        try:
            return self._get("/-/ready")[0] == HTTPStatus.OK
        except OSError:
            return False

    def _said(self, what: str, **parameters: str) -> Json:
        answer = cast("Json", json.loads(self._get(f"/api/v1/{what}?{urlencode(parameters)}")[1]))
        assert answer["status"] == "success", f"{what} {parameters}: {answer.get('error')}"
        return cast("Json", answer["data"])

    def _get(self, path: str) -> tuple[int, bytes]:
        """Returns status and body; the body of an error has its reason."""
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()


@contextmanager
def watching(lakebase: LocalLakebase, directory: Path) -> Generator[Prometheus]:
    """Starts Prometheus with an empty directory; before the block, it has collected from every member and the operator."""
    configuration, port = directory / "prometheus.yaml", free_port()
    (directory / "alerts.yaml").write_text(_impatient(ALERTS.read_text()))
    ports = _ports(lakebase)
    computes = lakebase.computes()
    configuration.write_text(json.dumps(_configuration(ports, computes)))
    options = [f"--config.file={configuration}", f"--storage.tsdb.path={directory / 'data'}"]
    # At the level `debug`, Prometheus logs why it rejects the metrics of a target.
    command = [_program(), *options, f"--web.listen-address=127.0.0.1:{port}", "--log.level=debug"]
    process = Process("prometheus", command, directory / "log")
    process.start()
    prometheus = Prometheus(port)
    try:
        wait_for("Prometheus", lambda: prometheus.answers() or not process.is_running)
        assert process.is_running, "Prometheus ended"
        wait_for("figures of everybody", lambda: len(prometheus.ask("up == 1")) == len(ports) + len(computes))
        yield prometheus
    except BaseException:
        print(f"--- Prometheus\n{process.log_text()[-_LOG_CHARACTERS:]}")
        raise
    finally:
        process.stop()


def _program() -> str:
    found = subprocess.run(
        [_TOP / "scripts" / "prometheus"], stdout=subprocess.PIPE, text=True, check=True, timeout=120
    )
    return found.stdout.strip()


def _impatient(rules: str) -> str:
    """Shortens the time for which an alert's condition must last, and ages that are written as `> MINUTES * 60`: ten minutes
    become one second. Nothing else changes.
    """
    rules = re.sub(r"(_seconds > \d+) \* 60\b", r"\1 * 0.1", rules)
    return re.sub(r"\bfor: (\d+)m$", r"for: \g<1>00ms", rules, flags=re.MULTILINE)


def _ports(lakebase: LocalLakebase) -> dict[str, int]:
    """Returns the metrics port of each process that would be a pod."""
    ending = f" {Port.METRICS}"
    ports = lakebase.directory.ports.all()
    return {what.removesuffix(ending): port for what, port in ports.items() if what.endswith(ending)}


def _configuration(ports: Mapping[str, int], computes: Container[str]) -> Json:
    """Returns the configuration that Prometheus' operator would make from the PodMonitors."""
    documents = cast("Iterator[Json]", yaml.safe_load_all(_RENDERED.read_text()))
    return {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [
            _job(document, ports, computes) for document in documents if document["kind"] == "PodMonitor"
        ],
    }


def _job(monitor: Json, ports: Mapping[str, int], computes: Container[str]) -> Json:
    name = cast("dict[str, str]", monitor["metadata"])["name"]
    (endpoint,) = cast("dict[str, list[Json]]", monitor["spec"])["podMetricsEndpoints"]
    relabelings = cast("list[Json]", endpoint.get("relabelings", []))
    is_of_operator = name == "lakebase-operator"
    is_of_computes = (
        cast("dict[str, dict[str, Json]]", monitor["spec"])["selector"]["matchLabels"].get(LABEL_ROLE) == "compute"
    )
    return {
        "job_name": name,
        "metrics_path": endpoint.get("path", "/metrics"),
        "honor_labels": endpoint.get("honorLabels", False),
        "relabel_configs": [*_OF_EVERY_POD, *map(_as_prometheus_spells, relabelings)],
        "static_configs": [
            {
                "targets": [f"127.0.0.1:{port}"],
                "labels": _known_of(pod) | (_NAMED_BY_OPERATOR if is_of_operator else {}),
            }
            for pod, port in ports.items()
            if (pod == _OPERATOR) == is_of_operator and (pod in computes or not is_of_computes)
        ],
    }


def _known_of(pod: str) -> dict[str, str]:
    """Returns the labels that Prometheus knows for a pod before its relabeling."""
    label = re.sub(r"\W", "_", LABEL_CLUSTER)
    known = {"namespace": NAMESPACE, "pod_name": pod, f"pod_label_{label}": NAME}
    return {f"__meta_kubernetes_{name}": value for name, value in known.items()}


def _as_prometheus_spells(relabeling: Json) -> Json:
    return {re.sub("[A-Z]", lambda found: f"_{found[0].lower()}", key): value for key, value in relabeling.items()}
