"""A plugin for pytest that keeps a few soak tests, and others each day, so that CI notices those that no longer pass.

The day is that of the last commit, not today: a commit always gets the same tests, and `make test ONLY=soak-slice` repeats them.
"""

import math
import subprocess
from collections.abc import Sequence

import pytest

_TESTS_A_DAY = 3
_SECONDS_A_DAY = 86_400


def slice_of[Test](tests: Sequence[Test], day: int) -> list[Test]:
    """Returns the tests of a day, which lie far apart: the tests of one file are alike."""
    days = math.ceil(len(tests) / _TESTS_A_DAY)
    return list(tests[day % days :: days])


def _takes_turns(item: pytest.Item) -> bool:
    """CI has no time for a slow tool, nor for a test that needs a timeout of its own: one of those takes ten minutes."""
    soak = item.get_closest_marker("soak")
    return soak is not None and not soak.kwargs and item.get_closest_marker("timeout") is None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keeps the day's slice."""
    committed = subprocess.check_output(["git", "log", "-1", "--format=%ct"], cwd=config.rootpath, text=True)
    kept = slice_of([item for item in items if _takes_turns(item)], int(committed) // _SECONDS_A_DAY)
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = kept
