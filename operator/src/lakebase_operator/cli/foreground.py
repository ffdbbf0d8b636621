"""Runs an interactive program as a child, for commands that must clean up after it."""

import signal
import subprocess
from collections.abc import Mapping, Sequence


def run_in_foreground(
    command: Sequence[str], environment: Mapping[str, str] | None = None, descriptors: Sequence[int] = ()
) -> int:
    """Returns the program's exit status, as a shell would."""
    with subprocess.Popen(command, env=environment, pass_fds=descriptors) as child:
        # Ctrl-C reaches psql from the terminal, and cancels only its statement.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: child.send_signal(number))
    return child.returncode if child.returncode >= 0 else 128 - child.returncode
