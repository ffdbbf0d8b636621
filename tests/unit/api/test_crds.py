"""The definitions that `kubectl apply -f crds/` sends to an API server. `tests/e2e` shows that a real one accepts them."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest
import yaml

from lakebase_operator.api.crds import SIZE_BYTES_MAX, Schema, definitions
from lakebase_operator.api.quantities import SELF_MS
from lakebase_testing.grammar import cases

CRDS = Path(__file__).parents[3] / "crds"
NAMES = sorted(path.name for path in CRDS.glob("*.yaml"))
FORBIDDEN = {"$ref", "$defs", "anyOf", "const", "title", "uniqueItems", "exclusiveMinimum", "exclusiveMaximum"}
TYPES = {"string": str, "integer": int, "object": dict, "array": list, "boolean": bool}
# Reserved words of CEL, which may still be names of fields.
WORDS = "as|break|const|continue|else|false|for|function|if|import|in|let|loop|namespace|null|package|return|true|var|void|while"


def schema_of(name: str) -> Any:
    """The schema in a committed definition, which the first test compares with the models."""
    definition = yaml.load((CRDS / name).read_text(), yaml.CSafeLoader)
    return definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]


def test_the_committed_crds_match_the_models() -> None:
    """Fails after a change of a model without `make generate`, and after a manual change of a file."""
    generated = definitions()
    for directory in (CRDS, CRDS.parent / "charts" / "lakebase-operator" / "crds-of-the-models"):
        committed = {path.name: path.read_text() for path in directory.glob("*.yaml")}
        assert committed == generated, "run `make generate`"


@pytest.mark.parametrize("name", NAMES)
def test_a_definition_fits_into_the_annotation_of_a_plain_apply(name: str) -> None:
    """Larger definitions make `kubectl apply` fail unless people use `--server-side`."""
    assert (CRDS / name).stat().st_size < SIZE_BYTES_MAX


@pytest.mark.parametrize("name", NAMES)
def test_schemas_are_structural(name: str) -> None:
    """The API server requires this: no references, no unions, a type for each field, and either properties or additional ones."""
    schema = schema_of(name)

    def check(node: Schema, path: str) -> None:
        assert not FORBIDDEN & set(node), path
        if not {"x-kubernetes-int-or-string", "x-kubernetes-preserve-unknown-fields"} & set(node) or "type" in node:
            assert node.get("type") in TYPES, path
        assert not {"properties", "additionalProperties"} <= set(node), path
        assert isinstance(node.get("default"), (TYPES[str(node.get("type", "string"))], type(None))), path
        inner = {**cast("Schema", node.get("properties", {}))}
        inner |= {key: node[key] for key in ("items", "additionalProperties") if key in node}
        for key, value in inner.items():
            check(cast("Schema", value), f"{path}.{key}")

    check(schema, name)


def test_an_emptied_status_is_valid() -> None:
    """The operator can restore a lost status, so no field in it may be required."""
    schema = schema_of("lakebaseclusters.yaml")
    status = schema["properties"]["status"]
    del status["properties"]["conditions"]  # The conditions have the schema of `metav1.Condition`.

    assert "required" not in yaml.safe_dump(status)


@dataclass(frozen=True)
class Self:
    """The variable `self` of a validation rule, as a text."""

    text: str

    def find(self, pattern: str) -> Self:
        """Returns the first match of a pattern."""
        found = re.search(pattern, self.text)
        return Self(found[0] if found else "")

    def __radd__(self, other: str) -> str:
        return other + self.text


@pytest.mark.parametrize(
    ("path", "durations"),
    [
        ("failover.detection", {"499ms": False, "500ms": True, "0s": False, "1s": True, "10min": True, "601s": False}),
        ("safekeepers.replaceAfter", {"59999ms": False, "59s": False, "60s": True, "0h": False, "1d": True}),
    ],
)
def test_durations_that_the_operator_refuses_are_refused_by_the_api_server(
    path: str, durations: dict[str, bool]
) -> None:
    """The API server once accepted `100ms`. The operator then ignored all later changes, and after a restart it did not manage
    the lakebase at all.
    """
    node = schema_of("lakebaseclusters.yaml")
    for name in ("spec", *path.split(".")):
        node = node["properties"][name]

    # These rules use only the part of CEL that is also valid Python.
    found = {text: all(eval(rule, {"self": Self(text), "double": float}) for rule in rules(node)) for text in durations}

    assert found == durations


def test_rules_read_durations_as_the_operator_does() -> None:
    """A rule that took `ms` for `m` would let a value pass that the operator then refuses."""
    for text, meant in (*cases("durations"), ("1W1D1H1m1S", "694861000")):
        assert meant == "refused" or eval(SELF_MS, {"self": Self(text), "double": float}) == int(meant), text


@pytest.mark.parametrize(
    ("path", "is_kept"), [("safekeepers.storage", True), ("pageServers.cache", True), ("compute.cache", False)]
)
def test_only_disks_that_outlive_their_pods_cannot_shrink(path: str, is_kept: bool) -> None:
    """A compute gets a new disk with each pod. For the other members, a size counts only once all their disks have it: otherwise
    a mistyped size that no disk ever had could not be corrected.
    """
    node = schema_of("lakebaseclusters.yaml")
    found = [rule["rule"] for rule in node["x-kubernetes-validations"]]

    assert (
        any(f"quantity(self.spec.{path}.size)" in rule and "self.status.volumes" in rule for rule in found) is is_kept
    )


def rules(node: object) -> Iterator[str]:
    """Yields all validation rules below a part of a schema."""
    match node:
        case {"rule": str(rule)}:
            yield rule
        case dict():
            for value in cast("dict[str, object]", node).values():
                yield from rules(value)
        case list():
            for item in cast("list[object]", node):
                yield from rules(item)
        case _:
            pass


def test_rules_write_fields_with_reserved_names_as_every_api_server_reads_them() -> None:
    """Kubernetes 1.30 and 1.31 once refused the whole definition: `undefined field 'import'`."""
    found = [rule for name in NAMES for rule in rules(schema_of(name))]

    assert any("self.__import__" in rule for rule in found)
    assert [rule for rule in found if re.search(rf"\.({WORDS})\b", rule)] == []
