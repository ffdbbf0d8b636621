"""The budgets of a compute's disk beside its cache: WAL, temporary files, and the rest (`docs/reference/compute.md`).

They have a file of their own, which an older engine ignores. Only declared budgets are in a compute's revision, so an upgrade of
the operator restarts no member.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from lakebase_operator.api.compute import Compute
from lakebase_operator.api.engine_config import DURABLE_LAG_BYTES_DEFAULT
from lakebase_operator.resources.member_manifest import table
from lakebase_operator.resources.wal_limits import backpressure, bytes_of, settings

BUDGETS_FILE = "disk.toml"
SHARE_VARIABLE = "LAKEBASE_DISK_SHARE_BYTES"
"""Tells an agent that it shares its disk with others, and how much of it is its own."""

_MIB = 1 << 20
_OTHER_BYTES = 512 * _MIB
"""PostgreSQL's log takes up to 128 MiB, and the agent keeps 256 MiB of a volume free. The rest is for small files."""
_MAX_WAL_SIZE_DEFAULT = 1024 * _MIB
WAL_BYTES_MIN = 512 * _MIB
"""An agent allows at least eight segments, and those of a new lakebase have 64 MiB."""
_TEMPORARY_BYTES_DEFAULT_MIN = 256 * _MIB
_WAL_REQUEST_DEFAULT_MAX = 8192 * _MIB
"""A generous `max_slot_wal_keep_size` must not make a pod too large for every node."""


@dataclass(frozen=True)
class DiskBudgets:
    """The keys of `BUDGETS_FILE`."""

    wal_bytes: int
    temporary_bytes: int
    other_bytes: int
    wal_may_grow: bool
    temporary_may_grow: bool

    @property
    def total_bytes(self) -> int:
        """The room that a compute requests beside its cache."""
        wal_bytes = min(self.wal_bytes, _WAL_REQUEST_DEFAULT_MAX) if self.wal_may_grow else self.wal_bytes
        return wal_bytes + self.temporary_bytes + self.other_bytes

    @property
    def text(self) -> str:
        """The contents of the file."""
        return table(vars(self))


def disk_budgets(declared: Compute, parameters: Mapping[str, str], safekeeper_disk_size: int | None) -> DiskBudgets:
    """Returns the budgets of a compute with these settings of PostgreSQL.

    A budget that is not declared is no hard limit: large sorts and slots worked before there were budgets, and must go on.
    """
    wal, temporary = declared.wal_size, declared.temporary_size
    usual_temporary = max(_TEMPORARY_BYTES_DEFAULT_MIN, declared.cache.size // 4 // _MIB * _MIB)
    return DiskBudgets(
        wal_bytes=max(WAL_BYTES_MIN, _usual_wal_bytes(parameters, safekeeper_disk_size) if wal is None else wal),
        temporary_bytes=usual_temporary if temporary is None else temporary,
        other_bytes=_OTHER_BYTES,
        wal_may_grow=wal is None,
        temporary_may_grow=temporary is None,
    )


def _usual_wal_bytes(parameters: Mapping[str, str], safekeeper_disk_size: int | None) -> int:
    """Returns room for two rounds of checkpoints and for the WAL that is kept, of which slots may have two thirds."""
    given = {name.lower(): value for name, value in parameters.items()}
    derived = bytes_of(settings(safekeeper_disk_size).get("max_wal_size", "")) or _MAX_WAL_SIZE_DEFAULT
    between_checkpoints = bytes_of(given.get("max_wal_size", "")) or min(derived, _MAX_WAL_SIZE_DEFAULT)
    of_slots = bytes_of(given.get("max_slot_wal_keep_size", ""))
    if not of_slots and given.get("wal_level", "").lower() == "logical":
        of_slots = int(backpressure(safekeeper_disk_size).get("durable_lag_bytes", DURABLE_LAG_BYTES_DEFAULT))
    kept = max(of_slots, bytes_of(given.get("wal_keep_size", "")))
    return int(max(2 * between_checkpoints + kept, 1.5 * kept)) // _MIB * _MIB
