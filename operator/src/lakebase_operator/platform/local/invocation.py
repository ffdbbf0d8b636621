"""The name under which the user called the local commands, for usage lines and advice.

The engine's program sets LAKEBASE_COMMAND when it hands `lakebase up` and the other local commands to this package.
"""

import os
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from shlex import quote

FROM_PYTHON = ContextVar("from_python", default=False)
"""Set during a call of the Python API, whose user has typed no command, and knows `lakebase VERB` from the manual."""


def is_short() -> bool:
    """Whether the user typed `lakebase VERB` and not `lakebase-operator local VERB`."""
    return FROM_PYTHON.get() or os.environ.get("LAKEBASE_COMMAND") == "lakebase"


def program() -> str:
    """Returns the name that error messages begin with."""
    return "lakebase" if is_short() else "lakebase-operator"


def dir_option(root: Path) -> str:
    """Returns ` --dir ROOT`; nothing for the directory that commands take by default."""
    # The working directory may have been deleted.
    with suppress(FileNotFoundError):
        if root == Path(".lakebase").resolve():
            return ""
    return f" --dir {quote(str(root))}"


def command() -> str:
    """Returns the words before a verb."""
    return "lakebase" if is_short() else "lakebase-operator local"
