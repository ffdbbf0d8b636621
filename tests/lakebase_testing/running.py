"""The lakebases and clusters that run, so that a failed test can show their logs.

pytest does not raise a test's error in its fixtures. Without this list, they would remove their files, as after a success.
"""

from typing import Protocol


class WithLogs(Protocol):
    """A lakebase or a cluster."""

    def report(self) -> str:
        """Returns the place of its files, and the last lines of its logs."""
        ...


_has_seen_failure: dict[WithLogs, bool] = {}


def add(started: WithLogs) -> None:
    """Notes that it runs."""
    _has_seen_failure[started] = False


def remove(ending: WithLogs) -> bool:
    """Notes that it ends; returns whether a test has failed while it ran, in which case it keeps its files."""
    return _has_seen_failure.pop(ending, False)


def note_failure() -> list[str]:
    """Returns the reports of all that run."""
    _has_seen_failure.update(dict.fromkeys(_has_seen_failure, True))
    return [_report(each) for each in _has_seen_failure]


def _report(of: WithLogs) -> str:
    """A member's files may go while they are read, and an error in pytest's hook would end the whole run."""
    try:
        return of.report()
    except OSError as error:
        return f"the logs could not be read: {error}"
