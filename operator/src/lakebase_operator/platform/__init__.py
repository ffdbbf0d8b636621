"""The interface between the planner and the environment: platforms observe members and apply the planner's steps.

`local` runs members as processes of this machine, `kubernetes` as pods. Neither decides which compute writes or which members
exist. The guarantees that the planner relies on are in `plan/model.py`.
"""

from typing import TYPE_CHECKING, Protocol

from lakebase_operator.api.call_problem import CallProblem

# Every command loads this package, and most need no models.
if TYPE_CHECKING:
    from lakebase_operator.api.cluster import Declared
    from lakebase_operator.plan.model import Observed, Outcome, Step
    from lakebase_operator.plan.reports import ComputeReport, LastReport


class Platform(Protocol):
    """What the reconcile loop needs from an environment that runs members."""

    async def observe(self, cluster: Declared) -> Observed:
        """Reads the stored status, then the state of all members. A member that does not answer is reported, not raised.

        `outcomes` is left empty: the caller, which runs the steps, fills it in.

        Raises: StatusUnreadable when the stored status cannot be read: then nothing may be planned.
        """
        ...

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds. Returns an empty report for a compute that no observation has polled yet."""
        ...

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step, within about a second. A member's failure is returned as the outcome, never raised."""
        ...


class VersionConflict(Exception):
    """The stored status changed since it was read: read it again and plan again."""


class StatusUnreadable(Exception):
    """The status store does not answer or holds no valid status; the message says what to do."""


class CallFailed(Exception):
    """A call got no valid answer. It may still have taken effect, unless the problem is REFUSED, UNREACHABLE or TLS."""

    def __init__(self, problem: CallProblem, message: str) -> None:
        super().__init__(message)
        self.problem = problem


class CallRefused(CallFailed):
    """The member answered with an error, so the call had no effect."""

    def __init__(self, status: int, word: str, message: str) -> None:
        super().__init__(CallProblem.HTTP, message)
        self.status = status
        self.word = word
