"""The terminal and the clock of a command."""

import json
import sys
import time
from collections import deque
from datetime import UTC, datetime

from pydantic.alias_generators import to_camel
from rich.console import Console, RenderableType
from rich.text import Text

from lakebase_operator.cli.terminal_line import LINE
from lakebase_operator.platform.point_in_time_parser import read_moment
from lakebase_operator.user_messages import CommandFailed

ANSWER_SECONDS = 30.0
"""An operator that runs answers within a second. After this long without any answer, a command gives up."""
_QUIET_SECONDS = 2.0
"""A log gets progress only after this long, since most branches and restores are done by then."""
_PAUSE_SHARE = 1 / 40
_PAUSE_SECONDS_MAX = 0.1
"""Pauses grow with the time that a command has run, up to this limit: 30 looks a second take 3 % of a processor."""
_SHOWN_MAX = 8
"""This many recent lines of progress are not repeated. While members start, the operator alternates between a few."""


class Person:
    """The terminal and the clock of the person who runs a command. Results go to stdout, questions and progress to stderr."""

    def __init__(self, poll_seconds: float) -> None:
        """poll_seconds: the shortest pause between two looks at the status."""
        self._poll_seconds = poll_seconds
        self._began_at = self.seconds()
        self._shown: deque[str] = deque(maxlen=_SHOWN_MAX)

    def now(self) -> datetime:
        """The time by this machine's clock."""
        return datetime.now(UTC)

    def now_ms(self) -> int:
        """`now` as Unix time in milliseconds."""
        return int(self.now().timestamp() * 1000)

    def seconds(self) -> float:
        """A monotonic clock."""
        return time.monotonic()

    def pause(self) -> None:
        """Waits until the next look at the status."""
        grown = min((self.seconds() - self._began_at) * _PAUSE_SHARE, _PAUSE_SECONDS_MAX)
        time.sleep(max(self._poll_seconds, grown))

    def tell(self, shown: RenderableType) -> None:
        """Prints a result."""
        LINE.erase()
        Console(highlight=False).print(Text(shown) if isinstance(shown, str) else shown, soft_wrap=True)

    def tell_json(self, shown: object) -> None:
        """Prints a result for programs. Dataclasses get keys as in the status: `atMs`."""
        LINE.erase()
        print(json.dumps(shown, indent=2, default=_fields))

    def remark(self, text: str) -> None:
        """Prints something that is no result."""
        LINE.erase()
        print(text, file=sys.stderr, flush=True)

    def progress(self, text: str) -> None:
        """Shows what the command waits for, as `step` does. A log gets nothing of a short wait."""
        if text and (LINE.is_enabled or self.seconds() - self._began_at >= _QUIET_SECONDS):
            self.step(text)

    def step(self, text: str) -> None:
        """Shows what the command does: in a terminal on one line that changes, in a log unless it has said so lately."""
        line = f"{self.seconds() - self._began_at:4.0f} s  {text}"
        if LINE.is_enabled:
            LINE.show(line)
        elif text not in self._shown:
            self._shown.append(text)
            self.remark(line)

    def has_terminal(self) -> bool:
        """Whether `confirm` can ask."""
        return bool(sys.stdin) and sys.stdin.isatty()

    def confirm(self, question: str) -> None:
        """Returns if the person answers yes. Raises: CommandFailed, also if there is no terminal to ask at."""
        if not self.has_terminal():
            raise CommandFailed(
                "nothing was changed, since there is no terminal to ask for confirmation: add --yes to proceed"
            )
        LINE.erase()
        print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise CommandFailed("nothing was changed")
        self._began_at = self.seconds()

    def moment(self, option: str, typed: str) -> str:
        """Returns a typed moment as manifests have it (empty: now), and says how it was understood. Raises: CommandFailed."""
        try:
            moment = read_moment(typed, self.now())
        except ValueError as error:
            raise CommandFailed(f"{option}: {error}") from error
        if moment.note:
            self.remark(moment.note)
        return moment.text


def _fields(part: object) -> dict[str, object]:
    return {to_camel(key): value for key, value in vars(part).items()}
