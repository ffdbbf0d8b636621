"""An operator that freezes itself at a chosen point of a change of the writer, or of an upgrade.

A phase may last only some milliseconds, so a test that polls the status misses it on a quick machine. This module is also the
program that the supervisor runs in the operator's place: the real operator, with a check after each step.
"""

import os
import signal
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from lakebase_operator.__main__ import main
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import FailoverPhase
from lakebase_operator.plan.model import Observed, Outcome, Result, Step, WriteStatus
from lakebase_operator.plan.operations.failover.step_types import Grant
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OPERATOR
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.platform.local.members import Phase, WantedMember
from lakebase_operator.view_model import restore_doing
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for

# Right after the status with this phase is stored, or right after a compute has accepted its term (`granted`).
# The points of an upgrade are its phases as `view_model.restore_doing` names them.
Point = FailoverPhase | str


@contextmanager
def halting_operator(lakebase: LocalLakebase, point: Point) -> Generator[Callable[[], procfs.Process]]:
    """Replaces the operator by one that freezes itself once, at `point`; yields a function that waits for that, and returns the
    frozen process. An operator that the supervisor starts after it does not halt.
    """
    usual = lakebase.directory.supervisor.wanted_member(OPERATOR)
    assert usual is not None
    # The first operator that observes the lakebase removes this file, and only that one halts.
    ticket = lakebase.root / "halt"
    ticket.touch()
    python, _, _, *arguments = usual.command
    halting = replace(
        usual,
        command=[python, "-m", __name__, point, str(ticket), *arguments],
        environment={**usual.environment, "PYTHONPATH": str(Path(__file__).parents[1])},
        incarnation=usual.incarnation + 1,
    )
    process = _run(lakebase, halting)

    def wait_halted() -> procfs.Process:
        wait_for(f"the operator to halt at `{point}`", lambda: procfs.state(process.pid) == "T")
        return process

    try:
        wait_for("the operator's first observation", lambda: not ticket.exists())
        yield wait_halted
    finally:
        procfs.send(process, signal.SIGKILL)
        _run(lakebase, replace(usual, incarnation=halting.incarnation + 1))


def _run(lakebase: LocalLakebase, operator: WantedMember) -> procfs.Process:
    """Has the supervisor replace the operator's process; returns the new one."""
    lakebase.directory.supervisor.want(operator)

    def is_running() -> bool:
        state = lakebase.state(OPERATOR)
        return state.incarnation == operator.incarnation and state.phase is Phase.RUNNING

    wait_for("the next operator", is_running)
    return lakebase.process(OPERATOR)


def _has_reached(point: str, step: Step) -> bool:
    if isinstance(step, WriteStatus):
        if step.status.restore is not None:
            return restore_doing(step.status.restore) == point
        return step.status.failover is not None and step.status.failover.phase == point
    return isinstance(step, Grant) and point == "granted"


def _take(ticket: Path) -> bool:
    """Removes the file; returns whether it was there."""
    was_there = ticket.exists()
    ticket.unlink(missing_ok=True)
    return was_there


def _operate(point: str, ticket: Path, arguments: list[str]) -> int:
    """Runs the operator with `arguments`; returns its exit status."""
    observe, apply = LocalPlatform.observe, LocalPlatform.apply
    is_armed = False

    async def observe_and_arm(self: LocalPlatform, cluster: Declared) -> Observed:
        nonlocal is_armed
        observed = await observe(self, cluster)
        is_armed = _take(ticket) or is_armed
        return observed

    async def apply_and_halt(self: LocalPlatform, cluster: Declared, step: Step) -> Outcome:
        nonlocal is_armed
        outcome = await apply(self, cluster, step)
        if is_armed and outcome.result is Result.DONE and _has_reached(point, step):
            is_armed = False
            os.kill(os.getpid(), signal.SIGSTOP)
        return outcome

    LocalPlatform.observe, LocalPlatform.apply = observe_and_arm, apply_and_halt
    return main(arguments)


if __name__ == "__main__":
    raise SystemExit(_operate(sys.argv[1], Path(sys.argv[2]), sys.argv[3:]))
