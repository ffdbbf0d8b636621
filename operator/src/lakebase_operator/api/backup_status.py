"""The parts of a status that are about backups. Times are Unix times in milliseconds, unless they are texts.

Nothing here is needed to restore: if the status is lost, a backup and a verification are made at once.
"""

from lakebase_operator.api.model import OperatorModel


class LastBackup(OperatorModel):
    """The last backup that succeeded."""

    number: int
    at_ms: int
    """When the backup ended, as Unix time in milliseconds."""
    took_ms: int = 0
    lsn: str = "0/0"
    newest_commit: str = ""
    """The time of the newest commit in the backup. Empty if it is unknown."""
    bytes: int = 0
    """The size of the layers that this backup needs."""
    copied_bytes: int = 0
    kept: int = 0
    """The number of backups that are kept."""
    kept_until: str = ""
    """Until then this backup stays, whatever `keep` says. Empty if only `keep` counts."""
    warning: str = ""


class LastVerification(OperatorModel):
    """The last verification that succeeded."""

    number: int
    """The number of the backup that was verified."""
    at_ms: int
    """When the verification ended, as Unix time in milliseconds."""
    took_ms: int = 0
    newest_commit: str = ""
    part: int = 1
    parts: int = 1
    """An earlier release divided the tables into this many parts, of which the verification checked `part`."""
    relations: int = 0
    layers: int = 0
    layer_bytes: int = 0
    """The size of the layers that were read."""
    table_bytes: int = 0
    """What the checks of tables and indexes have read, without catalogs."""
    scope: str = ""
    """What was checked, if `proveBudget` has left something to later verifications; otherwise empty."""
    resume: str = ""
    """Where the next verification goes on."""
    warning: str = ""
    """What could be checked only in part."""


class Run(OperatorModel):
    """A backup or a verification in progress."""

    key: str
    """Identifies the job of this run."""
    lsn: str = "0/0"
    """For a backup: the committed position when it began."""
    lsn_ms: int = 0
    """For a backup: no commit behind `lsn` was acknowledged before this time. 0 if that is unknown."""
    unflushed: tuple[str, ...] = ()
    """For a backup: the page servers that are yet to bring that position to object storage."""
    keep_hours: int = 0
    """For a backup: how long it stays, whatever `keep` says."""
    is_full: bool = False
    """For a verification: it has no budget."""
    progress: str = ""
    progress_ms: int = 0
    """When `progress` was last changed."""


class Runs(OperatorModel):
    """The job's next run and its failures."""

    running: Run | None = None
    ended: int = 0
    """How many runs have succeeded or failed."""
    is_requested: bool = False
    """Another run begins as soon as possible."""
    generation: int = 0
    """The generation of the spec when the last run began."""
    started_ms: int = 0
    ended_ms: int = 0
    next_ms: int = 0
    """When the next run is due, as Unix time in milliseconds; 0 if none is planned."""
    overdue_ms: int = 0
    """From when on the last success counts as old; 0 for never."""
    failures: int = 0
    """Failed runs since the last success."""
    timeouts: int = 0
    """Runs that were stopped at their time limit since the last success. Each doubles the limit."""
    evictions: int = 0
    """Runs since the last success whose pod was evicted, and that were repeated without counting as failures."""
    problem: str = ""
    """Why the last run failed; empty if it succeeded."""


class BackupStatus(OperatorModel):
    """The backups at `spec.backup.to`."""

    url: str
    endpoint: str = ""
    since_ms: int = 0
    """When backups to this URL began."""
    complete_ms: int = 0
    """When the last backup began that got every commit that members had reported by then; 0 if none has."""
    branch: str = ""
    """The UUID of the state that is backed up. A restore or an undo changes it."""
    restored_ms: int = 0
    """When `branch` last changed; 0 if it never has."""
    vanished_ms: int = 0
    """When a backup last found that earlier ones were gone from the store; 0 if none has."""
    looked_up_ms: int = 0
    """When the store was last asked for the newest backup, between two backups."""
    has_lookup_failed: bool = False
    """That backup was not found. Only the first such failure in a row makes a backup due."""
    keep_hours: int = 0
    """How long the next backup is to stay, since a person has asked for it."""
    is_full_requested: bool = False
    """The next verification is to check everything, since a person has asked for it."""
    last: LastBackup | None = None
    last_proven: LastVerification | None = None
    backups: Runs = Runs()
    proofs: Runs = Runs()


class Borrowing(OperatorModel):
    """How much a lakebase that began with `bootstrap.restore` still reads from that backup."""

    bytes: int
    """What is left to copy from the backup. At 0 the lakebase no longer needs the backup or its credentials."""
    at_ms: int = 0
    """When `bytes` was noted."""
    problem: str = ""
    """Why the copy does not go on; empty if it does."""
