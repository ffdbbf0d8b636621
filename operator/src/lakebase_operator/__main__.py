"""The program `lakebase-operator`, to which `lakebase` hands all but the engine's commands."""

import sys
from collections.abc import Sequence
from pathlib import Path

from lakebase_operator.cli.verb_loader import exit_status, load
from lakebase_operator.platform.local import invocation


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line; returns the exit status."""
    return exit_status(invocation.program(), lambda: _run(list(sys.argv[1:] if arguments is None else arguments)))


def _run(words: list[str]) -> int | None:
    # The processes that the operator starts itself need no parser.
    match words:
        case ["local", "supervise" | "operate" | "forward" as verb, "--dir", root, *ui] if ui in ([], ["--ui"]):
            return load("processes:run_background")(verb, Path(root), ui=bool(ui))
        case ["door", "--config", config]:
            return load("processes:run_proxy")(Path(config))
        case ["local", *rest] if invocation.is_short():
            return load("commands_and_options:lakebase")().run("lakebase", rest)
        case _:
            return load("commands_and_options:operator")().run("lakebase-operator", words)


if __name__ == "__main__":
    raise SystemExit(main())
