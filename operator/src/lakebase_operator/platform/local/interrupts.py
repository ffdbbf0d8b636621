"""Ctrl-C: defers it where it would leave something half-done, and recognises it where a library reports it as an error."""

import signal
from collections.abc import Generator
from contextlib import contextmanager

from pydantic_core import PydanticSerializationError


@contextmanager
def held() -> Generator[None]:
    """Defers SIGINT until the block ends. Only for the main thread, and for blocks that take seconds at most.

    Raises: KeyboardInterrupt.
    """
    came: list[int] = []
    before = signal.signal(signal.SIGINT, lambda number, _: came.append(number))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
    if came:
        # Raise the signal, not an exception, so that an enclosing `held` block can defer it too.
        signal.raise_signal(signal.SIGINT)


@contextmanager
def unwrapped() -> Generator[None]:
    """Raises KeyboardInterrupt also for a Ctrl-C that arrives while pydantic writes a model.

    pydantic wraps whatever a field's serialiser raises, and keeps only its name when it writes JSON.
    """
    try:
        yield
    except PydanticSerializationError as error:
        if KeyboardInterrupt.__name__ in str(error):
            raise KeyboardInterrupt from error
        raise
