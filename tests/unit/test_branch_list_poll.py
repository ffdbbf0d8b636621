"""How often the branch list is asked for. Each count of its sizes costs list requests for every branch."""

import pytest

from lakebase_operator.platform.branch_list_poll import calm_seconds


def test_unchanged_list_is_counted_every_two_hours_and_each_count_is_fetched() -> None:
    """Regression: it was counted every minute, also while all branches slept. A count runs after the request that starts it."""
    asked = [0.0]
    while asked[-1] < 86_400:
        asked.append(asked[-1] + calm_seconds(asked[-1], asked[-1] - asked[-2] if asked[1:] else 0))

    assert asked[:2] == [0, 60]
    assert len(asked) < 2 * (24 + 8)
    assert sorted((asked[-1] - asked[-2], asked[-2] - asked[-3])) == pytest.approx([30, 7200])
