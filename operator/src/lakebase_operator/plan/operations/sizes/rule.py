"""Chooses the computes' size by their load: up as soon as one needs more, and down once all have needed less for the calm time.

An unchanged size keeps its texts, so a steady load causes no write of the status.
"""

from collections.abc import Callable
from dataclasses import dataclass

from lakebase_operator.api.compute_size import ComputeAutoscale, ComputeSize, Request, format_millicores, millicores
from lakebase_operator.api.quantities import format_size, parse_size, spell_duration
from lakebase_operator.plan.operations.sizes.load import calm_peak
from lakebase_operator.plan.operations.sizes.step_types import Load, Size

_SHRINK_MARGIN = 1.2
"""A smaller size must have this much room above the peak. Otherwise a load near a step would cross it again and again."""


@dataclass(frozen=True)
class _Scale:
    """The sizes of one resource: `least` times the powers of √2, in whole units, and `most`."""

    least: int
    most: int
    unit: int
    parse: Callable[[str], int]
    format: Callable[[int], str]

    def step_for(self, need: float) -> int:
        size, steps = self.least, 0
        while size < min(need, self.most):
            steps += 1
            size = round(self.least * 2 ** (steps / 2) / self.unit) * self.unit
        # A step just below the maximum would not be worth a resize.
        return self.most if steps and size * 1.1 > self.most else size


@dataclass(frozen=True)
class _Demand:
    """What the load says about one resource."""

    need: int = 0
    with_waits: int = 0
    why: str = ""


def choose(limits: ComputeAutoscale, known: ComputeSize, load: Load, now_ms: int, found: Size) -> ComputeSize:
    """Returns the next size. found: what the pods request, which counts where `known` has nothing, as after a lost status."""
    calm_ms, needs = limits.shrink_after, load.needs.values()
    peak = calm_peak(load, calm_ms)

    def follow(scale: _Scale, before: Request | None, in_pods: int, demands: list[_Demand], top: int | None) -> Request:
        present = scale.parse(before.quantity) if before else in_pods
        size = max(scale.least, min(present, scale.most))
        why = "the pods had it" if size == present else f"autoscale's {'min' if size > present else 'max'}"
        highest = max(demands, key=lambda it: it.need, default=_Demand())
        is_recent = before is not None and before.has_grown and abs(now_ms - before.since_ms) < calm_ms
        if size < min(highest.need, scale.most):
            # On a busy node the request caps what a compute gets, and only its waits tell how much it lacks.
            size, why = scale.step_for(max(highest.need, highest.with_waits)), highest.why
        elif top is not None and not is_recent and (smaller := scale.step_for(top * _SHRINK_MARGIN)) < size:
            size, why = smaller, f"no compute needed more for {spell_duration(calm_ms)}"
        if before is not None and size == present:
            return before
        return Request(quantity=scale.format(size), why=why, has_grown=size > present > 0, since_ms=now_ms)

    cpu = memory = None
    if limits.cpu is not None:
        scale = _Scale(millicores(limits.cpu.min), millicores(limits.cpu.max), 1, millicores, format_millicores)
        demands = [_Demand(it.size.cpu, it.cpu_with_waits, it.why_cpu) for it in needs]
        cpu = follow(scale, known.cpu, found.cpu, demands, None if peak is None else peak.cpu)
    if limits.memory is not None:
        scale = _Scale(limits.memory.min, limits.memory.max, 1 << 20, parse_size, format_size)
        demands = [_Demand(it.size.memory, why=it.why_memory) for it in needs]
        memory = follow(scale, known.memory, found.memory, demands, None if peak is None else peak.memory)
    return ComputeSize(cpu=cpu, memory=memory)


def size_of(chosen: ComputeSize | None) -> Size:
    """Returns the quantities in a status."""
    cpu, memory = (chosen.cpu, chosen.memory) if chosen else (None, None)
    return Size(millicores(cpu.quantity) if cpu else 0, parse_size(memory.quantity) if memory else 0)
