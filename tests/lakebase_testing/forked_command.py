"""Runs the operator's command line in a fork of a process that has already loaded its modules.

Loading them is most of a command's work, and the tests run about a thousand commands. Each is still a process of its own.
"""

import importlib
import multiprocessing
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

_PROGRAM = "lakebase_operator.__main__"
_CONTEXT = multiprocessing.get_context("forkserver")
# Each fork runs pytest's script again, up to its `if __name__`. The server skips a module that is not installed.
_CONTEXT.set_forkserver_preload([__name__, "pytest", "lakebase_testing.loaded_commands"])


def run_forked(
    arguments: Sequence[str], environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Runs `lakebase-operator ARGUMENTS` without input. Raises: subprocess.TimeoutExpired."""
    with TemporaryDirectory(prefix="lakebase-output-") as directory:
        files = [Path(directory) / name for name in ("stdout", "stderr")]
        process = _CONTEXT.Process(target=_run, args=(arguments, environment, files))
        process.start()
        try:
            process.join(timeout_seconds)
            if process.exitcode is None:
                raise subprocess.TimeoutExpired(arguments, timeout_seconds)
            return subprocess.CompletedProcess(arguments, process.exitcode, *(file.read_text() for file in files))
        finally:
            process.kill()
            process.join()
            process.close()


def _run(arguments: Sequence[str], environment: Mapping[str, str], files: Sequence[Path]) -> None:
    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    for descriptor, file in enumerate((os.devnull, *files)):
        os.dup2(os.open(file, os.O_RDWR | os.O_CREAT), descriptor)
    program = importlib.import_module(_PROGRAM)
    sys.argv = [str(program.__file__), *arguments]
    sys.exit(program.main())
