"""Bounds the logs of a local lakebase, whose processes may run for years."""

import os
from contextlib import suppress
from pathlib import Path

# A larger log replaces NAME.1.
_LOG_BYTES_MAX = 64 << 20
# A larger file of events loses its older half.
_EVENTS_BYTES_MAX = 4 << 20


def set_aside(log: Path) -> None:
    """Renames a large log that no process has open. Raises: OSError."""
    if _is_large(log):
        log.rename(_older(log))


def copy_aside(log: Path) -> None:
    """Empties a large log to which a process appends. Its end is copied first; a line that is written in between is lost."""
    # On a full disk the copy fails, and the log must shrink all the more.
    with suppress(OSError):
        if _is_large(log):
            try:
                _older(log).write_bytes(_end(log, _LOG_BYTES_MAX))
            finally:
                os.truncate(log, 0)


def append_event(events: Path, line: str) -> None:
    """Adds a line to the file of events, which has one writer. Raises: OSError."""
    with events.open("a") as file:
        file.write(f"{line}\n")
        is_large = file.tell() > _EVENTS_BYTES_MAX
    if is_large:
        events.write_bytes(_end(events, _EVENTS_BYTES_MAX // 2).partition(b"\n")[2])


def _is_large(log: Path) -> bool:
    return log.exists() and log.stat().st_size > _LOG_BYTES_MAX


def _older(log: Path) -> Path:
    return log.with_name(f"{log.name}.1")


def _end(path: Path, count: int) -> bytes:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - count))
        return file.read()
