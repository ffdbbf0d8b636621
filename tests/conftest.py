"""Settings for all tests."""

import gc
import signal
from collections.abc import Generator

import pytest

from lakebase_testing import running
from lakebase_testing.environment import IS_SOAK


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leaves the tests that are marked `soak` to `make soak`."""
    if not IS_SOAK:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("soak")])
        items[:] = [item for item in items if not item.get_closest_marker("soak")]


def pytest_collection_finish() -> None:
    """The modules of all tests stay to the end, so the garbage collector need not visit their objects again and again."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the logs of the fixtures' lakebases to the report of a failed test."""
    report = yield
    if report.failed:
        report.sections += [("logs", text) for text in running.note_failure()]
    return report


@pytest.fixture(scope="session", autouse=True)
def interrupts_interrupt() -> None:
    """Restores SIGINT: a shell starts background jobs with SIGINT ignored, and the programs of the tests would inherit that."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
