"""Reads the markers `promise` and `soak` from the tests' source. `python -m lakebase_testing.promises` lists all promises.

The source is parsed, not imported: some tests cannot even be collected without a cluster or a wheel.
"""

import ast
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

_TESTS = Path(__file__).resolve().parents[1]
# The folders that each CI run has whole. Most scenarios of e2e/ run only at night.
_IN_CI = ("unit/", "integration/", "suites/", "api_server/", "wheel/", "browser/")
# Its tests only start other tests with larger figures.
_SOAK_SUITES = "suites/test_soak.py"


@dataclass(frozen=True)
class Marked:
    """A test function with its markers."""

    id: str
    promises: frozenset[str]
    is_soak: bool
    needs_tool: bool
    """Whether it is a soak test because a tool takes long to install."""

    @property
    def is_unit(self) -> bool:
        """Whether it runs without real processes."""
        return self.id.startswith("unit/")


def marked_in(file: str, source: str) -> Iterator[Marked]:
    """Returns the tests of one file, with their own markers and those of `pytestmark`."""
    body = ast.parse(source).body
    of_file: list[ast.expr] = []
    for node in body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark":
            of_file = node.value.elts if isinstance(node.value, ast.List | ast.Tuple) else [node.value]
    for node in body:
        if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
            markers = [*of_file, *node.decorator_list]
            soak = _calls(markers, "soak")
            promises = frozenset(ast.literal_eval(call.args[0]) for call in _calls(markers, "promise"))
            yield Marked(f"{file}::{node.name}", promises, bool(soak), any(call.keywords for call in soak))


def _calls(markers: Sequence[ast.expr], name: str) -> list[ast.Call]:
    calls = [marker if isinstance(marker, ast.Call) else ast.Call(marker, [], []) for marker in markers]
    return [call for call in calls if ast.unparse(call.func) == f"pytest.mark.{name}"]


def all_tests() -> list[Marked]:
    """Returns the tests of all folders."""
    files = {str(path.relative_to(_TESTS)): path for path in sorted(_TESTS.rglob("test_*.py"))}
    return [test for name, path in files.items() if name != _SOAK_SUITES for test in marked_in(name, path.read_text())]


def left_to_soak(tests: Sequence[Marked]) -> list[str]:
    """Names each promise that only `make soak` checks, and each soak test that does not say which promise it repeats."""
    in_ci = [test for test in tests if not test.is_soak and test.id.startswith(_IN_CI)]
    found: list[str] = []
    for test in (test for test in tests if test.is_soak):
        if not test.promises and not test.needs_tool:
            found.append(f"{test.id}: a soak test names the promise that it repeats, or the tool that it needs")
        # A model does not stand in for real processes, unless these need a slow tool.
        twins = [other for other in in_ci if test.is_unit or test.needs_tool or not other.is_unit]
        alone = test.promises.difference(*(other.promises for other in twins))
        found += [f"{test.id}: no test of this kind in CI has the promise {promise!r}" for promise in sorted(alone)]
    return found


if __name__ == "__main__":
    every = all_tests()
    for sentence in sorted({promise for test in every for promise in test.promises}):
        print(sentence)
        print(*(f"    {it.id}{' (soak)' if it.is_soak else ''}" for it in every if sentence in it.promises), sep="\n")
