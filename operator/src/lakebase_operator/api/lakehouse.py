"""`spec.lakehouse`, and what the mirror (the package `lakebase_lakehouse`) reports to the operator and to commands."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import lru_cache
from typing import Annotated

from pydantic import AfterValidator, Field
from pydantic.config import JsonDict

from lakebase_operator.api.container import Resources
from lakebase_operator.api.model import Model, rules
from lakebase_operator.api.object_storage import ObjectStorage, SecretReference, Url
from lakebase_operator.api.quantities import SELF_MS, DurationMs, SizeBytes, within

INSPECTION_DATABASE = "postgres"
"""Has pg_walinspect, which reads the WAL of all databases. So the mirrored database gets no object."""
KEYS_PREFIX = "LAKEHOUSE_"
"""Variables such as `LAKEHOUSE_AWS_ACCESS_KEY_ID` take the place of all the usual ones."""
CATALOG_PREFIX = "LAKEHOUSE_CATALOG_"
"""Variables such as `LAKEHOUSE_CATALOG_TOKEN` become properties of the catalog's client."""

STARTING = "its first round has not ended yet"
"""`MirrorReport.problem` of a new process."""

_ENTRIES_MAX = 1000
DECIMAL_DIGITS_MAX = 38
_DECIMAL = r"decimal\(([1-9]|[12][0-9]|3[0-8]), ?([0-9]{1,2})\)"
_CATALOG_URL = r"https?://[^@?#\s]+"
_EVERY = ("write 1s to 1h", 1000, 3_600_000)
_KEEP = ("write 10s to 30d", 10_000, 30 * 86_400_000)


def _written_like(pattern: str, example: str) -> AfterValidator:
    def check(text: str) -> str:
        if re.fullmatch(pattern, text) is None:
            raise ValueError(
                f"{text!r}: write {example}, in the case that PostgreSQL has stored, without double quotes"
            )
        return text

    return AfterValidator(check)


_NAME = '[^"]+'
_TABLE, _COLUMN = rf"{_NAME}\.{_NAME}", rf"{_NAME}\.{_NAME}\.{_NAME}"
_TableEntry = Annotated[
    str,
    Field(max_length=200, json_schema_extra={"pattern": f"^{_TABLE}$"}),
    _written_like(_TABLE, "SCHEMA.TABLE or SCHEMA.*"),
]
_ColumnEntry = Annotated[
    str,
    Field(max_length=200, json_schema_extra={"pattern": f"^{_COLUMN}$"}),
    _written_like(_COLUMN, "SCHEMA.TABLE.COLUMN"),
]
_ColumnName = Annotated[
    str, Field(max_length=200, json_schema_extra={"pattern": f"^{_NAME}$"}), _written_like(_NAME, "a column's name")
]


def decimal_digits(text: str) -> tuple[int, int]:
    """Returns the precision and the scale of `decimal(P,S)`. Raises: ValueError."""
    found = re.fullmatch(_DECIMAL, text)
    if found is None or int(found[2]) > int(found[1]):
        raise ValueError(f"{text!r}: write decimal(P,S), with P up to {DECIMAL_DIGITS_MAX} and S up to P")
    return int(found[1]), int(found[2])


def _check_type(text: str) -> str:
    decimal_digits(text)
    return text


def _check_tables(lists: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    if wrong := [table for table in lists if re.fullmatch(_TABLE, table) is None]:
        raise ValueError(f"{wrong[0]!r}: write SCHEMA.TABLE, without double quotes")
    return lists


def _check_catalog_url(url: str) -> str:
    if re.fullmatch(_CATALOG_URL, url) is None:
        raise ValueError("write http://HOST:PORT/PATH or https://HOST:PORT/PATH, without a password")
    return url


def _duration_rule(advice: str, least: int, most: int) -> JsonDict:
    return rules((f"{SELF_MS} >= {least} && {SELF_MS} <= {most}", advice))


class LakeStorage(ObjectStorage):
    """The object storage for the tables. Whoever can read it sees all their rows, whatever PostgreSQL's privileges say."""

    url: Url = Field()
    """Like `objectStorage.url`, and outside it. After a change the tables are copied again, and the old ones stay."""


class RestCatalog(Model):
    """An Iceberg REST catalog. Each schema of PostgreSQL becomes one of its namespaces."""

    url: Annotated[str, AfterValidator(_check_catalog_url)] = Field(
        max_length=1024, json_schema_extra={"pattern": f"^{_CATALOG_URL}$"}
    )
    """The address without `/v1`."""
    properties: dict[str, str] = Field(default_factory=dict, max_length=100)
    """Properties of pyiceberg's REST client, such as `warehouse`, `scope` and `oauth2-server-uri`."""
    credentials: SecretReference | None = None
    """A Secret with the key `token`, or with `credential` for OAuth2 (`CLIENT_ID:SECRET`)."""


class OutOfRange(StrEnum):
    """What becomes of a value that the column's type in the lake cannot hold, such as infinity or NaN."""

    STOP = "Stop"
    SET_NULL = "SetNull"
    CLAMP = "Clamp"


_DecimalType = Annotated[
    str, Field(max_length=20, json_schema_extra={"pattern": f"^{_DECIMAL}$"}), AfterValidator(_check_type)
]


class ColumnType(Model):
    """How some columns are mirrored. For each of `type` and `outOfRange`, the first entry that sets it for a column counts."""

    column: _ColumnEntry
    """`SCHEMA.TABLE.COLUMN`, where `*` stands for any characters."""
    type: _DecimalType | None = None
    """`decimal(P,S)`, for columns of `numeric` and `money`. Values are rounded to S digits behind the point."""
    out_of_range: OutOfRange | None = None
    """For a value that Iceberg cannot hold: `Stop` (the default) stops mirroring the table, `SetNull` writes NULL, and
    `Clamp` writes the nearest valid value, or NULL for NaN.
    """


class Lakehouse(Model):
    """Tables that are mirrored into Iceberg, seconds behind. Branches do not inherit this."""

    to: LakeStorage
    database: str = Field(default="", max_length=63, pattern=r"^[^\x00]*$")
    """Empty: that of `bootstrap`, or else `postgres`."""
    tables: tuple[_TableEntry, ...] = Field(default=("public.*",), max_length=_ENTRIES_MAX)
    """Each is `SCHEMA.TABLE`, where `*` stands for any characters. A partitioned table is mirrored as one table.
    A materialized view is mirrored only if it is named without `*`.
    """
    exclude: tuple[_TableEntry, ...] = Field(default=(), max_length=_ENTRIES_MAX)
    """Tables that are left out, written like `tables`."""
    exclude_columns: tuple[_ColumnEntry, ...] = Field(default=(), max_length=_ENTRIES_MAX, exclude_if=lambda it: not it)
    """Columns that are never mirrored, even after they are renamed. Each is `SCHEMA.TABLE.COLUMN`, and may contain `*`."""
    only_columns: Annotated[dict[str, tuple[_ColumnName, ...]], AfterValidator(_check_tables)] = Field(
        default_factory=dict, max_length=_ENTRIES_MAX, exclude_if=lambda it: not it
    )
    """Maps `SCHEMA.TABLE` to the only columns to mirror, so columns added later are left out. All names may contain `*`."""
    column_types: tuple[ColumnType, ...] = Field(default=(), max_length=_ENTRIES_MAX, exclude_if=lambda it: not it)
    """How to convert columns whose values Iceberg cannot hold exactly."""
    as_text: tuple[_ColumnEntry, ...] = Field(default=(), max_length=_ENTRIES_MAX)
    """Columns to mirror as text, which preserves every value. Each is `SCHEMA.TABLE.COLUMN`."""
    every: Annotated[DurationMs, within(*_EVERY)] = Field(default=10_000, json_schema_extra=_duration_rule(*_EVERY))
    """How often changes are committed to the Iceberg tables."""
    keep_for: Annotated[DurationMs, within(*_KEEP)] = Field(default=3_600_000, json_schema_extra=_duration_rule(*_KEEP))
    """How long replaced Iceberg files are kept. A query of the lake that runs longer may fail."""
    catalog: RestCatalog | None = None
    """An Iceberg REST catalog. Unset: readers open a table by its directory."""
    image: str = ""
    """Container image of the mirror, on Kubernetes. Empty: the operator's default."""
    resources: Resources = Resources()
    """For the mirror. The replica that it reads from gets `compute.resources`."""
    scratch_size: SizeBytes = 4 << 30
    """On Kubernetes: disk space that the mirror requests on its node. It needs 500Mi plus 30 bytes for each mirrored row."""


@dataclass(frozen=True)
class Selection:
    """The fields of the same names in `Lakehouse`."""

    tables: tuple[str, ...]
    exclude: tuple[str, ...] = ()
    as_text: tuple[str, ...] = ()
    exclude_columns: tuple[str, ...] = ()
    only_columns: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    column_types: tuple[ColumnType, ...] = ()

    @property
    def leaves_out_columns(self) -> bool:
        """Whether any rule keeps columns from the lake."""
        return bool(self.exclude_columns or self.only_columns)


def label(*names: str) -> str:
    """Returns the name of a table or a column as manifests and reports write it."""
    return ".".join(names)


def is_pattern(entry: str) -> bool:
    """Whether an entry of `tables` may stand for any number of tables."""
    return "*" in entry


def matches(entries: Iterable[str], *names: str) -> bool:
    """Whether one of the entries stands for this table or column."""
    return _expression(tuple(entries)).fullmatch(label(*names)) is not None


@lru_cache(maxsize=8 * _ENTRIES_MAX)
def _expression(entries: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile("|".join(".*".join(map(re.escape, entry.split("*"))) for entry in entries), re.DOTALL)


# --- What the mirror answers, as JSON with these names. Readers ignore keys that they do not know. -----------------------------


class TableState(StrEnum):
    """What the mirror does with a table."""

    CURRENT = "current"
    COPYING = "copying"
    """All blocks are being compared. Readers see the last state meanwhile, or no table yet."""
    WAITING = "waiting"
    STOPPED = "stopped"


@dataclass(frozen=True)
class TableReport:
    """One entry of `GET /v1/tables`."""

    table: str
    state: TableState
    lag_seconds: float | None = None
    """The lake has all commits that are older. It counts from the mirror's start at the earliest."""
    position: int | None = None
    """The lake has all commits up to this position in WAL; 0 if that is not known yet. None if the table waits for its user."""
    location: str = ""
    metadata: str = ""
    """The table's directory, and its current metadata file. Empty until the first copy is complete."""
    problem: str = ""
    left_out: tuple[str, ...] = ()
    """The columns that `excludeColumns` and `onlyColumns` keep from the lake."""


@dataclass(frozen=True)
class Verdict:
    """One entry of the answer to `POST /v1/verify`."""

    table: str
    rows: int = 0
    problem: str = ""
    """Empty if both sides have the same rows."""


@dataclass(frozen=True)
class MirrorReport:
    """The answer to `GET /v1/status`."""

    problem: str = ""
    """Why no round succeeds."""
    tables: int = 0
    copying: int = 0
    stopped: int = 0
    first_problem: str = ""
    """That of the first table that has stopped, or else of one that waits; it begins with the table's name."""
    lag_seconds: float = 0
    """The largest lag of the tables that have a position."""
    position: int = 0
    """The lake has all commits up to here, but for the tables that wait for the user."""
    is_verifying: bool = False
    unnamed_views: tuple[str, ...] = ()
    """The first materialized views that are not mirrored, because only a pattern of `tables` matches them."""
    unsaved_left_out: str = ""
    """The names of the left-out columns, while the comment on pg_walinspect lacks them. The operator writes this text there."""
    erase_ms: int | None = None
    """When the mirror next has to run to erase deleted values, as Unix time in milliseconds; None if the lake has none."""

    @property
    def summary(self) -> str:
        """The mirror's state in a few words."""
        if self.problem:
            return "starts" if self.problem == STARTING else "fails"
        return f"{self.lag_seconds:.0f} s behind"
