"""Reads a TCP connection's state from the kernel, and resets a connection that other processes also hold open."""

import contextlib
import ctypes
import os
import socket
import struct
from collections.abc import Generator
from dataclasses import dataclass

# `struct tcp_info` (linux/tcp.h): the bytes to request, the offsets of two counters, and TCP_ESTABLISHED.
_INFO_BYTES = 216
_BYTES_SENT, _BYTES_REPEATED = 200, 208
_ESTABLISHED = 1
# `struct sockaddr` with the family AF_UNSPEC.
_NOWHERE = bytes(16)

_library = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True)
class ConnectionState:
    """The kernel's view of one connection."""

    # Neither side has ended it.
    is_open: bool
    # Bytes sent to the peer by all processes that hold the socket, without retransmissions.
    bytes_sent: int


def connection_state(connection: socket.socket) -> ConnectionState:
    """Returns a connection's current state."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
    sent, repeated = (struct.unpack_from("Q", info, place)[0] for place in (_BYTES_SENT, _BYTES_REPEATED))
    return ConnectionState(info[0] == _ESTABLISHED, sent - repeated)


@contextlib.contextmanager
def naming(port: int, what: str) -> Generator[None]:
    """Adds the port and its purpose to an OSError, because the kernel's message has neither."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, error.strerror, f"port {port} ({what})") from error


def reset(connection: socket.socket) -> None:
    """Resets a connection and closes this descriptor. Both sides see the reset, even if other processes hold the socket.

    Raises: OSError where the kernel refuses.
    """
    with connection:
        # Connecting to AF_UNSPEC aborts the connection (connect(2)); closing would only drop this process's descriptor.
        if _library.connect(connection.fileno(), _NOWHERE, len(_NOWHERE)) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
