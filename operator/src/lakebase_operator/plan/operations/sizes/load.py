"""Turns the computes' counters into what they need, and remembers the peaks for `rule.py`.

All this lives in the operator's memory, so it costs no write of the status. A new operator starts without it, which delays a
shrink and never causes one.
"""

from collections.abc import Iterable, Mapping

from lakebase_operator.api.compute_size import format_millicores
from lakebase_operator.api.quantities import size_text
from lakebase_operator.plan.operations.sizes.step_types import Load, Meter, Need, Size, Usage

INTERVAL_MS = 5000
"""The time between two readings. A rise counts once it has filled two intervals, so after 10 to 15 s."""
CPU_SHARE = 0.7
"""Over a minute, a compute is to use at most this share of its CPU request. Beyond it, queues make the slowest queries slower."""
BURST_SHARE = 0.95
"""The same for two intervals in a row. Below 1, since a busy node gives a compute no more than its request."""
MEMORY_SHARE = 0.75
"""The share for memory that cannot be reclaimed. The rest is for the next sort, and for WAL that is not on the disk yet."""

_INTERVALS_MAX = 12
"""The mean is over a minute, or over the calm time if that is shorter."""
_PERIODS = 10
"""The calm time is remembered in this many periods, so a shrink comes up to a tenth late."""


def track(load: Load, usages: Mapping[str, Usage | None], primary: str, now_ms: int, calm_ms: int) -> Load:
    """Returns the load after one more reading of all computes; None stands for no answer.

    Only time in which the primary was measured counts as calm.
    """
    intervals = min(_INTERVALS_MAX, calm_ms // INTERVAL_MS)
    meters = {name: _read(load.meters.get(name, Meter()), usage, now_ms, intervals) for name, usage in usages.items()}
    needs = {name: need for name, it in meters.items() if usages[name] and (need := _need(name, it, intervals))}
    observed_ms = min(now_ms - load.at_ms, 2 * INTERVAL_MS) if primary in needs else 0
    highest = _highest(need.size for need in needs.values())
    *peaks, (open_ms, peak) = load.peaks or [(0, Size())]
    if open_ms >= calm_ms / _PERIODS:
        peaks, open_ms, peak = [*peaks, (open_ms, peak)], 0, Size()
    peaks.append((open_ms + observed_ms, _highest((peak, highest))))
    while sum(ms for ms, _ in peaks[1:]) >= calm_ms:
        del peaks[0]
    return Load(meters, needs, tuple(peaks), now_ms)


def calm_peak(load: Load, calm_ms: int) -> Size | None:
    """The highest need of the calm time; None until that much time has been observed."""
    return _highest(peak for _, peak in load.peaks) if sum(ms for ms, _ in load.peaks) >= calm_ms else None


def _read(meter: Meter, usage: Usage | None, now_ms: int, intervals: int) -> Meter:
    if usage is None:
        return meter
    if meter.readings and usage.cpu_us < meter.readings[-1][1].cpu_us:
        # The compute has restarted, or a process has ended while its time was read. The next reading would then be a jump.
        return Meter()
    return Meter((*meter.readings[-intervals:], (now_ms, usage)))


def _need(name: str, meter: Meter, intervals: int) -> Need | None:
    readings = meter.readings
    if len(readings) < 3:
        return None

    def busy(first: int, last: int, *, waits: bool) -> float:
        (began_ms, before), (ended_ms, after) = readings[first], readings[last]
        waited_us = max(0, after.cpu_wait_us - before.cpu_wait_us) if waits else 0
        return (after.cpu_us - before.cpu_us + waited_us) / max(1, ended_ms - began_ms)

    def burst(*, waits: bool) -> float:
        return min(busy(-3, -2, waits=waits), busy(-2, -1, waits=waits))

    mean = busy(0, -1, waits=False) if len(readings) > intervals else 0
    cpu, used = max((mean / CPU_SHARE, mean), (burst(waits=False) / BURST_SHARE, burst(waits=False)))
    usage = min((it for _, it in readings[-2:]), key=_memory)
    fixed, read = size_text(usage.unreclaimable_bytes), size_text(usage.working_set_bytes)
    return Need(
        Size(round(cpu), _memory(usage)),
        round(burst(waits=True) / BURST_SHARE),
        f"{name} used {format_millicores(round(used))}",
        f"{name} used {fixed}, and read {read} of cached pages",
    )


def _memory(usage: Usage) -> int:
    return round(usage.unreclaimable_bytes / MEMORY_SHARE) + usage.working_set_bytes


def _highest(sizes: Iterable[Size]) -> Size:
    return Size(*map(max, zip(Size(), *sizes, strict=True)))
