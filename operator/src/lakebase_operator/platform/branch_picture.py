"""Renders branches, history and restores for a terminal; a part of `status` on both platforms."""

from rich.console import Group, RenderableType
from rich.text import Text

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.moment import BranchRow
from lakebase_operator.platform.conversation import size_text, time_text

_BUSY = "yellow"
_STYLES = {BranchState.MADE: "", BranchState.REFUSED: "bold red", BranchState.EXPIRED: "dim"}


def branch_tree(branches: tuple[BranchRow, ...]) -> RenderableType:
    """Renders one line for each branch, indented below its parent. Lines are never cut, so that names can be copied."""
    rows = [("branch", "state", "of", "as of", "expires", "holds alone"), *map(_cells, branches)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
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
