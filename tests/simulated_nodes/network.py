"""A network namespace in which every address is local, so pod and Service addresses all reach the test's listeners.

Loopback would not do: the API server refuses loopback addresses in endpoints, and assigns Service addresses itself.
"""

import os
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import TracebackType
from typing import Self

BACKLOG = 4096
"""The listen backlog, large because a thousand lakebases are polled at once.

Pass it to asyncio as well: asyncio calls `listen` again, by default with a backlog of 100.
"""


class Network:
    """An anonymous network namespace, which disappears with its last process. Needs root."""

    def __enter__(self) -> Self:
        self._file = _aside(_make)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        os.close(self._file)

    def wrapper(self) -> list[str]:
        """Returns the command prefix that runs a program in the namespace."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self._file}"]

    def listen(self, port: int) -> socket.socket:
        """Returns a socket of this process that listens on all addresses of the namespace."""

        def make() -> socket.socket:
            os.setns(self._file, os.CLONE_NEWNET)
            return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=BACKLOG)

        return _aside(make)


def destination(sockname: tuple[str, ...]) -> str:
    """Returns the address that a client of `Network.listen` has connected to."""
    return sockname[0].removeprefix("::ffff:")


def _aside[T](work: Callable[[], T]) -> T:
    """Runs `work` in a throwaway thread: `setns` affects only the calling thread, and a socket keeps its namespace."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


def _make() -> int:
    os.unshare(os.CLONE_NEWNET)
    for command in ("link set lo up", "route add local 0.0.0.0/0 dev lo", "-6 route add local fd00::/16 dev lo"):
        subprocess.run(["ip", *command.split()], check=True)
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)
