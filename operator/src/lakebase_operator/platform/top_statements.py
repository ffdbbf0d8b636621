"""Gives the page in a browser the statements that took the most time on a lakebase's primary."""

import asyncio
import json
import threading
from collections.abc import Callable

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform import CallFailed
from lakebase_operator.postgres.connection import SessionError
from lakebase_operator.postgres.inspect.top_statements import read_top_statements
from lakebase_operator.user_messages import CommandFailed


def statements_for_page(primary_of: Callable[[str], str]) -> Callable[[str], str]:
    """Returns a function for other threads, from a lakebase's name to its statements as JSON.

    primary_of: returns the superuser's connection string, on the event loop. Raises: CommandFailed, CallFailed.
    """
    loop, turn = asyncio.get_running_loop(), threading.Lock()

    async def find(name: str) -> str:
        return primary_of(name)

    def document(name: str) -> str:
        try:
            # On the page's thread, and one at a time: the event loop and its threads carry out failovers.
            with turn:
                found = read_top_statements(asyncio.run_coroutine_threadsafe(find(name), loop).result())
        except (CommandFailed, CallFailed, SessionError) as error:
            return json.dumps({"statements": [], "remark": str(error).strip()})
        return json.dumps({"statements": found, "remark": ""})

    return document


def running_primary(status: ClusterStatus | None) -> str:
    """Returns the name of the primary. Raises: CommandFailed if there is none; a sleeping lakebase is not woken."""
    if status is not None and status.is_asleep:
        raise CommandFailed("The lakebase sleeps.")
    if status is None or not status.primary:
        raise CommandFailed("There is no primary.")
    return status.primary
