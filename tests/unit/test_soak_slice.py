"""The rotation of soak tests through CI."""

import pytest

from lakebase_testing.soak_slice import slice_of


@pytest.mark.parametrize(("count", "days"), [(2, 1), (9, 3), (10, 4), (83, 28)])
def test_every_test_has_its_turn_whatever_the_first_day(count: int, days: int) -> None:
    """No test is passed over where the rotation starts again."""
    tests = range(count)
    for first in range(20_000, 20_000 + count):
        slices = [slice_of(tests, day) for day in range(first, first + days)]

        assert sorted(test for each in slices for test in each) == list(tests)
        assert {len(each) for each in slices} <= {2, 3}
