"""A session with PgBouncer's admin console, over its Unix socket."""

import asyncio
import struct
from pathlib import Path

from lakebase_operator.api.pooler import CONSOLE
from lakebase_operator.door.greeting import startup_packet
from lakebase_operator.door.sockets import pinned

Row = dict[str, str]

_ANSWER_SECONDS = 10.0
_HEADER = struct.Struct("!cI")
# What follows a column's name in a RowDescription.
_COLUMN_BYTES = 18


class ConsoleError(Exception):
    """PgBouncer has refused a command."""


class Console:
    """Connects when it is needed. Takes one command at a time."""

    def __init__(self, directory: Path) -> None:
        """directory: PgBouncer's `unix_socket_dir`."""
        self._directory = directory
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def execute(self, command: str) -> list[Row]:
        """Returns the rows of a command. Raises: ConsoleError; OSError or EOFError if PgBouncer does not answer."""
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                reader, writer = self._streams or await self._connect()
                text = command.encode() + b"\0"
                writer.write(_HEADER.pack(b"Q", len(text) + 4) + text)
                return await _read_answer(reader)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Ends the session."""
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        socket = next(self._directory.glob(".s.PGSQL.*[0-9]"), None)
        if socket is None:
            raise ConnectionRefusedError("it does not listen")
        with pinned(socket) as path:
            reader, writer = self._streams = await asyncio.open_unix_connection(path)
        writer.write(startup_packet(CONSOLE, CONSOLE))
        await _read_answer(reader)
        return reader, writer


async def _read_answer(reader: asyncio.StreamReader) -> list[Row]:
    names: list[str] = []
    rows: list[Row] = []
    while True:
        kind, length = _HEADER.unpack(await reader.readexactly(_HEADER.size))
        body = await reader.readexactly(length - 4)
        if kind == b"T":
            names = _names(body[2:])
        elif kind == b"D":
            rows.append(dict(zip(names, _values(body[2:]), strict=True)))
        elif kind == b"E":
            raise ConsoleError(*(part[1:].decode(errors="replace") for part in body.split(b"\0") if part[:1] == b"M"))
        elif kind == b"Z":
            return rows


def _names(columns: bytes) -> list[str]:
    names: list[str] = []
    while columns:
        name, _, rest = columns.partition(b"\0")
        names.append(name.decode())
        columns = rest[_COLUMN_BYTES:]
    return names


def _values(row: bytes) -> list[str]:
    values: list[str] = []
    while row:
        # NULL has the length -1.
        end = 4 + max(0, int.from_bytes(row[:4], signed=True))
        values.append(row[4:end].decode(errors="replace"))
        row = row[end:]
    return values
