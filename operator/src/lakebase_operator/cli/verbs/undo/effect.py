"""Ends every error of `revert` and `recover` with whether the command has changed anything."""

from dataclasses import dataclass
from typing import Self

from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.user_messages import CommandFailed


@dataclass
class Effect:
    """What a command has changed so far. The command updates `text` just before and just after its commit."""

    text: str

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, CommandFailed | ProgramFailed | StatusUnreadable):
            raise CommandFailed(f"{error}\n{self.text}") from error
