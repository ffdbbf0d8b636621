"""The program `kubectl lakebase`."""

import sys
from collections.abc import Sequence

from lakebase_operator.cli.commands_and_options import plugin
from lakebase_operator.cli.verb_loader import exit_status


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line; returns the exit status."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    return exit_status("kubectl lakebase", lambda: plugin().run("kubectl lakebase", words))
