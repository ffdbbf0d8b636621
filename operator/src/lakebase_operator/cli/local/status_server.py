"""The operator's side of `status.py`: answers at a Unix socket that only the lakebase's owner may open."""

import asyncio
import json
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import asdict, replace
from pathlib import Path

from lakebase_operator.cli.local.status import ANSWER_SECONDS, Answer, Question
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.state_files import present_status
from lakebase_operator.summary.situation import Situation

_log = logging.getLogger("lakebase.operator")

# Each answer may hold one of the threads that a failover needs, too. Further questions wait, until their time is over.
_AT_ONCE = 2


class StatusServer:
    """Answers the command `status` for a lakebase and its branches."""

    def __init__(self, directory: Directory, observe: Callable[[str], Awaitable[Situation | None]]) -> None:
        """observe: takes the name of a branch, or an empty one."""
        self._directory = directory
        self._observe = observe
        self._turn = asyncio.Semaphore(_AT_ONCE)

    async def beside(self, work: Awaitable[None]) -> None:
        """Serves until the work is done. Without the socket, as on a full disk, the command does without the operator."""
        try:
            listener = _bound(self._directory.supervisor.status_socket)
            # The socket's name leads through a closed descriptor, whose number may come to stand for another directory.
            server = await asyncio.start_unix_server(self._serve, sock=listener, cleanup_socket=False)
        except OSError as error:
            _log.info("`status` will be slower, because its socket cannot be made: %s", error)
            await work
        else:
            with closing(server):
                await work

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # After an error the command gets no answer. It then observes by itself, and reports what it meets.
        with closing(writer), suppress(StatusUnreadable, ValueError, TypeError, OSError):
            writer.write(b"\n")
            async with asyncio.timeout(ANSWER_SECONDS):
                question = Question(**json.loads(await reader.readline()))
                async with self._turn:
                    answer = await self._answer(question)
                if answer is not None:
                    writer.write(f"{json.dumps(asdict(answer))}\n".encode())
                    await writer.drain()

    async def _answer(self, question: Question) -> Answer | None:
        # Imported late: the operator starts sooner without rich.
        from lakebase_operator.cli.local.status_observed import is_outage, local_summary
        from lakebase_operator.cli.views.status import json_of
        from lakebase_operator.cli.views.summary import summary_text

        directory = self._directory.of_branch(question.branch) if question.branch else self._directory
        if question.as_json:
            return Answer(json_of(present_status(directory)), [], 0)
        if (found := await self._observe(question.branch)) is None:
            return None
        access = replace(found.access, command=Commands(**question.commands), up=question.up)
        summary = local_summary(directory, replace(found, access=access))
        text = summary_text(summary, question.width)
        styles = [(span.start, span.end, str(span.style)) for span in text.spans]
        return Answer(text.plain, styles, int(is_outage(found, summary)))


def _bound(path: Path) -> socket.socket:
    """Returns a socket at a path of any length. Raises: OSError."""
    path.unlink(missing_ok=True)
    parent, listener = os.open(path.parent, os.O_PATH | os.O_CLOEXEC), socket.socket(socket.AF_UNIX)
    try:
        listener.bind(f"/proc/self/fd/{parent}/{path.name}")
        path.chmod(0o600)
    except OSError:
        listener.close()
        raise
    finally:
        os.close(parent)
    return listener
