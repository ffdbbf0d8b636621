"""Parses the start-up phase of PostgreSQL's protocol, and refuses a client with a proper error message."""

import asyncio
import struct

# PostgreSQL's MAX_STARTUP_PACKET_LENGTH.
_START_BYTES_MAX = 10_000
_REQUESTS = (struct.pack("!II", 8, 80877103), struct.pack("!II", 8, 80877104))
_REQUEST_BYTES = 8
_CANCEL_CODE = 80877102
_CANCEL_BYTES = 16
# How long a client that will be refused may take to send its startup packet.
_GREETING_SECONDS = 5.0


def unanswered(read: bytes, bytes_sent: int) -> bytes | None:
    """Returns the bytes that a server read from a client but did not answer; None if another server cannot take over.

    read: all that the server has read; bytes_sent: all that it has sent.

    Encryption requests come first, and each is answered with one byte. A plain startup packet after it shows that the answer was
    no.
    """
    requests, rest = 0, read
    while rest[:_REQUEST_BYTES] in _REQUESTS:
        requests, rest = requests + 1, rest[_REQUEST_BYTES:]
    if not rest:
        return read[-_REQUEST_BYTES:] if bytes_sent == max(0, requests - 1) else None
    return rest if bytes_sent == requests and _is_start(rest) else None


def _is_start(packet: bytes) -> bool:
    """Whether the bytes are a complete startup packet, which a server always answers."""
    if len(packet) < _REQUEST_BYTES:
        return False
    length, code = struct.unpack_from("!II", packet)
    return length == len(packet) <= _START_BYTES_MAX and code != _CANCEL_CODE


def cancel_request(read: bytes) -> bytes | None:
    """Returns the cancel request at the end of the bytes that a server read; None if there is none."""
    packet = read[-_CANCEL_BYTES:]
    is_cancel = len(packet) == _CANCEL_BYTES and struct.unpack_from("!II", packet) == (_CANCEL_BYTES, _CANCEL_CODE)
    return packet if is_cancel else None


def error_response(message: str) -> bytes:
    """Returns PostgreSQL's ErrorResponse of a server that takes no connections: FATAL 57P03 (cannot_connect_now)."""
    fields = [("S", "FATAL"), ("V", "FATAL"), ("C", "57P03"), ("M", message)]
    body = b"".join(kind.encode() + text.encode() + b"\0" for kind, text in fields) + b"\0"
    return b"E" + struct.pack("!I", len(body) + 4) + body


class Refusal(asyncio.Protocol):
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
            transport.write(error_response(self._reason))
            transport.close()
