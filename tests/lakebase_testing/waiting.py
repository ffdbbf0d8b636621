"""Waits for conditions with a timeout; the suites never sleep for a guessed time."""

import time
from collections.abc import Callable

from lakebase_testing.environment import SAVES_CPU

# The interval between two checks of a condition. At first it is short compared with everything that is measured here (heartbeats
# of 200 ms). It grows to a share of the elapsed time, since most checks open a TLS connection to a busy process.
_INTERVAL_SECONDS = 0.02
_INTERVAL_SECONDS_MAX = 0.25 if SAVES_CPU else 0.1
_INTERVAL_SHARE = 0.5 if SAVES_CPU else 0.05
# Only failing tests reach this timeout. An action that takes a second on an idle machine may take ten on a slower one that runs
# four suites; the benchmarks measure durations.
PATIENCE_SECONDS = 90.0
# A new session needs a fork, and often pages from a page server; each process may stand still for seconds. The limit is a part of
# the patience, so that a wait can try another connection.
CONNECT_SECONDS = 30


def wait_for[T](
    what: str,
    condition: Callable[[], T | None],
    timeout_seconds: float = PATIENCE_SECONDS,
    *,
    interval_seconds_min: float = _INTERVAL_SECONDS,
    interval_seconds_max: float = _INTERVAL_SECONDS_MAX,
) -> T:
    """Returns the first true value of `condition`.

    0, "" and empty collections mean "not yet". If one of them is a valid result, compare with it, or return it in a tuple.

    interval_seconds_min: a longer interval for checks that are expensive, such as starting a program.
    interval_seconds_max: a shorter interval for states that last only some hundredths of a second.

    Raises: AssertionError with `what` after `timeout_seconds`.
    """
    begin = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited = time.monotonic() - begin
        if waited > timeout_seconds:
            raise AssertionError(f"waited {timeout_seconds:g} s for {what}; the last value was {value!r}")
        time.sleep(min(max(interval_seconds_min, waited * _INTERVAL_SHARE), interval_seconds_max))


def hold(seconds: float) -> None:
    """Waits for a real duration in tests that are about time, such as a freeze or an absence."""
    time.sleep(seconds)
