"""An event loop for tests with short timeouts, whose clients and servers all run on that loop.

Its clock advances only while the loop has nothing to do. So no timeout runs out while the process waits for a processor.
"""

import asyncio
import selectors
from collections.abc import Coroutine


def run_steadily(test: Coroutine[object, object, None]) -> None:
    """Like `asyncio.run`. Code that reads `time.monotonic` must be given `loop_time` instead."""
    with asyncio.Runner(loop_factory=_Loop) as runner:
        runner.run(test)


def loop_time() -> float:
    """The seconds on the clock of the running loop."""
    return asyncio.get_running_loop().time()


class _Selector(selectors.DefaultSelector):
    idle_seconds = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(timeout)
        if timeout and not ready:
            self.idle_seconds += timeout
        return ready


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._waits = _Selector()
        super().__init__(self._waits)

    def time(self) -> float:
        return self._waits.idle_seconds
