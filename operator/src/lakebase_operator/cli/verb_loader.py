"""Loads and runs the function of a verb. Imports none of the operator's models until then."""

import atexit
import gc
from collections.abc import Callable
from importlib import import_module
from typing import Any

from lakebase_operator.cli.terminal_line import LINE


def load(name: str) -> Callable[..., Any]:
    """Returns the function `module:function` of this package."""
    module, _, function = name.partition(":")
    return getattr(import_module(f"{__package__}.{module}"), function)


def exit_status(program: str, run: Callable[[], int | None]) -> int:
    """Runs a command. program: the name that error messages begin with."""
    # Skips the last collections of garbage, which walk all loaded modules: a quarter of the time of a short command.
    atexit.register(gc.freeze)
    try:
        try:
            with LINE.during_command():
                return run() or 0
        except Exception as error:  # noqa: BLE001  # `report` raises unexpected errors again.
            return load("errors:report")(program, error)
    except KeyboardInterrupt:
        return 130
