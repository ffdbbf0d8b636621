"""Runs a suite that is a program of its own, such as `cargo test`, as one test of pytest, and counts the tests in it."""

import os
import re
import signal
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from lakebase_testing.failures import LOGS, Counts, count_report, why

_TOP = Path(__file__).resolve().parents[2]
# The time for a program to end its servers after Ctrl-C or a timeout.
_CLEAN_UP_SECONDS = 60


@dataclass(frozen=True)
class Commands:
    """Runs one suite's command line at the top of the tree. Its output goes to build/test/NAME.log.

    Each method fails the test if the command fails, if a test in it fails, or if it ran none. `major` chooses PostgreSQL.
    """

    name: str
    environment: Mapping[str, str]
    properties: list[tuple[str, object]]
    """Those of the test in pytest's report: they take the counts to `scripts/test`."""

    def cargo(self, command: str, *, major: int | None = None) -> str:
        """Runs a command that calls `cargo test`; returns its output. An ignored test counts as failed (see STYLE.md)."""
        status, output = self._run(command, major)
        rows = re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", output, re.MULTILINE)
        passed, failed, ignored = (sum(int(row[column]) for row in rows) for column in range(3))
        if status == 0 and not rows and (skipped := re.search(r"^minors: \S+ skipped.*", output, re.MULTILINE)):
            pytest.skip(skipped[0])
        self._judge(status, Counts(passed, failed + ignored), output, None)
        return output

    def program(self, command: str, *, major: int | None = None) -> None:
        """Runs a program that ends with "N passed, M failed"."""
        status, output = self._run(command, major)
        rows = re.findall(r"(\d+) passed, (\d+) failed", output)
        self._judge(status, Counts(*map(int, rows[-1])) if rows else Counts(), output, None)

    def pytest(self, arguments: str, *, before: str = "", major: int | None = None) -> None:
        """Runs tests in a pytest process of their own; `before` is the beginning of the command line, such as variables."""
        report = LOGS / f"{self.name}.xml"
        report.unlink(missing_ok=True)
        status, output = self._run(f"{before} pytest -v --durations=10 --junitxml={report} {arguments}", major)
        self._judge(status, count_report(report), output, report)

    def _run(self, command: str, major: int | None) -> tuple[int, str]:
        # The command is not a part of this pytest run, and a program must not take itself for one (see SAVES_CPU).
        variables = {name: value for name, value in self.environment.items() if not name.startswith("PYTEST_")}
        variables |= {"LAKEBASE_TEST_MAJOR": str(major)} if major else {}
        LOGS.mkdir(parents=True, exist_ok=True)
        log = LOGS / f"{self.name}.log"
        line = ["bash", "-c", f"set -euo pipefail; source build/env.sh; {command}"]
        with log.open("w") as output:
            process = subprocess.Popen(
                line, cwd=_TOP, env=variables, stdout=output, stderr=subprocess.STDOUT, process_group=0
            )
        try:
            return process.wait(), log.read_text(errors="replace")
        finally:
            if process.poll() is None:
                _interrupt(process)

    def _judge(self, status: int, counts: Counts, output: str, report: Path | None) -> None:
        self.properties.append(("counts", counts.to_text()))
        if status != 0 or counts.failed:
            pytest.fail(
                "\n".join([*why(output, report), f"status {status}: build/test/{self.name}.log"]), pytrace=False
            )
        assert counts.passed + counts.skipped, "the suite ran no test"


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    os.killpg(process.pid, signal.SIGINT)
    try:
        process.wait(_CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
