"""`status` without the operator's help: this process observes the lakebase, and prints its state."""

import asyncio
from dataclasses import replace

from rich.console import Console, Group, RenderableType
from rich.text import Text

from lakebase_operator.cli.local.aiohttp_import import import_aiohttp_for_members
from lakebase_operator.cli.views.status import json_of, picture, show
from lakebase_operator.cli.views.summary import summary_text
from lakebase_operator.plan.model import Observed
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.daemons import serves_ui
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.platform.local.state_files import present_status, read_status
from lakebase_operator.platform.local.stopped import stopped
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.summary.explanations import Weight
from lakebase_operator.summary.overview import Row, Summary, summarize
from lakebase_operator.summary.situation import Measured, Situation
from lakebase_operator.view_model import from_observed

_ROW_CHARACTERS = 1000
_PASSING = (StatusUnreadable, ValueError, OSError)


def print_status(directory: Directory, *, as_json: bool, watch: bool, verbose: bool) -> int:
    """Like `status.status`."""
    has_ended = is_stopped(directory)
    if as_json:
        found = present_status(directory)
        print(json_of(stopped(directory, found) if has_ended else found))
        return int(has_ended)
    with asyncio.Runner() as runner:
        return int(_observe(directory, runner, watch=watch, verbose=verbose) or has_ended)


def local_summary(directory: Directory, found: Situation) -> Summary:
    """Returns the summary with what only this machine knows."""
    is_unattended = running_supervisor(directory.supervisor) is None
    summary = summarize(replace(found, is_unattended=is_unattended))
    if is_unattended or not serves_ui(directory):
        return summary
    page = Row("web page", f"`{found.access.command('ui')}` prints its address with the token")
    return replace(summary, rows=(*summary.rows, page))


def is_outage(found: Situation, summary: Summary) -> bool:
    """Whether `status` exits with 1. A fence is none, also that of a planned move: a person has asked for it."""
    return summary.weight is Weight.OUTAGE and found.status.phase != "Fenced"


def _observe(directory: Directory, runner: asyncio.Runner, *, watch: bool, verbose: bool) -> bool:
    """Returns whether the last picture has shown an outage."""
    # Imported late: the members' clients take longer to load than `--json` takes to run.
    import_aiohttp_for_members()
    from lakebase_operator.platform.local.observe import Observer
    from lakebase_operator.platform.local.situation import measure_members, situation
    from lakebase_operator.platform.measurements import Measurements

    family = Family(directory)
    platform = Observer(directory, family)
    console, measurements = Console(highlight=False), Measurements()
    is_out = False
    if not console.is_terminal:
        # Scripts parse the output by line, so rows must not wrap.
        console.width = _ROW_CHARACTERS

    def figures(*, wait: bool) -> Measured:
        if (stored := read_status(directory)) is None:
            return Measured()
        host = family.host(directory.branch).status if directory.branch else None
        return measurements.latest(
            "", stored.status, lambda: measure_members(directory, stored.status, host), wait=wait
        )

    def render(*, is_first: bool) -> RenderableType:
        nonlocal is_out
        family.refresh()
        has_ended = is_stopped(directory)
        # Before the observation, whose own session would count as a connection.
        measured = Measured() if has_ended else figures(wait=is_first)
        manifest = family.manifest(directory.branch)
        observed = runner.run(platform.observe(manifest))
        if observed.stored is not None and has_ended:
            # Omit conditions and members: the summary says that nothing runs.
            status = stopped(directory, observed.stored.status).model_copy(update={"conditions": ()})
            observed = replace(observed, stored=replace(observed.stored, status=status), members={})
        summary = local_summary(directory, found := situation(directory, observed, manifest.spec, measured))
        is_out = is_outage(found, summary)
        text = summary_text(summary, console.width if console.is_terminal else None)
        return Group(text, Text(), picture(from_observed(observed), _ports(observed))) if verbose else text

    try:
        # The members' answers arrive during the pauses, too.
        show(console, render, _PASSING, lambda seconds: runner.run(asyncio.sleep(seconds)), watch=watch)
    finally:
        runner.run(platform.close())
    return is_out


def _ports(observed: Observed) -> dict[str, int]:
    """Returns the main service port of each member."""
    return {
        name: observed.site.place(name, member.role).ports[_main_port(member.role)]
        for name, member in observed.members.items()
    }


def _main_port(role: Role) -> Port:
    return next(port for port in ROLES[role].ports if port is not Port.ADMIN)
