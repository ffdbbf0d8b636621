"""Makes the list for the page in a browser, whose server runs on threads beside the operator's event loop."""

import asyncio
import json
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict

from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.listing import Listing, list_history
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.user_messages import CommandFailed

_SECONDS = 30.0


def history_for_page(
    connect: Callable[[str], AbstractAsyncContextManager[Servers]], commands: Callable[[str], Commands]
) -> Callable[[str], str]:
    """Returns a function for other threads, from a lakebase's name to its list as JSON.

    connect, commands: take that name, and raise CommandFailed.
    """
    # One search at a time: the same loop carries out failovers.
    loop, turn = asyncio.get_running_loop(), asyncio.Lock()

    async def search(name: str) -> Listing:
        try:
            async with asyncio.timeout(_SECONDS), turn, connect(name) as servers:
                return await list_history(servers, commands(name))
        except CommandFailed as error:
            return Listing((), (str(error),))
        except TimeoutError:
            shorter = commands(name)("history", "--since", "1 hour ago")
            return Listing((), (f"the history could not be listed within {_SECONDS:g} s: run `{shorter}`",))

    return lambda name: json.dumps(asdict(asyncio.run_coroutine_threadsafe(search(name), loop).result()))
