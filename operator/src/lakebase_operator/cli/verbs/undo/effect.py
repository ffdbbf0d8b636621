"""Completes the errors of `revert` and `recover`: with what to do, and with whether the command has changed anything."""

import re
from collections.abc import Collection, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Self

from lakebase_operator.command_lines import Commands
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.user_messages import CommandFailed

_UNQUALIFIED = (
    r'function [^.(]+\(.*\) does not exist|(relation|type|text search \w+) "[^."]+" does not exist|operator does not'
)
_ADVICE = {
    "lock timeout|deadlock detected": "Another session holds a lock on a table or a row: "
    "run the command again when its transaction has ended.",
    _UNQUALIFIED: "If a function in a constraint, an index or a generated column uses that name without its schema, "
    "give the function a path: ALTER FUNCTION name SET search_path = schema. "
    "The application's path is used only for schemas in which no other role can create objects, unless you add --trust-owners.",
    "unrecognized configuration parameter": "If a function of the table needs that setting, "
    "give it a value: ALTER FUNCTION name SET setting = value.",
    "No space left|temp_file_limit": "The command needs temporary files of several times the size of the rows: "
    "give the primary more room for them, and run the command again.",
}
"""What to do about some errors of PostgreSQL."""


@dataclass
class Effect:
    """What a command has changed so far. The command updates `text` just before and just after its commit."""

    text: str
    command: Commands = field(default_factory=Commands)
    """Fills the commands into the error's advice."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, CommandFailed | ProgramFailed | StatusUnreadable):
            raise CommandFailed(f"{self.command.fill(str(error))}\n{self.text}") from error


@contextmanager
def explained(sides: Collection[str], doing: str, advice: str) -> Generator[None]:
    """Adds to an error of PostgreSQL what the command was doing, and what to do. Other errors already say that.

    sides: the names of the sessions, with which their errors begin. advice: for an error that `_ADVICE` does not have.
    """
    try:
        yield
    except CommandFailed as error:
        if not str(error).startswith(tuple(f"{side}: " for side in sides)):
            raise
        advice = next((text for pattern, text in _ADVICE.items() if re.search(pattern, str(error))), advice)
        raise CommandFailed(f"could not {doing}: {error}\n{advice}") from error
