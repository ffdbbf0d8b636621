"""Runs the commands of a document as its reader would."""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

# The limit for the longest document on a busy machine; most of that time is waiting.
SECONDS_MAX = 500


def typed(script: str, where: Path, more: Mapping[str, str] | None = None, wrapper: Sequence[str] = ()) -> str:
    """Runs the commands in one shell, as a reader types them; returns their whole output.

    Raises: AssertionError, with the output, if the last command fails, a program is missing, or the commands take too long.
    """
    # After a failure, the last line of the output names the command.
    script = f"trap 'echo \"status $? of: $BASH_COMMAND\"' ERR\n{script}"
    with subprocess.Popen(
        [*wrapper, "bash", "-c", script],
        cwd=where,
        env={**os.environ, **(more or {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            seen, _ = shell.communicate(timeout=SECONDS_MAX)
        except subprocess.TimeoutExpired:
            os.killpg(shell.pid, signal.SIGKILL)
            seen, _ = shell.communicate()
            raise AssertionError(f"not done within {SECONDS_MAX} s:\n{seen}") from None
    assert shell.returncode == 0, seen
    assert "command not found" not in seen, seen
    return seen
