"""Renders branches, history and restores for a terminal; a part of `status` on both platforms."""

from rich.console import Group, RenderableType
from rich.text import Text

from lakebase_operator.api.branch_status import BranchState, Origin
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.user_messages import size_text, time_text
from lakebase_operator.view_model import BranchRow, History, Kept, Moment, Restore, from_status

_BUSY = "yellow"
_BAD = "bold red"
_STYLES = {BranchState.MADE: "", BranchState.REFUSED: _BAD, BranchState.EXPIRED: "dim"}


def past(moment: Moment) -> list[RenderableType]:
    """Renders a branch's origin, the history, the last restore, kept states and branches; nothing for what there is not."""
    parts: list[RenderableType] = []
    if moment.origin is not None:
        parts.append(Text(origin_text(moment.origin)))
    if moment.history is not None:
        parts.append(_history(moment.history))
    if moment.restore is not None:
        parts.append(_restore(moment.restore))
    parts += map(_kept, moment.kept)
    return [*parts, branch_tree(moment.branches)] if moment.branches else parts


def origin_text(origin: Origin) -> str:
    """Says where a branch comes from, and how long it stays."""
    at = f" as of {_spaced(origin.at) or f'LSN {origin.lsn}'}" if origin.lsn else ""
    expiry = f"expires at {_spaced(origin.expires)}" if origin.expires else "never expires"
    return f"a copy of {origin.parent}{at}, {expiry}"


def _spaced(time: str) -> str:
    """Writes a time of the status as `time_text` does."""
    return time.replace("T", " ").replace("Z", " UTC")


def branch_tree(branches: tuple[BranchRow, ...]) -> RenderableType:
    """Renders one line for each branch, indented below its parent. Lines are never cut, so that names can be copied."""
    rows = [("branch", "state", "parent", "as of", "expires", "in object storage"), *map(_cells, branches)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
    styles = ["dim", *(_STYLES.get(branch.state, _BUSY) for branch in branches)]
    notes = [Text(f"{branch.name}: {branch.note}", style=_BUSY) for branch in branches if branch.note]
    return Group(*(Text(line, style=style) for line, style in zip(lines, styles, strict=True)), *notes)


def _cells(branch: BranchRow) -> tuple[str, ...]:
    return (
        "  " * branch.depth + branch.name,
        branch.state.value,
        branch.parent,
        time_text(branch.at_ms) if branch.at_ms else branch.lsn or "-",
        time_text(branch.expires_ms) if branch.expires_ms else "never",
        "-" if branch.alone_bytes is None else size_text(branch.alone_bytes),
    )


def _history(history: History) -> Text:
    reach = f"back to {time_text(history.begins_ms)}" if history.begins_ms else "of unknown age"
    keeps = f" (keeps {history.keeps})" if history.keeps else ""
    return Text(f"history {reach}{keeps}, {size_text(history.size_bytes)} in addition to the current data")


def _restore(restore: Restore) -> Text:
    kind, position = "undo" if restore.is_undo else "restore", f"position {restore.lsn}"
    target = f" to {time_text(restore.at_ms)} ({position})" if restore.at_ms else f" to {position}"
    what = kind + (target if restore.lsn else "")
    if restore.upgrades_to:
        what = f"upgrade to PostgreSQL {restore.upgrades_to}"
    if restore.doing:
        return Text(f"{what} is under way: {restore.doing}", style=_BUSY)
    when = time_text(restore.finished_ms)
    if restore.problem:
        return Text(f"{what} failed at {when}, and changed nothing: {restore.problem}", style=_BUSY)
    still = f", writes were blocked for {restore.standstill_ms} ms" if restore.standstill_ms else ""
    text = f"{what}, done at {when}\n  {restore.total_ms} ms{still}"
    lost = f"; without the commits after {restore.lost_after_lsn}, up to {restore.end_of_log}"
    return Text(text + lost if restore.lost_after_lsn and restore.end_of_log else text)


def _kept(kept: Kept) -> Text:
    size = "" if kept.alone_bytes is None else f", uses {size_text(kept.alone_bytes)} of extra storage"
    left = f"the database as of {time_text(kept.left_ms)}, " if kept.left_ms else ""
    return Text(f"kept state {kept.state}: {left}kept until {time_text(kept.until_ms)}{size}")


def over(name: str, status: ClusterStatus) -> str:
    """Returns the sentence for a branch that has expired or was refused."""
    why = from_status(name, status).end
    if status.phase == BranchState.REFUSED:
        return f"branch {name} is refused: {why}"
    # A branch whose data was removed by hand has expired before its time.
    expires = status.origin.expires if status.origin is not None else ""
    when = f" at {_spaced(expires)}" if expires and expires in why else ""
    return f"branch {name} has expired{when}, and its data is removed: make a new branch, which may have the same name"
