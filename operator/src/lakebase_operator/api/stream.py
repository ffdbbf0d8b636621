"""What the shipper of `spec.backup.stream` reports, and what the status keeps of the stream, on both of its sides."""

import re
from dataclasses import dataclass
from enum import StrEnum

from pydantic import Field

from lakebase_operator.api.model import OperatorModel
from lakebase_operator.command_lines import Commands

STREAMING = "Streaming"
"""The type of the stream's condition, on both sides."""
LOGINS_MATCH = "LoginsMatch"
STANDBY_PHASE = "Standby"
LIMIT_DEFERRED = "maxLoss applies only once this lakebase's own stream has been current"
PLANNED = "planned"
"""The `to` of a request to promote that must lose nothing."""
BEFORE_MISSING = "before-missing-"
"""With an object's number, the `to` of a request to promote that gives up the commits from that object on."""
NOT_ECHOED = (
    "the source does not answer this standby's probes: either it writes to another bucket, of which this one is a replica, "
    "and would never see the seal, or its engine is too old to answer"
)
PROMOTION_FAILED = (
    "the promotion has failed after it sealed the stream, so neither side accepts writes: "
    "this one has no database, and the source stops when it sees the seal"
)
HANDED_OVER = "writes have ended for a handover: promote the standby, or run `{handover --cancel}`"
"""For `Commands.fill`."""


class HandoverPhase(StrEnum):
    """The current phase of a planned move, at its source. There is no primary in any of them."""

    STOP = "stop"
    END = "end"
    """The end of the log is being marked in the stream."""
    ENDED = "ended"
    CANCEL = "cancel"


class Handover(OperatorModel):
    """A planned move that the standby has not completed yet."""

    phase: HandoverPhase
    number: int
    request: str = ""
    old_primary: str = ""
    since_ms: int = 0
    """When it began, or when its cancellation was last tried."""
    end_of_log: str = ""
    problem: str = ""
    """Why it is being cancelled."""


class StoredOutline(OperatorModel):
    """The outline of the manifest that was last to be stored beside the backups, for a standby to compare."""

    digest: str
    since_ms: int
    """When its job began, or failed."""
    is_running: bool = True
    problem: str = ""


class StreamStatus(OperatorModel):
    """The stream of WAL to the backups' store. Its lag changes all the time, so only the shipper's metrics have it."""

    url: str
    shipper: str = ""
    """The member that writes the stream; empty while none is needed."""
    sealed_by: str = ""
    """UUID of the lakebase that has taken over. This one is then fenced, whatever its manifest says."""
    has_handed_over: bool = Field(default=False, exclude_if=lambda value: not value)
    """The seal has followed a handover, so the stream has all commits."""
    revival: str = Field(default="", exclude_if=lambda value: not value)
    """The request for which the seal is being withdrawn."""
    revival_ms: int = Field(default=0, exclude_if=lambda value: not value)
    handover: Handover | None = Field(default=None, exclude_if=lambda value: value is None)
    cancelled: int = 0
    """The number of the last handover that was cancelled, or that the seal has."""
    max_loss_ms: int = Field(default=0, exclude_if=lambda value: not value)
    """The `maxLoss` that all computes obey, so that the stream may promise it."""
    withdrawing_ms: int = Field(default=0, exclude_if=lambda value: not value)
    """Since when the stream is to promise no limit any more; 0 once the shipper has confirmed that."""
    returned_ms: int = Field(default=0, exclude_if=lambda value: not value)
    """Since when PostgreSQL's start waits for a look at the stream, because most safekeepers had stopped; otherwise 0."""
    outline: StoredOutline | None = Field(default=None, exclude_if=lambda value: value is None)

    @property
    def may_promise(self) -> bool:
        """Whether a standby may still rely on a `maxLoss`."""
        return bool(self.max_loss_ms or self.withdrawing_ms) and not self.sealed_by


@dataclass(frozen=True)
class ShipperReport:
    """The answer to `GET /v1/status` (`engine/crates/shipper/src/status.rs`)."""

    branch: str
    state: str
    shipped_lsn: str | None = None
    lag_bytes: int | None = None
    lag_ms: int | None = None
    backup_due: str | None = None
    handover: int = 0
    sealed_by: str | None = None
    trouble: str | None = None
    is_cut_off: bool = False
    """The stream cannot be read or written, so `state` may be out of date."""
    max_loss_ms: int = 0
    """The limit that the newest object promises."""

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


def sealed_text(command: Commands, by: str, *, has_handed_over: bool = False) -> str:
    """Says why a lakebase is fenced after a seal, and where its last commits are."""
    lost = "; commits that did not reach the standby can be read in a branch, or with `export`"
    return (
        f"the standby {by} has taken over, so this lakebase accepts no writes and makes no backups any more"
        f"{'' if has_handed_over else lost}. "
        f"If that standby never started, and no lakebase was restored in its place, run `{command('revive')}`"
    )


def restore_problem(message: str) -> str:
    """The message of a failed restore. A field takes the place of the engine's option, which the user has never typed."""
    return message.replace("give --at ", "give a new lakebase bootstrap.restore with at: ")


def failed_promotion_text(command: Commands, message: str, *, can_revive: bool) -> str:
    """Returns a line with the cause, and then a line for each way on, the one that loses least first."""
    advice = re.search(r"; for the commits before that, give --at ([^;\s]+)", message)
    cause = " ".join((message.replace(advice[0], "") if advice else message).split())
    ways = ["Fix the cause, and create a new lakebase with bootstrap.restore from the same URL."]
    if can_revive:
        ways = [
            "To lose no commit, use the command `revive` at the source, which then accepts writes again. "
            "Then create this standby anew.",
            f"Or fix the cause, delete this lakebase with its data, apply its manifest, "
            f"and run `{command('promote')}` again.",
        ]
    if advice:
        ways.append(
            f"If neither the source nor the stream can be repaired, give a new lakebase bootstrap.restore with at: {advice[1]}, "
            "which loses all later commits."
        )
    return "\n".join((f"the restore has failed: {cause}", *ways))


def other_standby_text(by: str) -> str:
    """Says why a standby cannot be promoted any more, and how to get the data all the same."""
    return (
        f"another standby, {by}, has taken over already. If that lakebase no longer exists, "
        "create a new one with bootstrap.restore from the same URL"
    )


class StreamReach(OperatorModel):
    """How far a restore from the stream would get."""

    complete_ms: int = 0
    """It would have every commit from before this time; 0 if that is unknown."""
    has_gap: bool = False
    """Later commits are in the stream, but cannot be restored without a new backup."""
    is_ended: bool = False
    """The source has handed over, so the stream has all of its commits."""
    sealed_by: str = ""
    max_loss_ms: int = Field(default=0, exclude_if=lambda value: not value)
    """The source acknowledges no commit later than this behind the stream; 0 if it has no `maxLoss`."""
    handover: int = Field(default=0, exclude_if=lambda value: not value)
    """The number of the source's last planned move or revival."""
    of: str = Field(default="", exclude_if=lambda value: not value)
    """The source's UUID. Empty if the engine is too old to check a takeover, and then so are the following fields."""
    missing: int = Field(default=0, exclude_if=lambda value: not value)
    """The number of an object that the stream lacks. The fields above then describe a restore that ends before it."""
    obstacle: str = Field(default="", exclude_if=lambda value: not value)
    """Any other reason why a takeover would fail."""
    is_echoed: bool | None = Field(default=None, exclude_if=lambda value: value is None)
    """Whether the source answers this standby's probes, and so would see a seal. Absent until it has had time to."""
    is_provisional: bool = Field(default=False, exclude_if=lambda value: not value)
    """The lakebase `sealedBy` has not started, so the source or another standby can still take its place."""

    def missing_text(self, command: Commands) -> str:
        """Says what a missing object means, and what to do."""
        return (
            f"object {self.missing} of the stream is missing, so later commits cannot be restored: make a backup at the source. "
            f"If the source is lost, `{command('promote --before-missing')}` takes over without those commits"
        )


class SealedState(OperatorModel):
    """What a promotion has reported, and therefore restores."""

    backup: int
    last_object: int
    """The seal's number. Both numbers are 0 if a lost status had them."""
    of: str = Field(default="", exclude_if=lambda value: not value)
    """The source's UUID."""
    missing: int = Field(default=0, exclude_if=lambda value: not value)
    """The restore ends before this object, if that is still missing."""


class StandbyStatus(OperatorModel):
    """A lakebase with `spec.standby`. Times are Unix times in milliseconds."""

    source: str
    since_ms: int = 0
    generation: int = 0
    """The generation of the spec when the last look ended."""
    looked_ms: int = 0
    """When the last look at the stream ended."""
    is_look_due: bool = False
    look_problem: str = ""
    reach: StreamReach | None = None
    """What the last successful look found."""
    verification_ms: int = 0
    """When the last verification ended."""
    verification_problem: str = ""
    verification_resume: str = Field(default="", exclude_if=lambda value: not value)
    """Where the next verification goes on."""
    is_verification_due: bool = False
    compared_ms: int = 0
    """`looked_ms` of the last look after which the logins were compared with the source's; 0 before the first verification."""
    login_problem: str = ""
    """How the logins differ from the source's. After the promotion: what it found for the owner and the superuser."""
    manifest_differences: tuple[str, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """How the manifest differed from the source's at the last look. Absent if the two could not be compared."""
    cluster: str = ""
    """The UUID that this lakebase gets, chosen at the first request to promote it."""
    promotion: str = ""
    """The request for which the stream is being sealed."""
    promotion_ms: int = 0
    is_planned: bool = False
    accepted_missing: int = Field(default=0, exclude_if=lambda value: not value)
    """The missing object before which the promotion was asked to end."""
    seal: str = ""
    """What the sealed stream has, in words. Once this is set, the standby becomes an ordinary lakebase."""
    sealed: SealedState | None = Field(default=None, exclude_if=lambda value: value is None)
    sealed_ms: int = 0
    is_limit_deferred: bool = Field(default=False, exclude_if=lambda value: not value)
    """Its own `maxLoss` waits until its own stream has been current, whose bucket may be in the lost region."""
    is_stream_unwritten: bool = Field(default=False, exclude_if=lambda value: not value)
    """Since its promotion it has written neither a stream nor a backup, so no standby can have taken over from it."""

    @property
    def other_standby(self) -> str:
        """The UUID in the stream's seal, unless it is this lakebase's, or one that a promotion could replace."""
        reach = self.reach
        return reach.sealed_by if reach and reach.sealed_by != self.cluster and not reach.is_provisional else ""

    @property
    def unstarted_standby(self) -> str:
        """The UUID in another standby's provisional seal, which a promotion replaces."""
        reach = self.reach
        return reach.sealed_by if reach and reach.sealed_by != self.cluster and reach.is_provisional else ""

    @property
    def is_comparison_due(self) -> bool:
        """Whether the logins are yet to be compared after the last look."""
        return self.compared_ms not in (0, self.looked_ms)

    @property
    def has_lost_nothing(self) -> bool:
        """Whether the seal is known to follow a handover."""
        return self.is_planned and self.reach is not None and self.reach.is_ended

    @property
    def lag_ms(self) -> int | None:
        """How far the stream was behind at the last look, by the clocks of both regions."""
        if self.reach is None or not self.reach.complete_ms or self.look_problem:
            return None
        return max(0, self.looked_ms - self.reach.complete_ms)
