"""`status` on this machine. Asks the running operator for the text, because loading its models would take ten times as long.

Without an answer, and for `--watch` and `--verbose`, the command observes the lakebase itself (`status_observed.py`).
`status_server.py` is the operator's side.
"""

import json
import socket
import sys
from dataclasses import asdict, dataclass
from typing import Any

from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.proxy.sockets import pinned

ANSWER_SECONDS = 6.0
"""Members have 3 s for their figures, and 1.5 s for their reports."""
# The operator greets at once, so that a frozen one costs only this.
_GREETING_SECONDS = 1.0
_ANSWER_BYTES_MAX = 16 << 20


@dataclass(frozen=True)
class Question:
    """One line of JSON to the operator. The commands are as this user would type them in this directory."""

    branch: str
    as_json: bool
    width: int | None
    commands: dict[str, Any]
    """The fields of `Commands`."""
    up: str


@dataclass(frozen=True)
class Answer:
    """What to print, and the exit status. styles: the start, the end and the name of each style in the text."""

    text: str
    styles: list[tuple[int, int, str]]
    exit_status: int


def status(directory: Directory, *, as_json: bool, watch: bool, verbose: bool) -> int:
    """Prints the state, once or until Ctrl-C. Returns 1 if nothing runs, and without `as_json` also in an outage."""
    console = None
    if sys.stdout.isatty() and not as_json:
        from rich.console import Console

        console = Console(highlight=False)
    width = None if console is None else console.width
    question = Question(directory.branch, as_json, width, asdict(directory.command), directory.up.strip("`"))
    answer = None if watch or verbose else _ask(directory, question)
    if answer is None:
        from lakebase_operator.cli.local.status_observed import print_status

        return print_status(directory, as_json=as_json, watch=watch, verbose=verbose)
    if console is None:
        print(answer.text)
    else:
        from rich.text import Span, Text

        # The terminal wraps long lines itself: a command that has a line break cannot be pasted.
        console.print(Text(answer.text, spans=[Span(*it) for it in answer.styles]), soft_wrap=True)
    return answer.exit_status


def _ask(directory: Directory, question: Question) -> Answer | None:
    """Returns None if the operator is down, hangs, is of another release, or has met an error that the caller will meet too."""
    if running_supervisor(directory.supervisor) is None:
        return None
    try:
        with pinned(directory.supervisor.status_socket) as path, socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_GREETING_SECONDS)
            connection.connect(path)
            connection.sendall(f"{json.dumps(asdict(question))}\n".encode())
            with connection.makefile("rb") as lines:
                lines.readline(1)
                connection.settimeout(ANSWER_SECONDS)
                return Answer(**json.loads(lines.readline(_ANSWER_BYTES_MAX)))
    except OSError, ValueError, TypeError:
        return None
