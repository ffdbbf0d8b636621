"""The first steps of the lakehouse's guide, from the wheel."""

import sys
from pathlib import Path

from lakebase_testing.documents import commands
from lakebase_testing.installed import Installation, installed
from lakebase_testing.lake import reader


def test_three_commands_lead_to_a_query_in_duckdb(wheel: Path) -> None:
    """The query is the one that the last command prints. pyiceberg has no wheel for the latest Python."""
    script = "".join(commands("docs/guides/lakehouse.md", "On this machine"))
    assert len(script.strip().splitlines()) == 3
    with installed(f"{wheel}[lakehouse]", python=sys.executable) as user:
        query = user.output(script).splitlines()[-1]

        assert reader().execute(query).fetchall() == [(1, "Lisbon")]


def test_up_names_the_missing_extra(user: Installation) -> None:
    """Nothing is started."""
    refused = user.shell("lakebase up --dir without-extra --lakehouse lake")

    assert "lakebase[lakehouse]" in refused.stderr
    assert not (user.home / "without-extra").exists()
