"""When a command stops waiting. A typed `--timeout` limits the whole time, and the default one the time without progress."""

from collections.abc import Callable


class WithoutProgress(float):
    """Seconds that begin anew with each progress."""


class Deadline:
    """The end of one wait."""

    def __init__(self, seconds: float, clock: Callable[[], float]) -> None:
        """clock: monotonic, in seconds."""
        self._seconds, self._clock = seconds, clock
        self.at = clock() + seconds
        """By that clock."""
        self._progress_ms: int | None = None

    def has_passed(self, progress_ms: int) -> bool:
        """Whether to give up. progress_ms: when the operator last saw the work advance, by its own clock; 0 for never."""
        is_news = self._progress_ms is not None and progress_ms not in (0, self._progress_ms)
        if is_news and isinstance(self._seconds, WithoutProgress):
            self.at = self._clock() + self._seconds
        self._progress_ms = progress_ms or self._progress_ms or 0
        return self._clock() > self.at
