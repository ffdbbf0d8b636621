"""A lakebase is restored from a backup into another namespace while the original runs. Both name the same bucket."""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, kubectl, wait_for
from lakebase_testing.waiting import hold
from simulated_nodes.api_server import ApiServer
from simulated_nodes.direct_namespace import DirectNamespace
from simulated_nodes.simulation import Simulation

_KEPT = {"name", "labels", "annotations"}
"""The metadata that backup tools restore. Restored objects get new UIDs and no owner references."""
_ROUNDS_SECONDS = 5.0
"""Long enough for several reconciliation rounds, in which the operator could do harm."""


@pytest.fixture(scope="module")
def copy(api_server: ApiServer, lakebase: Lakebase) -> Iterator[Namespace]:
    """A second namespace with copies of the original's Secrets, claims and LakebaseCluster, including the status."""
    found = DirectNamespace(api_server, f"{lakebase.namespace.name}-copy")
    items = json.loads(lakebase.namespace.kubectl("get", "secrets,pvc,lakebases", "-o", "json"))["items"]
    restored = [
        {**item, "metadata": {key: item["metadata"][key] for key in _KEPT & item["metadata"].keys()}}
        for item in cast("list[dict[str, Document]]", items)
    ]
    found.kubectl("create", "-f", "-", text="\n".join(map(json.dumps, restored)))
    found.patch_status("lakebase", "demo", lakebase.status())
    yield found
    found.empty()


def degraded(namespace: Namespace) -> dict[str, str]:
    """Returns the condition Degraded, or an empty dictionary."""
    found = namespace.get("lakebase", "demo")
    known = cast("list[dict[str, str]]", found.get("status", {}).get("conditions", []))
    return next((each for each in known if each["type"] == "Degraded"), dict[str, str]())


def written(simulation: Simulation) -> dict[Path, int]:
    """Returns the modification time of every file in the simulated object storage."""
    root = Path(simulation.object_storage.removeprefix("file://"))
    return {path: path.stat().st_mtime_ns for path in root.rglob("*")}


@pytest.mark.promise("A copy of a lakebase's Kubernetes objects does not start beside the original")
def test_a_restored_lakebase_does_nothing_and_says_why(
    lakebase: Lakebase, copy: Namespace, simulation: Simulation
) -> None:
    """If the copy started, its page servers would take the shards away from the original."""
    before = written(simulation)

    def is_told() -> bool:
        return degraded(copy).get("reason") == "RestoredCopy"

    wait_for("the copy is known", is_told, 60, tell=lambda: str(degraded(copy)))
    hold(_ROUNDS_SECONDS)

    assert "Secret demo-ca came from a backup: this is a copy" in degraded(copy)["message"]
    assert copy.listed("pods") == []
    assert before
    assert written(simulation) == before
    lakebase.wait_ready()


@pytest.mark.promise("A copy of a lakebase's Kubernetes objects does not start beside the original")
def test_restored_lakebase_starts_once_the_user_confirms_that_the_original_is_gone(
    lakebase: Lakebase, copy: Namespace
) -> None:
    """Runs the command that the condition's message suggests, exactly as written."""
    wait_for("the copy is known", lambda: degraded(copy).get("reason") == "RestoredCopy", 60)
    lakebase.delete()
    command = re.search(r"gone for good: `kubectl ([^`]+)`", degraded(copy)["message"])
    assert command is not None

    kubectl(*shlex.split(command[1]))

    wait_for("its members begin", lambda: copy.listed("pods"), 60)
    wait_for("it is none any more", lambda: degraded(copy).get("reason") != "RestoredCopy", 60)
