"""Runs event loops of our own in a process that may have the user's."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor


def outside_event_loop[Result](call: Callable[[], Result]) -> Result:
    """Calls a function that runs an event loop of its own. A thread can run only one."""
    if not _is_in_event_loop():
        return call()
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


def run_to_end(result: Awaitable[object]) -> None:
    """Awaits the result of a user's `async` function."""

    async def wait() -> None:
        await result

    def run() -> None:
        # With a factory, the runner leaves the thread's current loop alone, which may be that of pytest-asyncio.
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(wait())

    outside_event_loop(run)


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
