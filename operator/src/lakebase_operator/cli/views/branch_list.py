"""The rows and the table of `branch list`."""

from collections.abc import Sequence
from dataclasses import dataclass

from pydantic.alias_generators import to_camel
from rich.console import Group, RenderableType
from rich.text import Text

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.cli.target import DELETING, DOWN, FAILED, BranchUse
from lakebase_operator.user_messages import size_text, time_text
from lakebase_operator.view_model import BranchRow

_ACTIVITIES = {
    "Ready": "running",
    "Degraded": "degraded",
    "Asleep": "asleep",
    "": "starting",
    "Bootstrapping": "starting",
    "Waking": "starting",
    "FailingOver": "starting",
    "Paused": "paused",
    DOWN: "down",
    FAILED: "failed",
    DELETING: "deleting",
    None: "unknown",
}
"""By the phase of the branch. In any other phase, clients cannot connect."""
_STYLES = {
    "running": "",
    "asleep": "",
    "expired": "dim",
    "deleting": "dim",
    "refused": "bold red",
    "failed": "bold red",
}


@dataclass(frozen=True)
class ListedBranch:
    """A row of the list."""

    row: BranchRow
    activity: str
    """`running`, `asleep`, `down` or another word of docs/guides/branches.md."""
    disk_bytes: int | None

    @classmethod
    def of(cls, row: BranchRow, use: BranchUse) -> ListedBranch:
        """Joins what the lakebase's status and the platform know."""
        if row.state in (BranchState.REFUSED, BranchState.EXPIRED, BranchState.UNCLAIMED):
            return cls(row, row.state.value.lower(), use.disk_bytes)
        return cls(row, _ACTIVITIES.get(use.phase, "unavailable"), use.disk_bytes)

    def as_json(self) -> dict[str, object]:
        """Returns the fields for `--json`."""
        fields = {**vars(self.row), "activity": self.activity, "disk_bytes": self.disk_bytes}
        return {to_camel(key): value for key, value in fields.items()}


def branch_table(branches: Sequence[ListedBranch]) -> RenderableType:
    """Renders one line for each branch, indented below its parent. Lines are never cut, so that names can be copied."""
    is_local = any(branch.disk_bytes is not None for branch in branches)
    header = ("branch", "state", "parent", "as of", "expires", "on disk" if is_local else "in object storage")
    rows = [header, *(_cells(it, it.disk_bytes if is_local else it.row.alone_bytes) for it in branches)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
    styles = ["dim", *(_STYLES.get(branch.activity, "yellow") for branch in branches)]
    notes = [Text(f"{it.row.name}: {it.row.note}", style="yellow") for it in branches if it.row.note]
    return Group(*(Text(line, style=style) for line, style in zip(lines, styles, strict=True)), *notes)


def _cells(branch: ListedBranch, size_bytes: int | None) -> tuple[str, ...]:
    row = branch.row
    return (
        "  " * row.depth + row.name,
        branch.activity,
        row.parent,
        time_text(row.at_ms) if row.at_ms else row.lsn or "-",
        time_text(row.expires_ms) if row.expires_ms else "never",
        "-" if size_bytes is None else size_text(size_bytes),
    )
