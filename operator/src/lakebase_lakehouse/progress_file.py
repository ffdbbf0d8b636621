"""The bytes of `_lakebase/UUID.json`: how far the tables without a recent commit are current. Knows nothing about stores."""

import zlib
from dataclasses import dataclass

from pydantic import TypeAdapter

from lakebase_lakehouse.changes import Cursor

Progress = dict[int, Cursor]
"""By the ID of a table's snapshot."""


@dataclass(frozen=True)
class _File:
    crc32: int
    """Covers `cursors`: with a wrong digit there, the mirror would skip changes."""
    cursors: Progress


_FILE, _CURSORS = TypeAdapter(_File), TypeAdapter(Progress)


def encode_progress(progress: Progress) -> bytes:
    """Returns the file's contents."""
    return _FILE.dump_json(_File(_checksum(progress), progress))


def decode_progress(content: bytes) -> Progress:
    """Returns the cursors. Raises: ValueError if the file is damaged."""
    file = _FILE.validate_json(content)
    if file.crc32 != _checksum(file.cursors):
        raise ValueError("checksum mismatch")
    return file.cursors


def _checksum(progress: Progress) -> int:
    return zlib.crc32(_CURSORS.dump_json(progress))
