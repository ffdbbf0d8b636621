"""What the shipper of `spec.backup.stream` reports, and what the status keeps of that (`docs/formats/stream.md`)."""

from dataclasses import dataclass

from lakebase_operator.api.model import OperatorModel

STREAMING = "Streaming"
"""The type of the stream's condition."""


class StreamStatus(OperatorModel):
    """The stream of WAL to the backups' store. Its lag changes all the time, so only the shipper's metrics have it."""

    url: str
    shipper: str = ""
    """The member that writes the stream; empty while none is needed."""
    sealed_by: str = ""
    """UUID of the lakebase that has taken over. This one is then fenced for good, whatever its manifest says."""


@dataclass(frozen=True)
class ShipperReport:
    """The answer to `GET /v1/status` (`engine/crates/shipper/src/status.rs`)."""

    branch: str
    state: str
    shipped_lsn: str | None = None
    lag_bytes: int | None = None
    lag_ms: int | None = None
    backup_due: str | None = None
    sealed_by: str | None = None
    trouble: str | None = None

    @property
    def is_open(self) -> bool:
        """Whether the stream was read, and lets this lakebase write."""
        return self.state in ("shipping", "displaced")

    @property
    def summary(self) -> str:
        """The shipper's state in a few words."""
        if self.trouble:
            return "fails"
        return self.state if self.state != "shipping" or self.lag_ms is None else f"{self.lag_ms / 1000:.1f} s behind"


def sealed_text(by: str) -> str:
    """Says why a lakebase is fenced for good, and where its last commits are."""
    return (
        f"the standby {by} has taken over, so this lakebase accepts no writes and makes no backups any more; "
        "commits that did not reach the standby can be read in a branch, or with `export`"
    )
