"""The manifests of `examples/`, so that tests of a feature run what users copy."""

from pathlib import Path
from typing import Any, cast

import yaml

EXAMPLES = Path(__file__).parents[2] / "examples"


def lakebase_examples() -> list[str]:
    """Returns the names of the example files that declare a LakebaseCluster."""
    return [path.name for path in sorted(EXAMPLES.glob("*.yaml")) if "\nkind: LakebaseCluster\n" in path.read_text()]


def branch_examples() -> list[str]:
    """Returns the names of the example files that declare a Branch."""
    return [path.name for path in sorted(EXAMPLES.glob("*.yaml")) if "\nkind: Branch\n" in path.read_text()]


def example_manifest(file: str) -> dict[str, object]:
    """Returns the LakebaseCluster or the Branch in an example file."""
    return cast("dict[str, object]", yaml.safe_load((EXAMPLES / file).read_text()))


def example_field(file: str, name: str) -> object:
    """Returns one field of an example's spec, for a test that adds the feature to a lakebase of its own."""
    return cast("dict[str, object]", example_manifest(file)["spec"])[name]


def demo_without_size() -> dict[str, Any]:
    """Returns cluster.yaml as released operators read it, too: without limits, and with a volume for each page server."""
    document = cast("dict[str, Any]", example_manifest("cluster.yaml"))
    del document["spec"]["size"]
    return document
