"""The part of a client's first messages that the next server still has to answer, after the first one has ended."""

import struct

import pytest

from lakebase_operator.proxy.refuse_client import begins_login, cancel_request, unanswered

SSL = struct.pack("!II", 8, 80877103)
GSS = struct.pack("!II", 8, 80877104)
START = struct.pack("!II", 15, 196608) + b"user\0\0\0"
CANCEL = struct.pack("!IIII", 16, 80877102, 7, 1234)
# Protocol 3.2: PostgreSQL 18 makes keys of 32 bytes, and takes up to 256.
CANCELS = (CANCEL, *(struct.pack("!III", 12 + count, 80877102, 7) + bytes(range(count)) for count in (32, 256)))


@pytest.mark.parametrize(
    ("read", "bytes_sent", "expected"),
    [
        (b"", 0, b""),
        (START, 0, START),
        (SSL, 0, SSL),
        # The server refused encryption, and the client continued without it.
        (SSL + START, 1, START),
        (GSS + SSL, 1, SSL),
        (GSS + SSL + START, 2, START),
        # The client has got an answer, or a part of one.
        (START, 9, None),
        (SSL + START, 10, None),
        # This byte may have granted or refused encryption.
        (SSL, 1, None),
        # Everything after this is encrypted.
        (SSL + b"\x16\x03\x01", 1, None),
        # These messages get no answer: the closed connection is the answer.
        (b"\x16\x03\x01", 0, None),
        *((cancel, 0, None) for cancel in CANCELS),
        (b"GET / HTTP/1.1\r\n\r\n", 0, None),
        (START[:-1], 0, None),
    ],
)
def test_the_next_server_gets_only_unanswered_messages(read: bytes, bytes_sent: int, expected: bytes | None) -> None:
    """A client sends no message twice, and must not get two answers."""
    assert unanswered(read, bytes_sent) == expected


@pytest.mark.parametrize("cancel", CANCELS, ids=len)
def test_a_request_to_cancel_is_known_behind_a_refusal_of_encryption(cancel: bytes) -> None:
    """libpq requests encryption first, also on a connection for a cancel request."""
    assert [cancel_request(before + cancel) for before in (b"", SSL, GSS + SSL)] == [cancel] * 3
    assert [cancel_request(read) for read in (cancel[:-1], SSL, START)] == [None] * 3


@pytest.mark.parametrize("cancel", CANCELS, ids=len)
def test_a_request_to_cancel_is_no_login(cancel: bytes) -> None:
    """Regression: one of protocol 3.2 woke a sleeping lakebase. The proxy looks only at a waiting client's first bytes."""
    assert [begins_login(first) for first in (cancel, cancel[:64], START)] == [False, False, True]
