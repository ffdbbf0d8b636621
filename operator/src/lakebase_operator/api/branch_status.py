"""The parts of a status that tell of history, branches and restores. Times are Unix milliseconds; `branch` is a UUID."""

from enum import StrEnum

from lakebase_operator.api.model import OperatorModel


class History(OperatorModel):
    """How far back branches and restores reach. A size is updated when it has changed by a quarter."""

    begins_ms: int = 0
    """0 if the page servers do not know the time."""
    size_bytes: int = 0
    """Size of the layers that only the history needs."""
    wal_bytes: int = 0
    """Approximate size of the history's WAL, which is also in object storage."""
    keeps: str = ""
    """The retention in words, as in `1 day`."""


class BranchState(StrEnum):
    """How far a branch is in storage."""

    WAITING = "Waiting"
    """The branch is declared, and its position is not chosen yet."""
    MAKING = "Making"
    MADE = "Made"
    REFUSED = "Refused"
    """The branch cannot be made. Nothing is left of it."""
    EXPIRED = "Expired"
    """The branch's data is removed."""
    UNCLAIMED = "Unclaimed"
    """Object storage has the branch, and no manifest claims it. It stays until a Branch with `spec.id` takes it up."""


class FirstError(OperatorModel):
    """The first message of an error that repeats. Later messages differ in positions or times, and each would cost a write."""

    member: str
    code: str
    """The error code of a failed call; empty for the end of the member's process."""
    message: str


class BranchEntry(OperatorModel):
    """A named branch, as the lakebase and the branch's parent know it."""

    name: str
    branch: str
    state: BranchState
    uid: str = ""
    """The Branch's `metadata.uid`, if that is not `branch`: the Branch was restored from a backup, or has `spec.id`."""
    parent: str = ""
    """Name of the branch that it was made of; empty for the lakebase itself."""
    parent_branch: str = ""
    """The branch whose log has `lsn`."""
    lsn: str = ""
    """The branch began with all that its parent had committed up to this position."""
    at_ms: int = 0
    """The time that belongs to `lsn`; 0 if it is unknown."""
    expires_ms: int = 0
    """0: never."""
    has_subscriptions: bool = False
    """The parent may have had subscriptions at `lsn`."""
    alone_bytes: int | None = None
    """Layers that no other branch needs: what removing this branch frees. Absent until they are counted."""
    problem: str = ""
    """Why the branch is refused, or what it waits for."""
    failed_call: FirstError | None = None
    """The error that `problem` quotes, if any."""


class Origin(OperatorModel):
    """Where a branch comes from, and what it costs; for people."""

    parent: str
    """Name of the lakebase or the branch that it was made of."""
    lsn: str = ""
    at: str = ""
    """The point in time at which the branch begins, in UTC."""
    expires: str = ""
    """When the branch is removed, in UTC; empty: never."""
    holds_alone: str = ""
    """What removing this branch frees in object storage, as in `12Mi`."""


class RestoreKind(StrEnum):
    """Where a restore leads."""

    RESTORE = "Restore"
    """To an earlier moment of the present state."""
    UNDO = "Undo"
    """To a kept state."""


class KeptState(OperatorModel):
    """A state of the database that a restore or an undo has left. Its log is fenced, and an undo can return to it."""

    branch: str
    term: int = 0
    """The term, granted to no writer, that fences the log."""
    end_of_log: str = ""
    """No commit of this state lies beyond this position; empty until a majority of the safekeepers is fenced."""
    left_ms: int = 0
    until_ms: int
    """When the state is removed."""
    has_subscriptions: bool = True
    """False if its primary had no enabled subscription when the state was left. That saves an undo a restart."""
    slots: tuple[str, ...] | None = None
    """The logical slots that an undo brings back: no state has served a slot of their name since. It drops all others."""
    alone_bytes: int | None = None
    """Layers that only this state needs. Absent until they are counted."""


class RestoreRecord(OperatorModel):
    """A restore or an undo that has ended."""

    kind: RestoreKind
    request: str
    problem: str = ""
    """Why it failed; then the database is as it was. Empty if it is done."""
    from_branch: str
    """The state that was left."""
    branch: str
    """The state that serves since."""
    lsn: str = ""
    """The database has every commit of `branch` up to this position."""
    at_ms: int = 0
    """The database is as of this time; 0 if it is unknown."""
    lost_after_lsn: str = ""
    end_of_log: str = ""
    """The commits of `fromBranch` after `lostAfterLsn`, up to this position, are only in the kept state."""
    standstill_ms: int = 0
    """From the poolers' pause, or else the switch, until connections came through the read-write endpoint. 0: unknown."""
    switched_ms: int = 0
    """When the operator decided to fence the old log; 0 in the record of an older operator."""
    lacks_earlier: bool = False
    """Records of earlier restores may be missing, so times before this one are refused."""
    upgraded_to: int = 0
    """The major version of PostgreSQL, if this restore was an upgrade; otherwise 0."""
    milliseconds: int = 0
    finished_ms: int

    @property
    def word(self) -> str:
        """What people call it: `restore`, `undo` or `upgrade`."""
        return "upgrade" if self.upgraded_to else self.kind.value.lower()

    @property
    def left_ms(self) -> int:
        """Until when clients saw `from_branch`."""
        return self.switched_ms or self.finished_ms - self.standstill_ms


class Reopening(OperatorModel):
    """The last restore or undo has taken effect, but some clients may not reach the new primary yet."""

    closed_ms: int
    """Since when writes stand still."""
    reached_ms: int = 0
    """Since when all probes of the read-write endpoint have succeeded; 0 if the last one failed."""


class RestoreAnswer(OperatorModel):
    """The answer to the last request for a preview, or to the last request for a restore or an undo that was refused."""

    request: str
    problem: str = ""
    """Why the request is refused; then the other fields mean nothing."""
    branch: str = ""
    """The state that serves now."""
    lsn: str = ""
    """The position that a restore would lead to."""
    commit_ms: int = 0
    """The last commit that would stay; 0 if its time is unknown."""
    newest_lsn: str = ""
    newest_commit_ms: int = 0
    commits_after: int = 0
    """About this many transactions have ended after `lsn`."""
