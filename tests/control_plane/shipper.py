"""A model of the shipper, and of its stream in the backups' store."""

import json
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Self

from control_plane.acceptor import Acceptor
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.stream import ShipperReport
from lakebase_operator.plan.model import JobState, ObservedJob
from lakebase_operator.plan.operations.standby.step_types import (
    OUTLINE_JOB,
    STANDBY_JOB,
    CancelEndJob,
    EndStreamJob,
    LoginsReply,
    OutlineJob,
    ReviveJob,
    SealJob,
    StandbyVerificationJob,
    StreamJob,
    StreamLookJob,
)
from lakebase_operator.resources.member_manifest import Manifest

SOURCE = "00000000-0000-4000-8000-00000000ea57"
"""The lakebase whose stream a standby finds."""
_ROUND_MS = 500
"""A shipper first reads the stream after this time, which is longer than the start of a primary."""


@dataclass
class Stream:
    """What the newest object says."""

    branch: str = ""
    lsn: int = 0
    complete_ms: int = 0
    sealed_by: str | None = None
    is_away: bool = False
    hangs: bool = False
    """The shipper gets neither answers nor errors."""
    is_long: bool = False
    """So much WAL follows the newest backup that another is due."""
    is_damaged: bool = False
    is_read_only: bool = False
    is_ended: bool = False
    handover: int = 0
    logins: LoginsReply = field(default_factory=LoginsReply)
    """How a standby's logins differ from those in the data."""
    max_loss_ms: int = 0
    outline: str = ""
    is_provisional: bool = False
    missing: int | None = None
    """The number of an object that is lost."""
    is_echoed: bool | None = True

    def carry_out(self, step: StreamJob) -> ObservedJob:
        """Runs a standby's job to its end."""
        name, message, problem = STANDBY_JOB, "{}", "the store does not answer" if self.is_away else ""
        match step:
            case StreamLookJob():
                found = {"complete_at": format_time(self.complete_ms), "has_gap": False, "sealed_by": self.sealed_by}
                same = ("is_ended", "handover", "max_loss_ms", "is_provisional", "missing", "is_echoed")
                checked = {"of": SOURCE, "obstacle": "a seal could not be written" if self.is_read_only else None}
                message = f'"stream":{json.dumps(found | checked | {key: getattr(self, key) for key in same})}'
            case SealJob() if problem or self.is_read_only or not self._may_seal(step):
                problem = problem or "the seal is refused"
            case ReviveJob() if problem or (self.sealed_by and not self.is_provisional):
                problem = problem or "the stream is sealed"
            case ReviveJob():
                self.sealed_by, self.is_provisional, self.is_ended, self.handover = None, False, False, step.number
            case SealJob() if step.is_planned and not self.is_ended:
                problem = "the log has not ended"
            case EndStreamJob() | CancelEndJob() if problem or self.is_read_only or self.sealed_by:
                problem = problem or "it is refused"
            case EndStreamJob() if self.lsn != parse_lsn(step.lsn) or step.number <= self.handover:
                problem = "the stream does not end there"
            case EndStreamJob() | CancelEndJob():
                self.is_ended, self.handover = isinstance(step, EndStreamJob), step.number
            case SealJob():
                self.is_provisional = step.is_provisional and (self.is_provisional or self.sealed_by is None)
                self.sealed_by, message = step.by, "the stream continues backup 1; it is sealed with object 7"
            case OutlineJob():
                name, self.outline = OUTLINE_JOB, self.outline if problem else step.outline
            case StandbyVerificationJob():
                name, problem = "proof", "an object is damaged" if self.is_damaged else problem
                message = f'"resume":"{step.resume}1"\n{message}'
        return ObservedJob(name, step.key, JobState.FAILED if problem else JobState.SUCCEEDED, problem or message)

    def _may_seal(self, step: SealJob) -> bool:
        is_free = self.sealed_by is None or (self.is_provisional and self.sealed_by == step.replaces)
        is_free = is_free and (self.is_ended or self.handover <= step.seen_handover)
        return self.sealed_by == step.by or (is_free and self.missing in (None, step.before_missing))


def limit_in(manifest: Manifest) -> int:
    """The `maxLoss` in the files of a compute or a shipper."""
    return tomllib.loads(manifest.files.get("max-loss.toml", "")).get("limit_ms", 0)


@dataclass
class Shipper:
    """The process of a shipper."""

    branch: str
    safekeepers: frozenset[str]
    since_ms: int
    state: str = "starting"
    commit_lsn: int = 0
    promise_ms: int = 0

    @classmethod
    def of(cls, manifest: Manifest, now: int) -> Self:
        """Starts a shipper."""
        config = tomllib.loads(manifest.files["shipper.toml"])
        return cls(config["branch"], frozenset(it["append"].partition(":")[0] for it in config["safekeepers"]), now)

    def step(self, stream: Stream, acceptors: Sequence[Acceptor], now: int) -> None:
        """Reads the stream, and adds all that a majority of its safekeepers knows to be committed."""
        serving = [it for it in acceptors if it.serves and it.name in self.safekeepers]
        self.commit_lsn = max((it.commit for it in serving), default=self.commit_lsn)
        if stream.is_away or stream.hangs or now - self.since_ms < _ROUND_MS:
            return
        self.state = "sealed" if stream.sealed_by else "ended" if stream.is_ended else "shipping"
        if self.state == "shipping" and 2 * len(serving) > len(self.safekeepers):
            stream.branch, stream.lsn, stream.complete_ms = self.branch, self.commit_lsn, now
            stream.max_loss_ms = self.promise_ms

    def report(self, stream: Stream, backups: Sequence[tuple[str, int]], now: int) -> ShipperReport:
        """backups: the branch and the position of each."""
        trouble = f"the stream cannot be written: request {now} has failed" if stream.is_away else None
        if self.state == "starting" or stream.branch != self.branch:
            sealed_by = stream.sealed_by if self.state == "sealed" else None
            return ShipperReport(
                self.branch, self.state, sealed_by=sealed_by, trouble=trouble, is_cut_off=stream.is_away
            )
        due = "first" if not backups else "gap" if backups[-1][0] != self.branch else "size" if stream.is_long else None
        return ShipperReport(
            self.branch,
            self.state,
            shipped_lsn=format_lsn(Lsn(stream.lsn)),
            lag_bytes=self.commit_lsn - stream.lsn,
            lag_ms=now - stream.complete_ms,
            backup_due=due,
            handover=stream.handover,
            sealed_by=stream.sealed_by if self.state == "sealed" else None,
            trouble=trouble,
            is_cut_off=stream.is_away,
            max_loss_ms=stream.max_loss_ms,
        )
