"""The side of `wake.py` for event loops. It is apart, because commands that only wake others need no asyncio."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Generator
from pathlib import Path

from lakebase_operator.platform.local.wake import drain, open_wake
from lakebase_operator.tasks import wait_until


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
    await wait_until(woken, seconds)
    woken.clear()
