"""What the operator's loops have in common: a task that no round waits for, the end of a task, and a wait with a limit."""

import asyncio
import contextlib
from collections.abc import Coroutine


class Background:
    """The base of a class that has at most one request or job running beside the rounds."""

    task: asyncio.Task[None] | None = None
    """The last one that was started."""

    @property
    def is_busy(self) -> bool:
        """Whether the task is still running."""
        return self.task is not None and not self.task.done()

    def spawn(self, work: Coroutine[object, object, None]) -> asyncio.Task[None]:
        """Starts the next task. The caller has checked `is_busy`."""
        self.task = asyncio.create_task(work)
        return self.task

    async def close(self) -> None:
        """Cancels the task, and waits for its end."""
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait({self.task})


async def cancel(task: asyncio.Task[None]) -> None:
    """Cancels a task and waits for its end. Raises what the task has raised before."""
    task.cancel()
    await asyncio.wait({task})
    if not task.cancelled():
        task.result()


async def wait_until(event: asyncio.Event, seconds: float) -> None:
    """Waits until the event is set or the time is over."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
