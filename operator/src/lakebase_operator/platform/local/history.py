"""Reaches the page servers of a lakebase or a branch on this machine, for searches in its history."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.state_files import read_status


@asynccontextmanager
async def page_servers(directory: Directory) -> AsyncGenerator[Servers]:
    """Connects with the operator's certificate. Raises: CommandFailed."""
    settings, stored = directory.settings(), read_status(directory)
    clients = Clients(LocalSite(directory, settings))
    try:
        yield Servers(directory.branch or settings.name, stored.status if stored else None, clients.ask_history)
    finally:
        await clients.close()
