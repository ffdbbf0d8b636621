"""How `drill` reads latencies from a member's histogram."""

import pytest

from lakebase_operator.cli.verbs.drill.latency import Histogram, Latency, between, histogram
from lakebase_operator.user_messages import CommandFailed


def reading(fast: int, slow: int, endless: int) -> Histogram:
    """A histogram with so many calls of 1 ms, 100 ms and 10 s."""
    count = fast + slow + endless
    samples = {'bucket{le="0.002"}': fast, 'bucket{le="0.2"}': fast + slow, 'bucket{le="+Inf"}': count}
    lines = (
        f"t_{name} {it}"
        for name, it in {**samples, "count": count, "sum": fast / 1000 + slow / 10 + endless * 10}.items()
    )
    return histogram("\n".join(["other_t_count 7", *lines]), "t")


@pytest.mark.parametrize(
    ("calls", "mean_ms", "p99_ms"), [((99, 1, 0), 1.99, 2), ((98, 2, 0), 2.98, 200), ((98, 0, 2), 200.98, None)]
)
def test_only_calls_between_the_readings_count(calls: tuple[int, int, int], mean_ms: float, p99_ms: int | None) -> None:
    """A safekeeper's histogram has all flushes since its start."""
    after = reading(*(50 + more for more in calls))

    assert between("disk", reading(50, 50, 50), after) == Latency("disk", 100, mean_ms, p99_ms)


@pytest.mark.parametrize("after", [(5, 5, 0), (1, 1, 0), (1, 90, 0)])
def test_idle_or_restarted_member_has_no_latency(after: tuple[int, int, int]) -> None:
    """The difference would be meaningless."""
    with pytest.raises(CommandFailed, match="restarted or was idle"):
        between("disk", reading(5, 5, 0), reading(*after))
