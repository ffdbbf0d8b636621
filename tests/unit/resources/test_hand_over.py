"""The preStop hook of a compute, run by a real shell."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from control_plane.clusters import demo
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.resources.kubernetes.site import CONFIGURATION, POSTGRES_BIN
from lakebase_operator.resources.kubernetes.templates import Defaults


def trace_of_hook(directory: Path, **spec: object) -> str:
    """The commands that the hook runs beside the compute's files, when no PostgreSQL answers."""
    made: Any = objects_of(demo(**spec), "shop", Defaults("engine"))
    own = {it["kind"]: it for it in made if it["metadata"]["name"] == "demo-0"}
    for name in own["ConfigMap"]["data"]:
        (directory / str(name)).touch()
    script = own["Pod"]["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1]
    script = script.replace(CONFIGURATION, str(directory)).replace(POSTGRES_BIN, str(directory))
    return subprocess.run(["sh", "-xc", script], check=True, capture_output=True, text=True).stderr


@pytest.mark.parametrize(
    ("replicas", "spares", "pooler", "waits"),
    [(0, 0, None, False), (1, 0, None, True), (0, 1, None, True), (0, 0, {}, True)],
)
def test_a_primary_waits_only_for_another_compute_or_a_pooler(
    tmp_path: Path, replicas: int, spares: int, pooler: object, waits: bool
) -> None:
    """Regression: each restart and each sleep of an only primary took eight seconds longer."""
    trace = trace_of_hook(tmp_path, compute={"replicas": replicas, "spares": spares}, pooler=pooler)

    assert ("is_needed=" in trace) is waits


@pytest.mark.parametrize("has_read_pooler", [True, False])
def test_a_replica_waits_for_its_clients_only_with_a_pooler_for_reads(tmp_path: Path, has_read_pooler: bool) -> None:
    """The pooler leaves a replica after each transaction. Other clients would only delay its end."""
    trace = trace_of_hook(tmp_path, pooler={"readOnly": has_read_pooler})

    assert ("pg_stat_activity" in trace) is has_read_pooler
