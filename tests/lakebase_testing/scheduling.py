"""A plugin for pytest-xdist: the longest files go first, each worker has its own ports, and the run says how long it will take.

A file runs whole on one worker, so that its tests can share a lakebase. In tests/suites each test is scheduled by itself.
"""

import os
import signal
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

from lakebase_testing.estimate import TIMES, Estimate, known_seconds

_TIMES = TIMES / "tests.json"
# The Rust tests use lower ports. Of the higher ones, test_documents.py uses some, and the kernel the rest.
_PORTS = range(15_000, 31_000)
# Each worker needs about a thousand ports.
_WORKERS_MAX = 16
# A new file may be long, and must not start last.
_UNKNOWN_SECONDS = 60.0


def part_of(test_id: str) -> str:
    """Returns the name of what a worker takes as a whole: the test's file, or in tests/suites the test."""
    return test_id if test_id.startswith("suites/") else test_id.partition("::")[0]


def ports_of(worker: int, workers: int) -> str:
    """Returns a worker's LAKEBASE_PORTS. Otherwise it could take the port of a server that another test stopped on purpose."""
    share = len(_PORTS) // workers
    first = _PORTS.start + worker * share
    return f"{first}-{first + share - 1}"


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_auto_num_workers() -> int:
    """Three workers for two processors: tests wait for disks and timers, but each further lakebase costs CPU while it waits."""
    return min((3 * len(os.sched_getaffinity(0)) + 1) // 2, _WORKERS_MAX)


def pytest_configure(config: pytest.Config) -> None:
    """Gives a worker its ports, and the main process its display of progress."""
    worker: dict[str, Any] | None = getattr(config, "workerinput", None)
    if worker is None:
        config.pluginmanager.register(_Progress(config))
        # Ctrl-C reaches the workers, too. If it ended this process, they would be killed before they have ended their servers.
        signal.signal(signal.SIGINT, lambda _number, _frame: None)
    else:
        os.environ["LAKEBASE_PORTS"] = ports_of(int(worker["workerid"].removeprefix("gw")), worker["workercount"])


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Puts the longest parts first, so that all workers finish at about the same time. A file keeps its order."""
    seconds = known_seconds(_TIMES)
    items.sort(key=lambda item: -seconds.get(part_of(item.nodeid), _UNKNOWN_SECONDS))


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadScopeScheduling:
    """Hands out parts in the order of the collection."""
    config.option.loadscopereorder = False
    return _ByPart(config, log)


class _ByPart(LoadScopeScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return part_of(nodeid)


class _Progress:
    """Prints a line for each finished part, and keeps its time for the next run."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._tests_left: Counter[str] = Counter()
        self._seconds: dict[str, float] = {}
        self._failed: set[str] = set()
        self._estimate: Estimate | None = None

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        if self._estimate is None:
            self._tests_left = Counter(map(part_of, ids))
            self._estimate = Estimate(list(self._tests_left), _TIMES, self._config.option.numprocesses)
            print(f"\n{len(ids)} tests in {len(self._tests_left)} parts: {self._estimate}", flush=True)

    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        """Leaves out the dot for each passed test."""
        return ("passed", "", "") if report.passed and report.when == "call" else None

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        part = part_of(report.nodeid)
        self._seconds[part] = self._seconds.get(part, 0) + report.duration
        if report.failed:
            self._failed.add(part)
            print(f"\nFAILED {report.nodeid}\n{report.longreprtext[-2_000:]}", flush=True)
        if report.when != "teardown" or self._estimate is None:
            return
        self._tests_left[part] -= 1
        if not self._tests_left[part]:
            self._estimate.took(part, None if part in self._failed else round(self._seconds[part], 1))
            print(f"{part}: {self._seconds[part]:.0f} s; {self._estimate}", flush=True)
