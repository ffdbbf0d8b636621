"""Counts the tests of a report, and summarises their failures in a few lines, for readers who see only the end of a long output.

Uses the standard library only, since `scripts/test` has nothing else.
"""

import re
import xml.etree.ElementTree as ET
from collections.abc import Iterable
from dataclasses import astuple, dataclass
from pathlib import Path

LOGS = Path(__file__).resolve().parents[2] / "build" / "test"
# The limits per test. The lines are half from the beginning, where a wrong value is, and half from the end, where the last log
# lines are. The suite's log has the whole output.
_LINES_MAX = 30
_WIDTH_MAX = 400
# The limit per suite: if more tests fail, they usually have the same cause.
_TESTS_MAX = 8
# The reasons for which a test may always be skipped: ordinary users cannot make block devices or networks fail, and a mirror
# keeps earlier releases of PostgreSQL only for as long as it likes.
_EXCUSED = re.compile(r"\bneeds? root\b|^minors: \S+ skipped")


@dataclass(frozen=True)
class Counts:
    """Numbers of tests, by outcome."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    excused: int = 0
    """Those of the skipped tests that may always be skipped."""

    def __add__(self, other: Counts) -> Counts:
        return Counts(*(ours + theirs for ours, theirs in zip(astuple(self), astuple(other), strict=True)))

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed" + (f", {self.skipped} skipped" if self.skipped else "")

    def to_text(self) -> str:
        """The value of the property `counts`, by which a test that runs a whole suite reports the tests in it."""
        return " ".join(map(str, astuple(self)))


def count_cases(cases: Iterable[ET.Element]) -> Counts:
    """Counts tests of a JUnit report. One that runs a whole suite counts as the tests in it, and as one failure at least."""
    total = Counts()
    for case in cases:
        has_failed = case.find("failure") is not None or case.find("error") is not None
        if (inner := case.find("properties/property[@name='counts']")) is not None:
            counts = Counts(*map(int, inner.attrib["value"].split()))
            total += counts + Counts(failed=int(has_failed and not counts.failed))
        elif has_failed:
            total += Counts(failed=1)
        elif (skip := case.find("skipped")) is not None:
            total += Counts(skipped=1, excused=int(_EXCUSED.search(skip.get("message", "")) is not None))
        else:
            total += Counts(passed=1)
    return total


def count_report(report: Path) -> Counts:
    """Counts all tests of pytest's report; none if pytest ended before it wrote one."""
    return count_cases(ET.parse(report).iter("testcase")) if report.exists() else Counts()


def why(output: str, report: Path | None) -> list[str]:
    """Names the failed tests with their output; if there are none, returns the last lines of the output.

    report: the suite's JUnit file from pytest, where it has one.
    """
    failures = _failures(output, report)
    if not failures:
        return output.splitlines()[-2 * _LINES_MAX :]
    lines: list[str] = []
    for name, said in failures[:_TESTS_MAX]:
        lines += [f"--- {name}", *(_both_ends(line, _WIDTH_MAX) for line in _ends_of(said.splitlines()))]
    if len(failures) > _TESTS_MAX:
        lines.append(f"--- and {len(failures) - _TESTS_MAX} more")
    return lines


def in_brief(output: str, report: Path | None) -> list[str]:
    """One line for each failed test, with the beginning and the end of its output: for readers of the table."""
    failures = _failures(output, report)[:_TESTS_MAX]
    return [f"{name}: {_both_ends(' '.join(said.split()), _WIDTH_MAX)}" for name, said in failures]


def _ends_of(lines: list[str]) -> list[str]:
    half = _LINES_MAX // 2
    return lines if len(lines) <= _LINES_MAX else [*lines[:half], "…", *lines[-half:]]


def _both_ends(text: str, width: int) -> str:
    half = width // 2
    return text if len(text) <= width else f"{text[:half]} … {text[-half:]}"


def _failures(output: str, report: Path | None) -> list[tuple[str, str]]:
    return _of_report(report) if report is not None and report.exists() else _of_cargo(output)


def _of_report(report: Path) -> list[tuple[str, str]]:
    """Pytest's text marks the error's lines with `E`, and ends with its place. The message has only the error's beginning."""
    failures: list[tuple[str, str]] = []
    for case in ET.parse(report).getroot().iter("testcase"):
        for kind in ("failure", "error"):
            if (found := case.find(kind)) is not None:
                place = _place(found.text or "")
                error = "\n".join(re.findall(r"^E +(.*)", found.text or "", re.MULTILINE)) or found.get("message", "")
                failures.append((f"{case.get('classname')}::{case.get('name')}", f"{error}\n{place}"))
    return failures


def _place(traceback: str) -> str:
    """The line that raised the error, after the last line in a file of tests if the error came from a library."""
    last = traceback.rstrip().rpartition("\n")[2]
    in_tests = re.findall(r"^\S*\btest_\w+\.py:\d+", traceback, re.MULTILINE)
    return f"{in_tests[-1]}, {last}" if in_tests and not last.startswith(in_tests[-1]) else last


def _of_cargo(output: str) -> list[tuple[str, str]]:
    """cargo prints the output of a failed test below its name, up to the next name or the list of all failed tests."""
    sections = re.finditer(
        r"^---- (\S+) stdout ----\n(.*?)(?=^---- \S+ stdout ----$|^failures:$|\Z)", output, re.M | re.S
    )
    return [(found[1], found[2].strip()) for found in sections]
