"""A failed test shows the logs of a lakebase that belongs to a fixture, and leaves its files."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

_TESTS = Path(__file__).resolve().parents[1]
_FILE = """
import pytest
from lakebase_testing.local import LocalLakebase

@pytest.fixture
def lakebase():
    with LocalLakebase(up=False) as found:
        (found.directory.root / "logs").mkdir(parents=True)
        yield found

@pytest.mark.parametrize("outcome", ["passes", "fails"])
def test_it(lakebase, outcome):
    (lakebase.directory.root / "logs/operator.log").write_text(f"the test {outcome}")
    assert outcome == "passes"
"""


@pytest.mark.long
def test_only_a_failed_test_shows_and_keeps_the_logs(tmp_path: Path) -> None:
    """pytest runs two tests of its own, with the settings of all tests."""
    (tmp_path / "test_it.py").write_text(_FILE)
    variables = os.environ | {"PYTHONPATH": str(_TESTS), "TMPDIR": str(tmp_path)}
    line = [sys.executable, "-m", "pytest", "-p", "conftest", "test_it.py"]

    said = subprocess.run(line, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False).stdout

    assert "1 failed, 1 passed in" in said
    [kept] = tmp_path.glob("lakebase-local-*")
    assert f"--- files are kept in {kept}\n--- logs/operator.log\nthe test fails" in said
