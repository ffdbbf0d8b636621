"""The command beside an entry of `history`."""

import shlex

import pytest

from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.undo_command import undo_command


@pytest.mark.parametrize(
    ("database", "deeds", "words"),
    [
        ("app", ["truncated s.a", "1,300 rows updated in s.b"], ["revert", "7"]),
        ("app", ["dropped s.a"], ["recover", "--table=s.a", "--database=app", "--before", "7"]),
        ('"$(a)"""', ['dropped s."\';b"'], ["recover", '--table=s."\';b"', '--database=$(a)"', "--before", "7"]),
        (
            "app",
            ["dropped chunks of s.a", "truncated s.a"],
            ["recover", "--table=s.a", "--database=app", "--before", "7"],
        ),
        ("app", ["dropped s.a", "dropped s.b"], ["recover", "--database=app", "--before", "7"]),
        ("shop", ["dropped the database"], ["recover", "--database=shop", "--before", "7"]),
        ("app", ["dropped index s.a_pkey"], ["psql", "--before", "7"]),
        ("app", ["rewrote s.a", "1,000 rows deleted in s.b"], ["psql", "--before", "7"]),
        ("database 5 (name unknown)", ["dropped the database"], ["psql", "--before", "7"]),
    ],
)
def test_the_command_fits_the_deeds(database: str, deeds: list[str], words: list[str]) -> None:
    """People paste it into a shell, so names must stay text."""
    assert shlex.split(undo_command(Commands(), 7, database, deeds)) == ["lakebase", *words]
