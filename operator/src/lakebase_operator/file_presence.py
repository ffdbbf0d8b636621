"""Tells a file that is absent from one that cannot be looked at.

`Path.exists`, `is_dir` and `is_file` return False after any error, such as a closed directory or a failing disk. These functions
raise the OSError instead. Use them wherever an absent file is created anew, or counts as deleted or as never made.
"""

import errno
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def is_present(path: Path) -> bool:
    """Whether a path leads to a file of any kind."""
    return _mode(path) != 0


def is_directory(path: Path) -> bool:
    """Whether a path leads to a directory."""
    return stat.S_ISDIR(_mode(path))


def is_regular_file(path: Path) -> bool:
    """Whether a path leads to a regular file."""
    return stat.S_ISREG(_mode(path))


def _mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno in _ABSENT:
            return 0
        raise
