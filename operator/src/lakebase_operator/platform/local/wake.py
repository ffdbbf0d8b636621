"""Wakes a process that polls files, so that it rereads them at once.

Uses a named pipe. A lost message does no harm, because all state is in the files.
"""

import contextlib
import os
from pathlib import Path


def open_wake(path: Path) -> int:
    """Returns a descriptor that becomes readable at each `wake`. The caller must be the only reader."""
    if not path.is_fifo():
        path.unlink(missing_ok=True)
        with contextlib.suppress(FileExistsError):
            os.mkfifo(path, 0o600)
    # Opened for writing too, so that the pipe never reports end of file when it has no writers.
    return os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)


def drain(descriptor: int) -> None:
    """Discards all pending messages."""
    with contextlib.suppress(BlockingIOError):
        while os.read(descriptor, 4096):
            pass


def wake(path: Path) -> None:
    """Wakes the reader of `path`. Does nothing without a reader, which reads the files when it starts."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        # ENOENT or ENXIO: no reader yet, or none any more.
        return
    # A full pipe has woken the reader already.
    with contextlib.suppress(BlockingIOError, BrokenPipeError), os.fdopen(descriptor, "wb", buffering=0) as pipe:
        pipe.write(b"!")
