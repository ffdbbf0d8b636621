"""Starts the background processes of `up`: supervisor, operator and local proxy."""

import os
import subprocess
import sys

from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.members import MARK


def own_command(directory: Directory, verb: str, *options: str) -> list[str]:
    """Returns the command line of a background process."""
    return [sys.executable, "-m", "lakebase_operator", "local", verb, "--dir", os.fspath(directory.root), *options]


def spawn_supervisor(directory: Directory) -> None:
    """Starts a detached supervisor that outlives the caller. A second supervisor for the same directory exits at once."""
    environment = {name: value for name, value in os.environ.items() if name != MARK}
    with (directory.logs / "supervisor.log").open("ab") as log:
        subprocess.run(
            ["setsid", "--fork", *own_command(directory, "supervise")],
            cwd=directory.root,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            check=True,
            # Ctrl-C signals the terminal's whole foreground process group, so leave that group.
            start_new_session=True,
        )
