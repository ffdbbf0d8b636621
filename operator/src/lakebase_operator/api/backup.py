"""`spec.backup`: where backups go, when they are made and verified, and which of them are kept."""

from enum import StrEnum
from typing import Annotated, Self

from pydantic import AfterValidator, ConfigDict, Field, model_validator

from lakebase_operator.api.model import Model, rules
from lakebase_operator.api.object_storage import ObjectStorage, Url
from lakebase_operator.api.quantities import SELF_MS, DurationMs, SizeBytes, parse_duration, within
from lakebase_operator.api.schedule import SCHEDULE_PATTERN, check_schedule

DAY_MS = 86_400_000
PROVE_BUDGET_BYTES = 64 << 30
FULL = "full"
"""The target of a request for a verification without a budget."""
_HOUR_MS = 3_600_000
_KEEP_DAYS_MAX = 36_500
_RENEW_MS_MAX = 3650 * DAY_MS
_WHOLE_DAYS = "write whole days, 1d to 3650d"
_LOSS_MS_MIN, _LOSS_MS_MAX = 5_000, 120_000
"""`LIMITS_MS` of the engine."""
_LOSS_ADVICE = "write 5s to 2min: with less, commits would wait for each object, and a promotion waits this long"
_NEEDS_STREAM = "maxLoss needs stream: true"
MAX_LOSS_GOES_FIRST = (
    "spec.backup: a standby relies on maxLoss: remove that first, and stop or move the stream once the lakebase, awake, "
    "has written that to the bucket or has tried for 2min"
)
_SQL_CHARACTERS_MAX = 16_384
"""The statements reach a pod as one argument or variable, which Linux limits to 128 KiB."""

_Count = Annotated[int, Field(ge=0, le=1000, strict=True)]


class BackupStorage(ObjectStorage):
    """The object storage for backups. Give it another account than `objectStorage`, so that no one key can destroy both."""

    url: Url = Field()
    """Like `objectStorage.url`, and outside it. After a change, the backups at the former URL stay as they are."""


class Keep(Model):
    """Which backups are kept: the newest, and every backup that one of these fields selects. With no fields, all are kept."""

    last: _Count | None = None
    """This many of the newest backups. If this is unset, a backup made by `backup create` is kept for three days."""
    hourly: _Count | None = None
    """One backup for each of this many hours."""
    daily: _Count | None = None
    weekly: _Count | None = None
    monthly: _Count | None = None


class VerificationInterval(StrEnum):
    """How often a throw-away PostgreSQL is started from the newest backup, and checked."""

    DAILY = "daily"
    WEEKLY = "weekly"
    MONTHLY = "monthly"
    NEVER = "never"


class Verify(Model):
    """A check of your own, as part of each verification."""

    sql: str = Field(min_length=1, max_length=_SQL_CHARACTERS_MAX, pattern=r"^[^\x00]*$")
    """SQL statements. The verification fails if one of them raises an error or returns `false`."""
    database: str = Field(default="", max_length=63, pattern=r"^[^\x00]*$")
    """The database that they run in. Empty: that of `bootstrap`, or else `postgres`."""


class Backup(Model):
    """Backups to a second object store. Each copies only the layers that the store lacks. Branches are not backed up."""

    model_config = ConfigDict(
        json_schema_extra=rules(("!has(self.maxLoss) || (has(self.stream) && self.stream)", _NEEDS_STREAM))
    )

    to: BackupStorage
    schedule: Annotated[str, AfterValidator(check_schedule)] = Field(
        default="0 * * * *", max_length=256, json_schema_extra={"pattern": f"^({SCHEDULE_PATTERN})$"}
    )
    """Five fields of cron or a name like `@daily`, in UTC; `continuous` is every minute. The first backup is made at once."""
    stream: Annotated[bool, Field(strict=True)] | None = Field(default=None, exclude_if=lambda value: value is None)
    """True also copies committed WAL to `to` each second, so that a restore loses only seconds."""
    max_loss: Annotated[DurationMs, within(_LOSS_ADVICE, _LOSS_MS_MIN, _LOSS_MS_MAX)] | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        json_schema_extra=rules((f"{SELF_MS} >= {_LOSS_MS_MIN} && {SELF_MS} <= {_LOSS_MS_MAX}", _LOSS_ADVICE)),
    )
    """Commits wait while the stream is further behind, so a standby loses no more, and is never a second writer. 5s to 2min."""
    keep: Keep = Keep(last=24, daily=7, weekly=4, monthly=12)
    prove: VerificationInterval = VerificationInterval.WEEKLY
    prove_budget: SizeBytes | None = Field(default=None, exclude_if=lambda value: value is None)
    """Besides new layers, a verification reads at most this much each of earlier layers, of layers of older backups, and of
    tables. The next one goes on from there. Unset: 64Gi.
    """
    verify: Verify | None = None
    renew_after: Annotated[DurationMs, within(_WHOLE_DAYS, DAY_MS, _RENEW_MS_MAX, DAY_MS)] | None = Field(
        default=None,
        json_schema_extra=rules(
            (f"{SELF_MS} >= {DAY_MS} && {SELF_MS} <= {_RENEW_MS_MAX} && {SELF_MS} % {DAY_MS} == 0", _WHOLE_DAYS)
        ),
    )
    """For a bucket with Object Lock: a layer is copied again at this age, in whole days, which renews its lock."""
    prune: bool = True
    """Set to false if the credentials cannot delete. Expired backups then remain until you run `lakebase engine backup prune`."""
    max_rate_mib: Annotated[int, Field(ge=1, le=1_000_000, strict=True)] | None = None
    """Limit for a backup's average copy rate, in MiB/s. Unset: 40 on one machine, and no limit on Kubernetes."""

    @model_validator(mode="after")
    def _limits_a_stream(self) -> Self:
        if self.max_loss is not None and not self.stream:
            raise ValueError(_NEEDS_STREAM)
        return self


def parse_keep_hours(text: str) -> int:
    """Returns the hours, rounded up, of the duration for which a requested backup is kept. Raises: ValueError."""
    duration_ms = parse_duration(text)
    if not _HOUR_MS <= duration_ms <= _KEEP_DAYS_MAX * DAY_MS:
        raise ValueError(f"{text!r}: a backup can be kept for 1h to {_KEEP_DAYS_MAX}d, and `m` means minutes")
    return -(-duration_ms // _HOUR_MS)
