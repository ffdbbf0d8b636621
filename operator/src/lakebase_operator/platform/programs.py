"""Runs a subprocess to completion, with limits on time and memory."""

import asyncio
import contextlib
import resource
from collections.abc import Mapping, Sequence

DENIED = 77
"""Exit status of `lakebase` where object storage denies access."""
NO_LAKEBASE = 66
"""Exit status of `lakebase` where object storage has no such lakebase."""


class ProgramFailed(Exception):
    """A program failed; the text includes its error output."""

    def __init__(self, message: str, exit_status: int = 1, output: str = "") -> None:
        super().__init__(message)
        self.exit_status = exit_status
        self.output = output
        """Its standard output."""


async def run(
    command: Sequence[str],
    environment: Mapping[str, str] | None = None,
    seconds: float = 60,
    memory_bytes: int | None = None,
    *,
    returns_errors: bool = False,
) -> str:
    """Returns a program's standard output. The program is killed after `seconds`, or when the caller is cancelled.

    memory_bytes: limit on the program's data memory; None for no limit. returns_errors: return the error output instead.

    Raises: ProgramFailed.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=environment,
        )
    except OSError as error:
        raise ProgramFailed(f"{command[0]}: {error.strerror}") from error
    try:
        if memory_bytes is not None:
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(process.pid, resource.RLIMIT_DATA, (memory_bytes, memory_bytes))
        async with asyncio.timeout(seconds):
            output, errors = await process.communicate()
    except TimeoutError:
        raise ProgramFailed(f"{command[0]}: still runs after {seconds:g} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode != 0:
        message = (errors or output).decode(errors="replace").strip()
        text = f"{' '.join(command[:3])}: {message[-2000:] or f'exit status {process.returncode}'}"
        raise ProgramFailed(text, process.returncode or 1, output.decode(errors="replace"))
    return (errors if returns_errors else output).decode(errors="replace")
