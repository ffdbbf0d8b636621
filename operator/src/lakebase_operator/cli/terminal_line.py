"""The line of progress that changes in place. A process has one terminal, so all its commands' parts share `LINE`."""

import os
import sys
from collections.abc import Generator
from contextlib import contextmanager

_ERASE = "\r\x1b[K"
_COLUMNS = 80


class TerminalLine:
    """Whoever prints anything else erases the line first."""

    def __init__(self) -> None:
        self.is_enabled = False
        """False in a log, and in a program that uses the Python API."""
        self._text = ""

    @contextmanager
    def during_command(self) -> Generator[None]:
        """Enables the line if all output goes to a terminal, and erases it at the end."""
        # A reader of stdout, such as `tee`, would write into the line.
        is_terminal = all(stream is not None and stream.isatty() for stream in (sys.stdout, sys.stderr))
        self.is_enabled = is_terminal and os.environ.get("TERM") != "dumb"
        try:
            yield
        finally:
            self.erase()
            self.is_enabled = False

    def show(self, text: str) -> None:
        """Replaces the line. It is cut to the terminal's width, since only the last row of a wrapped line could be erased."""
        width = (os.get_terminal_size(sys.stderr.fileno()).columns or _COLUMNS) - 1
        text = "".join(each if each.isprintable() else " " for each in text)
        self._write(text if len(text) <= width else f"{text[: max(0, width - 3)]}...")

    def erase(self) -> None:
        """Removes the line, if there is one."""
        self._write("")

    def _write(self, text: str) -> None:
        if text != self._text:
            self._text = text
            print(_ERASE + text, end="", file=sys.stderr, flush=True)


LINE = TerminalLine()
