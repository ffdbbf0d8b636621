"""HTTP/1.1 over mutual TLS to one member, on connections that are kept open. Knows nothing about the calls (`admin_clients.py`).

Members answer with a `Content-Length`, so nothing else is understood: no chunks, no compression, no redirection. A general
client doubles the operator's cost of a poll, and takes a sixth of its start.
"""

import asyncio
import re
import ssl
import time
from asyncio.sslproto import SSLProtocol
from dataclasses import dataclass
from urllib.parse import quote

from lakebase_operator.addresses import split_address
from lakebase_operator.api.call_problem import CallProblem
from lakebase_operator.platform import CallFailed

# Connections to one member: more than a plan has slow calls for it, so that a poll never waits behind them.
_CONNECTIONS_MAX = 10
# Members close a connection after 30 idle seconds.
_IDLE_SECONDS = 25.0
# An answer with longer headers is refused.
_HEAD_BYTES_MAX = 16 << 10
# asyncio allocates a 256 KiB buffer per TLS connection, and an operator with a thousand lakebases holds thousands of connections.
# A TLS record is at most 16 KiB.
SSLProtocol.max_size = 16 << 10

_STATUS = re.compile(rb"http/1\.1 ([2-5][0-9][0-9])[ \r]")
_LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]{1,18})\r\n")


@dataclass(eq=False)
class _Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    idle_since: float = 0.0

    @property
    def is_usable(self) -> bool:
        is_closed = self.reader.at_eof() or self.writer.is_closing()
        return not is_closed and time.monotonic() - self.idle_since < _IDLE_SECONDS


class MemberHttp:
    """The connections to one member. The caller limits the time of a request."""

    def __init__(self, context: ssl.SSLContext, address: str, role: str, name: str, server_name: str = "") -> None:
        """address: `host:port`; role and name: what the member's certificate must carry.

        server_name: the host that the certificate is for, where `address` names another one.
        """
        self._context = context
        self._address = address
        self._role, self._name = role, name
        self._server_name = server_name or None
        self._turn = asyncio.Semaphore(_CONNECTIONS_MAX)
        self._open: set[_Connection] = set()
        self._idle: list[_Connection] = []
        self._is_closed = False

    async def request(self, method: str, path: str, body: bytes, bytes_max: int) -> tuple[int, bytes]:
        """Returns the status and the body of the answer. body: JSON, or empty.

        Any request but a POST is sent once more if a connection that was kept open breaks.

        Raises: CallFailed, also if the answer's body has more than `bytes_max` bytes.
        """
        head = f"{method} {quote(path, safe='/?&=%+')} HTTP/1.1\r\nHost: {self._address}\r\n"
        head += "Content-Type: application/json\r\n" if body else ""
        message = f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
        async with self._turn:
            try:
                if (kept := self._take_idle()) is not None:
                    try:
                        return await self._exchange(kept, message, bytes_max)
                    except (OSError, EOFError):
                        if method == "POST" or self._is_closed:
                            raise
                return await self._exchange(await self._connect(), message, bytes_max)
            except EOFError as error:
                raise self._failure(CallProblem.OTHER, "the connection ended before the answer") from error
            except OSError as error:
                raise self._failure(CallProblem.OTHER, f"the connection broke: {error}") from error

    async def close(self) -> None:
        """Ends all connections; requests in flight fail."""
        self._is_closed = True
        self._idle.clear()
        for connection in list(self._open):
            self._drop(connection)
        # The event loop closes the sockets in its next turn.
        await asyncio.sleep(0)

    def _take_idle(self) -> _Connection | None:
        while self._idle:
            if (connection := self._idle.pop()).is_usable:
                return connection
            self._drop(connection)
        return None

    async def _connect(self) -> _Connection:
        """Checks role and name before anything is sent: a compute has the same authority, and must not pass for a safekeeper."""
        host, port = split_address(self._address)
        try:
            reader, writer = await asyncio.open_connection(
                host, int(port), ssl=self._context, server_hostname=self._server_name, limit=_HEAD_BYTES_MAX
            )
        except ssl.SSLError as error:
            raise self._failure(CallProblem.TLS, f"TLS with {self._address} fails: {error}") from error
        except ConnectionRefusedError as error:
            raise self._failure(CallProblem.REFUSED, f"nothing listens at {self._address}") from error
        except OSError as error:
            why = str(error) or "the connection was reset"
            raise self._failure(CallProblem.UNREACHABLE, f"no connection to {self._address}: {why}") from error
        subject = {key: value for part in writer.get_extra_info("peercert")["subject"] for key, value in part}
        role, name = subject.get("organizationalUnitName"), subject.get("commonName")
        if (role, name) != (self._role, self._name):
            writer.transport.abort()
            raise self._failure(CallProblem.TLS, f"the certificate is that of {role} {name}")
        self._open.add(connection := _Connection(reader, writer))
        return connection

    async def _exchange(self, connection: _Connection, message: bytes, bytes_max: int) -> tuple[int, bytes]:
        """Keeps the connection only after a whole answer: the rest of one would be taken for the next."""
        is_kept = False
        try:
            connection.writer.write(message)
            head = (await connection.reader.readuntil(b"\r\n\r\n")).lower()
            status, length = _STATUS.match(head), _LENGTH.search(head)
            if status is None or length is None:
                raise self._failure(CallProblem.OTHER, "the answer is not HTTP/1.1 with a Content-Length")
            if int(length[1]) > bytes_max:
                raise self._failure(CallProblem.OTHER, f"the answer has more than {bytes_max} bytes")
            body = await connection.reader.readexactly(int(length[1]))
            is_kept = not self._is_closed and b"\r\nconnection: close\r\n" not in head
            return int(status[1]), body
        except asyncio.LimitOverrunError as error:
            why = f"the answer's headers have more than {_HEAD_BYTES_MAX} bytes"
            raise self._failure(CallProblem.OTHER, why) from error
        finally:
            if is_kept:
                connection.idle_since = time.monotonic()
                self._idle.append(connection)
            else:
                self._drop(connection)

    def _drop(self, connection: _Connection) -> None:
        """Does not wait for the end of TLS, which a frozen member would never confirm."""
        self._open.discard(connection)
        connection.writer.transport.abort()

    def _failure(self, problem: CallProblem, why: str) -> CallFailed:
        return CallFailed(problem, f"{self._name}: {why}")
