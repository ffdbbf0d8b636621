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
TOOLS = {"compare-pages", "generate-tables", "sim", "xtask"}

# `report::…` is how the preloaded library writes to `postgres.log`.
LOGS = re.compile(r"\b(?:(?:warn|error)!|note|report::(?:line|refuse|end))\(")
# A page server's ongoing problems are logged by name, both when they begin and when they are solved.
REPORTED = re.compile(r'const (?:TROUBLE|FULL|NO_ROOM): &str = "(.+)";|\breport\("([^"]+)"')

# Warnings that explain themselves or ask nothing of a person, as `logged` and `logged_by_the_operator` yield them.
# Every other warning needs a row in docs/reference/log-messages.md.
NO_ROW_IN_ENGINE = {
    "PostgreSQL does not accept a setting, and runs without it",
    "PostgreSQL does not have its changed settings yet: ",
    "TLS files changed but cannot be used; the earlier ones stay in use",
    "TLS is off: anyone who reaches the ports can read all pages",
    "TLS is off: anyone who reaches the ports can rewrite history",
    "TLS is off: the shipper does not check whose WAL it ships",
    "the stream is sealed: another lakebase has taken over, and nothing is shipped any more",
    "WAL is delayed at random, for a test",
    "a query for PostgreSQL's metrics fails",
    "a reader does not take its answers; closing the connection",
    "a safekeeper was not told what is in object storage",
    "ask for its ballot",
    "cannot read WAL again; a safekeeper will fetch it from another",
    "commits and reads wait until a safekeeper gives the log, to be compared",
    "compaction is stalled, for a test",
    "data disk is full: appends are refused until space returns",
    "data disk is full: appends that need a new segment are refused until space returns",
    "fetch WAL from it",
    "io_uring is forbidden or absent here; using ordinary I/O, which costs more CPU per commit",
    "io_uring is forbidden or absent here; using ordinary I/O, which costs more CPU per page",
    "layer file cannot be removed",
    "no WAL from a safekeeper",
    "no random number can be had",
    "no replica can start before the next checkpoint",
    "not a file that a PGDATA may get from the page service: left out",
    "old branch lists stay for now",
    "old claims stay for now",
    "old manifests or files stay for now",
    "old shard maps stay for now",
    "peer does not read its replies; closing the connection",
    "peer: cannot ",
    "proposer's connection ended: ",
    "shared memory of an earlier PostgreSQL stays behind (ipcs -m)",
    "tablespaces are let through, for a test: the next start leaves out what is in them",
    "the bytes of branches cannot be counted",
    "the data directory's file system has no direct I/O: WAL goes through the page cache",
    "the data disk has no room for a segment: appends that need one are refused until it has",
    "the files of the check stay behind",
    "cannot read pg_subscription, so the branch is assumed to have subscriptions",
    "the next primary waits for its replay of the log to end",
    "this writer is fenced by its agent: the process ends",
}
NO_ROW_IN_OPERATOR = {
    "a request to cancel a statement does not reach …: …",
    "changed passwords of declared roles go unnoticed: …",
    "event …: not posted: …",
    "no branch is made or removed for now: …",
    "the earlier certificate stays in use: …",
    "the route will not outlast a restart: …",
    "the routes of branches will not outlast a restart: …",
    "there is no page for browsers: port …: …",
    "what deleted branches have left is not removed yet: …",
    "… are not managed until the CRDs and the chart of this version are installed: …",
    "… cannot be started: …",
    "… is damaged: waiting for a route from the operator",
    "…: branches wait for their routes from the operator: …",
    "…: its state cannot be written until the disk has room: …",
    "…: process … is left over from an earlier run: killed",
}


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


@pytest.mark.long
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


def logged_by(crate: str) -> set[str]:
    """Returns the warnings and errors of a crate, without those of its tests."""
    sources = [path.read_text().partition("#[cfg(test)]\nmod ")[0] for path in (CRATES / crate).glob("src/**/*.rs")]
    return {line for source in sources for line in logged(source)}


@pytest.mark.parametrize("crate", sorted(path.name for path in CRATES.iterdir() if path.name not in TOOLS))
def test_every_warning_and_error_of_the_engine_is_explained(crate: str) -> None:
    """docs/reference/log-messages.md says what to do about each line."""
    rows = re.findall(r"`([^`]+)`", (DOCS / "reference/log-messages.md").read_text())
    # In the document, `…` stands for a variable part or an omitted end of the line.
    explained = {part.strip() for row in rows for part in row.split("…") if len(part.strip()) > 10}

    lines = logged_by(crate) - NO_ROW_IN_ENGINE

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
    assert sorted(lines - explained - NO_ROW_IN_OPERATOR) == []


@pytest.mark.long
def test_warnings_without_a_row_are_still_logged() -> None:
    """A warning whose text changes must be judged again, and its old exemption must go."""
    engine = {line for path in CRATES.iterdir() for line in logged_by(path.name)}

    assert NO_ROW_IN_ENGINE - engine == set()
    assert NO_ROW_IN_OPERATOR - set(logged_by_the_operator()) == set()
