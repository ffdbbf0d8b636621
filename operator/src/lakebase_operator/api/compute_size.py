"""`spec.compute.autoscale` and `status.computeSize`: the ranges of the computes' requests, and their present values."""

import math
from typing import Annotated, Self

from pydantic import ConfigDict, Field, model_validator

from lakebase_operator.api.container import Quantities, Resources
from lakebase_operator.api.model import Model, OperatorModel, rules
from lakebase_operator.api.quantities import SELF_MS, DurationMs, Processors, SizeBytes, parse_quantity, within

COMPUTES_SIZED = "ComputesSized"
"""The condition."""

_SHRINK_MS_MIN, _SHRINK_MS_MAX = 10_000, 86_400_000
_SHRINK_ADVICE = "write 10s to 1d"
_EMPTY_ADVICE = "write cpu, memory or both, each with min and max"
_ORDER_ADVICE = "write a max that is above min; for a fixed size, use resources"


class CpuRange(Model):
    """The least and the most CPU that a compute requests."""

    min: Processors
    max: Processors
    """Also the container's limit."""

    @model_validator(mode="after")
    def _in_order(self) -> Self:
        if millicores(self.min) <= 0:
            raise ValueError("write a min above 0, as in 250m")
        if millicores(self.max) <= millicores(self.min):
            raise ValueError(_ORDER_ADVICE)
        return self


class MemoryRange(Model):
    """The least and the most memory that a compute requests."""

    min: SizeBytes
    """A quarter of it is the default of `shared_buffers`, if that is more than 128MB."""
    max: SizeBytes
    """Also the container's limit."""

    @model_validator(mode="after")
    def _in_order(self) -> Self:
        if self.min < 1 << 20:
            raise ValueError("write a min of at least 1Mi, as in 1Gi")
        if self.max <= self.min:
            raise ValueError(_ORDER_ADVICE)
        return self


class ComputeAutoscale(Model):
    """The ranges in which the computes' requests follow the load, without a restart. On one machine the size is only shown."""

    model_config = ConfigDict(json_schema_extra=rules(("has(self.cpu) || has(self.memory)", _EMPTY_ADVICE)))

    cpu: CpuRange | None = None
    memory: MemoryRange | None = None
    shrink_after: Annotated[DurationMs, within(_SHRINK_ADVICE, _SHRINK_MS_MIN, _SHRINK_MS_MAX)] = Field(
        default=600_000,
        json_schema_extra=rules((f"{SELF_MS} >= {_SHRINK_MS_MIN} && {SELF_MS} <= {_SHRINK_MS_MAX}", _SHRINK_ADVICE)),
    )
    """How long the load must stay lower before a request falls, and how long a page that was read counts as needed."""

    def applied_to(self, declared: Resources) -> Resources:
        """Returns the resources that a pod starts with: it requests each `min`, and is limited to each `max`."""
        requests, limits = declared.requests, declared.limits
        cpu = (self.cpu.min, self.cpu.max) if self.cpu else (requests.cpu, limits.cpu)
        memory = (self.memory.min, self.memory.max) if self.memory else (requests.memory, limits.memory)
        least, most = (Quantities.model_construct(cpu=cpu[end], memory=memory[end]) for end in (0, 1))
        return Resources(requests=least, limits=most)

    @property
    def scaled(self) -> tuple[str, ...]:
        """Which of `cpu` and `memory` have a range."""
        return tuple(name for name, declared in (("cpu", self.cpu), ("memory", self.memory)) if declared is not None)

    def check_beside(self, declared: Resources) -> None:
        """Raises: ValueError if `resources` has a quantity that would have no effect."""
        for name in self.scaled:
            if getattr(declared.requests, name) or getattr(declared.limits, name):
                raise ValueError(f"autoscale.{name} sets the request and the limit: remove {name} from resources")

    @model_validator(mode="after")
    def _has_a_range(self) -> Self:
        if not self.scaled:
            raise ValueError(_EMPTY_ADVICE)
        return self


class Request(OperatorModel):
    """What each compute requests of one resource."""

    quantity: str
    why: str
    """The cause of the last change."""
    has_grown: bool = False
    """That change was a rise, so the request stays for `shrinkAfter` at least."""
    since_ms: int
    """Unix time in milliseconds."""


class ComputeSize(OperatorModel):
    """The size that the load calls for. All computes get it, so that the target of a failover has room."""

    cpu: Request | None = None
    memory: Request | None = None


def millicores(processors: str) -> int:
    """Returns thousandths of a processor, rounded up as Kubernetes does; 0 for an empty text. Raises: ValueError."""
    return math.ceil(parse_quantity(processors or "0") * 1000)


def format_millicores(count: int) -> str:
    """Writes thousandths of a processor as Kubernetes does: `250m`, `2`."""
    return f"{count}m" if count % 1000 else str(count // 1000)
