"""The parts of a status that are about clients: the sleep of an unused lakebase, and the pause of its poolers."""

from enum import StrEnum

from pydantic import Field

from lakebase_operator.api.model import OperatorModel


class SleepPhase(StrEnum):
    """How far a lakebase is on its way into sleep, or out of it."""

    CLOSING = "closing"
    """The computes run, and the endpoints are being pointed at the proxy."""
    CLOSED = "closed"
    """New clients arrive at the proxy. The computes are asked once more whether they are idle."""
    ASLEEP = "asleep"
    """The term belongs to no writer, and the computes are removed."""
    WAKING = "waking"
    """One compute starts and becomes the primary."""


class StorageSleep(OperatorModel):
    """The page servers of a sleeping lakebase: they run, upload what they have, or are stopped."""

    since_ms: int
    """When they were last needed, or were stopped, as Unix time in milliseconds."""
    lsn: str = ""
    """The position up to which they upload, or have uploaded. Empty while they only run."""
    unflushed: tuple[str, ...] = ()
    """The page servers that have not confirmed that upload yet."""
    is_stopped: bool = False
    without_safekeepers: bool = False
    """The page servers are gone, and no safekeeper is polled. In a LakebaseCluster: no branch needs them, so they are stopped."""


class SleepState(OperatorModel):
    """The sleep of a lakebase."""

    phase: SleepPhase
    since_ms: int
    """When the phase began, as Unix time in milliseconds."""
    commit_lsn: str = "0/0"
    """In the phase `asleep`: the last commit before the computes were removed."""
    storage: StorageSleep | None = Field(default=None, exclude_if=lambda value: value is None)
    """In the phase `asleep`, with `compute.storageSleepAfter`."""
    erase_lake_ms: int | None = Field(default=None, exclude_if=lambda value: value is None)
    """When it wakes to erase deleted rows from the lake."""


class Erasure(OperatorModel):
    """The last pass in which the page servers erased deleted data."""

    # When the pass ended or was given up, as Unix time in milliseconds. These are comments since the CRD has no room for more.
    tried_ms: int
    # Every shard has erased what the history had passed at this position.
    lsn: str = "0/0"
    # No write before this time is left for the history to pass.
    since_ms: int = 0
    # The history is known to begin after `lsn`.
    is_behind: bool = False


class PauseState(OperatorModel):
    """The poolers hold new transactions, because the primary is about to change or restart."""

    started_ms: int
    """Unix time in milliseconds."""
    is_repeated: bool = False
    """An earlier pause for this change ran out, for example while the operator was away. There is no third one."""
