"""The preStop hook of a compute, run by a real shell."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from control_plane.clusters import demo
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.resources.kubernetes.site import CONFIGURATION, POSTGRES_BIN
from lakebase_operator.resources.kubernetes.templates import Defaults


@pytest.mark.parametrize(
    ("replicas", "spares", "pooler", "waits"),
    [(0, 0, None, False), (1, 0, None, True), (0, 1, None, True), (0, 0, {}, True)],
)
def test_a_primary_waits_only_for_another_compute_or_a_pooler(
    tmp_path: Path, replicas: int, spares: int, pooler: object, waits: bool
) -> None:
    """Regression: each restart and each sleep of an only primary took eight seconds longer."""
    made: Any = objects_of(
        demo(compute={"replicas": replicas, "spares": spares}, pooler=pooler), "shop", Defaults("engine")
    )
    own = {it["kind"]: it for it in made if it["metadata"]["name"] == "demo-0"}
    for name in own["ConfigMap"]["data"]:
        (tmp_path / str(name)).touch()
    script = own["Pod"]["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1]
    script = script.replace(CONFIGURATION, str(tmp_path)).replace(POSTGRES_BIN, str(tmp_path))

    trace = subprocess.run(["sh", "-xc", script], check=True, capture_output=True, text=True).stderr

    assert ("is_replica=" in trace) is waits
