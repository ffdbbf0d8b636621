"""The bytes of the mirror's own files in `_lakebase/`: JSON with a checksum. Knows nothing about stores."""

import base64
import json
import zlib
from dataclasses import dataclass

from pydantic import TypeAdapter

from lakebase_lakehouse.catalogs import Key
from lakebase_lakehouse.changes import Cursor
from lakebase_lakehouse.left_out import Remembered

Progress = dict[int, Cursor]
"""By the ID of a table's snapshot."""

_COMMENT_PREFIX = "Lakebase keeps the left-out columns of its lakehouse here: "
_OBJECT = TypeAdapter(dict[str, object])


@dataclass(frozen=True)
class CheckedFile[Value]:
    """A file with one value under `key`. With a wrong digit there, the mirror would skip changes or reveal a column."""

    key: str
    adapter: TypeAdapter[Value]

    def encode(self, value: Value) -> bytes:
        """Returns the file's contents."""
        text = self.adapter.dump_json(value)
        return b'{"crc32":%d,"%s":%s}' % (zlib.crc32(text), self.key.encode(), text)

    def decode(self, content: bytes) -> Value:
        """Returns the value. Raises: ValueError if the file is damaged."""
        file = _OBJECT.validate_json(content)
        value = self.adapter.validate_json(json.dumps(file.get(self.key)))
        if file.get("crc32") != zlib.crc32(self.adapter.dump_json(value)):
            raise ValueError("checksum mismatch")
        return value


PROGRESS = CheckedFile("cursors", TypeAdapter(Progress))
"""How far the tables without a recent commit are current."""
LEFT_OUT = CheckedFile("columns", TypeAdapter[Remembered](Remembered))
"""The columns that are left out."""
TABLES = CheckedFile("tables", TypeAdapter(list[Key]))
"""The tables that may have deleted values, also those that are no longer mirrored."""


def as_comment(remembered: Remembered) -> str:
    """Returns the file of the left-out columns as a short text, for a comment in PostgreSQL."""
    return _COMMENT_PREFIX + base64.b64encode(zlib.compress(LEFT_OUT.encode(remembered))).decode()


def from_comment(text: str) -> Remembered:
    """Undoes `as_comment`. Any other text, such as the extension's own comment, names no column."""
    try:
        return LEFT_OUT.decode(zlib.decompress(base64.b64decode(text.removeprefix(_COMMENT_PREFIX))))
    except ValueError, zlib.error:
        return {}
