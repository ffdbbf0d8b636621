"""The operator's image and turns in the simulated world, and the rule that changes reach members only through a window."""

import re

from control_plane.members import Members
from control_plane.violation import Violation
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.maintenance import NOW
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import EnsureMember, Observed, ObservedFleet, Plan, RequestKind
from lakebase_operator.resources.site import ENGINE_ROLES

HOUR_MS = 3_600_000
WINDOW = {"window": "0 1-23/2 * * *", "duration": "1h"}
"""The odd hours. The world begins in an even one."""


def is_open(now: int) -> bool:
    """Whether `WINDOW` is open, by other arithmetic than the planner's."""
    return now // HOUR_MS % 2 == 1


class Maintenance:
    """What the platform says about images and turns, and which values have had their chance to get to the members."""

    def __init__(self, members: Members) -> None:
        """Begins with the members' image, and without turns."""
        self.members = members
        self.image = members.image
        self.has_turns = False
        self.is_turn_free = True
        self._permitted: set[str] = {self.image}

    def fleet(self, loop: str, status: ClusterStatus) -> ObservedFleet:
        """What the platform observes for a loop."""
        members = self.members
        running = {image for name, image in members.images.items() if members.owners.get(name) == loop}
        wants_turn = status.maintenance is not None and status.maintenance.wants_turn
        return ObservedFleet(
            self.image,
            has_turns=self.has_turns,
            has_turn=wants_turn and self.is_turn_free,
            running_engine_image=min(running) if len(running) == 1 else "",
        )

    def judge_plan(self, spec: ClusterSpec, observed: Observed, decided: Plan, *, was_reset: bool) -> None:
        """Checks the beginning of a rollout, and the values that a plan would start computes with."""
        before, after = (it.maintenance and it.maintenance.rollout for it in (observed.status, decided.status))
        request = observed.request
        is_asked = request is not None and (request.kind, request.to) == (RequestKind.RESTART, NOW)
        is_urgent = is_asked and request is not None and request.id != observed.status.last_request
        may_begin = spec.maintenance is None or is_open(observed.now_ms) or is_urgent
        if after and after.mark != (before.mark if before else "") and not may_begin:
            raise Violation("a requested restart begins outside the window")
        # A lost status forgets which parameters wait, and an old one brings back its own.
        is_unknown = was_reset or not observed.status.bootstrap.declared
        if observed.host is None and (may_begin or before or is_unknown):
            self._permitted.add(spec.postgres.parameters.get("max_connections", ""))
            has_turn = not self.has_turns or observed.fleet.has_turn or is_urgent
            if is_unknown or (may_begin and has_turn) or (before and before.engine_image):
                self._permitted.add(observed.fleet.engine_image)
        for step in decided.steps:
            text = step.manifest.files.get("compute.toml", "") if isinstance(step, EnsureMember) else ""
            for value in re.findall(r'^max_connections = "(\d+)"', text, re.MULTILINE):
                if spec.maintenance is not None and not was_reset and value not in self._permitted:
                    raise Violation(f"a compute gets max_connections = {value} outside the window")

    def judge_image(self, step: EnsureMember, image: str, *, is_held: bool) -> None:
        """Checks the image that the platform would start a member with."""
        if is_held and step.manifest.role in ENGINE_ROLES and image not in self._permitted:
            raise Violation(f"{step.manifest.name} gets {image} outside the window, or out of turn")
