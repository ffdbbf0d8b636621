"""Settings for all tests."""

import signal

import pytest


@pytest.fixture(scope="session", autouse=True)
def interrupts_interrupt() -> None:
    """Restores SIGINT: a shell starts background jobs with SIGINT ignored, and the programs of the tests would inherit that."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
