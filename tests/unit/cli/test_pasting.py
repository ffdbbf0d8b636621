"""SQL that a command prints for pasting. `test_undo_against_stock.py` of the integration tests pastes it into PostgreSQL."""

import pytest

from lakebase_operator.cli.verbs.undo.pasting import pasteable


@pytest.mark.parametrize(
    ("statement", "printed"),
    [
        ("""f('{"a":  "b"}', "user")""", """f('{"a":  "b"}', "user")"""),
        ("CREATE RULE r AS\n    ON DELETE\n", "CREATE RULE r AS ON DELETE"),
        ("""'it''s\t"' "a'""b" """, r"""E'it''s\U00000009"' "a'""b" """.strip()),
        (r"'\n', E'\\n', LIKE '\'", r"E'\\n', E'\\n', LIKE E'\\'"),
        ('"a\x1b\\", "b\\"', r'U&"a\+00001B\\", "b\"'),
    ],
)
def test_statement_keeps_its_meaning_on_one_printable_line(statement: str, printed: str) -> None:
    """Regression: quotes were removed from names and from texts, and escaped line ends were syntax errors."""
    assert pasteable(statement) == printed
