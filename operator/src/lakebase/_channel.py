"""Calls from pytest's process to its helper process (`_helper.py`), which does all the work of the fixtures.

Tests replace the clock, sockets, files, the environment, the directory and `subprocess`, and those changes hold for every thread.
So pytest's process uses only a few system calls, taken from their modules before any test or conftest.py could replace them.

Each call has a socket pair of its own, whose far end is passed to the helper. So threads and forked processes need no lock, an
interrupted call leaves nothing to resynchronise, and no other process can connect, which makes pickles safe to read.
"""

import _socket
import gc
import logging
import os
import pickle
import signal
import struct
import sys
import warnings
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any, Literal

from lakebase._error import Error

SYSTEM: Any = SimpleNamespace(**{**vars(_socket), **vars(os), "python": sys.executable})
"""The real functions. pyfakefs and freezegun also replace the globals of other modules, but do not look into objects."""

Kind = Literal["call", "log", "warning", "question", "answer", "result", "error"]
"""After a call, the helper sends any logs, warnings and questions, and then a result or an error."""

_LENGTH = struct.Struct("!Q")
_CHUNK_BYTES = 1 << 16
_ENDED = "the helper process of the fixtures has ended; if it has said why, that is in the captured stderr"


class Helper:
    """A running helper process. It ends with this one."""

    def __init__(self, arguments: list[str], environment: Mapping[str, str]) -> None:
        """Raises: Error."""
        self._control, far = _socket_pair()
        with closing(far):
            try:
                self.pid = SYSTEM.posix_spawn(
                    SYSTEM.python,
                    # With -P, no file in the present directory can take the place of a module.
                    [SYSTEM.python, "-P", "-m", "lakebase._helper", *arguments],
                    environment,
                    file_actions=[(SYSTEM.POSIX_SPAWN_DUP2, far.fileno(), 0), (SYSTEM.POSIX_SPAWN_DUP2, 2, 1)],
                    # After Ctrl-C, pytest still needs the helper to delete the branches.
                    setsigmask=[signal.SIGINT],
                )
            except OSError as error:
                self._control.close()
                raise Error(f"the helper process of the fixtures cannot be started: {error}") from None

    def call(self, method: str, *arguments: object, answer: Callable[[Any], object] | None = None) -> Any:
        """Calls a method of `_helper.Work`. answer: is called if the helper asks. Raises: Error, and what `answer` raises."""
        near, far = _socket_pair()
        with closing(near):
            with closing(far), suppress(ConnectionError):
                self._control.sendmsg([b"c"], [(SYSTEM.SOL_SOCKET, SYSTEM.SCM_RIGHTS, struct.pack("i", far.fileno()))])
            send(near, "call", (method, arguments))
            while True:
                match receive(near):
                    case "log", (level, text):
                        logging.getLogger("lakebase").log(level, "%s", text)
                    case "warning", text:
                        warnings.warn(text, stacklevel=1)
                    case "question", question if answer is not None:
                        answer(question)
                        send(near, "answer", None)
                    case "result", result:
                        return result
                    case "error", error:
                        raise error
                    case _:
                        raise Error(_ENDED)

    def close(self) -> None:
        """Ends the process, and waits for that."""
        # Closing is not enough while a process that a test has forked holds the socket, too.
        with closing(self._control), suppress(OSError):
            self._control.shutdown(SYSTEM.SHUT_RDWR)
        with suppress(ChildProcessError):
            SYSTEM.waitpid(self.pid, 0)


def send(connection: _socket.socket, kind: Kind, content: object) -> None:
    """Sends one message. If the other side is gone, the next `receive` tells."""
    message = pickle.dumps((kind, content))
    with suppress(ConnectionError):
        connection.sendall(_LENGTH.pack(len(message)) + message)


def receive(connection: _socket.socket) -> tuple[Kind | None, Any]:
    """Returns the next message; its kind is None if the other side is gone."""
    try:
        message = _read(connection, *_LENGTH.unpack(_read(connection, _LENGTH.size)))
    except EOFError, ConnectionError:
        return None, None
    # The class of a result may import the operator, which sets the garbage collector.
    thresholds = gc.get_threshold()
    try:
        return pickle.loads(message)
    finally:
        gc.set_threshold(*thresholds)


def _read(connection: _socket.socket, count: int) -> bytearray:
    data = bytearray()
    while len(data) < count:
        if not (chunk := connection.recv(min(count - len(data), _CHUNK_BYTES))):
            raise EOFError
        data += chunk
    return data


def _socket_pair() -> tuple[_socket.socket, _socket.socket]:
    pair = SYSTEM.socketpair()
    for end in pair:
        # A test may have called `socket.setdefaulttimeout`.
        end.setblocking(True)
    return pair
