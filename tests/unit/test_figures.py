"""The benchmark tables in the documents are generated from the results of `make bench`."""

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import asdict
from datetime import datetime
from pathlib import Path

import pytest

from bench.report import Row, compare, fact
from bench.rig import cloud

TOP = Path(__file__).parents[2]
PAGE = "docs/reference/benchmarks.md"
GOALS = "docs/internals/profiles.md"
FILES = ("scripts/figures", "docs/benchmarks.json", PAGE, GOALS)


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """A temporary copy of the files that `scripts/figures` reads and writes."""
    for file in FILES:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(TOP / file, tmp_path / file)
    return tmp_path


def write_tables(top: Path, *directories: Path) -> dict[str, str]:
    """Runs `scripts/figures` in the copy, and returns the contents of the files afterwards."""
    subprocess.run([sys.executable, top / "scripts" / "figures", *directories], check=True)
    return {file: (top / file).read_text() for file in FILES}


def test_the_committed_tables_have_the_committed_figures(copy: Path) -> None:
    """A manual edit of a table would be overwritten by the next `make generate`."""
    assert {file: (TOP / file).read_text() for file in FILES} == write_tables(copy), "run `make generate`"


def stored() -> dict[str, dict[str, object]]:
    """Returns the committed figures by row."""
    return {row["id"]: row for row in json.loads((TOP / "docs/benchmarks.json").read_text())}


def results(directory: Path, *rows: Row, at: float = datetime(2099, 1, 2, 12).timestamp()) -> Path:
    """Writes rows as `make bench` would have at the time `at`; returns their directory."""
    (measured := directory / "measured").mkdir()
    for row in rows:
        file = measured / f"{row.id}.json"
        file.write_text(json.dumps(asdict(row)))
        os.utime(file, times=(at, at))
    return measured


def test_every_goal_against_the_peer_is_shown() -> None:
    """No loss may be left out."""
    goals = {name for name, row in stored().items() if name.startswith(("J-", "rig-")) and row["goal"]}

    for page in (PAGE, GOALS):
        shown = (TOP / page).read_text()

        assert {name for name in goals if f"| {name} |" not in shown} == set()


def test_the_page_names_the_slowdown_of_the_rig() -> None:
    """A row names its slowdown if that is not the usual one."""
    assert cloud.USUAL == 8
    assert "eight times slower" in (TOP / PAGE).read_text()
    assert [name for name, row in stored().items() if "slowed by" in str(row["what"])] == []


def test_the_page_has_no_single_rounds_and_no_goals() -> None:
    """One round can be off by half, and goals are for maintainers."""
    assert re.findall("one round|goal", (TOP / PAGE).read_text()) == []


def test_the_guide_has_the_wait_for_the_fixture() -> None:
    """It is the figure by which a reader chooses between the fixture and a template database."""
    assert f"{stored()['R-fixture-at-once']['ours']:.1f} s" in (TOP / "docs/guides/python.md").read_text()


def test_tables_show_new_results_with_missed_goals_and_single_rounds(copy: Path) -> None:
    """A shorter time reaches its goal, as a higher rate does. Other tables stay as they are."""
    head = ["| row | what | Lakebase | peer | ratio | goal | spread |", "|---|---|---|---|---|---|---|"]
    other = ["", "| to | run |", "|---|---|", "| J-load | `make bench` |"]
    rows = ["| J-load | loading | 1 MB/s |", "| J-new | p99 |", "| J-fact | bytes |"]
    (copy / PAGE).write_text("\n".join([*head, *rows, *other, ""]))
    measured = results(
        copy,
        compare("J-load", "load", "MB/s", [(20, 50), (25, 50), (30, 50)], 0.8, "higher"),
        compare("J-new", "latency", "ms", [(5, 10)], 1, "lower"),
        fact("J-fact", "amount", "B", 1.6, 1.5),
    )

    assert write_tables(copy, measured)[PAGE].splitlines() == [
        *head,
        "| J-load | loading | 25 MB/s | 50 MB/s | 0.5 | ≥ 0.8, missed | 40 % |",
        "| J-new | p99 | 5 ms | 10 ms | 0.5 | ≤ 1 | one round |",
        "| J-fact | bytes | 1.6 B | | | ≤ 1.5, missed | |",
        *other,
    ]


def test_stale_results_do_not_replace_newer_figures(copy: Path) -> None:
    """`build/bench` keeps old rows. Regression: publishing one new result reverted all other figures by weeks."""
    measured = results(copy, fact("P13", "failover", "s", 9.0), at=0)

    assert write_tables(copy, measured) == {file: (TOP / file).read_text() for file in FILES}


def test_comparisons_with_earlier_commits_are_not_published(copy: Path) -> None:
    """The manual describes today's product."""
    measured = results(copy, compare("J-released-load", "load", "MB/s", [(50, 40)], None, "higher"))

    assert write_tables(copy, measured) == {file: (TOP / file).read_text() for file in FILES}


def test_a_row_that_was_never_measured_is_refused(copy: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """Its line would keep whatever figure a person has typed."""
    (copy / PAGE).write_text("| row | what | measured |\n|---|---|---|\n| P99 | a guess | 1 s |\n")

    with pytest.raises(subprocess.CalledProcessError):
        write_tables(copy)

    assert "has no row P99" in capfd.readouterr().err
