"""Renders the summary of a lakebase for a terminal: what `status` shows without `--verbose`, on both platforms."""

import re
import textwrap
from collections.abc import Iterator

from rich.text import Text

from lakebase_operator.summary.explanations import Weight
from lakebase_operator.summary.notices import Notice
from lakebase_operator.summary.overview import Summary

_STYLES = {None: "green", Weight.OUTAGE: "bold red", Weight.PROBLEM: "bold yellow", Weight.WORK: "yellow"}
_LABEL_COLUMNS = 12
_INDENT = "  "
_TEXT_COLUMNS_MIN = 30


def summary_text(summary: Summary, width: int | None = None) -> Text:
    """width: the terminal's, to wrap sentences at; None keeps each on one line, for logs and `grep`."""
    headline = Text.assemble((summary.name, "bold"), " ", (summary.health, _STYLES[summary.weight]))
    lines = [headline.append(f"   {summary.figures}") if summary.figures else headline]
    for notice in summary.notices:
        lines += [*_notice(notice, width), Text()]
    labels = ["", *(row.label for row in summary.rows)]
    for row, above in zip(summary.rows, labels, strict=False):
        lines.append(_row("" if row.label == above else row.label, row.text, width))
    text = Text("\n").join(lines)
    text.rstrip()
    return text


def _notice(notice: Notice, width: int | None) -> Iterator[Text]:
    yield _row("now" if notice.weight is Weight.WORK else "problem", notice.text, width, _STYLES[notice.weight])
    if notice.detail:
        yield _row("detail", notice.detail, width)
    for number, line in enumerate(notice.advice.splitlines()):
        yield _row("" if number else "to do", line, width)
    if notice.command:
        # Never wrapped: a command that has a line break cannot be pasted.
        yield _row("", notice.command, None)


def _row(label: str, text: str, width: int | None, style: str = "dim") -> Text:
    margin = len(_INDENT) + _LABEL_COLUMNS
    # Messages quote PostgreSQL and object storage, whose line breaks and escape codes must not reach the terminal.
    lines = ["".join(it if it.isprintable() else " " for it in text)]
    if width is not None:
        columns = max(_TEXT_COLUMNS_MIN, width - margin)
        # The first line of a broken command would run without its `--branch`.
        joined = re.sub("`[^`]*`", lambda found: found[0].replace(" ", "\0"), lines[0])
        wrapped = textwrap.wrap(joined, columns, break_long_words=False, break_on_hyphens=False)
        lines = [line.replace("\0", " ") for line in wrapped]
    return Text.assemble(_INDENT, (label.ljust(_LABEL_COLUMNS), style), f"\n{' ' * margin}".join(lines))
