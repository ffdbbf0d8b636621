"""The rule for the computes' size, on steps of the load and on a recorded day. `pytest -s` prints the figures of the manual."""

from collections.abc import Iterable, Sequence
from itertools import groupby, pairwise

import pytest

from lakebase_operator.api.compute_size import ComputeAutoscale, ComputeSize
from lakebase_operator.plan.operations.sizes.load import CPU_SHARE
from lakebase_operator.plan.operations.sizes.rule import choose
from lakebase_operator.plan.operations.sizes.step_types import Load, Size, Usage
from lakebase_testing.size_replay import CPU, CPU_MAX, READING_SECONDS, follow, recorded_day, requests

GIB = 1 << 30
MEMORY = ComputeAutoscale.model_validate({"memory": {"min": "1Gi", "max": "16Gi"}})
MINUTE = 60 // READING_SECONDS
"""In readings."""


def changes(values: Iterable[int]) -> list[int]:
    """The values without repetitions in a row."""
    return [value for value, _ in groupby(values)]


@pytest.mark.promise("A tenfold load has its CPU requested within 20 s, and given back within 15 minutes")
@pytest.mark.parametrize("begin", range(700, 700 + READING_SECONDS))
def test_tenfold_step_is_followed_at_any_moment_between_readings(begin: int) -> None:
    """5 of the 20 s are left for the status, the API server and the kubelet."""
    end = begin + 300
    found = requests([300] * begin + [3000] * 300 + [300] * 1000)

    grown = next(second for second, size in enumerate(found) if size > 3000)
    back = next(second for second, size in enumerate(found) if second > end and size == found[-1])
    print(f"requested after {grown - begin} s, given back after {back - end} s: {changes(found)}")
    assert 5 < grown - begin <= 15
    assert found[begin + 70] * CPU_SHARE >= 3000
    assert 600 < back - end <= 780
    assert found[-1] <= 1.5 * found[begin]


@pytest.mark.parametrize("used", [170, 175, 180, 345, 350, 355])
def test_load_that_wavers_about_a_step_does_not_flap(used: int) -> None:
    """It is a tenth higher for one minute in twelve, which is longer than the calm time."""
    found = changes(requests(([used * 1.05] * 60 + [used * 0.95] * 660) * 3))

    assert found == sorted(found)


def test_one_burst_changes_nothing_but_frequent_ones_count() -> None:
    """No two readings in a row see these bursts."""
    burst = [1000] * 5 + [0] * 5

    assert changes(requests([0] * 100 + burst + [0] * 100)) == [250]
    assert requests(burst * 10)[-1] == 1000


def test_waits_enlarge_a_rise_but_cause_none() -> None:
    """A compute that a busy node holds at its request would otherwise need four rises for a tenfold load."""
    assert changes(requests([150] * 60, waiting=4)) == [250]
    assert changes(requests([100] * 700 + [250] * 500, waiting=3)) == [250, 1414]


def test_memory_follows_processes_and_the_working_set() -> None:
    """1.5 GiB are three quarters of 2, and 3 more make 5, for which the next step is 5.7."""
    idle, busy = Usage(0, 0, GIB // 4, 0), Usage(0, 0, 3 * GIB // 2, 3 * GIB)

    found = follow(MEMORY, [idle] * 5 + [busy] * 5 + [Usage(0, 0, GIB, 99 * GIB)] * 5 + [idle] * 12 * MINUTE)

    assert changes(size.memory for size in found) == [GIB, 5793 << 20, 16 * GIB, GIB]


def test_new_operator_keeps_the_size_until_it_has_seen_the_calm_time_itself() -> None:
    """Time in which the primary does not answer is no calm."""
    known = choose(CPU, ComputeSize(), Load(), 0, Size(cpu=4000))
    idle = [Usage(0, 0, 0, 0)] * 6 * MINUTE

    found = follow(CPU, [*idle, *[None] * 20 * MINUTE, *idle], known)

    assert (found[30 * MINUTE].cpu, found[-1].cpu) == (4000, 250)


def test_counter_that_falls_and_jumps_back_is_no_load() -> None:
    """On one machine a backend may end while the processes are added up, and its time then appears in its parent's."""
    usages = [Usage(seconds * 10**6, 0, 0, 0) for seconds in (*[900] * 20, 100, *[900] * 20)]

    assert changes(size.cpu for size in follow(CPU, usages)) == [250]


def figures(used: Sequence[float]) -> tuple[float, float, list[int], list[int]]:
    """The mean request as a share of `max`, the share of seconds above the request, and when it rises and falls."""
    found = requests(used)
    steps = [(second, after - before) for second, (before, after) in enumerate(pairwise(found)) if after != before]
    short = sum(demand > size for demand, size in zip(used, found, strict=True)) / len(used)
    rises, falls = ([second for second, by in steps if by * sign > 0] for sign in (1, -1))
    return sum(found) / len(found) / CPU_MAX, short, rises, falls


@pytest.mark.promise(
    "Over a recorded day, requests average at most half of a fixed size for the peak, without flapping"
)
@pytest.mark.long
def test_recorded_day_takes_half_of_a_fixed_size() -> None:
    """`tests/bench/autoscale.py` measures what these requests do to latency."""
    mean, short, rises, falls = figures(recorded_day())

    print(f"mean {mean:.0%}, short in {short:.2%} of the seconds, {len(rises)} rises and {len(falls)} falls")
    assert mean <= 0.5
    assert short < 0.01
    assert 0 < len(rises) + len(falls) <= 24 * 4
    assert not any(0 <= fall - rise < 600 for rise in rises for fall in falls)
