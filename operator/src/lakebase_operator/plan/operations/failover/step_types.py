"""The steps that make a compute the writer, and end an earlier one. `Fence` is in `model.py`: all operations need it."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Grant:
    """`POST /v1/grant` on one agent."""

    member: str
    term: int
    writer: str
    predecessor_ended: bool


@dataclass(frozen=True)
class Demote:
    """`POST /v1/demote` on one agent."""

    member: str
    term: int
    cleanly: bool = False
    """Shut PostgreSQL down and store its unlogged rows, instead of killing it. Only for an agent that reports such rows."""
