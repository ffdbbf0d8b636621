"""The documents explain every condition reason, event and warning that an operator of Lakebase may look up."""

import ast
import re
from collections.abc import Iterator

import pytest

from lakebase_operator.api.branch_status import RestoreKind
from lakebase_operator.api.status import FailoverCause, Signal
from lakebase_testing.documents import TOP

DOCS = TOP / "docs"
OPERATOR = TOP / "operator" / "src" / "lakebase_operator"
PLAN = OPERATOR / "plan"
CRATES = TOP / "engine" / "crates"
# Crates that only developers run.
TOOLS = {"compare-pages", "sim", "xtask"}

# `report::…` is how the preloaded library writes to `postgres.log`.
LOGS = re.compile(r"\b(?:(?:warn|error)!|note|report::(?:line|refuse|end))\(")
# A page server's ongoing problems are logged by name, both when they begin and when they are solved.
REPORTED = re.compile(r'const (?:TROUBLE|FULL|NO_ROOM): &str = "(.+)";|\breport\("([^"]+)"')


# The constant parts of reasons that the planner composes, and the reasons that they stand for.
COMPOSED = {
    "Branch": ("BranchRefused", "BranchExpired", "Refused", "Expired"),
    "Finished": tuple(f"{kind.value}Finished" for kind in RestoreKind),
    "Failed": tuple(f"{kind.value}Failed" for kind in RestoreKind),
}


def words(node: ast.AST) -> set[str]:
    """Returns the string literals in an expression: `"A" if well else "B"` has two."""
    return {part.value for part in ast.walk(node) if isinstance(part, ast.Constant) and isinstance(part.value, str)}


def said_by_the_operator() -> set[str]:
    """Returns the reasons of all conditions and events that the planner knows."""
    found: set[str] = set()
    for path in PLAN.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Attribute(ast.Name("Condition"), "of"), args=[_, _, reason, *_]):
                    found |= words(reason)
                case ast.Call(func=ast.Attribute(attr="event"), args=[reason, *_]):
                    found |= words(reason)
                case ast.Assign(targets=[ast.Name("reason")], value=reason):
                    found |= words(reason)
                case _:
                    pass
    return {reason for word in found for reason in COMPOSED.get(word, (word,))}


def test_every_reason_of_a_condition_or_event_is_explained() -> None:
    """The engineer on call searches the manual for the reason. Failover causes and signals count as reasons too."""
    text = (DOCS / "reference/conditions.md").read_text()

    reasons = said_by_the_operator() | set(FailoverCause) | set(Signal)

    assert {"EndOfLogBelowCommit", "NoAccess", "Majority", "FailoverStarted"} <= reasons
    assert sorted(reason for reason in reasons if f"`{reason}`" not in text) == []


def logged(source: str) -> Iterator[str]:
    """Yields the longest constant part of each warning and error that a Rust source file logs."""
    for found in LOGS.finditer(source):
        end, depth = found.end(), 1
        while depth:
            depth += {"(": 1, ")": -1}.get(source[end], 0)
            end += 1
        texts = re.findall(r'"([^"]*)"', source[found.end() : end])
        if texts:
            yield max(re.split(r"{[^}]*}", texts[-1]), key=len)
    if ".report(" in source:
        yield from (named or given for named, given in REPORTED.findall(source))


@pytest.mark.parametrize("crate", sorted(path.name for path in CRATES.iterdir() if path.name not in TOOLS))
def test_every_warning_and_error_of_the_engine_is_explained(crate: str) -> None:
    """docs/reference/log-messages.md says what to do about each line."""
    rows = re.findall(r"`([^`]+)`", (DOCS / "reference/log-messages.md").read_text())
    # In the document, `…` stands for a variable part or an omitted end of the line.
    explained = {part.strip() for row in rows for part in row.split("…") if len(part) > 10}
    sources = [path.read_text().partition("#[cfg(test)]\nmod ")[0] for path in (CRATES / crate).glob("src/**/*.rs")]

    lines = {line for source in sources for line in logged(source)}

    assert len(lines) > 10 or crate not in {"compute", "pageserver", "safekeeper", "vfs"}
    assert sorted(line for line in lines if not any(part in line or line in part for part in explained)) == []


def logged_by_the_operator() -> Iterator[str]:
    """Yields the operator's warnings and errors, with `…` for variable parts. Lines that only relay foreign text are skipped."""
    sources = (path.read_text() for path in OPERATOR.rglob("*.py"))
    for source in (it for it in sources if "_log." in it):
        for node in ast.walk(ast.parse(source)):
            match node:
                case (
                    ast.Call(
                        func=ast.Attribute(ast.Name("_log"), "warning" | "error" | "exception"),
                        args=[ast.Constant(str(text)), *_],
                    )
                    | ast.Call(func=ast.Attribute(ast.Name("_log"), "log"), args=[_, ast.Constant(str(text)), *_])
                ):
                    if re.search("[a-z]{2}", text):
                        yield re.sub("%[a-z]", "…", text)
                case _:
                    pass


def test_every_warning_and_error_of_the_operator_is_explained() -> None:
    """The operator's lines are in docs/reference/log-messages.md too, so that readers have one place to search."""
    explained = set(re.findall(r"`([^`]+)`", (DOCS / "reference/log-messages.md").read_text()))

    lines = set(logged_by_the_operator())

    assert len(lines) > 10
    assert sorted(lines - explained) == []
