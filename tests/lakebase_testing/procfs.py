"""Reads /proc: the children of a process, and the processes that use a directory."""

import os
import signal
from collections.abc import Collection
from pathlib import Path


def _all() -> list[int]:
    """Returns the ids of all processes. Scans of them avoid `Path`, which would take most of their time."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]  # noqa: PTH208  # See above.


def _parents() -> dict[int, int]:
    """Returns the parent of each process."""
    parents: dict[int, int] = {}
    for pid in _all():
        try:
            with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:  # noqa: PTH123  # See `_all`.
                stat = file.read(512)
        except FileNotFoundError, ProcessLookupError:
            continue
        # The name in parentheses may contain spaces and parentheses; the state and the parent come after the last one.
        parents[pid] = int(stat.rpartition(b")")[2].split()[1])
    return parents


def descendants(pid: int) -> list[int]:
    """Returns all descendants of a process without itself, parents before children."""
    parents = _parents()
    found = [pid]
    for known in found:
        found.extend(child for child, parent in parents.items() if parent == known)
    return found[1:]


def read(pid: int, name: str) -> str:
    """Returns the contents of a file in /proc about a process; empty when the process has ended."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except FileNotFoundError, ProcessLookupError:
        return ""


def state(pid: int) -> str | None:
    """Returns the state letter of a process (`R`, `S`, `T`, `Z`...), or None when the process has ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return None


def command_line(pid: int) -> str:
    """Returns the command line of a process; empty when the process has ended."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
    except FileNotFoundError, ProcessLookupError:
        return ""


def program(pid: int) -> str:
    """Returns the file name of a process's program; empty when the process has ended, or belongs to another user."""
    try:
        return os.readlink(f"/proc/{pid}/exe").rpartition("/")[2]  # noqa: PTH115  # See `_all`.
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return ""


def users_of(directory: Path, programs: Collection[str]) -> list[int]:
    """Returns the processes of these programs whose working directory is below `directory`, or whose command line names it."""
    needle = str(directory)
    found: list[int] = []
    for pid in _all():
        if program(pid) not in programs:
            continue
        try:
            where = os.readlink(f"/proc/{pid}/cwd")  # noqa: PTH115  # See `_all`.
        except FileNotFoundError, ProcessLookupError, PermissionError:
            where = ""
        if where == needle or where.startswith(needle + "/") or needle in command_line(pid):
            found.append(pid)
    return found


def send_signal(pid: int, number: signal.Signals) -> bool:
    """Sends a signal; returns False when the process has ended."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return False
    return True
