"""A session with PgBouncer's admin console, over its Unix socket."""

import asyncio
import contextlib
import struct
from pathlib import Path

from lakebase_operator.api.pooler import CONSOLE, LOOKUP_DATABASE
from lakebase_operator.naming import PROBE_USER
from lakebase_operator.proxy.sockets import pinned
from lakebase_operator.proxy.startup_packet import startup_packet

Row = dict[str, str]

READS_DIRECTORY = "reads"
"""Within a pooler's data directory: that of its PgBouncer for reads."""

_ANSWER_SECONDS = 10.0
# PgBouncer applies its access rules after the look-up. They admit only the console's user at the Unix socket.
_LOOKED_UP = ("no such user", "no authentication method is found", "login rejected")
_HEADER = struct.Struct("!cI")
# What follows a column's name in a RowDescription.
_COLUMN_BYTES = 18


class ConsoleError(Exception):
    """PgBouncer has refused a command."""


class Console:
    """Connects when it is needed. Takes one command at a time."""

    def __init__(self, data_dir: Path) -> None:
        """data_dir: that of the pooler."""
        self.directory = data_dir / "run"
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def execute(self, command: str) -> list[Row]:
        """Returns the rows of a command. Raises: ConsoleError; OSError or EOFError if PgBouncer does not answer."""
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                reader, writer = self._streams or await self._connect(CONSOLE, CONSOLE)
                text = command.encode() + b"\0"
                writer.write(_HEADER.pack(b"Q", len(text) + 4) + text)
                return await _read_answer(reader)
        except BaseException:
            self.close()
            raise

    async def try_login(self) -> str:
        """Logs in as a user who does not exist. Returns why PgBouncer could not look that user up; empty if it could."""
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                await self._connect(PROBE_USER, LOOKUP_DATABASE)
        except (ConsoleError, OSError, EOFError) as error:
            return "" if str(error) in _LOOKED_UP else str(error) or "no answer"
        finally:
            self.close()
        return ""

    def close(self) -> None:
        """Ends the session."""
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None

    async def _connect(self, user: str, database: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        socket = next(self.directory.glob(".s.PGSQL.*[0-9]"), None)
        if socket is None:
            raise ConnectionRefusedError("it does not listen")
        with pinned(socket) as path:
            reader, writer = self._streams = await asyncio.open_unix_connection(path)
        writer.write(startup_packet(user, database))
        await _read_answer(reader)
        return reader, writer


def reconnect(data_dir: Path, *, has_reads: bool = False) -> None:
    """Has a running pooler close each connection to PostgreSQL when no client uses it. Raises: ConsoleError."""

    async def ask() -> None:
        for directory in (data_dir, data_dir / READS_DIRECTORY) if has_reads else (data_dir,):
            with contextlib.closing(Console(directory)) as console:
                await console.execute("RECONNECT")

    try:
        asyncio.run(ask())
    except (OSError, EOFError) as error:
        raise ConsoleError(f"PgBouncer does not answer: {str(error) or 'timeout'}") from error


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
