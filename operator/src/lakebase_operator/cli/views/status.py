"""Prints or refreshes `status`, and renders the details of `--verbose`: members, positions, conditions and failovers.

`kubectl lakebase status` shows no members, because only the operator can poll them. `summary.py` renders the first screen.
"""

import json
from collections.abc import Callable, Mapping
from typing import Protocol

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from lakebase_operator.api.migration_status import MIGRATION_STREAMS
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.slot_status import SLOTS_VALID
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.survival import FAULT_TOLERANT
from lakebase_operator.cli.views.backups import backups
from lakebase_operator.cli.views.branches import past
from lakebase_operator.resources.site import Role
from lakebase_operator.summary.overview import STARTS
from lakebase_operator.user_messages import size_text
from lakebase_operator.view_model import ASLEEP, Change, Member, Moment

_GOOD, _BAD, _BUSY = "green", "bold red", "yellow"
_WAITING_MAX = 8
_WATCH_SECONDS = 0.5


class Render(Protocol):
    """Draws the present state. Only the first picture waits for the members' figures."""

    def __call__(self, *, is_first: bool) -> RenderableType: ...


def show(
    console: Console,
    render: Render,
    passing: tuple[type[Exception], ...],
    sleep: Callable[[float], object],
    *,
    watch: bool,
) -> None:
    """Prints a picture once, or refreshes it until Ctrl-C. passing: the errors that do not end the watching."""
    shown = render(is_first=True)
    if not watch:
        # The terminal wraps long lines itself: a command that has a line break cannot be pasted.
        console.print(shown, soft_wrap=True)
        return
    with Live(shown, console=console, auto_refresh=False) as live:
        while True:
            sleep(_WATCH_SECONDS)
            try:
                shown = render(is_first=False)
            except passing as error:
                shown = Text(f"the state cannot be read: {error}", style="bold red")
            live.update(shown, refresh=True)


def json_of(status: ClusterStatus) -> str:
    """Returns the status as a LakebaseCluster has it."""
    return json.dumps(status.model_dump(mode="json", by_alias=True), indent=2)


def picture(moment: Moment, ports: Mapping[str, int] | None = None) -> RenderableType:
    """Renders a moment. Healthy conditions are left out, except for what the lakebase survives, its slots and its migrations.

    ports: each member's port, by name.
    """
    if moment.end:
        return Group(Text.assemble((f"branch {moment.name}", "bold"), "  ", (moment.phase, _BUSY)), Text(moment.end))
    parts: list[RenderableType] = [_headline(moment)]
    if moment.members:
        parts.append(_members(moment.members, ports or {}))
    parts += [Text(f"{member.name}: {member.end}", style=_BAD) for member in moment.members if ":" in member.end]
    # Notes go below the table, where a terminal of 80 columns does not truncate them.
    parts += [Text(f"{member.name}: {member.note}", style=_BUSY) for member in moment.members if member.note]
    for condition in moment.conditions:
        if not condition.is_good:
            text = f"{condition.type}={condition.status} {condition.reason}: {condition.message}".rstrip(": ")
            parts.append(Text(text, style=_BUSY if condition.is_alarm else _BAD))
        elif condition.type in (FAULT_TOLERANT, SLOTS_VALID, MIGRATION_STREAMS):
            parts.append(Text(condition.message, style="dim"))
    parts += [Text(f"{it.member} at {format_time(it.at_ms)}: {it.message}", style=_BUSY) for it in moment.crashes]
    parts += [Text(f"waiting  {line}", style=_BUSY) for line in moment.waiting[:_WAITING_MAX]]
    if len(moment.waiting) > _WAITING_MAX:
        parts.append(Text(f"waiting  for {len(moment.waiting) - _WAITING_MAX} more", style=_BUSY))
    if moment.sleep_note:
        parts.append(Text(moment.sleep_note, style="dim"))
    if moment.shards_note:
        parts.append(Text(f"page servers: {moment.shards_note}", style="dim"))
    if moment.change is not None:
        parts.append(_under_way(moment.change))
    return Group(*parts, *backups(moment), *past(moment), *map(finished_change, moment.changes))


def _headline(moment: Moment) -> Text:
    text = Text.assemble(
        (f"{'lakebase' if moment.origin is None else 'branch'} {moment.name}", "bold"),
        "  ",
        (moment.phase or "not begun", _GOOD if moment.phase in ("Ready", "Asleep") else _BUSY),
        f"  primary {moment.primary or '-'}  term {moment.term}",
    )
    if moment.commit_lsn:
        text.append(f"  committed to {moment.commit_lsn}")
    counts = f"safekeepers {moment.safekeepers}  page servers {moment.page_servers}  replicas {moment.replicas}"
    counts += f"  spares {moment.spares}" if moment.spares else ""
    counts += f"  poolers {moment.poolers}" if moment.poolers else ""
    return text.append(f"  {counts}  PostgreSQL {moment.postgres_major}" if moment.postgres_major else f"  {counts}")


def _members(members: tuple[Member, ...], ports: Mapping[str, int]) -> Table:
    table = Table(box=None, pad_edge=False, header_style="dim")
    columns = ("member", "role", "process", "state", "position", "lag", *(["port"] if ports else []))
    for column in columns:
        table.add_column(column, justify="right" if column == "lag" else "left")
    for member in members:
        process = Text(member.end.partition(":")[0], style=_BAD) if member.end else Text("runs", style=_GOOD)
        if member.of_state:
            process = Text(f"{member.of_state} state", style="dim")
        elif member.state == ASLEEP:
            process = Text("stopped", style="dim")
        port = [str(ports.get(member.name, ""))] if ports else []
        lag = "" if member.lag_bytes is None else size_text(member.lag_bytes) if member.lag_bytes else "0"
        role = Text(
            "proxy" if member.role == Role.PROXY else member.role, style="bold" if member.role == "primary" else ""
        )
        table.add_row(member.name, role, process, _state(member), member.lsn, lag, *port)
    return table


def _state(member: Member) -> Text:
    if member.silence:
        return Text(member.silence, style=_BAD)
    generation = f"generation {member.generation}" if member.generation is not None else ""
    term = f"term {member.term}" if member.term else ""
    return Text(", ".join(part for part in (member.state, term or generation) if part))


def _under_way(change: Change) -> Text:
    who = f"{change.source} -> {change.target}" if change.source else change.target
    text = f"{change.cause}: {who}, term {change.term}"
    return Text(f"changing the primary, phase {change.phase}: {text}", style=_BUSY)


def finished_change(change: Change) -> Text:
    """Renders a change of the writer that is over, in three lines; a start without a predecessor, in one."""
    if not change.source and change.cause in STARTS:
        started = f": {change.target} started as the primary in {change.total_ms} ms, term {change.term}"
        return Text.assemble((change.cause, "bold"), started)
    lost = change.acknowledged_commits_lost
    signals = f" ({', '.join(change.signals)})" if change.signals else ""
    steps = ", ".join(f"{step.name} {step.milliseconds}" for step in change.steps)
    return Text.assemble(
        (f"{change.cause}{signals}", "bold"),
        f": {change.source or 'an unknown writer'}, term {change.source_term} -> {change.target}, term {change.term}",
        f"\n  {change.total_ms} ms: {steps}",
        f"\n  log ends at {change.end_of_log}, highest commit seen {change.highest_commit_lsn_seen}, ",
        "acknowledged commits lost: ",
        ("unknown" if lost is None else str(lost), _GOOD if lost == 0 else _BAD),
    )
