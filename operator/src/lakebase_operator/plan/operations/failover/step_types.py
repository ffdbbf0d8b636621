"""The steps that make a compute the writer, and end an earlier one. `Fence` is in `model.py`: all operations need it."""

from dataclasses import dataclass

from lakebase_operator.api.quantities import Lsn


@dataclass(frozen=True, order=True)
class LogEnd:
    """Where a log ends, in the order by which an election finds the best log."""

    term: int
    attempt: int
    lsn: Lsn


@dataclass(frozen=True)
class Grant:
    """`POST /v1/grant` on one agent."""

    member: str
    term: int
    writer: str
    predecessor_ended: bool
    least_end: LogEnd | None = None
    """The agent waits for more votes while the best log is worse, and forgets this grant if it restarts."""


@dataclass(frozen=True)
class Demote:
    """`POST /v1/demote` on one agent."""

    member: str
    term: int
    cleanly: bool = False
    """Shut PostgreSQL down and store its unlogged rows, instead of killing it. Only for an agent that reports such rows."""
