"""Parses the start-up phase of PostgreSQL's protocol, and refuses a client with a proper error message."""

import asyncio
import contextlib
import socket
import ssl
import struct

from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.proxy.startup_packet import PROBE

# PostgreSQL's MAX_STARTUP_PACKET_LENGTH.
_START_BYTES_MAX = 10_000
_TLS_REQUEST = struct.pack("!II", 8, 80877103)
_REQUESTS = (_TLS_REQUEST, struct.pack("!II", 8, 80877104))
_REQUEST_BYTES = 8
_CANCEL_CODE = 80877102
# How long a client that will be refused may take to send its startup packet.
_GREETING_SECONDS = 5.0


def begins_login(first: bytes) -> bool:
    """Whether a client that sent these bytes first wants a session, unlike a health check, a probe or a cancel request."""
    # Every packet begins with a small length. 0x16 begins a handshake, with `sslnegotiation=direct`.
    return first.startswith((b"\0", b"\x16")) and _header(first)[1] != _CANCEL_CODE and first != PROBE


def unanswered(read: bytes, bytes_sent: int) -> bytes | None:
    """Returns the bytes that a server read from a client but did not answer; None if another server cannot take over.

    read: all that the server has read; bytes_sent: all that it has sent.

    Encryption requests come first, and each is answered with one byte. A plain startup packet after it shows that the answer was
    no.
    """
    rest = _behind_requests(read)
    requests = (len(read) - len(rest)) // _REQUEST_BYTES
    if not rest:
        return read[-_REQUEST_BYTES:] if bytes_sent == max(0, requests - 1) else None
    return rest if bytes_sent == requests and _is_start(rest) else None


def _is_start(packet: bytes) -> bool:
    """Whether the bytes are a complete startup packet, which a server always answers."""
    length, code = _header(packet)
    return _REQUEST_BYTES <= length == len(packet) <= _START_BYTES_MAX and code != _CANCEL_CODE


def cancel_request(read: bytes) -> bytes | None:
    """Returns the complete cancel request in the bytes that a server read; None if there is none.

    Its key has 4 bytes in protocol 3.0, and up to 256 in 3.2.
    """
    packet = _behind_requests(read)
    return packet if _header(packet) == (len(packet), _CANCEL_CODE) else None


def _behind_requests(read: bytes) -> bytes:
    """Returns what follows the client's requests for encryption."""
    while read.startswith(_REQUESTS):
        read = read[_REQUEST_BYTES:]
    return read


def _header(packet: bytes) -> tuple[int, int]:
    """Returns a packet's length, and its code or protocol version; zeros if too few bytes have arrived."""
    return struct.unpack_from("!II", packet) if len(packet) >= _REQUEST_BYTES else (0, 0)


def error_response(message: str, code: str) -> bytes:
    """Returns PostgreSQL's ErrorResponse of the level FATAL."""
    fields = [("S", "FATAL"), ("V", "FATAL"), ("C", code), ("M", message)]
    body = b"".join(kind.encode() + text.encode() + b"\0" for kind, text in fields) + b"\0"
    return b"E" + struct.pack("!I", len(body) + 4) + body


async def refuse(client: socket.socket, reason: str, early: bytes, tls: ssl.SSLContext | None) -> None:
    """Answers a client with an error, and closes the connection.

    early: bytes already read from the client. tls: without it, a client that requires TLS does not get to read the reason.
    """
    loop = asyncio.get_running_loop()
    # A client that has gone, is silent or distrusts the certificate needs no answer.
    with client, contextlib.suppress(OSError):
        async with asyncio.timeout(_GREETING_SECONDS):
            while tls is not None:
                early = early or await loop.sock_recv(client, _REQUEST_BYTES)
                if early not in _REQUESTS:
                    tls = None
                    break
                is_tls, early = early == _TLS_REQUEST, b""
                await loop.sock_sendall(client, b"S" if is_tls else b"N")
                if is_tls:
                    break
            owned = socket.socket(fileno=client.detach())
            await loop.connect_accepted_socket(lambda: _Refusal(reason, early), owned, ssl=tls)


class _Refusal(asyncio.Protocol):
    """Reads a client's startup packet, then answers with an error that gives the reason."""

    def __init__(self, reason: str, early: bytes) -> None:
        """early: bytes already read from the client."""
        self._reason = reason
        self._early = bytearray(early)
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport), "connections of streams have such transports"
        self._transport = transport
        asyncio.get_running_loop().call_later(_GREETING_SECONDS, transport.abort)
        self._answer(transport)

    def data_received(self, data: bytes) -> None:
        self._early += data
        if self._transport is not None:
            self._answer(self._transport)

    def _answer(self, transport: asyncio.Transport) -> None:
        if transport.is_closing():
            return
        while self._early.startswith(_REQUESTS):
            del self._early[:_REQUEST_BYTES]
            transport.write(b"N")
        if len(self._early) < _REQUEST_BYTES:
            return
        length, code = struct.unpack_from("!II", self._early)
        if code == _CANCEL_CODE or length > _START_BYTES_MAX:
            transport.close()
        elif len(self._early) >= length:
            # After 57P03 (cannot_connect_now), PgBouncer tries again instead of passing the reason on to clients that log in.
            is_lookup = f"user\0{POOLER_ROLE}\0".encode() in self._early
            transport.write(error_response(self._reason, "08006" if is_lookup else "57P03"))
            transport.close()
