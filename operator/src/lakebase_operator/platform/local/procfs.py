"""Reads processes from /proc: liveness, descendants, environment and command line."""

import os
import signal
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from lakebase_operator.platform.local.files import read_bytes

# A killed process may have to finish a write first. After these pauses it is left to do so.
_KILL_PAUSES_MAX = 500
_KILL_PAUSE_SECONDS = 0.01


@dataclass(frozen=True)
class Process:
    """A process's identity. The start time distinguishes it from a later process with the same pid."""

    pid: int
    start_ticks: int


def find(pid: int) -> Process | None:
    """Returns the process with this pid; None if it has exited or is a zombie."""
    read = _stat(pid)
    return None if read is None else read[0]


def is_alive(process: Process) -> bool:
    """Whether the process is still running."""
    return find(process.pid) == process


def state(pid: int) -> str | None:
    """Returns the state letter (`R`, `S`, `T` for stopped...), None when it has ended."""
    return next(iter(_stat_fields(pid)), None)


def children() -> dict[int, list[Process]]:
    """Returns the living children of every process that has some."""
    found: dict[int, list[Process]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and (read := _stat(int(entry.name))) is not None:
            process, parent = read
            found.setdefault(parent, []).append(process)
    return found


def descendants(pid: int, known: dict[int, list[Process]] | None = None) -> list[Process]:
    """Returns all living processes below `pid`, parents before children, without `pid`.

    known: a result of `children`, so that calls for many processes read /proc only once.
    """
    known = children() if known is None else known
    found = list(known.get(pid, ()))
    for process in found:
        found.extend(known.get(process.pid, ()))
    return found


def environment(pid: int) -> dict[str, str]:
    """Returns the environment that a process was started with; empty if it is gone or belongs to another user."""
    try:
        pairs = [part.partition("=") for part in _read(pid, "environ").split("\0") if part]
    except PermissionError:
        return {}
    return {name: value for name, _, value in pairs}


def command(pid: int) -> list[str]:
    """Returns the command line of a process; empty when it is gone."""
    return _read(pid, "cmdline").split("\0")[:-1]


def send(process: Process, number: signal.Signals) -> bool:
    """Sends a signal; returns False when the process has ended."""
    if not is_alive(process):
        return False
    try:
        os.kill(process.pid, number)
    except ProcessLookupError:
        return False
    return True


def kill_trees(tops: Iterable[Process]) -> None:
    """Kills processes with all their descendants, except the caller, and waits until they have ended."""
    left = list(tops)
    for _ in range(_KILL_PAUSES_MAX):
        everyone = children()
        left = [each for top in filter(is_alive, left) for each in (top, *descendants(top.pid, everyone))]
        left = [
            process for process in dict.fromkeys(left) if process.pid != os.getpid() and send(process, signal.SIGKILL)
        ]
        if not left:
            return
        time.sleep(_KILL_PAUSE_SECONDS)


def _stat(pid: int) -> tuple[Process, int] | None:
    fields = _stat_fields(pid)
    if not fields or fields[0] in "ZX":
        return None
    return Process(pid, int(fields[19])), int(fields[1])


def _stat_fields(pid: int) -> list[str]:
    # proc(5): pid (name) state parent ...; the start is field 22. The name may hold spaces and parentheses.
    return _read(pid, "stat").rpartition(")")[2].split()


def _read(pid: int, name: str) -> str:
    """Returns a file of a process; empty if the process is gone."""
    try:
        return read_bytes(f"/proc/{pid}/{name}").decode(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return ""
