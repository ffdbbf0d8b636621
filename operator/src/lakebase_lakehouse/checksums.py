"""A checksum of rows that does not depend on their order. Two of them compare only within one process."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from lakebase_lakehouse.parquet_files import plain_type

_PART_ROWS = 8192
"""So many rows are Python's objects at a time."""


@dataclass(frozen=True)
class Checksum:
    """The count of some rows, and the sum of their hashes."""

    rows: int
    total: int


def checksum(batches: Iterable[Sequence["pa.Array[Any]"]]) -> Checksum:
    """Returns the checksum of all values."""
    rows = total = 0
    for arrays in batches:
        plain: list[Any] = [array.cast(plain_type(array.type)) for array in arrays]
        rows += len(plain[0])
        for start in range(0, len(plain[0]), _PART_ROWS):
            columns = (array.slice(start, _PART_ROWS).to_pylist() for array in plain)
            # Not the hashes of the values: that of NaN varies, and -1 has that of -2.
            total += sum(map(hash, map(repr, zip(*columns, strict=True))))
    return Checksum(rows, total)
