"""The result of a drill, and how a terminal shows it. `--json` prints the same fields."""

from dataclasses import dataclass, field

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lakebase_operator.cli.verbs.drill.cache_disk import SLOW_MS, Cache
from lakebase_operator.cli.verbs.drill.latency import Latency
from lakebase_operator.view_model import Change

_GOOD, _BAD, _BUSY = "green", "bold red", "yellow"
# The longest bar: a line with it fits into 80 characters.
_BAR_CHARACTERS = 24
_STEPS = {
    "detect": "the loss is noticed",
    "fence": "the old primary is fenced",
    "promote": "the new primary starts",
    "switch": "clients are sent to it",
}
_FAULTS = {"kill": "primary killed", "fence": "forced failover"}
_CONDITIONAL_WRITES = {
    True: ("honoured", _GOOD),
    False: ("IGNORED: the bucket let an object be created twice", _BAD),
    None: ("not checked", _BUSY),
}
_SLOW_CACHE = """\
Your data is safe, but queries wait for that disk whenever a page is not in
memory, and so do large sorts and loads. It may be a network volume, or busy.
Put the caches on local NVMe, or give the computes enough memory for the data
in use. See "A slow cache" in the manual."""


@dataclass(frozen=True)
class Fault:
    """One loss of the primary."""

    kind: str
    """`kill` or `fence`."""
    pause_ms: int
    """The longest time in which no client got a commit acknowledged."""
    failover: Change | None
    """None: the only compute was restarted, and kept its term."""


@dataclass
class Report:
    """What a drill has found."""

    lakebase: str
    branch: str
    branch_ms: int = 0
    faults: list[Fault] = field(default_factory=list[Fault])
    acknowledged_commits: int = 0
    acknowledged_commits_lost: int = 0
    latencies: list[Latency] = field(default_factory=list[Latency])
    conditional_writes: bool | None = None
    """None: not checked."""
    io_uring: bool = False
    not_measured: list[str] = field(default_factory=list[str])
    """What could not be measured, and why."""
    caches: list[Cache] = field(default_factory=list[Cache])


def picture(report: Report) -> RenderableType:
    """Renders a report."""
    parts: list[RenderableType] = [
        _verdict(report),
        Text(f"It ran on the branch {report.branch}, which was ready after {report.branch_ms / 1000:.1f} s."),
    ]
    for fault in report.faults:
        change = fault.failover
        how = "it was restarted" if change is None or change.source == change.target else f"{change.target} took over"
        pause = f": no commit for {fault.pause_ms / 1000:.2f} s, until {how}"
        parts += [Text(), Text.assemble((_FAULTS[fault.kind], "bold"), pause)]
        parts += [] if change is None else [steps(change)]
    io_uring = ("in use", _GOOD) if report.io_uring else ("not in use, which costs more CPU per commit", _BUSY)
    lost = report.acknowledged_commits_lost
    return Group(
        *parts,
        Text(),
        _latencies(report.latencies),
        *_caches(report.caches),
        *(Text(f"not measured: {line}", style=_BUSY) for line in report.not_measured),
        Text(),
        Text.assemble("io_uring: ", io_uring),
        Text.assemble("conditional writes: ", _CONDITIONAL_WRITES[report.conditional_writes]),
        Text.assemble(
            "acknowledged commits lost: ", (str(lost), _BAD if lost else _GOOD), f" of {report.acknowledged_commits:,}"
        ),
    )


def _verdict(report: Report) -> Text:
    failed = f"{report.lakebase} has FAILED the drill"
    if lost := report.acknowledged_commits_lost:
        return Text(f"{failed}: it lost {lost:,} of {report.acknowledged_commits:,} acknowledged commits.", style=_BAD)
    if report.conditional_writes is False:
        return Text(f"{failed}: its bucket ignores conditional writes, so data could be overwritten.", style=_BAD)
    pause = max((fault.pause_ms for fault in report.faults), default=0) / 1000
    passed = f"{report.lakebase} has passed the drill"
    return Text(f"{passed}: no commit was lost, and writes paused for at most {pause:.2f} s.", style=_GOOD)


def steps(change: Change) -> Table:
    """Renders how long each step of a failover took."""
    table = Table(box=None, padding=(0, 0, 0, 2), show_header=False)
    for justify in ("left", "right", "left", "left"):
        table.add_column(justify=justify, no_wrap=True)
    longest = max([1, *(step.milliseconds for step in change.steps)])
    for step in change.steps:
        bar = Text("█" * round(_BAR_CHARACTERS * step.milliseconds / longest), style=_BUSY)
        table.add_row(step.name, f"{step.milliseconds:,} ms", bar, _STEPS.get(step.name, ""))
    table.add_row("total", f"{change.total_ms:,} ms")
    return table


def _latencies(latencies: list[Latency]) -> Table:
    table = Table("latency", box=None, pad_edge=False, header_style="dim")
    for column in ("calls", "mean", "99 % within"):
        table.add_column(column, justify="right")
    for each in latencies:
        p99 = "off the scale" if each.p99_ms is None else f"{each.p99_ms:,.2f} ms"
        table.add_row(each.of, f"{each.count:,}", f"{each.mean_ms:,.2f} ms", p99)
    return table


def _caches(caches: list[Cache]) -> list[RenderableType]:
    table = Table("cache of", box=None, pad_edge=False, header_style="dim")
    for column in ("read a page", "write a page"):
        table.add_column(column, justify="right")
    for each in caches:
        table.add_row(each.compute, f"{each.read_ms:,.2f} ms", f"{each.write_ms:,.2f} ms")
    parts: list[RenderableType] = [Text(), table] if caches else []
    if slow := ", ".join(each.compute for each in caches if each.is_slow):
        verdict = f"slow cache: the disk of {slow} takes more than {SLOW_MS} ms to read or write a page."
        parts += [Text(verdict, style=_BUSY), Text(_SLOW_CACHE)]
    return parts
