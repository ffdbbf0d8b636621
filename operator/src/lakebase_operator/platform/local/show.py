"""`lakebase-operator local status`: observes the lakebase and prints its state."""

import asyncio
from dataclasses import replace

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from lakebase_operator.moment import from_observed
from lakebase_operator.plan.model import Observed
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.platform.local.picture import picture
from lakebase_operator.platform.local.stopped import is_stopped, stopped
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.local.up import ui_address
from lakebase_operator.resources.site import Port, Role

_WATCH_SECONDS = 0.5
_ROW_CHARACTERS = 1000


async def show(directory: Directory, *, watch: bool) -> int:
    """Prints the state, once or until Ctrl-C. Returns the exit status: 1 if nothing runs."""
    family = Family(directory)
    platform = LocalPlatform(directory, family)
    console = Console(highlight=False)
    if not console.is_terminal:
        # Scripts parse the output by line, so rows must not wrap.
        console.width = _ROW_CHARACTERS

    async def render() -> RenderableType:
        family.refresh()
        observed = await platform.observe(family.manifest(directory.branch))
        if observed.stored is not None and is_stopped(directory):
            # Omit conditions and members: a single line below says that nothing runs.
            status = stopped(directory, observed.stored.status).model_copy(update={"conditions": ()})
            observed = replace(observed, stored=replace(observed.stored, status=status), members={})
        parts = [picture(from_observed(observed), _ports(observed))]
        address = ui_address(directory)
        if running_supervisor(directory.supervisor) is None:
            parts.append(Text(f"nothing runs: start it with {directory.up}", style="bold red"))
        elif address:
            parts.append(Text(f"in a browser: {address}"))
        return Group(*parts)

    try:
        shown = await render()
        if not watch:
            # The terminal wraps long lines itself: a command that has a line break cannot be pasted.
            console.print(shown, soft_wrap=True)
            return int(is_stopped(directory))
        with Live(shown, console=console, auto_refresh=False) as live:
            while True:
                await asyncio.sleep(_WATCH_SECONDS)
                try:
                    shown = await render()
                except (StatusUnreadable, ValueError, OSError) as error:
                    # Keep watching: the error may pass.
                    shown = Text(f"the state cannot be read: {error}", style="bold red")
                live.update(shown, refresh=True)
    finally:
        await platform.close()


def _ports(observed: Observed) -> dict[str, int]:
    """Returns the main service port of each member."""
    wanted = {
        Role.COMPUTE: Port.POSTGRES,
        Role.SAFEKEEPER: Port.APPEND,
        Role.PAGE_SERVER: Port.PAGES,
        Role.POOLER: Port.POSTGRES,
    }
    return {
        name: observed.site.place(name, member.role).ports[wanted[member.role]]
        for name, member in observed.members.items()
    }
