"""Wakes a process that polls files, so that it rereads them at once.

Uses a named pipe. A lost message does no harm, because all state is in the files.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Generator
from pathlib import Path


def open_wake(path: Path) -> int:
    """Returns a descriptor that becomes readable at each `wake`. The caller must be the only reader."""
    if not path.is_fifo():
        path.unlink(missing_ok=True)
        with contextlib.suppress(FileExistsError):
            os.mkfifo(path, 0o600)
    # Opened for writing too, so that the pipe never reports end of file when it has no writers.
    return os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)


@contextlib.contextmanager
def waking(path: Path, woken: Callable[[], None]) -> Generator[None]:
    """Has the running event loop call `woken` at each `wake`, until the block ends."""
    loop, descriptor = asyncio.get_running_loop(), open_wake(path)

    def read() -> None:
        drain(descriptor)
        woken()

    loop.add_reader(descriptor, read)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


async def wait_for(woken: asyncio.Event, seconds: float) -> None:
    """Waits until the event is set or the time is over, and clears the event."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await woken.wait()
    woken.clear()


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
