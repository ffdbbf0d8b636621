"""`wait_for`, on which all tests with real processes rely."""

import pytest

from lakebase_testing.waiting import wait_for


@pytest.mark.parametrize("not_yet", [None, False, 0, "", []])
def test_no_false_value_ends_a_wait(not_yet: object) -> None:
    """Regression: a count of 0 ended the wait for a row, and the test failed only on a slow machine."""
    values = iter([not_yet, 7])
    assert wait_for("a row", lambda: next(values)) == 7


def test_a_timeout_names_the_last_value() -> None:
    """A caller that takes 0 for a result sees why the wait went on."""
    with pytest.raises(AssertionError, match="for the exit status; the last value was 0"):
        wait_for("the exit status", lambda: 0, timeout_seconds=0)
