"""The load of the computes, what their pods request, and what their nodes grant, for `compute.autoscale`."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from control_plane.agent import Agent
from control_plane.loop import Loop, Operator
from control_plane.members import Members
from control_plane.violation import Violation
from lakebase_operator.api.compute_size import ComputeAutoscale
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.operations.sizes.load import INTERVAL_MS, track
from lakebase_operator.plan.operations.sizes.rule import size_of
from lakebase_operator.plan.operations.sizes.step_types import Load, ObservedRequests, SetRequests, Size, Usage

AUTOSCALE = {"cpu": {"min": "250m", "max": 4}, "memory": {"min": "1Gi", "max": "16Gi"}, "shrinkAfter": "10s"}
LEAST, MOST = Size(250, 1 << 30), Size(4000, 16 << 30)


@dataclass
class _Pod:
    agent: Agent
    instance: int
    asked: Size = LEAST
    granted: Size = LEAST


@dataclass
class _Watch:
    """What one life of an operator has measured."""

    life: int
    load: Load = field(default_factory=Load)
    cpu_us: dict[str, int] = field(default_factory=dict[str, int])


class Sizes:
    """Each observation counts as one reading of the usage, so that sizes change as quickly as all else in a walk."""

    def __init__(self, members: Members) -> None:
        """Starts without load, and with room on all nodes."""
        self.used = Size()
        """By each primary."""
        self.full: set[str] = set()
        """The computes whose nodes grant no more."""
        self._members = members
        self._pods: dict[str, _Pod] = {}
        self._watches: dict[Operator, _Watch] = {}

    def pod(self, name: str) -> _Pod | None:
        """The pod of a running compute, after its node has granted what it can."""
        agent, pod = self._members.agents.get(name), self._pods.get(name)
        if agent is None or not agent.running:
            return None
        if pod is None or pod.agent is not agent or pod.instance != agent.instance:
            pod = self._pods[name] = _Pod(agent, agent.instance)
        if name not in self.full or all(new <= old for new, old in zip(pod.asked, pod.granted, strict=True)):
            pod.granted = pod.asked
        return pod

    def set_requests(self, step: SetRequests) -> None:
        """Carries the step out. Raises: Violation."""
        is_within = all(least <= it <= most for least, it, most in zip(LEAST, step.size, MOST, strict=True))
        if not is_within or step.size == MOST:
            raise Violation(f"{step} leaves the declared range, or the pod's QoS class")
        if (pod := self.pod(step.name)) is not None and str(pod.instance) == step.instance:
            pod.asked = step.size

    def added_to(self, observed: Observed, operator: Operator, limits: ComputeAutoscale | None) -> Observed:
        """Returns the observation with the load, and on Kubernetes with the requests."""
        watch, status = self._watches.get(operator), observed.status
        if watch is None or watch.life != operator.life or status.is_asleep:
            watch = self._watches[operator] = _Watch(operator.life)
        if limits is None:
            return observed
        usages: dict[str, Usage | None] = {}
        members = dict(observed.members)
        for name, last in observed.computes.items():
            used = self.used if name == status.primary else Size()
            watch.cpu_us[name] = watch.cpu_us.get(name, 0) + used.cpu * INTERVAL_MS
            usages[name] = last.now and Usage(watch.cpu_us[name], 0, 0, used.memory)
            if not observed.site.local_proxy and (pod := self.pod(name)) is not None:
                requests = ObservedRequests(pod.asked, pod.granted, MOST, "no room" if pod.asked != pod.granted else "")
                members[name] = replace(members[name], requests=requests)
        watch.load = track(watch.load, usages, status.primary, watch.load.at_ms + INTERVAL_MS, limits.shrink_after)
        return replace(observed, members=members, compute_load=watch.load)

    def differences(self, loop: Loop) -> Iterator[str]:
        """Yields the computes of a loop that do not have its stored size."""
        size = size_of(loop.status.compute_size)
        for grant in loop.status.computes:
            pod = self.pod(grant.name)
            if pod is None or pod.granted not in (size, size._replace(cpu=size.cpu - 1)):
                yield f"{grant.name} does not have the size {size}"
