"""No promise is left to `make soak`."""

import pytest

from lakebase_testing.promises import Marked, all_tests, left_to_soak, marked_in

PROMISE = '@pytest.mark.promise("Rows stay")\n'
SOAK = "@pytest.mark.soak\n"


def one(file: str, markers: str) -> list[Marked]:
    """Returns the test of a file that has one, with these lines before it."""
    return list(marked_in(file, f"{markers}def test_it(): ..."))


def test_ci_checks_every_promise() -> None:
    """CI's time limit must not decide what gets checked."""
    tests = all_tests()

    assert len({promise for test in tests for promise in test.promises}) > 150
    assert left_to_soak(tests) == []


@pytest.mark.parametrize("soak", [SOAK, "pytestmark = pytest.mark.soak\n", "pytestmark = [pytest.mark.soak]\n"])
def test_a_promise_with_only_a_soak_test_is_found(soak: str) -> None:
    """Neither a model nor a nightly scenario stands in for it, but a test on real processes does."""
    long = one("integration/test_long.py", soak + PROMISE)

    assert len(left_to_soak(long)) == 1
    assert len(left_to_soak(long + one("unit/test_model.py", PROMISE) + one("e2e/test_night.py", PROMISE))) == 1
    assert left_to_soak(long + one("integration/test_short.py", PROMISE)) == []


def test_a_soak_test_says_why_it_is_one() -> None:
    """Otherwise leaving out the promise would pass the check."""
    assert len(left_to_soak(one("integration/test_long.py", SOAK))) == 1
    assert left_to_soak(one("integration/test_long.py", '@pytest.mark.soak(tool="Spark")\n')) == []
