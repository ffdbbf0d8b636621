"""`kubectl lakebase logs`: the logs of all members, merged."""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime

from lakebase_operator import naming
from lakebase_operator.cli.kubernetes.kubectl import read_lines
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.platform import StatusUnreadable

LINES_MAX = 10_000
"""Lines taken from the end of each member's log. Bounded, because all lines are sorted in memory."""
_STREAMS_MAX = 512
"""More than any lakebase has members; by default kubectl follows at most 5 pods."""
_LINE = re.compile(r"\[pod/([^/]+)/[^\]]*\] (\S+) ?(.*)", re.DOTALL)
_CONTROL = re.compile(r"[\x7f-\x9f]")
"""Clients' SQL gets into PostgreSQL's log, and must not steer the terminal. JSON escapes only the other control characters."""


def logs(lakebase: KubernetesTarget, *, member: str, since: str | None, follow: bool) -> None:
    """Prints the logs in time order. With --follow, prints lines as they arrive from the pods that exist at the start."""
    if lakebase.is_branch:
        # An expired or refused branch has no pods, and kubectl would not say why.
        with suppress(StatusUnreadable):
            lakebase.read_status()
    selector = lakebase.selector + (f",{naming.LABEL_MEMBER}={member}" if member else "")
    words = ["logs", "--namespace", lakebase.namespace, "--selector", selector]
    words += ["--prefix", "--timestamps", "--ignore-errors", *(["--since", since] if since else [])]
    if follow:
        words += ["--follow", "--max-log-requests", str(_STREAMS_MAX)]
    # Without --tail, following starts with each member's last lines.
    lines = read_lines(words if follow and not since else [*words, "--tail", str(LINES_MAX)])
    for line in map(_shown, lines) if follow else merged(lines):
        print(line, flush=follow)


def merged(lines: Iterable[str]) -> list[str]:
    """Sorts the lines of several members by time, and prefixes each with its member's name.

    lines: as kubectl prints them, one member after the other. A line without a time stays behind the one before it.
    """
    found: list[tuple[datetime, str]] = []
    at = datetime.min.replace(tzinfo=UTC)
    for line in lines:
        match = _LINE.match(line)
        if match is not None:
            # Compare parsed times, not strings: each node writes its own time zone.
            at = datetime.fromisoformat(match[2])
        found.append((at, _shown(line)))
    return [text for _, text in sorted(found, key=lambda entry: entry[0])]


def _shown(line: str) -> str:
    """Formats a line without kubectl's timestamp, because the engine logs its own."""
    match = _LINE.match(line)
    return _CONTROL.sub("?", f"{match[1]}  {match[3]}" if match is not None else line).rstrip("\n")
