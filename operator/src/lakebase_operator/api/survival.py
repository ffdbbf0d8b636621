"""What a lakebase survives, and the operator's record of its moves of safekeepers (`plan/cluster/spreading.py`)."""

from enum import StrEnum

from lakebase_operator.api.model import OperatorModel

FAULT_TOLERANT = "FaultTolerant"
"""The type of the condition that compares what a lakebase survives with what it should."""


class Survives(StrEnum):
    """The largest single loss after which writes go on without a person, and with every commit."""

    NOTHING = "Nothing"
    NODE = "Node"
    ZONE = "Zone"

    def covers(self, other: Survives) -> bool:
        """Whether this is at least as much as `other`."""
        return list(Survives).index(self) >= list(Survives).index(other)

    @property
    def noun(self) -> str:
        """`node` or `zone`, for messages."""
        return self.value.lower()


class Apart(OperatorModel):
    """A limit for the scheduler: a new safekeeper waits for a node or a zone that has fewer than `most` others."""

    across: Survives
    """`Node` or `Zone`."""
    most: int
    """The most safekeepers in one of those, the new one included."""
    among: tuple[str, ...] = ()
    """The safekeepers that count; empty: all. A former member may stay for a day, for an undo."""


class MoveAttempts(OperatorModel):
    """The attempts to move a safekeeper since the last one that succeeded."""

    count: int
    across: Survives
    """Whether the last attempt looked for another node or another zone."""
    generation: int
    """The generation of the spec at the last attempt."""
    started_ms: int
    """When the last attempt began, as Unix time in milliseconds."""
    problem: str = ""
    """Why the last attempt was given up."""
