"""The name under which the user called the local commands, for usage lines and advice.

The engine's program sets LAKEBASE_COMMAND when it hands `lakebase up` and the other local commands to this package.
"""

import os
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

from lakebase_operator.command_lines import LOCAL, Commands

FROM_PYTHON = ContextVar("from_python", default=False)
"""Set during a call of the Python API, whose user has typed no command, and knows `lakebase VERB` from the manual."""
FOR_JSON = ContextVar("for_json", default=False)
"""Set during a verb with `--json`. Its reader is a program, which may run a command in another working directory."""


def is_short() -> bool:
    """Whether the user typed `lakebase VERB` and not `lakebase-operator local VERB`."""
    return FROM_PYTHON.get() or os.environ.get("LAKEBASE_COMMAND") == "lakebase"


def program() -> str:
    """Returns the name that error messages begin with."""
    return "lakebase" if is_short() else "lakebase-operator"


def commands(root: Path | None = None) -> Commands:
    """Returns the command lines for the lakebase in a directory; without one, for none in particular."""
    is_default = False
    # The working directory may have been deleted.
    with suppress(FileNotFoundError):
        is_default = not (FOR_JSON.get() or FROM_PYTHON.get()) and root == Path(".lakebase").resolve()
    words = LOCAL if is_short() else "lakebase-operator local"
    return Commands(words, directory=str(root or ""), is_default_directory=is_default)
