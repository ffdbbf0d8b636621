"""Finds out whether a stop of a local lakebase can save its unlogged rows, and afterwards whether it has."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lakebase_operator.naming import page_server
from lakebase_operator.plan.model import StoreAnswer
from lakebase_operator.platform import CallFailed, StatusUnreadable
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.local.branch_homes import all_branches, is_deleted
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.state_files import present_status
from lakebase_operator.platform.stored_description import read_description

_SAVED = b"unlogged tables are saved for the next start"
"""What the agent logs. It has ended by then, and cannot be asked."""


@dataclass(frozen=True)
class UnloggedRows:
    """A running primary that has unlogged rows."""

    owner: str
    """The lakebase or the branch, for people."""
    obstacle: str
    """Why a stop cannot save the rows now; empty if it can."""
    log: Path
    log_bytes: int

    def were_saved(self) -> bool:
        """Whether the primary has logged since that it has saved them."""
        with suppress(OSError), self.log.open("rb") as log:
            # The supervisor empties a large log.
            log.seek(self.log_bytes if self.log.stat().st_size >= self.log_bytes else 0)
            return any(_SAVED in line for line in log)
        return False


def find_unlogged_rows(directory: Directory) -> list[UnloggedRows]:
    """Asks the primaries of the lakebase and its branches. One that does not answer is left out: it cannot stop cleanly."""

    async def ask_all() -> list[UnloggedRows | None]:
        branches = [it for it in all_branches(directory) if not is_deleted(it)]
        return await asyncio.gather(*map(_ask, [directory, *branches]))

    return [found for found in asyncio.run(ask_all()) if found is not None]


async def _ask(directory: Directory) -> UnloggedRows | None:
    # A lakebase whose files are damaged must stop all the same.
    with suppress(CallFailed, NotReady, StatusUnreadable, OSError):
        settings, status = directory.settings(), present_status(directory)
        if not status.primary:
            return None
        clients = Clients(LocalSite(directory, settings))
        try:
            if not (await clients.compute(status.primary).status()).has_unlogged_rows:
                return None
            log, owner = directory.log(status.primary), directory.branch and f"the branch {directory.branch}"
            return UnloggedRows(owner or settings.name, await _obstacle(directory, clients), log, log.stat().st_size)
        finally:
            await clients.close()
    return None


async def _obstacle(directory: Directory, clients: Clients) -> str:
    settings, status = directory.settings(), present_status(directory)
    for name in (page_server(directory.branch or settings.name, shard.shard) for shard in status.shards):
        try:
            trouble = (await clients.page_server(name).status()).storage_trouble
        except CallFailed:
            return f"{name} does not answer"
        if trouble is not None:
            return f"{name} does not reach object storage"
    answer, _, _ = await read_description(settings.engine.lakebase, settings.object_storage_url, directory.cluster())
    return "" if answer is StoreAnswer.FOUND else "object storage does not answer"
