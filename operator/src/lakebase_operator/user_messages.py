"""What commands and the operator's page share: the error for people, and how times and sizes are written."""

from collections.abc import Sequence

from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import size_text as size_text  # Commands import it from here.

_NAMES_MAX = 20


class CommandFailed(Exception):
    """A command was refused or did not finish; the text says why and what to do."""


def time_text(unix_ms: int) -> str:
    """Writes a time for people, in a form that `--at` and `--to` accept."""
    return format_time(unix_ms).replace("T", " ").replace("Z", " UTC")


def names_text(names: Sequence[str]) -> str:
    """Lists names, and counts those that would make the message too long."""
    return ", ".join(names[:_NAMES_MAX]) + (f" and {len(names) - _NAMES_MAX} more" if names[_NAMES_MAX:] else "")
