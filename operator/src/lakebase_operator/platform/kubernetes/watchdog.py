"""Exits the operator if its event loop or the end of a leadership hangs. Kubernetes restarts the container.

An HTTP probe cannot detect the hang, because a separate thread answers it.
"""

import asyncio
import faulthandler
import logging
import os
from collections.abc import Generator
from contextlib import contextmanager

_log = logging.getLogger("lakebase.operator")

HANG_SECONDS = 60.0
"""Callbacks on the loop take milliseconds. Suspending the machine for this long also causes a restart, which is harmless."""


async def guard(seconds: float = HANG_SECONDS) -> None:
    """Exits the process, dumping all stacks to standard error, if the event loop stalls for `seconds`. Runs until cancelled."""
    try:
        while True:
            faulthandler.dump_traceback_later(seconds, exit=True)
            await asyncio.sleep(seconds / 10)
    finally:
        faulthandler.cancel_dump_traceback_later()


@contextmanager
def stopping_within(seconds: float) -> Generator[None]:
    """Exits the process if the block takes longer. A timeout would only cancel, and wait for, a task that ignores that."""

    def end() -> None:
        _log.error("its work has not stopped within %g s: exiting, to be restarted", seconds)
        os._exit(1)

    timer = asyncio.get_running_loop().call_later(seconds, end)
    try:
        yield
    finally:
        timer.cancel()
