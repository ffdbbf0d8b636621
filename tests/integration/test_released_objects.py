"""Today's engine reads the objects that the programs of a release wrote (`tests/compat/store`).

The expected values are those that the release's own engine printed. `tests/upgrade` starts whole lakebases of the releases.
"""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from lakebase_testing.environment import environment

_STORE = Path(__file__).parents[1] / "compat/store/7c589dac.tar.gz"
_CLUSTER = "2f356a92-ce01-4c8a-a2a3-67de80641c42"
_MAIN = "c0a7d872-1d6f-4389-b2dd-cb1c30aa0b6c"


def printed(*arguments: str) -> Any:
    """Runs a command of the engine; returns the JSON that it prints."""
    return json.loads(subprocess.check_output([environment().lakebase, *arguments]))


@pytest.mark.promise("What an earlier release has stored still opens")
def test_branches_layers_and_backups_of_the_last_release_are_listed(tmp_path: Path) -> None:
    """The bytes that a branch holds alone follow from the manifests of both branches."""
    subprocess.run(["tar", "-xzf", _STORE, "--no-same-owner", "-C", tmp_path], check=True)
    where = (f"--object-storage=file://{tmp_path}/objects", f"--cluster={_CLUSTER}")

    branches = printed("inspect", "branches", *where)["branches"]
    shard = printed("inspect", "layers", *where, f"--branch={_MAIN}", "--shard=0", "--json")
    (backed_up,) = printed("backup", "list", f"--from=file://{tmp_path}/backups", "--json")

    assert [(it["name"], it["lsn"], it["postgres_major"], it["alone_bytes"]) for it in branches] == [
        ("", "0/8000000", 18, 5_611_282),
        ("dev", "0/91531D8", 18, 585),
    ]
    assert shard["durable_lsn"] == "0/A0D84F8"
    assert [it["bytes"] for it in shard["layers"]] == [5_651_271, 1_656_510, 5_604_948, 864, 3_710, 5_607_572]
    assert [(it["number"], it["lsn"], it["bytes"]) for it in backed_up["backups"]] == [
        (1, "0/81CDB30", 7_307_781),
        (2, "0/9153210", 12_917_303),
    ]
    assert backed_up["damaged"] == []
