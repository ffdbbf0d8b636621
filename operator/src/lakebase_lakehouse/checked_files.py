"""The bytes of the mirror's own files in `_lakebase/`: JSON with a checksum. Knows nothing about stores."""

import json
import zlib
from dataclasses import dataclass

from pydantic import TypeAdapter

from lakebase_lakehouse.changes import Cursor
from lakebase_lakehouse.left_out import Remembered

Progress = dict[int, Cursor]
"""By the ID of a table's snapshot."""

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
