"""The shape of the SQL that the product runs in users' databases."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_testing.documents import TOP

# PostgreSQL's `func_expr_common_subexpr`, as far as it does not become a function call. `acting_role` returns a COALESCE.
_NO_CALL = re.compile(
    r"coalesce|nullif|greatest|least|cast|current_(date|time|timestamp|role|user|catalog|schema)|session_user|localtime(stamp)?"
    r"|xml(concat|element|forest|parse|pi|root|serialize)|json(_array|_object|_exists|_query|_value|_scalar|_serialize)?"
    r"|acting_role"
)
_ENDS_FROM = {
    "select",
    "where",
    "group",
    "order",
    "having",
    "window",
    "limit",
    "union",
    "except",
    "intersect",
    "returning",
    ";",
}


def expressions_in_from(sql: str) -> Iterator[str]:
    """Yields the first words of the items of FROM clauses that are expressions, but no function calls."""
    # For each level of parentheses: whether it has had a statement's first word, and whether it is in a FROM clause.
    levels, previous = [(True, False)], ""
    for token in re.findall(r"\w+|[(),;\[\]]", sql.lower()):
        is_statement, is_from = levels[-1]
        if is_from and previous in ("from", "join", "lateral", "using", ",") and _NO_CALL.fullmatch(token):
            yield token
        if token in "([":
            levels.append((False, False))
        elif token in ")]":
            levels = levels[:-1] or [(True, False)]
        elif token in _ENDS_FROM or token == "update":
            levels[-1] = (True, False)
        elif token in ("from", "join") and is_statement and previous != "distinct":
            levels[-1] = (True, True)
        previous = token


def texts(path: Path) -> Iterator[str]:
    """Yields the strings of a source file, with the expressions of f-strings in their places."""
    if path.suffix != ".py":
        yield from re.findall(r'"((?:[^"\\]|\\.)*)"', path.read_text(), re.DOTALL)
        return
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.JoinedStr):
            yield ast.unparse(node).replace("\\n", " ")
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


@pytest.mark.parametrize(
    ("sql", "found"),
    [
        ("SELECT x FROM pg_class c, coalesce(a, b) AS x WHERE true", ["coalesce"]),
        ("SELECT (SELECT n FROM CAST('1' AS int) AS n), coalesce(a, b)", ["cast"]),
        ("SELECT extract(epoch FROM greatest(a, b)), a IS DISTINCT FROM nullif(b, 0) FROM f(1, least(a, b))", []),
    ],
)
def test_expression_in_from_is_recognised(sql: str, found: list[str]) -> None:
    """The test below can fail."""
    assert list(expressions_in_from(sql)) == found


def test_no_statement_has_an_expression_in_from() -> None:
    """Apache AGE 1.5 takes each one for a function call, and crashes the server. A subquery does the same job."""
    paths = [*TOP.glob("operator/src/**/*.py"), *TOP.glob("engine/crates/*/src/**/*.rs")]
    found = [
        f"{path.name}: {word}"
        for path in paths
        for text in texts(path)
        if re.search(r"\b(FROM|JOIN|SELECT|select)\b", text)
        for word in expressions_in_from(text)
    ]

    assert not found, ", ".join(found)
