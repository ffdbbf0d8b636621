"""Runs `kubectl` for the things it already does well: exec sessions and logs. Raises CommandFailed if it is missing."""

import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from subprocess import DEVNULL, PIPE, Popen, TimeoutExpired, run
from typing import NoReturn

from lakebase_operator.user_messages import CommandFailed

_REASON_CHARACTERS = 300
# One for the process, so that no call, on any thread, goes to another cluster than the command's session.
_context_option: list[str] = []


def use_context(context: str | None) -> None:
    """Chooses the kubeconfig's context for all later calls; None: the current one."""
    _context_option[:] = [f"--context={context}"] if context else []


def kubectl(arguments: Sequence[str]) -> list[str]:
    """Returns the whole command for these arguments."""
    return ["kubectl", *_context_option, *arguments]


def inside(namespace: str, pod: str, role: str, *options: str) -> list[str]:
    """Returns the arguments before a command that is to run in a member's own container."""
    return ["exec", *options, "--namespace", namespace, pod, "--container", role, "--"]


def become(arguments: Sequence[str]) -> NoReturn:
    """Replaces this process with kubectl."""
    with _found():
        os.execvp("kubectl", kubectl(arguments))


def read(arguments: Sequence[str], seconds: float | None) -> str:
    """Returns kubectl's output. Raises: CommandFailed on a timeout, or with kubectl's error message."""
    command = kubectl(arguments)
    try:
        with _found():
            result = run(command, capture_output=True, stdin=DEVNULL, errors="replace", check=False, timeout=seconds)
    except TimeoutExpired as error:
        raise CommandFailed(f"kubectl {arguments[0]}: no answer within {seconds:g} s") from error
    if result.returncode != 0:
        # Keep more than the last line, which after `kubectl exec` gives only the exit code.
        raise CommandFailed(f"kubectl {arguments[0]}: {' '.join(result.stderr.split())[-_REASON_CHARACTERS:]}")
    return result.stdout


def follow(arguments: Sequence[str]) -> None:
    """Runs kubectl with `--follow` on this terminal, ignoring its exit status."""
    with _found():
        run(kubectl([*arguments, "--follow"]), check=False)


def read_lines(arguments: Sequence[str]) -> Iterator[str]:
    """Returns the lines that kubectl prints, as they come; its errors go to the terminal. Raises: CommandFailed."""
    with _found(), Popen(kubectl(arguments), stdout=PIPE, errors="replace") as process:
        yield from process.stdout or ()
    if process.returncode != 0:
        raise CommandFailed(f"kubectl {arguments[0]} ended with status {process.returncode}")


@contextmanager
def _found() -> Generator[None]:
    try:
        yield
    except FileNotFoundError as error:
        raise CommandFailed("kubectl is not on PATH") from error
