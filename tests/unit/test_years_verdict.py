"""The verdict of the long run in `tests/years` finds growth, and is not misled by noise."""

from collections.abc import Callable

import pytest

from years.verdict import trends

MIB = 1 << 20
CASES: list[tuple[str, Callable[[int], float], bool]] = [
    ("bytes control", lambda number: 20_000 + 20 * number, True),
    ("files known", lambda number: number // 100, True),
    ("descriptors of operator", lambda number: 40 + number // 100, True),
    ("memory of operator", lambda number: 60 * MIB + 8192 * number, True),
    ("series of operator", lambda number: 500 + number // 100, True),
    ("seconds of a wake", lambda number: 0.5 + number / 1000, True),
    ("memory of demo-ps-0", lambda number: 16 * MIB + 10240 * number, True),
    ("memory of demo-ps-0", lambda number: 16 * MIB + min(6000 * number, 8 * MIB), False),
    ("files known", lambda number: min(number, 256), False),
    ("files layers", lambda number: 10 + number % 40, False),
    ("memory of operator", lambda number: 900 * MIB if number == 1999 else 60 * MIB, False),
]


@pytest.mark.parametrize(("gauge", "value", "has_grown"), CASES)
def test_steady_growth_fails_and_bounded_growth_passes(
    gauge: str, value: Callable[[int], float], has_grown: bool
) -> None:
    """A list that fills early, a sawtooth and a single peak are no growth."""
    (trend,) = trends([{gauge: value(number)} for number in range(2000)])
    assert trend.has_grown == has_grown


def test_a_kind_of_file_that_appears_late_has_grown() -> None:
    """The gauges are whatever is found, so the early samples may lack one."""
    (trend,) = trends([{"files holds": 50} if number > 50 else {} for number in range(100)])
    assert (trend.early, trend.late, trend.has_grown) == (0, 50, True)


@pytest.mark.parametrize("samples", [[], [{"seconds of a wake": 1.0}] * 50 + [{}] * 50])
def test_missing_samples_give_no_verdict(samples: list[dict[str, float]]) -> None:
    """A run that measured nothing must not pass."""
    with pytest.raises(ValueError, match=r"no tenths|no median"):
        trends(samples)
